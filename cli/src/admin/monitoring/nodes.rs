//! `capstan nodes`: every data node, its part, and what it last said to the meta leader.

use crate::admin::client::connect;
use crate::admin::names;
use crate::admin::view::{self, DISK_HANGS_MS, SILENT_MS, View};
use crate::args::options::Ask;
use crate::output::{self, Ended};
use serde::Serialize;

#[derive(Serialize)]
struct NodeEntry {
    id: String,
    address: String,
    hostname: String,
    role: &'static str,
    shard: Option<u32>,
    incarnation: u64,
    dead: bool,
    /// Whether it holds a complete copy of its shard.
    whole: bool,
    /// It leads nothing, by an operator's wish.
    drained: bool,
    /// Milliseconds since the leader heard of it; none: never under this leader.
    heartbeat_age_ms: Option<u64>,
    /// Milliseconds; 0: no lease.
    lease_left_ms: u64,
    /// Why a primary gets no lease.
    refused_why: String,
    /// The version of the cluster state that it has reached.
    version: String,
    keys: u64,
    memory_bytes: u64,
    clients: u64,
    busy_command: String,
    /// Milliseconds that it has been in it.
    busy_ms: u64,
    /// Milliseconds that its disk has not answered for.
    disk_hangs_ms: u64,
    software: String,
}

pub(super) async fn run(ask: Ask) -> Result<Ended, Ended> {
    let mut client = connect(&ask)?;
    let rows = rows(&View::now(&mut client).await?);
    if ask.json {
        output::json(&rows);
        return Ok(Ended::Well);
    }
    let header = ["ADDRESS", "ID", "ROLE", "SHARD", "HEARTBEAT", "KEYS", "MEMORY", "CLIENTS", "STATE"];
    output::table(&header, rows.into_iter().map(cells));
    Ok(Ended::Well)
}

fn rows(view: &View) -> Vec<NodeEntry> {
    let mut nodes: Vec<_> = view.topology.nodes.values().collect();
    nodes.sort_by_key(|node| (view.shard_number(node).unwrap_or(u32::MAX), view.role(node).name(), node.id));
    let row = |node: &capstan_proto::topology::NodeRow| {
        let heard = view.reports.get(&node.id);
        let report = heard.cloned().unwrap_or_default();
        NodeEntry {
            id: node.id.to_string(),
            address: view::address(&node.addresses),
            hostname: node.addresses.hostname.clone(),
            role: view.role(node).name(),
            shard: view.shard_number(node),
            incarnation: node.incarnation.counter,
            dead: node.dead,
            whole: view.is_whole(node),
            drained: view.topology.drained.contains(&node.id),
            heartbeat_age_ms: heard.map(|report| report.heartbeat_age_ms),
            lease_left_ms: report.lease_left_ms,
            refused_why: report.refused_why,
            version: report.version.to_string(),
            keys: report.health.keys,
            memory_bytes: report.health.memory_bytes,
            clients: report.health.clients,
            busy_command: report.health.busy_command,
            busy_ms: report.health.busy_ms,
            disk_hangs_ms: report.health.disk_ms,
            software: node.software.clone(),
        }
    };
    nodes.into_iter().map(row).collect()
}

/// What is to be said of a node, the worst first.
fn state(row: &NodeEntry) -> String {
    match row {
        NodeEntry { dead: true, drained: true, .. } => "lost".to_owned(),
        NodeEntry { dead: true, .. } => "dead".to_owned(),
        NodeEntry { heartbeat_age_ms: Some(SILENT_MS..), .. } => "unreachable".to_owned(),
        NodeEntry { disk_hangs_ms: DISK_HANGS_MS.., .. } => {
            format!("disk stalled for {}", output::duration(row.disk_hangs_ms))
        }
        NodeEntry { busy_ms: 1.., .. } => {
            format!("busy in {} for {}", row.busy_command, output::duration(row.busy_ms))
        }
        NodeEntry { refused_why, .. } if !refused_why.is_empty() => refused_why.clone(),
        NodeEntry { shard: Some(_), whole: false, .. } => "syncing".to_owned(),
        NodeEntry { drained: true, .. } => "drained".to_owned(),
        // The lease of one that has handed over may still be counted.
        NodeEntry { role: "primary", lease_left_ms: 1.., .. } => "serving".to_owned(),
        NodeEntry { role: "primary", .. } => "no lease".to_owned(),
        NodeEntry { shard: Some(_), .. } => "in sync".to_owned(),
        NodeEntry { shard: None, .. } => "unassigned".to_owned(),
    }
}

/// Formats a node's memory. The node counts it in steps, so a few small keys are reported as 0 bytes.
fn memory(bytes: u64) -> String {
    const SMALL_BYTES: u64 = 1 << 20;
    if bytes < SMALL_BYTES { format!("<{}", output::bytes(SMALL_BYTES)) } else { output::bytes(bytes) }
}

fn cells(row: NodeEntry) -> Vec<String> {
    let state = state(&row);
    vec![
        row.address,
        names::short(&row.id),
        row.role.to_owned(),
        row.shard.map_or_else(|| "-".to_owned(), |number| number.to_string()),
        row.heartbeat_age_ms.map_or_else(|| "never".to_owned(), output::duration),
        row.keys.to_string(),
        memory(row.memory_bytes),
        row.clients.to_string(),
        state,
    ]
}
