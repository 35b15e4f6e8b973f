//! Reads Dragonfly's JSON cluster configuration as input for `capstan apply`. It does no I/O.

use super::declared::{Declared, Shard};
use crate::admin::view::View;
use capstan_proto::layout::{LayoutShard, json};
use capstan_proto::slot::Slot;

/// Returns whether `text` is JSON. A TOML file may start with a bracket too, but a name or a second bracket
/// follows it.
pub(super) fn is_json(text: &str) -> bool {
    let mut marks = text.chars().filter(|mark| !mark.is_whitespace() && *mark != '\u{feff}');
    matches!((marks.next(), marks.next()), (Some('{'), _) | (Some('['), Some('{' | ']')))
}

/// Parses Dragonfly's JSON cluster configuration. Every slot is assigned explicitly; one listed under
/// `migrations` goes to the migration's target. Each master becomes its shard's primary.
pub(super) fn read(text: &str, view: &View) -> Result<Declared, String> {
    let layout = json::read(text.as_bytes()).map_err(|bad| bad.0)?;
    let mut nodes = layout.shards().iter().flat_map(LayoutShard::nodes);
    if let Some(node) = nodes.find(|node| !view.topology.nodes.contains_key(node)) {
        return Err(json::unknown_id(&node.to_string()).0);
    }
    let shard = |it: &LayoutShard| Shard {
        nodes: it.nodes().collect(),
        primary: Some(it.primary),
        ..Shard::default()
    };
    let mut shards: Vec<Shard> = layout.shards().iter().map(shard).collect();
    for (slot, at) in Slot::all().zip(layout.owners()) {
        shards[at].slots.insert(slot);
    }
    Ok(Declared { shards, ..Declared::default() })
}
