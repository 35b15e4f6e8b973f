//! Finds the changes that a plan omits because they are committed, but that a silent primary may lack. They are
//! proposed again after the plan. That changes nothing, and the meta group answers with an error unless they
//! are in force.

use super::declared::Declared;
use super::plan::Plan;
use super::step::{Next, Step, forget_request};
use crate::admin::in_sync;
use crate::admin::view::View;
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1::{self, verb::Verb};
use capstan_proto::settings::ClusterSetting;
use capstan_proto::timing::PRECAUTION_AFTER_MS;
use capstan_proto::topology::ShardRow;
use std::collections::BTreeSet;

/// Returns the shards whose primaries are silent, and are not known to have exited.
fn silent_shards(view: &View) -> impl Iterator<Item = &ShardRow> {
    view.topology.shards.values().filter(|shard| {
        view.topology.nodes.get(&shard.primary).is_some_and(|row| !row.dead)
            && view.reports.get(&shard.primary).is_none_or(|it| it.heartbeat_age_ms >= PRECAUTION_AFTER_MS)
    })
}

/// Returns the requests for the listed settings that need no step only because they equal a default which a
/// later feature level changes.
pub(super) fn pin_changing_defaults(view: &View, declared: &Declared) -> Vec<Verb> {
    let request = |name: &String| {
        let (row, value) = (ClusterSetting::find(name)?, declared.settings.get(name.as_str())?);
        let default_will_change = !view.topology.settings.contains_key(name)
            && row.at_level(view.topology.level).default == value
            && row.default != value;
        default_will_change
            .then(|| Verb::SetSetting(v1::Setting { name: name.clone(), value: value.clone() }))
    };
    declared.listed.iter().filter_map(request).collect()
}

/// Returns the requests that repeat the settings and overrides of `declared` which `plan` leaves as they are.
pub(super) fn settings(plan: &Plan<'_>, declared: &Declared) -> Vec<Verb> {
    let view = plan.view;
    if silent_shards(view).next().is_none() {
        return Vec::new();
    }
    let mut verbs = Vec::new();
    for (name, value) in &declared.settings {
        if view.topology.settings.get(*name) == Some(value) {
            verbs.push(Verb::SetSetting(v1::Setting { name: (*name).to_owned(), value: value.clone() }));
        }
    }
    let is_kept = |row: &&ShardRow| {
        let changes = |step: &Step| matches!(step, Step::Safety { shard, .. } | Step::Dissolve { shard } if *shard == row.id);
        !declared.shards.is_empty() && !plan.steps.iter().any(changes)
    };
    let kept = silent_shards(view).filter(|_| view.topology.level >= Level::STRICT_MODE).filter(is_kept);
    verbs.extend(kept.map(|shard| in_sync::set_override(shard.id, shard.safety.own)));
    verbs
}

/// Returns the requests that repeat the removal of those `nodes` that a silent primary still has as witnesses.
pub(super) fn removals(view: &View, nodes: &BTreeSet<NodeId>) -> Vec<Verb> {
    let listed = silent_shards(view).flat_map(|shard| shard.witness_set.listed()).map(|witness| witness.node);
    let is_removed = |node: &NodeId| {
        nodes.contains(node)
            && view.topology.nodes.get(node).is_some_and(|row| row.shard.is_none() && !row.dead)
    };
    let repeat = |node| {
        let Ok(Next::Propose(verb)) = forget_request(view, node) else { return None };
        Some(verb)
    };
    listed.filter(is_removed).filter_map(repeat).collect()
}
