//! `capstan nodes`: lists every data node with its role and its latest report to the meta leader.

use crate::admin::live::Health;
use crate::admin::stale;
use crate::admin::view::{self, DISK_STALL_MS, UNREACHABLE_AFTER_MS, View};
use crate::admin::{labels, names};
use crate::args::options::AdminOptions;
use crate::output::{self, Ended};
use capstan_proto::copy_state::CopyState;
use capstan_proto::refusal::{Refusal, Refusals};
use capstan_proto::topology::NodeRow;
use serde::Serialize;

#[derive(Default, Serialize)]
struct NodeEntry {
    id: String,
    address: String,
    /// The name by which the console shows it, such as its pod's, unless that is its address.
    #[serde(skip)]
    name: Option<String>,
    hostname: String,
    zone: String,
    physical_host: String,
    role: &'static str,
    shard: Option<u32>,
    incarnation: u64,
    dead: bool,
    /// Whether the node is in sync.
    whole: bool,
    /// The name of `copy`.
    copy_state: Option<&'static str>,
    /// The state of its copy, if it is a running member of a shard.
    #[serde(skip)]
    copy: Option<CopyState>,
    /// Whether an operator has drained the node, which keeps it from being promoted.
    drained: bool,
    /// Whether an operator has declared the node lost.
    #[serde(skip)]
    lost: bool,
    /// The time since its last heartbeat, or `None` if the current meta leader has received none.
    heartbeat_age_ms: Option<u64>,
    /// The time left on its grant, or 0 if it has none.
    lease_left_ms: u64,
    /// Whether it is a primary that has no grant, but may be serving on promises.
    may_be_serving: bool,
    /// Why the meta leader refuses this primary a lease, if it does.
    refused_why: String,
    /// The most severe reason for which the node refuses clients.
    #[serde(skip)]
    refusal: Option<Refusal>,
    /// The version of the cluster state that it has reached.
    version: String,
    keys: u64,
    memory_bytes: u64,
    clients: u64,
    busy_command: String,
    /// How long it has been executing `busy_command`.
    busy_ms: u64,
    /// How long its disk has been stalled.
    disk_hangs_ms: u64,
    software: String,
    /// Whether the meta group has no quorum, so that no heartbeats are known.
    #[serde(skip)]
    is_stale: bool,
    #[serde(skip)]
    is_silent_and_behind: bool,
    /// Whether it has seen a cluster state that the meta group lacks.
    #[serde(skip)]
    is_ahead: bool,
}

pub(super) async fn run(options: AdminOptions) -> Result<Ended, Ended> {
    let mut client = stale::connect(&options)?;
    let view = stale::view(&mut client).await?;
    let rows = rows(&view);
    if options.json {
        stale::json_rows(rows, view.stale);
        return Ok(Ended::Success);
    }
    let mut header =
        vec!["ADDRESS", "ID", "ROLE", "SHARD", "HEARTBEAT", "KEYS", "MEMORY", "CLIENTS", "STATE"];
    let has_names = rows.iter().any(|row| row.name.is_some());
    if has_names {
        header.insert(0, "NAME");
    }
    let cells = |row: NodeEntry| {
        let name = has_names.then(|| row.name.clone().unwrap_or_else(|| "-".to_owned()));
        Vec::from_iter(name.into_iter().chain(cells(row)))
    };
    let labels = Vec::from_iter(rows.iter().map(|row| [row.zone.clone(), row.physical_host.clone()]));
    labels::table(&header, 2 + usize::from(has_names), rows.into_iter().map(cells).zip(labels).collect());
    Ok(Ended::Success)
}

fn rows(view: &View) -> Vec<NodeEntry> {
    let mut nodes: Vec<_> = view.topology.nodes.values().collect();
    nodes.sort_by_key(|node| (view.shard_number(node).unwrap_or(u32::MAX), view.role(node).name(), node.id));
    let mut names = names::of_nodes(view);
    let named = |node: &NodeRow| {
        let name = names.remove(&node.id).filter(|_| names::short_hostname(node).is_some());
        NodeEntry { name, ..entry(view, node) }
    };
    nodes.into_iter().map(named).collect()
}

/// Returns the health of `node` and a few words on its state, such as "serving" or "dead".
pub(in crate::admin) fn state_of(view: &View, node: &NodeRow) -> (Health, String) {
    state(&entry(view, node))
}

fn entry(view: &View, node: &NodeRow) -> NodeEntry {
    let last_report = view.reports.get(&node.id);
    let report = last_report.cloned().unwrap_or_default();
    let copy = (node.shard.is_some() && !node.dead).then(|| view.copy_state(node));
    NodeEntry {
        id: node.id.to_string(),
        address: view::address(&node.addresses),
        name: None,
        hostname: node.addresses.hostname.clone(),
        zone: node.addresses.location.zone.clone(),
        physical_host: node.addresses.location.host.clone(),
        role: view.role(node).name(),
        shard: view.shard_number(node),
        incarnation: node.incarnation.counter,
        dead: node.dead,
        whole: view.is_synced(node),
        copy_state: copy.map(CopyState::name),
        copy,
        drained: view.topology.drained.contains(&node.id),
        lost: view.is_lost(node),
        heartbeat_age_ms: last_report.map(|report| report.heartbeat_age_ms),
        lease_left_ms: report.lease_left_ms,
        may_be_serving: view.topology.led_by(node.id).is_some_and(|shard| view.may_be_serving(shard)),
        refused_why: report.refused_why,
        refusal: report.health.refusals.and_then(|bits| Refusals::from_wire(bits).iter().next()),
        version: report.version.to_string(),
        keys: report.health.keys,
        memory_bytes: report.health.memory_bytes,
        clients: report.health.clients,
        busy_command: report.health.busy_command,
        busy_ms: report.health.busy_ms,
        disk_hangs_ms: report.health.disk_ms,
        software: node.software.clone(),
        is_stale: view.stale.is_some(),
        is_silent_and_behind: view.is_silent_and_behind(node),
        is_ahead: view.ahead.contains_key(&node.id),
    }
}

