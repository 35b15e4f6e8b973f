//! Shards that the planner skips for a short time, so that a failed decision is not repeated in a tight loop.
//! This module does no I/O.
//!
//! A shard is skipped only while it is in the `Situation` in which the decision failed. A proposal that
//! merely lost a race against an operator's failover therefore does not delay that failover, for which
//! clients are already paused.

use capstan_proto::env::BootInstant;
use capstan_proto::ids::{AttemptId, ShardEpoch, ShardId};
use capstan_proto::topology::Topology;
use std::collections::BTreeMap;

/// The facts that determine which kind of failover a shard needs next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Situation {
    epoch: ShardEpoch,
    last_attempt: AttemptId,
    attempt: Option<AttemptId>,
    primary_exited: bool,
}

impl Situation {
    /// Returns the shard's situation, or `None` if there is no such shard.
    pub(super) fn of(topology: &Topology, shard: ShardId) -> Option<Self> {
        let shard = topology.shards.get(&shard)?;
        let primary = topology.nodes.get(&shard.primary);
        Some(Self {
            epoch: shard.epoch,
            last_attempt: shard.last_attempt,
            attempt: shard.phase.planned().map(|(attempt, _)| attempt),
            primary_exited: primary.is_some_and(|row| row.dead || row.incarnation != shard.incarnation),
        })
    }
}

/// The shards that the planner skips after a failed decision, each until a deadline or until its `Situation`
/// changes.
#[derive(Debug, Default)]
pub(super) struct Backoffs(BTreeMap<ShardId, (Situation, BootInstant)>);

impl Backoffs {
    /// Makes the planner skip `shard` until the deadline `until`, or until its `Situation` differs from
    /// `situation`.
    pub(super) fn begin(&mut self, shard: ShardId, situation: Option<Situation>, until: BootInstant) {
        self.0.extend(situation.map(|situation| (shard, (situation, until))));
    }

    /// Stops skipping the shards whose deadline has passed or whose `Situation` has changed.
    pub(super) fn tidy(&mut self, topology: &Topology, now: BootInstant) {
        self.0.retain(|shard, (situation, until)| {
            *until > now && Situation::of(topology, *shard) == Some(*situation)
        });
    }

    /// Returns the shards that the planner must skip.
    pub(super) fn shards(&self) -> impl Iterator<Item = &ShardId> {
        self.0.keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::planner::scene::{PRIMARY, REPLICA, SHARD, Scene, nth_incarnation};
    use capstan_proto::topology::ShardPhase;
    use std::time::Duration;

    /// Returns whether a one-second pause is still in force after `change`.
    fn holds_after(change: impl FnOnce(&mut Scene)) -> bool {
        let (mut scene, mut backoffs) = (Scene::new(&[REPLICA]), Backoffs::default());
        backoffs.begin(SHARD, Situation::of(&scene.topology, SHARD), scene.now.after(Duration::from_secs(1)));
        change(&mut scene);
        backoffs.tidy(&scene.topology, scene.now);
        backoffs.shards().any(|shard| *shard == SHARD)
    }

    #[test]
    fn backoff_lasts_until_its_deadline_if_the_shard_is_unchanged() {
        assert!(holds_after(|scene| scene.advance(999)));
        assert!(holds_after(|scene| scene.node(REPLICA).whole = false));
        assert!(!holds_after(|scene| scene.advance(1000)));
    }

    #[test]
    fn backoff_ends_when_another_failover_begins_or_the_primary_exits() {
        let planned = ShardPhase::Planned { attempt: AttemptId(8), candidate: REPLICA };
        assert!(!holds_after(|scene| scene.shard().phase = planned));
        assert!(!holds_after(|scene| scene.shard().last_attempt = AttemptId(8)));
        assert!(!holds_after(|scene| scene.shard().epoch = ShardEpoch(5)));
        assert!(!holds_after(|scene| scene.node(PRIMARY).dead = true));
        assert!(!holds_after(|scene| scene.node(PRIMARY).incarnation = nth_incarnation(2)));
    }
}
