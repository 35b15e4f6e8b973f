//! The node's side of the lease: until when it may serve, by its own clock (docs/internals/leases.md).
//!
//! A grant counts from the instant at which its heartbeat was *sent* (rule `leader-counts-longer`). It is
//! used only by the incarnation, shard and epoch that it names, and only once its version is in force here
//! (rule `grant-waits-for-version`). As a result, a late, lost or repeated message can only make the lease
//! shorter than the meta leader assumes.
//!
//! A version is *in force* once any command that locks a lane will see it. It is *settled*, and may be
//! confirmed, when every lane has been locked once since, so that no command admitted earlier is still
//! running (rule `check-under-lane-lock`). A lease does not wait for that.
//!
//! The lease ends at the later of the grant and the promises of the witnesses (`promises.rs`).
//!
//! This module reads no clock, sends nothing and touches no lane. `control/heartbeat.rs` and
//! `control/witness/` do that.

mod promises;

pub use promises::{PROMISE, PendingPromise, Promises, UsersStamp};

use capstan_proto::env::BootInstant;
use capstan_proto::ids::{AttemptId, Incarnation, NodeId, ShardEpoch, ShardId, Version};
use capstan_proto::in_sync::Member;
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::topology::Topology;
use capstan_proto::witness::{WitnessProposal, WitnessSet};
use std::collections::VecDeque;
use std::time::Duration;

#[cfg(test)]
mod promise_tests;
#[cfg(test)]
mod tests;

/// Maximum number of unanswered heartbeats to remember. A lease lasts only a few heartbeat intervals, so the
/// grant for a heartbeat that has been forgotten would have expired anyway.
pub const PENDING_MAX: usize = 32;
/// Maximum number of grants that are kept until this node has applied the version of the cluster state that
/// they name. A grant is kept for at most the length of a lease.
pub const EARLY_MAX: usize = 16;

/// Identifies one of this node's connections to a meta server. The reply to a heartbeat counts only if it
/// arrives on the connection on which the heartbeat was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct StreamNumber(pub u64);

/// The shard that this incarnation is the primary of, and the epoch, according to its copy of the cluster
/// state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PrimaryRole {
    pub shard: ShardId,
    pub epoch: ShardEpoch,
}

impl PrimaryRole {
    /// Returns the shard and epoch in which `incarnation` of `node` is the primary in `topology`. `None` if
    /// the node is not a primary, or if another of its incarnations was promoted.
    #[must_use]
    pub fn of(topology: &Topology, node: NodeId, incarnation: Incarnation) -> Option<Self> {
        let row = topology.nodes.get(&node).filter(|row| row.incarnation == incarnation && !row.dead)?;
        let shard = topology.led_by(row.id).filter(|shard| shard.incarnation == incarnation)?;
        Some(Self { shard: shard.id, epoch: shard.epoch })
    }
}

/// A grant as received from a meta server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Grant {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The shard and epoch that the grant is for.
    pub primary_role: PrimaryRole,
    /// The length of the lease, counted from when the heartbeat was sent.
    pub duration: Duration,
    /// The version of the cluster state from which the grant was computed.
    pub version: Version,
}

/// The result of processing a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantOutcome {
    /// The grant was accepted, and the lease lasts at least until this instant.
    Used(BootInstant),
    /// The grant is kept until this node has applied the version of the cluster state that it names (rule
    /// `grant-waits-for-version`).
    Early,
    /// The grant matches no pending heartbeat.
    Unsolicited,
    /// The grant names a different node, incarnation, shard or epoch than this node's cluster state does.
    NotOurs,
    /// The grant had already expired when it arrived.
    Expired,
    /// The grant is ignored because the node has given up its lease: it is stalled, or has made the handover
    /// of a planned failover (rule `commit-ends-attempt`).
    GivenUp,
}

