//! Replica migration: finds a primary that has had no reachable replica for the failure timeout (an orphan),
//! and picks a replica to move to it. It does no I/O.
//!
//! Both shards must have been unchanged for that long, so a replica that merely restarts is not replaced, and
//! an operator who is between two steps is not disturbed. Replicas do not move back and forth, because the
//! donor shard always keeps one. The decision is not urgent: it runs every [`POLL_INTERVAL`], separately from
//! [`super::plan`], and moves at most one replica per poll.

use super::LastHeartbeat;
use super::candidates::HEARTBEAT_STALE_AFTER;
use crate::state::{REPLICAS_MAX, ReplicaMove, replicas};
use capstan_proto::autopilot::Mode;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{NodeId, Position, ShardId};
use capstan_proto::level::Level;
use capstan_proto::settings::REPLICA_MIGRATION;
use capstan_proto::timing::HEARTBEAT_MAX_MS;
use capstan_proto::topology::{Distance, NodeRow, ShardRow, Topology};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How often the leader looks for primaries without a replica. This is at least two heartbeat intervals, so
/// that a replica that keeps up has reported the position that its primary had at the previous poll.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(2 * HEARTBEAT_MAX_MS);
/// The longest normal gap between two polls. A longer one means that the leader was stalled and may have
/// missed heartbeats, so it discards its observations.
const POLL_GAP_MAX: Duration = Duration::from_millis(2500);

/// The input of one check for primaries that have no reachable replica.
#[derive(Clone, Copy)]
pub(crate) struct PollInput<'a> {
    pub(crate) topology: &'a Topology,
    pub(crate) heartbeats: &'a BTreeMap<NodeId, LastHeartbeat>,
    pub(crate) now: BootInstant,
}

impl PollInput<'_> {
    /// Returns the last heartbeat of `node`, if it is recent and comes from the node's current incarnation.
    fn recent_heartbeat(&self, node: NodeId) -> Option<&LastHeartbeat> {
        let row = self.topology.nodes.get(&node).filter(|row| !row.dead)?;
        let lately = |heartbeat: &&LastHeartbeat| {
            heartbeat.incarnation == row.incarnation
                && self.now.since(heartbeat.received) <= HEARTBEAT_STALE_AFTER
        };
        self.heartbeats.get(&node).filter(lately)
    }

    /// Like `recent_heartbeat`, but returns `None` if the node is about to stop.
    fn staying(&self, node: NodeId) -> Option<&LastHeartbeat> {
        self.recent_heartbeat(node).filter(|heartbeat| !heartbeat.wants_handover)
    }
}

/// A shard that has had no failover, slot migration or other change at any poll after `since`.
struct StableShard {
    shard: ShardRow,
    /// Whether the primary is without a reachable replica: none has sent a recent heartbeat.
    alone: bool,
    since: BootInstant,
    /// The primary's position at the last two polls, oldest first.
    positions: [Option<Position>; 2],
}

/// Finds primaries without a reachable replica, by tracking how long this leader has seen each shard
/// unchanged.
#[derive(Default)]
pub(crate) struct Orphans {
    shards: BTreeMap<ShardId, StableShard>,
    last_poll: BootInstant,
}

impl Orphans {
    /// Updates the observations of the shards. Returns the replica, if any, that should now move to a primary
    /// that has no reachable replica.
    pub(crate) fn poll(&mut self, sight: PollInput<'_>) -> Option<ReplicaMove> {
        let PollInput { topology, now, .. } = sight;
        if topology.level < Level::REPLICA_MIGRATION || !topology.setting_on(REPLICA_MIGRATION) {
            return None;
        }
        self.note(sight);
        let timeout = Duration::from_millis(topology.failure_timeout_ms());
        let calm = || self.shards.values().filter(|calm| now.since(calm.since) >= timeout);
        let alone = || calm().filter(|calm| calm.alone && calm.shard.replicas.len() < REPLICAS_MAX);
        // Almost every poll returns here, before the slot table is read.
        alone().next().and(calm().find(|calm| calm.shard.replicas.len() > 1))?;
        let owners: BTreeSet<ShardId> = topology.runs().iter().filter_map(|run| run.owner).collect();
        let orphans = alone().filter(|calm| owners.contains(&calm.shard.id));
        let orphan = orphans.min_by_key(|calm| (calm.since, calm.shard.number))?;
        let offers = calm().filter_map(|donor| offer(sight, donor, orphan));
        offers.max_by_key(|(merit, _)| *merit).map(|(_, what)| what)
    }

