//! The findings on search indexes that cannot answer.

use super::current_report;
use crate::admin::finding::{Finding, Kind, Severity, Subject};
use crate::admin::view::View;
use crate::output;
use capstan_proto::topology::NodeRow;

/// Returns the findings that have this `severity`.
pub(in crate::admin) fn findings(view: &View, severity: Severity) -> Vec<Finding> {
    let all = view.topology.nodes.values().flat_map(|row| [paused(view, row), building(view, row)]);
    all.flatten().filter(|finding| finding.kind.severity() == severity).collect()
}

fn paused(view: &View, row: &NodeRow) -> Option<Finding> {
    let name = output::printable(current_report(view, row)?.health.paused_index.as_ref()?);
    let effect = if view.topology.led_by(row.id).is_some() { "fail" } else { "would fail after a failover" };
    let what = format!(
        "searches of index '{name}' {effect}: node {} has no room for it within maxmemory",
        view.address(row.id)
    );
    let finding = Finding::new(Kind::IndexPaused, Subject::node(view, row.id), what);
    Some(finding.advise("raise that node's maxmemory, add shards, or drop the index"))
}

fn building(view: &View, row: &NodeRow) -> Option<Finding> {
    let build = current_report(view, row)?.health.index_build.as_ref()?;
    let (kind, effect) = match view.topology.led_by(row.id) {
        Some(_) if build.rebuild => (Kind::IndexRebuilding, "searches may time out"),
        Some(_) => (Kind::IndexBuilding, "searches may time out"),
        None => (Kind::IndexBuilding, "planned failovers wait"),
    };
    let what = format!(
        "{effect}: node {} is building index '{}' ({}% done)",
        view.address(row.id),
        output::printable(&build.name),
        build.done_millionths / 10_000
    );
    Some(Finding::new(kind, Subject::node(view, row.id), what).advise("wait; keys are served meanwhile"))
}