/// What lets a primary serve at some instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseSource {
    /// A grant of the meta leader, with or without promises.
    Grant,
    /// Only the promises of its witnesses.
    Promises,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Pending {
    stream: StreamNumber,
    sequence: u64,
    sent: BootInstant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Early {
    version: Version,
    until: BootInstant,
}

/// The lease of one incarnation of a node.
///
/// # Invariants
///
/// * `until` comes from a grant for exactly `primary_role` and this incarnation, computed from a version at
///   or below `in_force`.
/// * `settled <= in_force <= reached`: a version is first received, then visible to new commands, and finally
///   no older command is running. `primary_role` and `attempt` reflect the cluster state at `reached`.
/// * While `handed_over` is set, it equals `attempt`, and `until` is `None`. Only the committed end of that
///   planned failover allows a new lease (rule `commit-ends-attempt`).
/// * When `primary_role` changes, `until`, the grants in `early` and all of `promises` are discarded, so a
///   new epoch begins with a fresh grant.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct NodeLease {
    node: NodeId,
    incarnation: Incarnation,
    rules: Rules,
    sequence: u64,
    pending: VecDeque<Pending>,
    primary_role: Option<PrimaryRole>,
    reached: Version,
    in_force: Version,
    settled: Version,
    early: Vec<Early>,
    until: Option<BootInstant>,
    promises: Promises,
    last_contact: Option<BootInstant>,
    given_up: bool,
    attempt: Option<AttemptId>,
    handed_over: Option<AttemptId>,
}

impl NodeLease {
    /// Creates the state of an incarnation that has just registered, without a lease or a cluster state.
    #[must_use]
    pub const fn new(node: NodeId, incarnation: Incarnation, rules: Rules) -> Self {
        Self {
            node,
            incarnation,
            rules,
            sequence: 0,
            pending: VecDeque::new(),
            primary_role: None,
            reached: Version { generation: 0, index: 0 },
            in_force: Version { generation: 0, index: 0 },
            settled: Version { generation: 0, index: 0 },
            early: Vec::new(),
            until: None,
            promises: Promises::new(rules),
            last_contact: None,
            given_up: false,
            attempt: None,
            handed_over: None,
        }
    }

    /// Records that a heartbeat is about to be sent, and returns its sequence number. Must be called *before*
    /// sending (rule `leader-counts-longer`).
    pub fn send(&mut self, stream: StreamNumber, now: BootInstant) -> u64 {
        self.sequence += 1;
        if self.pending.len() == PENDING_MAX {
            self.pending.pop_front();
        }
        self.pending.push_back(Pending { stream, sequence: self.sequence, sent: now });
        self.sequence
    }

    /// Returns the shard and epoch that the next heartbeat claims. `None` if this node is not a primary, or
    /// is stalled.
    #[must_use]
    pub fn claim(&self) -> Option<PrimaryRole> {
        self.primary_role.filter(|_| !self.given_up)
    }

    /// Returns the version that this node reports to the meta group as applied. Every lane that the version
    /// affects has been locked once since it was installed, so no command admitted earlier is still running
    /// (rule `check-under-lane-lock`).
    #[must_use]
    pub fn confirmed(&self) -> Version {
        if self.rules.on(Rule::CheckUnderLaneLock) { self.settled } else { self.reached }
    }

    /// Returns when this primary was last known to be in contact with a meta leader that has a quorum: the
    /// send time of the newest heartbeat that was answered with a grant (rule `isolation-withholds-replies`).
    #[must_use]
    pub const fn last_contact(&self) -> Option<BootInstant> {
        self.last_contact
    }

    /// Returns the newest version of the cluster state that this node has received, whether or not commands
    /// see it yet.
    #[must_use]
    pub const fn reached(&self) -> Version {
        self.reached
    }

    /// Processes the reply to a heartbeat. `grant` is `None` if the meta leader refused or had nothing to
    /// grant. The current lease then stays valid until it expires, because the meta leader still honours it.
    pub fn answered(
        &mut self,
        stream: StreamNumber,
        sequence: u64,
        grant: Option<Grant>,
        now: BootInstant,
    ) -> Option<GrantOutcome> {
        let open = self.pending.iter().position(|p| p.stream == stream && p.sequence == sequence);
        let sent = open.and_then(|at| self.pending.remove(at)).map(|p| p.sent);
        let grant = grant?;
        Some(match sent {
            None => GrantOutcome::Unsolicited,
            Some(sent) => self.apply_grant(&grant, sent, now),
        })
    }

