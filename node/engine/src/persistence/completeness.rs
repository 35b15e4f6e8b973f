//! Decides whether a node's data may leave it as a copy, and which slots belong to that copy.
//!
//! A copy may be old, as on a replica whose link is down. But it must be data that the node's shard once had. An
//! empty or foreign file from a node that has not got its data yet would pass for a backup, so that node refuses.

use super::dump::NotLoadable;
use super::transfer::TRANSFERS_MAX;
use super::{Persistence, aside};
use crate::config::Mode;
use capstan_node_resp::Error;
use capstan_node_store::snapshot::Snapshot;
use capstan_node_store::{Access, LaneGuard, SlotTable};
use capstan_proto::slot::Slot;
use std::io;

/// Why a node gives no copy of its data, or stops giving one.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error("this node has not read its data yet")]
    Loading,
    #[error(
        "this node has no complete copy of its shard's data: use the primary, or a replica that is in sync"
    )]
    NoData,
    #[error("this replica has applied only part of a batch: wait for its full sync, or use another node")]
    Torn,
    #[error("{TRANSFERS_MAX} clients are copying this node's data already: try again later")]
    TooMany,
    #[error(transparent)]
    NotLoadable(#[from] NotLoadable),
    #[error("the temporary file with old values cannot be read: {0}")]
    Spill(io::Error),
    #[error("this node is stopping")]
    Stopping,
}

impl From<CopyError> for Error {
    fn from(why: CopyError) -> Self {
        // A Redis replica retries after either error code.
        if matches!(why, CopyError::Loading) {
            return Self::Loading;
        }
        Self::Custom(format!("NOMASTERLINK Can't SYNC now: {why}").into())
    }
}

/// What a dump is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A client has asked for the dump, and may use it as a backup of the shard.
    Copy,
    /// The node stores what it holds for its next start, even if that is nothing.
    Restart,
}

/// Checks that the node's data is complete enough for `purpose`. It locks no lane, so the answer may change.
pub fn check(core: &Persistence, purpose: Purpose) -> Result<(), CopyError> {
    let engine = &core.engine;
    if core.is_loading() {
        return Err(CopyError::Loading);
    }
    if engine.mode == Mode::Emulated || engine.log.primary_epoch().0 != 0 {
        return Ok(());
    }
    if core.aside.is_torn() {
        return Err(CopyError::Torn);
    }
    // A node that cannot set its keys aside lets an operator save them, whatever they are.
    if purpose == Purpose::Restart || core.aside.is_blocked() {
        return Ok(());
    }
    let (topology, origin) = (engine.topology(), aside::origin(core));
    let row = engine.id().and_then(|id| Some((id, topology.nodes.get(id)?)));
    let is_complete = match row.map(|(id, row)| (id, row.shard.and_then(|shard| topology.shards.get(&shard))))
    {
        Some((id, Some(shard))) if shard.primary != *id => {
            origin.is_some_and(|(origin_shard, _)| origin_shard == shard.id)
        }
        // In a sharded cluster, an empty file is the true copy of a node without slots.
        Some((_, None)) if engine.is_sharded => true,
        // The node has what it loaded or kept, and that may be the only copy.
        Some(_) | None => origin.is_some() || engine.has_keys(),
    };
    is_complete.then_some(()).ok_or(CopyError::NoData)
}

/// Begins a snapshot of the slots that belong to a copy, if the node's data is complete enough for `purpose`. `all`
/// are the guards of all lanes.
pub(super) fn snapshot(
    core: &Persistence,
    all: &mut [LaneGuard<'_>],
    purpose: Purpose,
) -> Result<Snapshot, CopyError> {
    check(core, purpose)?;
    let view = core.engine.view();
    let current = view.shard().map(|shard| view.topology().slot_versions.of(shard.id)).unwrap_or_default();
    // A migration waits only for replicas in sync. Any other replica may have only part of an imported slot.
    let is_partial = |(slot, table): (Slot, &SlotTable)| {
        table.access() == Access::Replica && table.version.number() < current.of(slot).acquired
    };
    if purpose == Purpose::Copy
        && !view.has_complete_copy()
        && all.iter().any(|lane| lane.slots().any(is_partial))
    {
        return Err(CopyError::NoData);
    }
    // Another shard serves a staged or released slot, and includes it in its own copies. On a replica, a released
    // slot may also hold the remains of an aborted migration.
    let includes = |slot: Slot, table: &SlotTable| {
        let is_released =
            table.access() == Access::Elsewhere && table.version.is_released_by(current.of(slot));
        table.access() != Access::Staged && !is_released
    };
    Snapshot::begin(all, includes).ok_or(CopyError::TooMany)
}
