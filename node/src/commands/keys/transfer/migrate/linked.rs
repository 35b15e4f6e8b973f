//! Keys with links, such as the two series of a compaction rule, move together or not at all, and only within the cluster.

use crate::commands::framework::invoke::links;
use crate::core::NodeCore;
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_node_store::Data;
use std::collections::BTreeSet;

/// The names of the keys that have a link to one another.
pub(super) type LinkedNames = BTreeSet<Box<[u8]>>;

/// Returns those of `keys` that have a mutual link, and all keys that such links lead to.
pub(super) fn find(core: &NodeCore, data: &mut Data<'_>, keys: &[Key<'_>]) -> LinkedNames {
    let mut found = LinkedNames::new();
    let mut unvisited = Vec::new();
    for key in keys {
        visit(core, data, *key, &mut found, &mut unvisited);
    }
    while let Some(name) = unvisited.pop() {
        let key = key_named(data, &name);
        visit(core, data, key, &mut found, &mut unvisited);
    }
    found
}

fn visit(
    core: &NodeCore,
    data: &mut Data<'_>,
    key: Key<'_>,
    found: &mut LinkedNames,
    unvisited: &mut Vec<Box<[u8]>>,
) {
    for name in links::names(data, key) {
        // A linked key that has moved already does not keep this one here.
        let Ok(Some(other)) = links::find(core, data, key, &name) else { continue };
        if links::has_link(data, other, key.bytes) {
            found.insert(key.bytes.into());
            // Outside a sharded cluster one link is enough to refuse, and the lanes of further keys are not held.
            if found.insert(name.clone()) && core.engine.is_sharded {
                unvisited.push(name);
            }
        }
    }
}

pub(super) fn key_named<'k>(data: &Data<'_>, name: &'k [u8]) -> Key<'k> {
    Key { bytes: name, slot: data.lanes().slot_of(data.db(), name), hash: data.lanes().hash(name) }
}

/// Returns the error for a key with links whose target is not another shard of this cluster.
pub(super) fn refusal(key: &[u8]) -> Error {
    let key = key[..key.len().min(128)].escape_ascii();
    Error::err(format!(
        "key '{key}' belongs to a compaction rule, which MIGRATE can only move between the shards of one cluster: \
         run TS.DELETERULE first, or use DUMP and RESTORE, which leave the rule out"
    ))
}
