//! Decides which replicas a primary in strict mode waits for, and which in-sync set it proposes. No I/O.
//!
//! The primary waits for every replica that is in the set or may join it. It starts waiting for a replica
//! that has nearly caught up, and proposes it once it has every write that was acknowledged before. It keeps
//! waiting for a stalled replica until its removal is committed.
//!
//! This ensures that every member of the set has every acknowledged write (invariant I7 in
//! docs/internals/invariants.md; rules `wait-before-proposing` and `acks-per-epoch`).

use crate::log::follower::FollowerStatus;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Incarnation, NodeId, ShardEpoch};
use capstan_proto::in_sync::{InSyncSet, Member};
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::settings::STALLED_MEMBER_TIMEOUT;
use capstan_proto::topology::Topology;
use std::time::Duration;

/// A longer gap between two calls of `Tracker::review` is taken to mean that this process was suspended.
const SUSPEND_THRESHOLD: Duration = Duration::from_millis(250);
/// The longest interval at which the tracker samples the newest batch number. A replica that has the previous
/// sample counts as nearly caught up, and replies start to wait for it. They may then be delayed by one or
/// two intervals.
const CATCH_UP_PERIOD_MAX: Duration = Duration::from_millis(250);

/// The parts of the cluster state that the primary of a strict shard needs.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct StrictParams {
    epoch: ShardEpoch,
    set: InSyncSet,
    /// The running replicas, each with whether the cluster state records it as in sync.
    replicas: Vec<(Member, bool)>,
    min: usize,
    stall_limit: Duration,
}

impl StrictParams {
    /// Returns `None` unless this incarnation is the primary of a strict shard.
    #[must_use]
    pub fn of(topology: &Topology, node: NodeId, incarnation: Incarnation) -> Option<Self> {
        let shard = topology.led_by(node)?;
        let running = shard.replicas.iter().filter_map(|id| topology.nodes.get(id)).filter(|row| !row.dead);
        (shard.incarnation == incarnation && topology.is_strict(shard)).then(|| Self {
            epoch: shard.epoch,
            set: shard.safety.in_sync.clone(),
            replicas: running
                .map(|row| (Member { node: row.id, incarnation: row.incarnation }, row.whole))
                .collect(),
            min: usize::try_from(topology.min_in_sync(shard)).unwrap_or(usize::MAX),
            stall_limit: Duration::from_millis(topology.setting_number(STALLED_MEMBER_TIMEOUT)),
        })
    }

