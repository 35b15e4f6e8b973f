//! Waits until every replica that could succeed an importing primary has the imported data (rule
//! `target-has-all-data`).
//!
//! An in-sync replica may be promoted at any time. A replica whose full sync has finished may be recorded as
//! in sync before this node learns of it, so it is waited for too. A replica that is still in a full sync can
//! only become in sync at a later position, which the shard's floor (the minimum position for promotion)
//! enforces.
//!
//! For a replica with a failed disk, the data in its memory counts. If it restarts, its disk is below the
//! floor, so it is not promoted.

use crate::engine::Engine;
use crate::log::Log;
use crate::view::lease::PrimaryRole;
use capstan_proto::ids::{BatchNumber, Position, ShardId};
use capstan_proto::rules::Rule;
use capstan_proto::topology::Topology;
use std::time::Duration;

/// How often the wait for replicas re-reads the cluster state, in case a replica has stopped or left.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until imported data is durable here and present on every promotable replica. Returns the floor: the
/// first position that includes all of that data. `batch` is the newest batch of the import, or 0 if no log
/// was kept; replicas that joined later then got the data by full sync.
pub(crate) async fn floor(core: &Engine, primary_role: PrimaryRole, batch: u64) -> Position {
    let floor = match batch {
        0 => core.log.last(),
        _ => Position { epoch: primary_role.epoch, batch: BatchNumber(batch) },
    };
    // Wait for the fsync, because the source will free its keys next, and they may be the only copy on any
    // disk.
    core.log.wal().until_durable(floor.batch.0).await;
    until_replicated(core, primary_role.shard, floor.batch.0).await;
    floor
}

/// Waits until every promotable replica of `shard` has `batch`.
pub(super) async fn until_replicated(core: &Engine, shard: ShardId, batch: u64) {
    if batch == 0 || !core.env.rules.on(Rule::TargetIsWhole) {
        return;
    }
    loop {
        let held = core.log.until_acked(batch, |log| all_have(log, &core.topology(), shard, batch));
        if tokio::time::timeout(POLL_INTERVAL, held).await.is_ok() {
            return;
        }
    }
}

fn all_have(log: &Log, topology: &Topology, shard: ShardId, batch: u64) -> Option<()> {
    let followers = log.followers();
    let has = |replica| {
        let Some(row) = topology.nodes.get(replica).filter(|row| !row.dead) else { return true };
        match followers.iter().find(|it| (it.node, it.incarnation) == (row.id, row.incarnation)) {
            Some(it) if it.is_streaming || it.acked > 0 && !it.is_beyond_backlog => {
                it.acked.max(it.applied) >= batch
            }
            Some(_) | None => !row.whole,
        }
    };
    let replicas = topology.shards.get(&shard).map(|shard| &shard.replicas[..]).unwrap_or_default();
    // A strict shard applies the same conditions to imports as to writes.
    let in_sync = log.in_sync();
    let is_safe = !in_sync.is_strict() || !in_sync.refuses_writes() && in_sync.gate() >= batch;
    (log.is_sent(batch) && is_safe && replicas.iter().all(has)).then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::log::{FollowerOut, LogWanted};
    use crate::view::samples::{change, cluster, node};
    use capstan_proto::env::Env;
    use std::sync::Arc;

    /// Node 1 has imported without a log. Now it keeps one, and node 4 replicates it.
    async fn floor_waits_for_the_replica(topology: Topology) {
        let core = crate::services::Services::bare(Env::real(), Config::default());
        let shard = topology.led_by(node(1)).expect("it leads");
        let (primary_role, incarnation) =
            (PrimaryRole { shard: shard.id, epoch: shard.epoch }, topology.nodes[&node(4)].incarnation);
        core.engine.replace_topology(Arc::new(topology));
        core.engine.log.open_epoch(primary_role.epoch);
        core.engine.log.begin(LogWanted::No);
        core.engine.log.set_wanted(LogWanted::Yes);
        let (last, replica) = (
            core.engine.log.last(),
            core.engine.log.follow(node(4), incarnation, FollowerOut::new(tokio::io::sink())),
        );
        assert_eq!(replica.start_streaming(last), Ok(true));
        for batch in [last.batch.0, 0] {
            let named = tokio::time::timeout(Duration::ZERO, floor(&core.engine, primary_role, batch)).await;
            assert_eq!(named.ok(), None, "a floor that the replica has not reached (import up to {batch})");
        }
        replica.acked(last.batch.0, 0);
        assert_eq!(floor(&core.engine, primary_role, 0).await, last);
    }

    #[tokio::test]
    async fn unlogged_import_waits_for_a_replica_that_joined_meanwhile() {
        floor_waits_for_the_replica(cluster()).await;
    }

    #[tokio::test]
    async fn synced_replica_is_awaited_before_the_cluster_state_records_it() {
        let mut topology = cluster();
        change(&mut topology, 4, |row| row.whole = false);
        floor_waits_for_the_replica(topology).await;
    }
}
