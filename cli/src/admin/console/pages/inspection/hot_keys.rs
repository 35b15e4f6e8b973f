//! The page of the measurement of hot keys: its form or its progress, and its last result.

use super::{controls, key_link, missed_nodes, node_in_shard, page_without_keys, share, since, slot_link};
use crate::admin::console::measurements::{HOT_KEYS_DURATION, Status};
use crate::admin::console::page_url::PageUrl;
use crate::admin::console::pages::{Context, Page, parts};
use crate::admin::inspect::hot_keys::{HotKeys, NO_HOT_KEYS, explain_columns};
use crate::admin::live::figures;
use crate::args::monitoring::HotKeyOrder;
use maud::{Html, html};

const TITLE: &str = "Hot keys";

/// Returns the word for `order`, which is also its value in the form.
const fn word(order: HotKeyOrder) -> &'static str {
    match order {
        HotKeyOrder::Commands => "commands",
        HotKeyOrder::Time => "time",
        HotKeyOrder::Traffic => "traffic",
    }
}

pub(in crate::admin::console) fn page(context: Context<'_>, status: &Status<HotKeyOrder, HotKeys>) -> Page {
    if let Some(page) = page_without_keys(context, TITLE) {
        return page;
    }
    let heading = html! {
        h1 { (TITLE) }
        p.muted {
            "Each node watches its commands for " (HOT_KEYS_DURATION.as_secs()) " seconds, as with "
            code { "capstan keys --hot" } ". Commands are a little slower meanwhile."
        }
    };
    let chosen = status.last.as_ref().map(|last| last.options).unwrap_or_default();
    let fields = html! {
        button.primary { "Measure now" }
        label {
            "Rank by"
            select name="sort" {
                @for order in [HotKeyOrder::Commands, HotKeyOrder::Time, HotKeyOrder::Traffic] {
                    option value=(word(order)) selected[order == chosen] { (word(order)) }
                }
            }
        }
    };
    let picture = context.picture;
    let mut sections =
        vec![heading, controls(picture, &PageUrl::HotKeys, "measurement", &status.activity, &fields)];
    if let Some(last) = &status.last {
        let note = html! { span.muted { "by " (word(last.options)) } };
        sections.extend([
            html! { p.lead { "The last measurement ended " (since(picture, last.ended)) " ago. " (last.found.totals()) } },
            missed_nodes(context, &last.found.missed),
            parts::card("Busiest keys", &note, &busiest(context, &last.found)),
            other_work(context, &last.found),
        ]);
    }
    Page::new(TITLE, sections)
}

fn other_work(context: Context<'_>, found: &HotKeys) -> Html {
    let head = html! { th { "Work" } th.figure { "Commands/s" } th.figure { "Time/s" } th { "Node" } };
    let rows = html! {
        @for work in &found.other {
            tr {
                td.text { (work.describe()) }
                td.figure { (figures::count(work.commands_per_second)) }
                td.figure { (figures::nanos(work.time_ns_per_second)) }
                td { (node_in_shard(context, &work.node)) }
            }
        }
    };
    let table = parts::table("Other work", &head, &rows);
    html! { @if !found.other.is_empty() { (parts::card("Other work", &html! {}, &table)) } }
}

fn busiest(context: Context<'_>, found: &HotKeys) -> Html {
    if found.keys.is_empty() {
        return html! { p.muted.blank { (NO_HOT_KEYS) } };
    }
    let has_slots = !context.is_plain();
    let head = html! {
        th { "Key" } th.figure { "Commands/s" } th.figure { "Share" } th.figure { "Time/s" } th.figure { "Traffic/s" }
        @if has_slots { th.figure.wide { "Slot" } }
        th { "Node" }
    };
    let rows = html! {
        @for (key, on_node) in found.keys.iter().filter_map(|key| Some((key, key.nodes.first()?))) {
            tr {
                td.text { (key_link(&key.name)) }
                td.figure { (figures::count(key.commands_per_second)) }
                td.figure { (share(on_node.percent)) }
                td.figure { (figures::nanos(key.time_ns_per_second)) }
                td.figure { (figures::bytes(key.traffic_bytes_per_second)) }
                @if has_slots { td.figure.wide { (slot_link(key.name.slot)) } }
                td { (node_in_shard(context, &on_node.node)) }
            }
        }
    };
    html! { (parts::table("Busiest keys", &head, &rows)) p.muted.footnote { (explain_columns("The node", "the share")) } }
}
