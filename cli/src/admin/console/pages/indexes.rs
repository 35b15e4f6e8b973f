//! The page and the card with the search indexes: their size on the primaries, and how far they are built.

use super::{Page, parts};
use crate::admin::console::page_url::PageUrl;
use crate::admin::live::{Picture, figures};
use crate::output::printable;
use capstan_proto::rpc::v1;
use capstan_proto::usage::REPORTED_INDEXES_MAX;
use maud::{Html, html};
use std::cmp::Reverse;
use std::collections::BTreeMap;

pub(in crate::admin::console) fn page(picture: &Picture) -> Page {
    let has_none = picture.view.topology.search_indexes.iter().next().is_none();
    let heading =
        html! { h1 { "Indexes" } @if has_none { p.muted.blank { "The cluster has no search index." } } };
    Page::new("Indexes", [heading, card(picture)])
}

/// Returns nothing if the cluster has no index.
pub(super) fn card(picture: &Picture) -> Html {
    let topology = &picture.view.topology;
    let mut reports: BTreeMap<&str, Vec<&v1::IndexUsage>> = BTreeMap::new();
    for index in topology
        .shards
        .values()
        .filter_map(|shard| picture.usage(shard.primary))
        .flat_map(|usage| &usage.indexes)
    {
        reports.entry(&index.name).or_default().push(index);
    }
    let mut indexes = Vec::from_iter(
        topology.search_indexes.iter().map(|row| (&row.name, reports.remove(&*row.name).unwrap_or_default())),
    );
    indexes.sort_by_cached_key(|(_, shards)| {
        (
            shards.iter().all(|shard| shard.indexed_percent == 100),
            Reverse(shards.iter().map(|shard| shard.bytes).max()),
        )
    });
    let sum = |shards: &[&v1::IndexUsage], figure: fn(&v1::IndexUsage) -> u64, format: fn(u64) -> String| {
        let sum = shards.iter().copied().map(figure).reduce(u64::saturating_add);
        html! { @if (1..topology.shards.len()).contains(&shards.len()) { "at least " } (figures::or_unknown(sum, format)) }
    };
    let head = html! { th { "Index" } th.figure { "Keys" } th.figure { "Memory" } th.figure { "Built" } th.figure.wide { "Indexing errors" } };
    let rows = html! {
        @for (name, shards) in indexes.iter().take(REPORTED_INDEXES_MAX) {
            tr {
                td { a href=(PageUrl::index(name)) { (printable(name)) } }
                td.figure { (sum(shards, |shard| shard.keys, figures::count)) }
                td.figure { (sum(shards, |shard| shard.bytes, figures::bytes)) }
                td.figure { (figures::or_unknown(shards.iter().map(|shard| shard.indexed_percent).min(), figures::percent)) }
                @let errors = sum(shards, |shard| shard.failures, figures::count);
                td.figure.wide {
                    @if shards.iter().any(|shard| shard.failures > 0) {
                        a.inline href=(PageUrl::index(name)) { (errors) }
                    } @else { (errors) }
                }
            }
        }
    };
    let note = html! { @if indexes.len() > REPORTED_INDEXES_MAX { span.muted { (REPORTED_INDEXES_MAX) " of " (indexes.len()) } } };
    html! { @if !indexes.is_empty() { (parts::card("Search indexes", &note, &parts::table("Search indexes", &head, &rows))) } }
}
