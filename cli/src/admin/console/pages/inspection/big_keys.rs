//! The page of the scan for big keys: its form or its progress, and its last result.

use super::{controls, incomplete, key_link, page_without_keys, share, since, slot_link};
use crate::admin::console::measurements::{Finished, Status};
use crate::admin::console::page_url::PageUrl;
use crate::admin::console::pages::{Context, Page, parts};
use crate::admin::inspect::big_keys::{BigKeys, Group, INEXACT_PREFIXES, MissedSlots, Options};
use crate::admin::live::figures;
use crate::args::monitoring::PREFIX_DEPTH_MAX;
use crate::output::printable;
use capstan_proto::key_tally::PREFIX_BYTES_MAX;
use maud::{Html, html};

const TITLE: &str = "Big keys";

pub(in crate::admin::console) fn page(context: Context<'_>, status: &Status<Options, BigKeys>) -> Page {
    if let Some(page) = page_without_keys(context, TITLE) {
        return page;
    }
    let heading = html! {
        h1 { (TITLE) }
        p.muted {
            "A scan reads all keys on the primaries, as " code { "capstan keys --big" } " does. "
            "While it runs, it takes about a tenth of one thread on each."
        }
    };
    let (delimiter, depth) =
        status.last.as_ref().map_or((":", 1), |last| (last.options.delimiter.as_str(), last.options.depth));
    let fields = html! {
        button.primary { "Scan all keys" }
        label { "Delimiter of prefixes" input name="delimiter" value=(delimiter) required maxlength=(PREFIX_BYTES_MAX); }
        label { "Depth" input type="number" name="depth" value=(depth) required min="1" max=(PREFIX_DEPTH_MAX); }
    };
    let mut sections =
        vec![heading, controls(context.picture, &PageUrl::BigKeys, "scan", &status.activity, &fields)];
    if let Some(last) = &status.last {
        sections.extend(result(context, last));
    }
    Page::new(TITLE, sections)
}

fn result(context: Context<'_>, last: &Finished<Options, BigKeys>) -> [Html; 4] {
    let found = &last.found;
    let missed = |it: &MissedSlots| {
        html! {
            "The scan has " (printable(&it.to_string())) ". "
            @if let Some(number) = it.shard { a href=(PageUrl::Shard(number)) { "Show the shard" } }
        }
    };
    let prefixes = html! {
        (groups("Prefix", found.prefix_rows()))
        @if !found.prefixes_exact { p.muted.footnote { (INEXACT_PREFIXES) } }
    };
    let types = groups("Type", found.types.iter().map(|group| (group.name.clone(), group)));
    let sums = html! {
        div.pair.even {
            (parts::card("Memory by prefix", &html! {}, &prefixes)) (parts::card("Memory by type", &html! {}, &types))
        }
    };
    [
        html! { p.lead { "The last scan ended " (since(context.picture, last.ended)) " ago, and found " (found.totals()) "." @if let Some(advice) = found.compression_advice() { " " (advice) } } },
        incomplete(&Vec::from_iter(found.missed.iter().map(missed))),
        html! { @if found.keys > 0 { (largest(context, found)) } },
        html! { @if found.keys > 0 { (sums) } },
    ]
}

fn largest(context: Context<'_>, found: &BigKeys) -> Html {
    let has_slots = !context.is_plain();
    let head = html! {
        th { "Key" } th.figure { "Memory" } th { "Type" } th.figure.wide { "Elements" }
        @if has_slots { th.figure.wide { "Slot" } th { "Shard" } }
    };
    let rows = html! {
        @for key in &found.largest {
            tr {
                td.text { (key_link(&key.name)) }
                td.figure { (figures::bytes(key.bytes)) }
                td { (printable(&key.type_name)) }
                td.figure.wide { (figures::or_unknown(key.elements, figures::exact)) }
                @if has_slots {
                    td.figure.wide { (slot_link(key.name.slot)) }
                    td { @if let Some(number) = key.shard { a href=(PageUrl::Shard(number)) { "Shard " (number) } } }
                }
            }
        }
    };
    parts::card("Largest keys", &html! {}, &parts::table("Largest keys", &head, &rows))
}

/// Returns a table of groups, each with its label. `kind` says what the keys of a group have in common.
fn groups<'a>(kind: &str, labelled: impl Iterator<Item = (String, &'a Group)>) -> Html {
    let head = html! { th { (kind) } th.figure { "Memory" } th.figure { "Share" } th.figure { "Keys" } };
    let rows = html! {
        @for (label, group) in labelled {
            tr {
                td.text.short { span.name { (label) } }
                td.figure { (figures::bytes(group.bytes)) }
                td.figure { (share(group.percent)) }
                td.figure { (figures::exact(group.keys)) }
            }
        }
    };
    parts::table(&format!("Memory by {}", kind.to_lowercase()), &head, &rows)
}