    fn is_running(&self, member: Member) -> bool {
        self.replicas.iter().any(|(replica, _)| *replica == member)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum ReplicaStage {
    /// The primary has just started to wait for the replica. Replies that are already being sent may not have
    /// waited for it.
    Noticed,
    /// Replies for all batches after this one wait for the replica. It can be proposed for the in-sync set
    /// once it has this batch.
    Joining(u64),
    /// The replica is in the in-sync set, or in a proposed set that the meta group may still commit.
    Bound,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Awaited {
    member: Member,
    stage: ReplicaStage,
    /// The newest batch that the replica has acknowledged in this epoch; 0 before its first acknowledgement.
    acked: u64,
    /// A batch that the replica has not acknowledged, and since when it has been outstanding.
    outstanding: Option<(u64, BootInstant)>,
    is_stalled: bool,
}

impl Awaited {
    const fn new(member: Member, stage: ReplicaStage, acked: u64) -> Self {
        Self { member, stage, acked, outstanding: None, is_stalled: false }
    }
}

/// A primary's record of the replicas that replies wait for in strict mode, and of the in-sync set to
/// propose.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Tracker {
    rules: Rules,
    params: Option<StrictParams>,
    awaited: Vec<Awaited>,
    proposal: Option<InSyncSet>,
    last_review: BootInstant,
    /// The batch that a replica must have acknowledged before the primary starts to wait for it.
    near: u64,
    /// The next value of `near`, and the time at which that batch was the newest.
    next_near: Option<(u64, BootInstant)>,
}

impl Tracker {
    /// Creates the tracker of a node that is not a strict primary.
    #[must_use]
    pub fn new(rules: Rules) -> Self {
        Self {
            rules,
            params: None,
            awaited: Vec::new(),
            proposal: None,
            last_review: BootInstant::default(),
            near: 0,
            next_near: None,
        }
    }

    /// Applies the strict-mode parameters of a new cluster state; `None` means that this node is not a strict
    /// primary. Call [`Self::review`] before reading the gate or the proposal.
    pub fn follow(&mut self, params: Option<StrictParams>) {
        let before = self.params.take();
        if before.as_ref().map(|it| it.epoch) != params.as_ref().map(|it| it.epoch) {
            *self = Self::new(self.rules);
        }
        let Some(params) = params else { return };
        if before.is_none_or(|before| before.set.revision != params.set.revision) {
            // The set has a new revision, so no earlier proposal can be committed any more. Replicas that
            // were in the set or proposed have been waited for all along, so they may be proposed again
            // without catching up.
            self.proposal = None;
            let unbound = self.awaited.iter_mut().filter(|it| it.stage == ReplicaStage::Bound);
            unbound.for_each(|it| it.stage = ReplicaStage::Joining(0));
        }
        for member in &params.set.members {
            match self.awaited.iter_mut().find(|it| it.member == *member) {
                Some(known) => known.stage = ReplicaStage::Bound,
                None => self.awaited.push(Awaited::new(*member, ReplicaStage::Bound, 0)),
            }
        }
        self.params = Some(params);
    }

    /// Records that a replica has acknowledged `batch` on a connection of `epoch`. Ignored unless that is the
    /// primary's own epoch (invariant I5).
    pub fn acked(&mut self, epoch: ShardEpoch, member: Member, batch: u64) {
        if self.params.as_ref().is_some_and(|params| params.epoch == epoch)
            && let Some(known) = self.awaited.iter_mut().find(|it| it.member == member)
        {
            known.acked = known.acked.max(batch);
        }
    }

    /// Decides which replicas join or leave the in-sync set. `newest` is the newest batch that a reply may
    /// depend on. The caller must read it after publishing the gate of the previous review, so that it covers
    /// every reply that did not wait for a newly added replica.
    pub fn review(&mut self, followers: &[FollowerStatus], newest: u64, now: BootInstant) {
        let Some(params) = self.params.take() else { return };
        let looked = std::mem::replace(&mut self.last_review, now);
        // If this process was suspended, acknowledgements may be waiting unread, so restart the timers that
        // detect stalled replicas.
        let was_paused = now.since(looked) > SUSPEND_THRESHOLD;
        for it in &mut self.awaited {
            let owed = it.outstanding.filter(|(batch, _)| it.acked < *batch && !was_paused);
            it.outstanding = owed.or((it.acked < newest).then_some((newest, now)));
            it.is_stalled = owed.is_some_and(|(_, since)| now.since(since) >= params.stall_limit)
                || !params.is_running(it.member);
            if let Some((batch, _)) = owed.filter(|_| it.is_stalled) {
                // The replica must reach this batch before it can rejoin.
                self.near = self.near.max(batch);
            }
            if it.stage == ReplicaStage::Noticed {
                it.stage = ReplicaStage::Joining(newest);
            }
        }
        self.awaited.retain(|it| it.stage == ReplicaStage::Bound || !it.is_stalled);
        let near = self.near(newest, now, (params.stall_limit / 4).min(CATCH_UP_PERIOD_MAX));
        for follower in followers {
            let member = Member { node: follower.node, incarnation: follower.incarnation };
            let is_near = follower.is_streaming && follower.acked >= near.max(1);
            match self.awaited.iter_mut().find(|it| it.member == member) {
                // Take over the follower's acknowledgement, which `acked` ignored if it arrived just before
                // the replica was added to `awaited`.
                Some(known) => known.acked = known.acked.max(follower.acked),
                None if is_near && params.is_running(member) => {
                    self.awaited.push(Awaited::new(member, ReplicaStage::Noticed, follower.acked));
                }
                None => {}
            }
        }
        self.propose(&params);
        self.params = Some(params);
    }

    /// Returns the batch that a replica must have before the primary starts to wait for it. It lags `newest`
    /// by one or two `period`s, because under steady writes a distant or slow replica never has the newest
    /// batch.
    fn near(&mut self, newest: u64, now: BootInstant, period: Duration) -> u64 {
        let Some((batch, since)) = self.next_near else {
            // The shard has just become strict. Return 0 so that all current followers are waited for at
            // once; otherwise writes would be refused for lack of in-sync replicas.
            (self.near, self.next_near) = (newest, Some((newest, now)));
            return 0;
        };
        if now.since(since) >= period {
            (self.near, self.next_near) = (self.near.max(batch), Some((newest, now)));
        }
        self.near
    }

    fn propose(&mut self, params: &StrictParams) {
        for it in &mut self.awaited {
            if matches!(it.stage, ReplicaStage::Joining(batch) if it.acked >= batch)
                && params.replicas.contains(&(it.member, true))
            {
                it.stage = ReplicaStage::Bound;
            }
        }
        let bound = || self.awaited.iter().filter(|it| it.stage == ReplicaStage::Bound);
        let mut members: Vec<Member> = bound().filter(|it| !it.is_stalled).map(|it| it.member).collect();
        members.sort_unstable();
        // If a proposed replica has stalled, its proposal could still be committed until the revision
        // changes. To be able to stop waiting for it, propose a set even if its members are unchanged.
        let is_settled = members == params.set.members && bound().count() == members.len();
        self.proposal = (!is_settled).then_some(InSyncSet { revision: params.set.revision, members });
    }

    /// Returns whether this node is the primary of a strict shard.
    #[must_use]
    pub const fn is_strict(&self) -> bool {
        self.params.is_some()
    }

    /// Returns the newest batch that every replica that the primary waits for has acknowledged, or `u64::MAX`
    /// if there is no such replica. Replies up to that batch may be sent.
    #[must_use]
    pub fn gate(&self) -> u64 {
        let Some(params) = self.params.as_ref().filter(|_| self.rules.on(Rule::RepliesWaitForInSync)) else {
            return u64::MAX;
        };
        let counts = |it: &&Awaited| {
            (self.rules.on(Rule::JoinerIsAwaited) || params.set.members.contains(&it.member))
                && (self.rules.on(Rule::AcknowledgementsNameTheirEpoch) || it.acked > 0)
        };
        self.awaited.iter().filter(counts).map(|it| it.acked).min().unwrap_or(u64::MAX)
    }

    /// Whether a write that passes the gate is on fewer replicas than `min-in-sync`.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.params.as_ref().is_some_and(|params| self.awaited.len() < params.min)
    }

    /// Returns whether new writes must be refused, because fewer than `min-in-sync` of the replicas that the
    /// primary waits for are keeping up.
    #[must_use]
    pub fn refuses_writes(&self) -> bool {
        let healthy = self.awaited.iter().filter(|it| !it.is_stalled).count();
        self.params.as_ref().is_some_and(|params| healthy < params.min)
    }

    /// Returns this primary's epoch and the in-sync set that it proposes, if any. The proposal's `revision`
    /// is that of the set that it is to replace.
    #[must_use]
    pub fn proposal(&self) -> Option<(ShardEpoch, InSyncSet)> {
        Some((self.params.as_ref()?.epoch, self.proposal.clone()?))
    }
}

#[cfg(test)]
mod tests;