    fn apply_grant(&mut self, grant: &Grant, sent: BootInstant, now: BootInstant) -> GrantOutcome {
        let ours = grant.node == self.node && grant.incarnation == self.incarnation;
        if !ours || self.primary_role != Some(grant.primary_role) {
            return GrantOutcome::NotOurs;
        }
        self.last_contact = self.last_contact.max(Some(sent));
        if self.given_up || self.handed_over.is_some() {
            return GrantOutcome::GivenUp;
        }
        let counted_from = if self.rules.on(Rule::LeaderCountsLonger) { sent } else { now };
        let until = counted_from.after(grant.duration);
        if until <= now {
            return GrantOutcome::Expired;
        }
        if grant.version > self.in_force && self.rules.on(Rule::GrantWaitsForVersion) {
            self.keep_early(Early { version: grant.version, until }, now);
            return GrantOutcome::Early;
        }
        GrantOutcome::Used(self.extend(until))
    }

    fn extend(&mut self, until: BootInstant) -> BootInstant {
        let until = self.until.map_or(until, |held| held.max(until));
        self.until = Some(until);
        until
    }

    fn keep_early(&mut self, early: Early, now: BootInstant) {
        self.early.retain(|e| e.until > now);
        if self.early.len() == EARLY_MAX {
            self.early.remove(0);
        }
        self.early.push(early);
    }

    /// Records that the node has received `version` of the cluster state, in which it is the primary given by
    /// `primary_role`, if any. Call this before the lanes see that version, so that a node that is no longer
    /// the primary loses its lease first. Returns whether the lease was lost.
    pub fn reach(&mut self, version: Version, primary_role: Option<PrimaryRole>) -> bool {
        if version < self.reached {
            return false;
        }
        self.reached = version;
        if self.primary_role == primary_role {
            return false;
        }
        self.primary_role = primary_role;
        let had_lease = self.until().is_some();
        (self.until, self.promises) = (None, Promises::new(self.rules));
        self.early.clear();
        had_lease
    }

    /// Records that any command that locks a lane from now on sees `version`, and applies the grants that
    /// waited for that version (rule `grant-waits-for-version`).
    pub fn in_force(&mut self, version: Version) {
        self.in_force = self.in_force.max(version.min(self.reached));
        let in_force = self.in_force;
        self.promises.in_force(in_force);
        let ripe = self.early.iter().filter(|e| e.version <= in_force).map(|e| e.until).max();
        self.early.retain(|e| e.version > in_force);
        if let Some(until) = ripe {
            self.extend(until);
        }
    }

    /// Records that no command admitted before `version` is still running, because every affected lane has
    /// been locked once since the version was installed (rule `check-under-lane-lock`).
    pub fn settled(&mut self, version: Version) {
        self.settled = self.settled.max(version.min(self.in_force));
    }

    /// Gives up the lease if the node has been stalled for half of `timeout`, the failure timeout, and
    /// refuses grants and promises until it recovers. Returns whether the node is fit to serve.
    ///
    /// `stuck_since` is the earliest time at which a component with pending work (log writer, batcher, watch)
    /// stopped making progress.
    pub fn note_health(
        &mut self,
        stuck_since: Option<BootInstant>,
        timeout: Duration,
        now: BootInstant,
    ) -> bool {
        self.given_up = stuck_since.is_some_and(|since| now.since(since) >= timeout / 2);
        if self.given_up {
            self.give_up();
        }
        !self.given_up
    }

    /// Ends the lease immediately, for example at shutdown. Grants and promises in flight will be ignored.
    pub fn give_up(&mut self) {
        self.until = None;
        self.early.clear();
        self.pending.clear();
        self.promises.void();
    }

    /// Ends the lease and forgets the witness set, because another meta group has adopted this node.
    pub fn leave_group(&mut self) {
        self.give_up();
        self.promises = Promises::new(self.rules);
    }

    /// Records the witness set that the newest cluster state shows for `primary_role`. Has no effect unless
    /// this node has reached a version in which it is that primary.
    pub fn follow_witnesses(&mut self, primary_role: PrimaryRole, set: &WitnessSet) {
        if self.primary_role == Some(primary_role) {
            self.promises.follow(set);
        }
    }