/// Returns a node's health and the text of the STATE column. If several conditions apply, the most severe one
/// is shown.
fn state(row: &NodeEntry) -> (Health, String) {
    let (health, text) = match row {
        NodeEntry { lost: true, .. } => (Health::Bad, "lost"),
        NodeEntry { is_ahead: true, .. } => (Health::Bad, "ahead of the meta group"),
        NodeEntry { dead: true, drained: true, .. } => (Health::Bad, "dead, drained"),
        NodeEntry { dead: true, .. } => (Health::Bad, "dead"),
        NodeEntry { is_stale: true, may_be_serving: false, .. } => (Health::Unknown, "unknown"),
        NodeEntry { heartbeat_age_ms: Some(UNREACHABLE_AFTER_MS..), may_be_serving: true, .. } => {
            (Health::Bad, "unreachable, may be serving")
        }
        NodeEntry { heartbeat_age_ms: Some(UNREACHABLE_AFTER_MS..), .. }
        | NodeEntry { is_silent_and_behind: true, .. } => (Health::Bad, "unreachable"),
        NodeEntry { disk_hangs_ms: DISK_STALL_MS.., .. } => {
            return (Health::Warning, format!("disk stalled for {}", output::duration(row.disk_hangs_ms)));
        }
        NodeEntry { busy_ms: 1.., .. } => {
            let text = format!("busy in {} for {}", row.busy_command, output::duration(row.busy_ms));
            return (Health::Warning, text);
        }
        NodeEntry { refused_why, .. } if !refused_why.is_empty() => (Health::Warning, refused_why.as_str()),
        NodeEntry { copy: Some(copy), .. } if *copy != CopyState::Ready => {
            return (Health::Warning, copy.to_string());
        }
        NodeEntry { drained: true, .. } => (Health::Warning, "drained"),
        // Match the role too: the meta leader may still count the lease of a former primary.
        NodeEntry { role: "primary", lease_left_ms: 1.., .. } => (Health::Good, "serving"),
        NodeEntry { may_be_serving: true, .. } => (Health::Unknown, "may be serving"),
        NodeEntry { role: "primary", .. } => (Health::Bad, "no lease"),
        NodeEntry { shard: Some(_), heartbeat_age_ms: None, .. } => (Health::Unknown, "no heartbeat"),
        NodeEntry { shard: Some(_), .. } => (Health::Good, "in sync"),
        NodeEntry { shard: None, .. } => (Health::Good, "unassigned"),
    };
    (health, text.to_owned())
}

/// Formats a node's memory use. Anything below 1 MiB is shown as one value, because the node measures
/// coarsely and reports a few small keys as 0 bytes.
fn memory(bytes: u64) -> String {
    const SMALL_BYTES: u64 = 1 << 20;
    if bytes < SMALL_BYTES { format!("<{}", output::bytes(SMALL_BYTES)) } else { output::bytes(bytes) }
}

fn cells(row: NodeEntry) -> Vec<String> {
    let state = match (state(&row), row.refusal) {
        ((Health::Good, _), Some(refusal)) => format!("refusing ({})", refusal.error()),
        ((_, state), _) => state,
    };
    let reported = |text: String| if row.heartbeat_age_ms.is_some() { text } else { "-".to_owned() };
    vec![
        row.address,
        names::short(&row.id),
        row.role.to_owned(),
        row.shard.map_or_else(|| "-".to_owned(), |number| number.to_string()),
        reported(output::duration(row.heartbeat_age_ms.unwrap_or_default())),
        reported(row.keys.to_string()),
        reported(memory(row.memory_bytes)),
        reported(row.clients.to_string()),
        state,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::fixtures::{REPLICA, node, witnessed};
    use capstan_proto::topology::EndpointType;

    #[test]
    fn replaced_primary_that_is_still_silent_is_not_shown_as_syncing() {
        let state_after = |silent_ms| {
            let mut view = witnessed();
            let report = view.reports.entry(REPLICA).or_default();
            (report.synced_with, report.heartbeat_age_ms) = (None, silent_ms);
            state(&rows(&view)[1]).1
        };
        assert_eq!([state_after(100), state_after(1200)], ["syncing", "unreachable"]);
    }

    #[test]
    fn only_a_node_that_clients_know_by_name_has_one() {
        let mut view = witnessed();
        let addresses = &mut node(&mut view, REPLICA).addresses;
        (addresses.hostname, addresses.preferred) = ("data-1.example".to_owned(), EndpointType::Hostname);
        let names = Vec::from_iter(rows(&view).into_iter().map(|row| row.name));
        assert_eq!(names, [None, Some("data-1".to_owned())]);
    }

    #[test]
    fn node_that_refuses_clients_is_not_shown_as_serving() {
        let serving = || NodeEntry { role: "primary", lease_left_ms: 1, ..NodeEntry::default() };
        assert!(cells(serving()).contains(&"serving".to_owned()));
        let full = NodeEntry { refusal: Some(Refusal::OutOfMemory), ..serving() };
        assert!(cells(full).contains(&"refusing (OOM)".to_owned()));
    }

    #[test]
    fn node_stopped_for_maintenance_is_not_shown_as_lost() {
        let stopped = NodeEntry { dead: true, drained: true, ..NodeEntry::default() };
        assert_eq!(state(&stopped).1, "dead, drained");
        assert_eq!(state(&NodeEntry { lost: true, ..stopped }).1, "lost");
    }
}
