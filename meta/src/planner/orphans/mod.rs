//! Which primary has been without a living replica for a node timeout, and which replica goes to it. Pure.
//!
//! Both shards must have been as they are for that long: so a replica that only restarts is not replaced, and an operator who
//! is between two steps is not interfered with. Nothing goes back and forth, since whoever gives keeps a replica. Nobody waits
//! for this by the millisecond: it is looked at every [`LOOK_EVERY`], apart from [`super::plan`], and one replica moves a look.

use super::Said;
use super::candidates::RECENT;
use crate::state::{REPLICAS_MAX, ReplicaMove, replicas};
use capstan_proto::env::Boot;
use capstan_proto::ids::{NodeId, Position, ShardId};
use capstan_proto::level::Level;
use capstan_proto::settings::REPLICA_MIGRATION;
use capstan_proto::topology::{NodeRow, ShardRow, Topology};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Two heartbeats: a replica that keeps up has said by now that it has what its primary had at the last look.
pub(crate) const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Between looks that lie further apart the leader was paused, and whoever was not heard may have spoken.
const GAP: Duration = Duration::from_millis(2500);

/// What is looked at.
#[derive(Clone, Copy)]
pub(crate) struct Sight<'a> {
    pub(crate) topology: &'a Topology,
    pub(crate) said: &'a BTreeMap<NodeId, Said>,
    pub(crate) now: Boot,
}

impl Sight<'_> {
    /// What the present life of a node has said lately.
    fn heard(&self, node: NodeId) -> Option<&Said> {
        let row = self.topology.nodes.get(&node).filter(|row| !row.dead)?;
        let lately =
            |said: &&Said| said.incarnation == row.incarnation && self.now.since(said.received) <= RECENT;
        self.said.get(&node).filter(lately)
    }

    /// The same, unless it is about to stop.
    fn staying(&self, node: NodeId) -> Option<&Said> {
        self.heard(node).filter(|said| !said.wants_handover)
    }
}

/// A shard at rest, as it has been at every look since some instant.
struct Calm {
    shard: ShardRow,
    /// None of its replicas is heard.
    alone: bool,
    since: Boot,
    /// Where its primary stood at the look before the last, and at the last.
    stood: [Option<Position>; 2],
}

/// What one leader has seen of the shards.
#[derive(Default)]
pub(crate) struct Orphans {
    shards: BTreeMap<ShardId, Calm>,
    looked: Boot,
}

impl Orphans {
    /// Looks once more; the replica that should move now, if any.
    pub(crate) fn look(&mut self, sight: Sight<'_>) -> Option<ReplicaMove> {
        let Sight { topology, now, .. } = sight;
        if topology.level < Level::FOURTH || !topology.setting_on(REPLICA_MIGRATION) {
            return None;
        }
        self.note(sight);
        let timeout = Duration::from_millis(topology.lease_ttl_ms());
        let calm = || self.shards.values().filter(|calm| now.since(calm.since) >= timeout);
        let alone = || calm().filter(|calm| calm.alone && calm.shard.replicas.len() < REPLICAS_MAX);
        // Nearly every look ends here, before the slots are read.
        alone().next().and(calm().find(|calm| calm.shard.replicas.len() > 1))?;
        let owners: BTreeSet<ShardId> = topology.runs().iter().filter_map(|run| run.owner).collect();
        let orphans = alone().filter(|calm| owners.contains(&calm.shard.id));
        let orphan = orphans.min_by_key(|calm| (calm.since, calm.shard.number))?;
        let offers = calm().filter_map(|donor| offer(sight, donor, orphan));
        offers.max_by_key(|(merit, _)| *merit).map(|(_, what)| what)
    }

    fn note(&mut self, sight: Sight<'_>) {
        let Sight { topology, now, .. } = sight;
        let mut known = std::mem::take(&mut self.shards);
        if now.since(std::mem::replace(&mut self.looked, now)) > GAP {
            known.clear();
        }
        for shard in topology.shards.values().filter(|shard| replicas::is_at_rest(topology, shard)) {
            let Some(primary) = sight.staying(shard.primary) else { continue };
            let alone = shard.replicas.iter().all(|replica| sight.heard(*replica).is_none());
            let same = known.remove(&shard.id).filter(|calm| calm.shard == *shard && calm.alone == alone);
            let calm =
                same.unwrap_or_else(|| Calm { shard: shard.clone(), alone, since: now, stood: [None; 2] });
            self.shards.insert(shard.id, Calm { stood: [calm.stood[1], primary.position], ..calm });
        }
    }
}

/// What makes one replica a better gift than another, the weightiest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Merit {
    outlives_the_orphans_machine: bool,
    heirs_of_its_shard: usize,
    dies_with_its_primary: bool,
    lowest_id: Reverse<NodeId>,
}

/// The best that a shard can spare for an orphan.
fn offer(sight: Sight<'_>, donor: &Calm, orphan: &Calm) -> Option<(Merit, ReplicaMove)> {
    let (topology, from, to) = (sight.topology, &donor.shard, &orphan.shard);
    let needed = donor.stood[0].max(from.floor).unwrap_or_default();
    let keeps_up = |said: &Said| {
        said.whole_of == Some((from.id, from.epoch)) && said.position.unwrap_or_default() >= needed
    };
    let heirs: Vec<&NodeRow> =
        replicas::heirs(topology, from).filter(|row| sight.staying(row.id).is_some_and(keeps_up)).collect();
    let home = |shard: &ShardRow| topology.nodes.get(&shard.primary).map(NodeRow::machine);
    let merit = |row: &&NodeRow| Merit {
        outlives_the_orphans_machine: home(to) != Some(row.machine()),
        heirs_of_its_shard: heirs.len(),
        dies_with_its_primary: home(from) == Some(row.machine()),
        lowest_id: Reverse(row.id),
    };
    let best =
        heirs.iter().filter(|row| replicas::can_spare(topology, from, &heirs, row.id)).map(merit).max()?;
    let what = ReplicaMove {
        node: best.lowest_id.0,
        from: from.id,
        expected_epoch: from.epoch,
        following: heirs.iter().map(|row| row.incarnation.token).collect(),
        to: to.id,
        absent: replicas::of(topology, to).map(|row| row.incarnation.token).collect(),
        alone_ms: u64::try_from(sight.now.since(orphan.since).as_millis()).unwrap_or(u64::MAX),
    };
    Some((best, what))
}

#[cfg(test)]
mod tests;
