//! A layout in the JSON of Dragonfly's cluster configuration.
//!
//! Nodes are identified by `id` alone. `ip`, `port` and `health` are checked and then dropped: a node
//! announces its own addresses, and the meta group knows its health. Unknown fields are ignored, as Dragonfly
//! does.

use super::{BadLayout, Layout, LayoutShard};
use crate::ids::NodeId;
use crate::slot::{Slot, SlotRange};
use crate::topology::{NodeRow, ShardRow, SlotRun, Topology};
use serde::{Deserialize, Serialize};

/// The maximum size of a JSON cluster configuration, in bytes. Even indented JSON with a separate range for
/// every slot needs only a third of this.
pub const TEXT_MAX: usize = 4 << 20;
/// The maximum number of input characters quoted in an error.
const QUOTED_CHARS_MAX: usize = 200;
const HEALTHS: [&str; 4] = ["online", "loading", "fail", "hidden"];

#[derive(Deserialize, Serialize)]
#[serde(expecting = "a shard with slot_ranges, master and replicas")]
struct Shard {
    slot_ranges: Vec<Range>,
    master: Node,
    replicas: Vec<Node>,
    #[serde(skip_serializing)]
    migrations: Option<Vec<Migration>>,
}

#[derive(Deserialize, Serialize)]
#[serde(expecting = "a slot range with start and end")]
struct Range {
    start: u64,
    end: u64,
}

#[derive(Deserialize, Serialize)]
#[serde(expecting = "a node with id, ip and port")]
struct Node {
    id: String,
    ip: String,
    port: u16,
    #[serde(skip_serializing)]
    health: Option<String>,
}

#[derive(Deserialize)]
#[serde(expecting = "a migration with node_id and slot_ranges")]
struct Migration {
    node_id: String,
    slot_ranges: Vec<Range>,
}

/// Parses and validates a configuration.
pub fn read(text: &[u8]) -> Result<Layout, BadLayout> {
    if text.len() > TEXT_MAX {
        return Err(BadLayout(format!("it is longer than {TEXT_MAX} bytes")));
    }
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    let shards: Vec<Shard> = serde_json::from_slice(text).map_err(|why| {
        BadLayout(format!("it is not a JSON array of shards: {}", quoted(&why.to_string())))
    })?;
    Layout::new(shards.iter().map(shard).collect::<Result<_, _>>()?)
}

fn quoted(text: &str) -> String {
    text.chars().take(QUOTED_CHARS_MAX).map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}

fn shard(shard: &Shard) -> Result<LayoutShard, BadLayout> {
    let migration = |it: &Migration| Ok((id(&it.node_id)?, ranges(&it.slot_ranges)?));
    Ok(LayoutShard {
        primary: node(&shard.master)?,
        replicas: shard.replicas.iter().map(node).collect::<Result<_, _>>()?,
        slots: ranges(&shard.slot_ranges)?,
        migrations: shard.migrations.iter().flatten().map(migration).collect::<Result<_, BadLayout>>()?,
    })
}

fn node(node: &Node) -> Result<NodeId, BadLayout> {
    match &node.health {
        Some(health) if !HEALTHS.iter().any(|known| known.eq_ignore_ascii_case(health)) => {
            Err(BadLayout(format!("health '{}' is not one of {}", quoted(health), HEALTHS.join(", "))))
        }
        Some(_) | None => id(&node.id),
    }
}

fn id(text: &str) -> Result<NodeId, BadLayout> {
    text.parse().map_err(|_| unknown_id(&quoted(text)))
}

/// Returns the error for an id that matches no node.
#[must_use]
pub fn unknown_id(id: &str) -> BadLayout {
    BadLayout(format!(
        "unknown node id '{id}': use what DFLYCLUSTER MYID answers on a node of this meta group"
    ))
}

fn ranges(ranges: &[Range]) -> Result<Vec<SlotRange>, BadLayout> {
    let slot = |number: u64| {
        let slot = u16::try_from(number).ok().and_then(Slot::new);
        slot.ok_or_else(|| BadLayout(format!("slot {number} is out of range: slots are 0 to 16383")))
    };
    ranges.iter().map(|range| Ok(SlotRange { first: slot(range.start)?, last: slot(range.end)? })).collect()
}

/// Returns the JSON configuration that describes the current cluster. Migrating slots are listed under their
/// source shard.
#[must_use]
pub fn write(topology: &Topology) -> String {
    let listed = |row: &NodeRow| Node {
        id: row.id.to_string(),
        ip: row.machine().to_owned(),
        port: row.addresses.port,
        health: None,
    };
    let node = |id: &NodeId| topology.nodes.get(id).map(listed);
    let range = |run: &SlotRun| Range { start: run.first.number().into(), end: run.last.number().into() };
    let shard = |row: &ShardRow| {
        Some(Shard {
            slot_ranges: topology.runs_of(row.id).iter().map(range).collect(),
            master: node(&row.primary)?,
            replicas: row.replicas.iter().filter_map(node).collect(),
            migrations: None,
        })
    };
    let mut rows: Vec<&ShardRow> = topology.shards.values().collect();
    rows.sort_by_key(|row| row.number);
    // Strings and numbers in structs always serialise.
    serde_json::to_string_pretty(&Vec::from_iter(rows.into_iter().filter_map(shard))).unwrap_or_default()
}