    /// Records that requests for promises are about to be sent. Must be called *before* sending them (rule
    /// `leader-counts-longer`), and at the same interval by a primary with an empty witness list. Returns
    /// `None` if this node must not ask, because it is not a primary or has given up its lease.
    pub fn ask(&mut self, now: BootInstant) -> Option<PendingPromise> {
        let primary_role = self.claim().filter(|_| self.handed_over.is_none())?;
        let is_early = self.reached > self.in_force && self.rules.on(Rule::GrantWaitsForVersion);
        self.promises.ask(is_early.then_some(self.reached), now);
        Some(PendingPromise { primary_role, sent: now })
    }

    /// Records that `from` has answered `ask` with a promise, and had the ACL users `users`.
    pub fn promised(&mut self, from: Member, ask: PendingPromise, users: UsersStamp) {
        if self.primary_role == Some(ask.primary_role) {
            self.promises.record(from, ask.sent, users);
        }
    }

    /// Proposes `witnesses` as the new list, where `None` is the absent list. The primary needs their
    /// promises from now on (rule `ask-before-proposing`). Returns whether [`Self::proposal`] has changed.
    ///
    /// Nothing is proposed without a grant, while the shard is fenced, or if a node to be added has no valid
    /// promise.
    pub fn propose(&mut self, witnesses: Option<Vec<Member>>, now: BootInstant) -> bool {
        self.source(now) == Some(LeaseSource::Grant) && self.promises.propose(witnesses, now)
    }

    /// Returns the proposal that heartbeats repeat until this node sees a later revision.
    #[must_use]
    pub fn proposal(&self) -> Option<WitnessProposal> {
        let witnesses = self.promises.proposal()?.map(<[Member]>::to_vec);
        let revision = self.promises.committed().revision;
        Some(WitnessProposal { epoch: self.primary_role?.epoch, revision, witnesses })
    }

    /// Returns the witness set and the promises.
    #[must_use]
    pub const fn promises(&self) -> &Promises {
        &self.promises
    }

    /// Gives up the lease for the planned failover `attempt`. The node accepts no grant until the cluster
    /// state shows that the attempt has ended (rule `commit-ends-attempt`). Returns `false`, and keeps the
    /// lease, if `attempt` is not the one that is running.
    #[must_use]
    pub fn hand_over(&mut self, attempt: AttemptId) -> bool {
        if self.attempt != Some(attempt) {
            return false;
        }
        self.handed_over = Some(attempt);
        self.give_up();
        true
    }

    /// Records which attempt of a planned failover is running according to the newest cluster state, if any.
    /// A handover for any other attempt is over, so the node may accept grants again.
    pub fn set_attempt(&mut self, attempt: Option<AttemptId>) {
        self.attempt = attempt;
        if self.handed_over != attempt {
            self.handed_over = None;
        }
    }

    /// Returns the attempt of a planned failover for which this primary has given up its lease, until that
    /// attempt ends.
    #[must_use]
    pub const fn handed_over(&self) -> Option<AttemptId> {
        self.handed_over
    }

    /// Returns the instant from which the node must neither execute commands nor reply, or `None` if it has
    /// no lease.
    #[must_use]
    pub fn until(&self) -> Option<BootInstant> {
        self.until.max(self.promises.until())
    }

    /// Returns the end of the newest grant, which may have passed.
    #[must_use]
    pub const fn granted_until(&self) -> Option<BootInstant> {
        self.until
    }

    /// Returns what lets this node serve at `now`, or `None` if it has no valid lease.
    #[must_use]
    pub fn source(&self, now: BootInstant) -> Option<LeaseSource> {
        match self.until.is_some_and(|until| now < until) {
            true => Some(LeaseSource::Grant),
            false => self.holds(now).then_some(LeaseSource::Promises),
        }
    }

    /// Returns whether the newest version that this node has reached is in force.
    #[must_use]
    pub fn is_up_to_date(&self) -> bool {
        self.in_force >= self.reached
    }

    /// Returns whether the lease allows executing a command at `now`.
    #[must_use]
    pub fn holds(&self, now: BootInstant) -> bool {
        self.until().is_some_and(|until| now < until)
    }

    /// Returns the shard and epoch in which this node is the primary according to its newest cluster state,
    /// with or without a lease.
    #[must_use]
    pub const fn primary_role(&self) -> Option<PrimaryRole> {
        self.primary_role
    }
}
