//! The metrics of searches and their indexes.

use crate::core::NodeCore;
use capstan_io::metrics::Page;
use capstan_proto::rpc::v1::IndexUsage;

pub(super) fn collect(page: &mut Page, core: &NodeCore) {
    let help = "Time from a client's search to its result or error, including the waits for all shards";
    page.histograms("capstan_search_duration_seconds", help, "command", core.search.durations());
    page.gauge(
        "capstan_search_indexes",
        "Number of search indexes",
        core.engine.indexes.catalog().iter().len() as u64,
    );
    let load = core.search.scheduler.load();
    page.gauge("capstan_search_memory_bytes", "Memory of running searches and of cursors", load.used_bytes);
    page.gauge("capstan_search_waiting", "Long searches that wait for others to end", load.waiting);
    page.counter(
        "capstan_search_refusals_total",
        "Long searches that were refused under overload",
        load.refusals,
    );
    let indexes = core.engine.indexes.usage_report();
    let by_index = |figure: fn(&IndexUsage) -> f64| {
        indexes.iter().map(move |index| ([index.name.clone()], figure(index)))
    };
    let help =
        "Keys in an index on this node. At most 32 indexes are shown: incomplete ones, and then the largest";
    page.gauges("capstan_search_index_keys", help, ["index"], by_index(|index| index.keys as f64));
    let help = "Memory of an index on this node";
    page.gauges("capstan_search_index_bytes", help, ["index"], by_index(|index| index.bytes as f64));
    let help = "Share of the slots whose keys are indexed; searches wait while it is below 1";
    page.gauges(
        "capstan_search_index_built_ratio",
        help,
        ["index"],
        by_index(|index| index.indexed_percent as f64 / 100.0),
    );
    let help = "Times that a key was left out of an index because of its values";
    page.counters(
        "capstan_search_index_failures_total",
        help,
        ["index"],
        by_index(|index| index.failures as f64),
    );
}
