//! Waits until a batch is *durable*: on this primary's disk, and on each replica that a failover could choose.
//!
//! A move does not wait for a replica that has failed or is not in sync. It raises the shard's floor instead, so that
//! the replica is not promoted before it has the batch.

use super::KeyMoves;
use crate::log::Log;
use crate::view::lease::PrimaryRole;
use capstan_proto::ids::{BatchNumber, Position};
use capstan_proto::topology::{NodeRow, Topology};
use std::time::Duration;

/// How often a wait re-reads the cluster state, in case a node has failed or a role has changed.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The first pause of a wait for the floor, which rises with one commit of the meta group. It doubles up to
/// [`POLL_INTERVAL`].
const FIRST_FLOOR_PAUSE: Duration = Duration::from_millis(2);

impl KeyMoves {
    /// Waits until `batch` is durable. Returns `None` if `role` ends first.
    pub(super) async fn until_durable(&self, role: PrimaryRole, batch: u64) -> Option<()> {
        // The disk and the replicas work at the same time.
        self.engine.log.wal().request_fsync(batch);
        self.until_replicated(role, batch).await?;
        self.while_leading(role, || self.engine.log.wal().until_durable(batch)).await?;
        self.until_no_successor_lacks(role, batch).await
    }

    /// Waits until the replicas that are in sync and have not failed have `batch`. Returns `None` if `role` ends first.
    pub(super) async fn until_replicated(&self, role: PrimaryRole, batch: u64) -> Option<()> {
        let is_awaited = |row: &NodeRow| !row.is_failed() && row.is_recorded_in_sync();
        let have_batch = |log: &Log| {
            let in_sync = log.in_sync();
            let is_confirmed = !in_sync.is_strict() || in_sync.gate() >= batch;
            (is_confirmed && all_have(log, &self.engine.topology(), role, batch, is_awaited)).then_some(())
        };
        self.while_leading(role, || self.engine.log.until_acked(batch, have_batch)).await
    }

    /// Waits until all replicas have `batch`, or the shard's floor keeps the others from being promoted.
    async fn until_no_successor_lacks(&self, role: PrimaryRole, batch: u64) -> Option<()> {
        let position = Position { epoch: role.epoch, batch: BatchNumber(batch) };
        let is_safe = || {
            let topology = self.engine.topology();
            topology.shards.get(&role.shard).is_some_and(|shard| shard.floor >= Some(position))
                || all_have(&self.engine.log, &topology, role, batch, |_| true)
        };
        let mut pause = FIRST_FLOOR_PAUSE;
        while !is_safe() {
            self.with_state(role, |state| {
                state.wanted_floor = state.wanted_floor.max(position);
                self.wanted_floor.send_replace(state.wanted_floor);
            })?;
            tokio::time::sleep(pause).await;
            pause = POLL_INTERVAL.min(2 * pause);
        }
        self.with_state(role, |_| ())
    }

    /// Restarts `wait` at intervals until it completes. Returns `None` if `role` has ended by then.
    async fn while_leading<F: Future>(&self, role: PrimaryRole, wait: impl Fn() -> F) -> Option<F::Output> {
        loop {
            let waited = tokio::time::timeout(POLL_INTERVAL, wait()).await;
            self.with_state(role, |_| ())?;
            if let Ok(output) = waited {
                return Some(output);
            }
        }
    }
}

/// Returns whether `batch` has reached all replicas for which `is_awaited` holds.
fn all_have(
    log: &Log,
    topology: &Topology,
    role: PrimaryRole,
    batch: u64,
    is_awaited: impl Fn(&NodeRow) -> bool,
) -> bool {
    let Some(shard) = topology.shards.get(&role.shard) else { return false };
    let followers = log.followers();
    let has_batch =
        |row: &NodeRow| followers.iter().any(|it| it.node == row.id && it.acked.max(it.applied) >= batch);
    shard.replicas.iter().filter_map(|id| topology.nodes.get(id)).filter(|row| is_awaited(row)).all(has_batch)
}