    fn note(&mut self, sight: PollInput<'_>) {
        let PollInput { topology, now, .. } = sight;
        let mut known = std::mem::take(&mut self.shards);
        if now.since(std::mem::replace(&mut self.last_poll, now)) > POLL_GAP_MAX {
            known.clear();
        }
        for shard in topology.shards.values().filter(|shard| replicas::is_stable(topology, shard)) {
            let Some(primary) = sight.staying(shard.primary) else { continue };
            let alone = shard.replicas.iter().all(|replica| sight.recent_heartbeat(*replica).is_none());
            let same = known.remove(&shard.id).filter(|calm| calm.shard == *shard && calm.alone == alone);
            let calm = same.unwrap_or_else(|| StableShard {
                shard: shard.clone(),
                alone,
                since: now,
                positions: [None; 2],
            });
            self.shards
                .insert(shard.id, StableShard { positions: [calm.positions[1], primary.position], ..calm });
        }
    }
}

/// The criteria for ranking the replicas that could move to a primary that has none, most important first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct MoveScore {
    distance_to_orphan: Option<Distance>,
    donor_replicas: usize,
    closeness_to_own_primary: Reverse<Option<Distance>>,
    lowest_id: Reverse<NodeId>,
}

/// Returns the best replica that shard `donor` can spare for `orphan`, a shard without a reachable replica,
/// together with its score.
fn offer(
    sight: PollInput<'_>,
    donor: &StableShard,
    orphan: &StableShard,
) -> Option<(MoveScore, ReplicaMove)> {
    let (topology, from, to) = (sight.topology, &donor.shard, &orphan.shard);
    // Autopilot is about to pass on the surplus replica, and another choice could undo its exchange.
    let has_surplus = from.replicas.len() > topology.wanted_replicas(from);
    if topology.autopilot.mode == Mode::On
        && has_surplus
        && to.replicas.is_empty()
        && topology.wanted_replicas(to) > 0
    {
        return None;
    }
    let needed = donor.positions[0].max(from.floor).unwrap_or_default();
    let keeps_up = |heartbeat: &LastHeartbeat| {
        heartbeat.synced_with == Some((from.id, from.epoch))
            && heartbeat.position.unwrap_or_default() >= needed
    };
    let successors: Vec<&NodeRow> = replicas::promotable(topology, from)
        .filter(|row| sight.staying(row.id).is_some_and(keeps_up))
        .collect();
    let distance = |row: &NodeRow, shard: &ShardRow| {
        topology.nodes.get(&shard.primary).map(|primary| primary.domain().distance(row.domain()))
    };
    let merit = |row: &&NodeRow| MoveScore {
        distance_to_orphan: distance(row, to),
        donor_replicas: successors.len(),
        closeness_to_own_primary: Reverse(distance(row, from)),
        lowest_id: Reverse(row.id),
    };
    let best = successors
        .iter()
        .filter(|row| replicas::can_spare(topology, from, &successors, row.id))
        .map(merit)
        .max()?;
    let what = ReplicaMove {
        node: best.lowest_id.0,
        from: from.id,
        expected_epoch: from.epoch,
        following: successors.iter().map(|row| row.incarnation.token).collect(),
        to: to.id,
        absent: replicas::replicas_of(topology, to).map(|row| row.incarnation.token).collect(),
        alone_ms: u64::try_from(sight.now.since(orphan.since).as_millis()).unwrap_or(u64::MAX),
    };
    Some((best, what))
}

#[cfg(test)]
mod tests;
