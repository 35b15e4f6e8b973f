//! What the wanted values of `capstan apply` mean for each node: whether it can take them, and whether it has them.

use super::declared::Declared;
use super::plan::Plan;
use super::step::{Step, is_running};
use crate::admin::client::Client;
use crate::admin::maintenance::settings::survey::{Group, readable};
use crate::admin::maintenance::settings::{validate_wanted, wal};
use crate::admin::view::View;
use crate::output::{Ended, printable};
use crate::progress::StatusLines;
use capstan_node::config::rows;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use std::collections::BTreeMap;

const APPENDONLY: &str = "appendonly";
const MAXMEMORY: &str = "maxmemory";
const POLICY: &str = "maxmemory-policy";

/// Returns the question that predicts the effect of a wanted value. `None` stands for the node's own value.
fn prediction(name: &str, value: Option<String>) -> v1::SettingChangeQuestion {
    v1::SettingChangeQuestion {
        name: name.to_owned(),
        to_own_value: value.is_none(),
        value: value.unwrap_or_default(),
        is_planned: true,
        understands_wanted_values: true,
        ..Default::default()
    }
}

/// Groups the nodes for which `plan` changes the wanted value of `name` by their new value.
fn nodes_by_value(plan: &Plan<'_>, name: &str) -> BTreeMap<Option<String>, Vec<NodeId>> {
    let mut nodes = BTreeMap::<Option<String>, Vec<NodeId>>::new();
    for (node, mut changes) in plan.wanted_changes() {
        if let Some(value) = changes.remove(name) {
            nodes.entry(value).or_default().push(node);
        }
    }
    nodes
}

/// Asks each node whether it can take the values that `plan` wants for it. Returns their warnings.
pub(super) async fn validate(client: &mut Client, plan: &Plan<'_>) -> Result<Vec<String>, Ended> {
    if !plan.steps.iter().any(|step| matches!(step, Step::Want(_))) {
        return Ok(Vec::new());
    }
    let mut nodes_by_change = BTreeMap::<_, Vec<NodeId>>::new();
    for (node, mut changes) in plan.wanted_changes() {
        // The limit and the policy have their effect together, so one question has both.
        let policy = if changes.contains_key(MAXMEMORY) { changes.remove(POLICY) } else { None };
        for (name, value) in changes {
            let policy = policy.clone().filter(|_| name == MAXMEMORY).map(Option::unwrap_or_default);
            nodes_by_change.entry((name, value, policy)).or_default().push(node);
        }
    }
    let (inspector, mut warnings) = (client.inspector().await?, Vec::new());
    for ((name, value, planned_policy), nodes) in nodes_by_change {
        if let Some(row) = rows::find(&name).filter(|row| row.check_changeable_on_all_nodes().is_ok()) {
            let question = v1::SettingChangeQuestion { planned_policy, ..prediction(row.name, value) };
            warnings.extend(validate_wanted(&inspector, plan.view, row, question, nodes).await?);
        }
    }
    Ok(warnings)
}

/// Returns the bytes of data that each node may hold after `plan` has changed its `maxmemory`, or `u64::MAX` for no
/// limit. Only the node can resolve a percentage, its own value or a flag. Nodes that do not answer are left out.
pub(super) async fn planned_capacities(
    client: &mut Client,
    plan: &Plan<'_>,
) -> Result<BTreeMap<NodeId, u64>, Ended> {
    let mut capacities = BTreeMap::new();
    for (value, nodes) in nodes_by_value(plan, MAXMEMORY) {
        let answers = client.inspector().await?.ask_each(nodes, prediction(MAXMEMORY, value)).await;
        capacities.extend(
            answers.into_iter().filter_map(|(node, answer)| Some((node, answer.ok()?.capacity_bytes?))),
        );
    }
    Ok(capacities)
}

/// Returns the value of the setting `name` that the file gives `node`.
fn declared_value<'d>(declared: &'d Declared, node: NodeId, name: &str) -> Option<&'d String> {
    let shard = declared.shards.iter().find(|shard| shard.nodes.contains(&node));
    let own = shard.and_then(|shard| shard.node_settings.as_ref()?.get(name));
    own.or_else(|| declared.node_settings.as_ref()?.get(name))
}

/// Returns notes on the nodes that lack a value of the file, although the cluster state has it already.
pub(super) fn unmet_notes(view: &View, declared: &Declared) -> Vec<String> {
    let mut differences = Vec::new();
    for node in view.topology.nodes.values().filter(|row| !row.dead).map(|row| row.id) {
        for found in view.reports.get(&node).iter().flat_map(|report| &report.health.unmet_settings) {
            let Some(value) = declared_value(declared, node, &found.name) else { continue };
            // The report may be older than the cluster state.
            if *value != found.value && view.topology.wanted_for(node).get(&found.name) == Some(value) {
                let (name, why) = (&found.name, &found.why);
                let (actual, wanted) = (readable(name, &found.value), readable(name, value));
                differences.push((node, format!("{name} is {actual} instead of {wanted}: {why}")));
            }
        }
    }
    let note = |group: &Group| {
        printable(&format!(
            "on {}, {}. `capstan check` says what to do",
            group.listed(usize::MAX),
            group.value
        ))
    };
    Group::all(view, differences).iter().map(note).collect()
}

/// Returns the running nodes whose WAL `plan` may turn on, or an interrupted run of the same file may have turned on.
pub(super) fn awaited_wals(plan: &Plan<'_>, declared: &Declared) -> Vec<NodeId> {
    let changes = plan.wanted_changes();
    let is_affected = |node: &NodeId| {
        changes.get(node).is_some_and(|changes| changes.contains_key(APPENDONLY))
            || declared_value(declared, *node, APPENDONLY)
                .is_some_and(|value| value.eq_ignore_ascii_case("yes"))
    };
    let nodes = plan.view.topology.nodes.keys().copied();
    nodes.filter(|node| is_affected(node) && is_running(plan.view, *node)).collect()
}

/// Waits until the WALs that `plan` awaits have their data. The steps of `plan` must be done.
pub(super) async fn await_wals(
    client: &mut Client,
    plan: &Plan<'_>,
    progress: StatusLines,
) -> Result<(), Ended> {
    if plan.awaited_wals.is_empty() {
        return Ok(());
    }
    let view = View::fetch(client).await?;
    let inspector = client.inspector().await?;
    for (value, nodes) in nodes_by_value(plan, APPENDONLY) {
        // A node answers this question once it has applied the wanted values of that version.
        let committed_at = Some((&view.topology.version).into());
        let question = v1::SettingChangeQuestion { committed_at, ..prediction(APPENDONLY, value) };
        inspector.ask_each(nodes, question).await;
    }
    wal::wait(&inspector, &view, plan.awaited_wals.clone(), progress).await
}
