//! Waits until a batch is *durable*: on this primary's disk, and on each replica that a failover would choose.

use super::KeyMoves;
use crate::log::Log;
use crate::view::lease::PrimaryRole;
use capstan_proto::topology::{NodeRow, Topology};
use std::time::Duration;

/// How often a wait re-reads the cluster state, in case a node has failed or a role has changed.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The replicas to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Replicas {
    /// Those that are in sync and have not failed.
    InSync,
    All,
}

impl KeyMoves {
    /// Waits until `batch` is durable. Returns `None` if `role` ends first.
    pub(super) async fn until_durable(
        &self,
        role: PrimaryRole,
        batch: u64,
        replicas: Replicas,
    ) -> Option<()> {
        // The disk and the replicas work at the same time.
        self.engine.log.wal().request_fsync(batch);
        self.until_replicated(role, batch, replicas).await?;
        self.while_leading(role, || self.engine.log.wal().until_durable(batch)).await.map(drop)
    }

    /// Waits until `replicas` have `batch`. Returns `None` if `role` ends first.
    pub(super) async fn until_replicated(
        &self,
        role: PrimaryRole,
        batch: u64,
        replicas: Replicas,
    ) -> Option<()> {
        let have_batch =
            |log: &Log| all_have(log, &self.engine.topology(), role, batch, replicas).then_some(());
        self.while_leading(role, || self.engine.log.until_acked(batch, have_batch)).await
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

fn all_have(log: &Log, topology: &Topology, role: PrimaryRole, batch: u64, replicas: Replicas) -> bool {
    let Some(shard) = topology.shards.get(&role.shard) else { return false };
    let followers = log.followers();
    let is_awaited =
        |row: &&NodeRow| replicas == Replicas::All || !row.is_failed() && row.is_recorded_in_sync();
    let has_batch =
        |row: &NodeRow| followers.iter().any(|it| it.node == row.id && it.acked.max(it.applied) >= batch);
    let in_sync = log.in_sync();
    (!in_sync.is_strict() || in_sync.gate() >= batch)
        && shard.replicas.iter().filter_map(|id| topology.nodes.get(id)).filter(is_awaited).all(has_batch)
}
