//! The lease table: the meta leader's record of which primaries may be serving (docs/internals/leases.md). A
//! table belongs to one leader id.
//!
//! The table decides which heartbeats get a grant, and when a lease has expired. A node counts its lease from
//! before the leader received the heartbeat. The leader counts from the receipt, and slightly longer, so the
//! node has always stopped by the time the leader considers the lease expired.
//!
//! The table enforces these rules:
//!
//! * Rule `leader-counts-longer`: a lease is counted from receipt, plus 20%.
//! * Rule `new-leader-waits`: a grace period follows each election.
//! * Rule `stop-granting-first`: granting stops, and the lease is checked again, before a proposal.
//! * Rule `grant-waits-for-version`: a grant carries the version from which it was computed.
//! * Rule `delay-shorter-lease`: the grace period is as long as any lease that may still be running.
//!
//! The table reads no clock, knows nothing of the transport, and proposes nothing. The controller does the
//! I/O, and the planner decides what to propose.

use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Incarnation, LeaderId, NodeId, ShardEpoch, ShardId, Version};
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::timing::counted_by_leader;
use capstan_proto::topology::Topology;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

mod incarnations;
#[cfg(test)]
mod tests;

/// The maximum number of unanswered heartbeats kept per stream. Beyond it, the oldest is dropped.
pub const WAITING_PER_STREAM: usize = 4;

/// The id of a node's heartbeat stream, assigned by the server that accepted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

/// The id of a round, in which the meta leader has a quorum confirm its leadership and then answers the
/// waiting heartbeats. Ids are assigned in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RoundId(u64);

/// The holder of a lease: one incarnation of a node, as the primary of a shard in one epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseHolder {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub shard: ShardId,
    pub epoch: ShardEpoch,
}

impl fmt::Display for LeaseHolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, incarnation, shard, epoch } = self;
        write!(f, "node {node} incarnation {} of shard {shard} epoch {epoch}", incarnation.counter)
    }
}

/// The part of a heartbeat that leases depend on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Heartbeat {
    pub stream: StreamId,
    /// The heartbeat's number within its stream.
    pub sequence: u64,
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The shard and epoch of which the node claims to be the primary.
    pub claim: Option<(ShardId, ShardEpoch)>,
    /// The version that is in force in every lane of the node (rule `check-under-lane-lock`).
    pub confirmed: Version,
}

/// What the applied cluster state records about the sender of a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct NodeStatus {
    /// The node's current incarnation.
    pub incarnation: Incarnation,
    /// Whether the exit of that incarnation has been proved (rule `death-needs-proof`).
    pub dead: bool,
    /// If the node is a primary: its shard, the incarnation that was promoted, and the epoch.
    pub leads: Option<(ShardId, Incarnation, ShardEpoch)>,
}

impl NodeStatus {
    /// Returns a node's status in `topology`, or `None` if the node is unknown.
    #[must_use]
    pub fn of(topology: &Topology, node: NodeId) -> Option<Self> {
        let row = topology.nodes.get(&node)?;
        let leads = topology.led_by(node).map(|shard| (shard.id, shard.incarnation, shard.epoch));
        Some(Self { incarnation: row.incarnation, dead: row.dead, leads })
    }
}

/// The right to serve, for `duration` from the instant at which the heartbeat was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Grant {
    pub holder: LeaseHolder,
    pub duration: Duration,
    /// The version of the cluster state from which the grant was computed (rule `grant-waits-for-version`).
    pub version: Version,
}

/// Why a node that claims to be a primary gets no grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
pub enum Refusal {
    /// No such node in the cluster state.
    #[error("this node id is not registered")]
    Unregistered,
    /// A newer incarnation of the node, with this counter, has registered.
    #[error("a newer incarnation ({0}) of this node has registered")]
    OldIncarnation(u64),
    /// This incarnation is recorded as exited (rule `death-needs-proof`). Its heartbeat contradicts that, so
    /// it must not serve.
    #[error("this incarnation of the node is recorded as exited")]
    Dead,
    /// The cluster state has another primary for that shard.
    #[error("this node is not the primary of that shard")]
    NotPrimary,
    /// Another incarnation of the node was promoted, and this one has not been yet.
    #[error("this incarnation of the node has not been promoted yet")]
    NotPromoted,
    /// The claimed epoch differs from the shard's: the node's cluster state is behind or ahead of this
    /// leader's.
    #[error("the shard is in epoch {0}")]
    OtherEpoch(ShardEpoch),
    /// Granting has stopped, because the shard is failing over or this incarnation is about to be replaced or
    /// declared dead (rule `stop-granting-first`).
    #[error("a promotion of this shard is under way")]
    Stopped,
    /// The quorum took so long to confirm the leader that the lease would already have expired.
    #[error("the quorum was too slow to confirm the leader")]
    Late,
    /// The cluster state that was read for this heartbeat is older than one that the lease table has already
    /// acted on.
    #[error("the leader read a stale state")]
    OldState,
    /// No quorum confirmed the leader.
    #[error("no quorum confirms the leader")]
    NoQuorum,
}

/// The decision on a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verdict {
    /// The node may serve.
    Granted(Grant),
    /// The node claims no shard, so there is nothing to grant.
    NothingClaimed,
    /// The node may not serve.
    Refused(Refusal),
}

/// The answer to a heartbeat, matched to it by stream and sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Answer {
    pub stream: StreamId,
    pub sequence: u64,
    pub node: NodeId,
    pub verdict: Verdict,
}

/// The version and the lease TTL of the cluster state, as read after a quorum has confirmed the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Read {
    /// The version that was applied when the state was read.
    pub version: Version,
    /// The TTL in force at that version.
    pub ttl: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Waiting {
    heartbeat: Heartbeat,
    received: BootInstant,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Round {
    id: RoundId,
    heartbeats: Vec<Waiting>,
}

/// The leases that one meta leader has granted in one term.
///
/// # Invariants
/// * A grant is recorded in `leases` before it is sent: [`LeaseTable::round_confirmed`] both records and
///   returns it.
/// * No grant is issued to a primary in `stopped`, not even for a heartbeat that arrived before the stop
///   (rule `stop-granting-first`).
/// * No grant is computed from a cluster state older than the version in `min_version`. So a primary that was
///   stopped for a proposal gets no grant from a state that lacks the proposal's outcome.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct LeaseTable {
    leader: LeaderId,
    elected: BootInstant,
    pub(crate) rules: Rules,
    waiting: BTreeMap<(StreamId, u64), Waiting>,
    running: Option<Round>,
    rounds: u64,
    leases: BTreeMap<LeaseHolder, BootInstant>,
    stopped: BTreeSet<LeaseHolder>,
    /// Incarnations that are about to be replaced or declared dead, each with the number of such proposals
    /// whose outcome is not yet known.
    leaving: BTreeMap<(NodeId, Incarnation), u32>,
    confirmed: BTreeMap<NodeId, (Incarnation, Version)>,
    min_version: Version,
}

impl LeaseTable {
    /// Creates an empty table for a leader that was elected no later than `elected` on its own clock.
    #[must_use]
    pub fn new(leader: LeaderId, elected: BootInstant, rules: Rules) -> Self {
        Self {
            leader,
            elected,
            rules,
            waiting: BTreeMap::new(),
            running: None,
            rounds: 0,
            leases: BTreeMap::new(),
            stopped: BTreeSet::new(),
            leaving: BTreeMap::new(),
            confirmed: BTreeMap::new(),
            min_version: Version::default(),
        }
    }

    /// Returns the leader id that owns this table. Decisions based on the table carry this id (rule
    /// `decision-names-leader`).
    #[must_use]
    pub const fn leader(&self) -> LeaderId {
        self.leader
    }

    /// Queues a heartbeat that was received at `now`. A duplicate keeps the first arrival time. Counting the
    /// lease from that time is safe, because the node had already sent the heartbeat by then.
    pub fn arrived(&mut self, heartbeat: Heartbeat, now: BootInstant) {
        let stream = heartbeat.stream;
        let key = (stream, heartbeat.sequence);
        self.waiting.entry(key).or_insert(Waiting { heartbeat, received: now });
        let of_stream = (stream, 0)..=(stream, u64::MAX);
        if self.waiting.range(of_stream.clone()).count() > WAITING_PER_STREAM {
            let oldest = self.waiting.range(of_stream).next().map(|(key, _)| *key);
            oldest.and_then(|key| self.waiting.remove(&key));
        }
    }

    /// Drops the queued heartbeats of a closed stream.
    pub fn stream_closed(&mut self, stream: StreamId) {
        self.waiting.retain(|key, _| key.0 != stream);
    }

    /// Starts a round: takes all queued heartbeats, to be answered together once a quorum has confirmed the
    /// leader. Returns `None` if there are none, or if a round is already running. The caller must ask the
    /// quorum *after* this call, so that the confirmation is newer than every heartbeat.
    pub fn start_round(&mut self) -> Option<RoundId> {
        if self.running.is_some() || self.waiting.is_empty() {
            return None;
        }
        self.rounds += 1;
        let id = RoundId(self.rounds);
        let heartbeats = std::mem::take(&mut self.waiting).into_values().collect();
        self.running = Some(Round { id, heartbeats });
        Some(id)
    }

    /// Answers the heartbeats that `start_round` took, after a quorum has confirmed the leader. `read` and
    /// `status_of` must reflect the cluster state as read after that confirmation.
    pub fn round_confirmed(
        &mut self,
        round: RoundId,
        read: Read,
        status_of: impl Fn(NodeId) -> Option<NodeStatus>,
        now: BootInstant,
    ) -> Vec<Answer> {
        let heartbeats = self.take_round(round);
        if read.version < self.min_version {
            return refuse_all(&heartbeats, Refusal::OldState);
        }
        if read.version > self.min_version {
            // This visits every node, so do it only when the state has changed, not in each of up to 200
            // calls per second.
            self.confirmed.retain(|node, _| status_of(*node).is_some());
        }
        self.min_version = read.version;
        self.tidy(&status_of, now);
        let mut answers = Vec::with_capacity(heartbeats.len());
        for Waiting { heartbeat, received } in heartbeats {
            let verdict = self.judge(&heartbeat, status_of(heartbeat.node), received, now, read);
            let Heartbeat { stream, sequence, node, .. } = heartbeat;
            answers.push(Answer { stream, sequence, node, verdict });
        }
        answers
    }

    /// Refuses the heartbeats that `start_round` took, because no quorum confirmed the leader.
    pub fn round_failed(&mut self, round: RoundId) -> Vec<Answer> {
        refuse_all(&self.take_round(round), Refusal::NoQuorum)
    }

    /// Discards the heartbeats that `start_round` took without answering them, so that it can be called
    /// again.
    pub fn abandon_round(&mut self) {
        self.running = None;
    }

    fn take_round(&mut self, round: RoundId) -> Vec<Waiting> {
        match self.running.take_if(|running| running.id == round) {
            Some(running) => running.heartbeats,
            None => Vec::new(),
        }
    }

    fn judge(
        &mut self,
        heartbeat: &Heartbeat,
        standing: Option<NodeStatus>,
        received: BootInstant,
        now: BootInstant,
        read: Read,
    ) -> Verdict {
        let Some(standing) = standing else { return Verdict::Refused(Refusal::Unregistered) };
        if standing.incarnation != heartbeat.incarnation {
            return Verdict::Refused(Refusal::OldIncarnation(standing.incarnation.counter));
        }
        self.note_confirmed(heartbeat);
        let Some((shard, epoch)) = heartbeat.claim else { return Verdict::NothingClaimed };
        let holder = LeaseHolder { node: heartbeat.node, incarnation: heartbeat.incarnation, shard, epoch };
        if let Err(refusal) = self.entitled(holder, standing) {
            return Verdict::Refused(refusal);
        }
        let until = received.after(self.counted(read.ttl));
        if until <= now {
            return Verdict::Refused(Refusal::Late);
        }
        let counted = self.leases.entry(holder).or_insert(until);
        *counted = until.max(*counted);
        Verdict::Granted(Grant { holder, duration: read.ttl, version: read.version })
    }

    fn entitled(&self, holder: LeaseHolder, standing: NodeStatus) -> Result<(), Refusal> {
        if standing.dead {
            return Err(Refusal::Dead);
        }
        let Some((shard, promoted, epoch)) = standing.leads else { return Err(Refusal::NotPrimary) };
        if shard != holder.shard {
            return Err(Refusal::NotPrimary);
        }
        if promoted != holder.incarnation {
            return Err(Refusal::NotPromoted);
        }
        if epoch != holder.epoch {
            return Err(Refusal::OtherEpoch(epoch));
        }
        // An incarnation that is about to be replaced or declared dead gets no grant for any shard or epoch,
        // even if it is promoted meanwhile (rule `stop-granting-first`).
        if self.stopped.contains(&holder) || self.is_leaving(holder.node, holder.incarnation) {
            return Err(Refusal::Stopped);
        }
        Ok(())
    }

    fn note_confirmed(&mut self, heartbeat: &Heartbeat) {
        let Heartbeat { node, incarnation, confirmed, .. } = *heartbeat;
        let known = self.confirmed.entry(node).or_insert((incarnation, confirmed));
        if known.0 == incarnation {
            known.1 = known.1.max(confirmed);
        } else {
            *known = (incarnation, confirmed);
        }
    }

    /// Removes expired leases, and the entries of `stopped` and `leaving` for primaries and incarnations that
    /// have since been replaced.
    fn tidy(&mut self, status_of: &impl Fn(NodeId) -> Option<NodeStatus>, now: BootInstant) {
        self.leases.retain(|_, until| *until > now);
        let leads = |holder: &LeaseHolder| {
            let LeaseHolder { node, incarnation, shard, epoch } = *holder;
            status_of(node)
                .is_some_and(|s| s.incarnation == incarnation && s.leads == Some((shard, incarnation, epoch)))
        };
        self.stopped.retain(leads);
        self.leaving.retain(|(node, current), _| status_of(*node).is_some_and(|s| s.incarnation == *current));
    }

    /// Returns how long the leader counts a lease: longer than the node, to allow for different clock rates
    /// (rule `leader-counts-longer`).
    fn counted(&self, ttl: Duration) -> Duration {
        if self.rules.on(Rule::LeaderCountsLonger) { counted_by_leader(ttl) } else { ttl }
    }

    /// Returns the rest of the grace period, during which leases granted by earlier leaders may still be
    /// running (rule `new-leader-waits`). `ttl_max` is the longest TTL of such a lease according to the
    /// applied state (rule `delay-shorter-lease`).
    #[must_use]
    pub fn grace_left(&self, ttl_max: Duration, now: BootInstant) -> Duration {
        if !self.rules.on(Rule::NewLeaderWaits) {
            return Duration::ZERO;
        }
        self.elected.after(self.counted(ttl_max)).since(now)
    }

    /// Returns how long any primary of `shard` may still be serving. Zero means that its lease has expired,
    /// provided that granting was stopped first (rule `stop-granting-first`).
    #[must_use]
    pub fn remaining_shard_lease(&self, shard: ShardId, ttl_max: Duration, now: BootInstant) -> Duration {
        self.left(|holder| holder.shard == shard, ttl_max, now)
    }

    fn left(&self, of: impl Fn(&LeaseHolder) -> bool, ttl_max: Duration, now: BootInstant) -> Duration {
        let leases = self.leases.iter().filter(|(holder, _)| of(holder));
        let left = leases.map(|(_, until)| until.since(now)).max().unwrap_or_default();
        left.max(self.grace_left(ttl_max, now))
    }

    /// Returns, for each shard, when the last lease granted by this leader expires. Leases that earlier
    /// leaders may have granted are not included.
    #[must_use]
    pub fn held(&self) -> BTreeMap<ShardId, BootInstant> {
        let mut held = BTreeMap::new();
        for (holder, until) in &self.leases {
            let latest = held.entry(holder.shard).or_insert(*until);
            *latest = (*latest).max(*until);
        }
        held
    }

    /// Returns the remaining time of the leases that this leader granted to `node` for epoch `since` or
    /// later, for status reports.
    #[must_use]
    pub fn granted_left(&self, node: NodeId, since: ShardEpoch, now: BootInstant) -> Duration {
        let leases = self.leases_of(node).filter(|(holder, _)| holder.epoch >= since);
        leases.map(|(_, until)| until.since(now)).max().unwrap_or_default()
    }

    /// Stops granting to `holder` if its shard's leases have expired (rule `stop-granting-first`). Otherwise
    /// returns the remaining time and keeps granting, so that a mistaken request cannot harm a running
    /// primary.
    ///
    /// After `Ok`, the caller makes its proposal, and calls [`LeaseTable::resume`] only once it knows the
    /// outcome.
    pub fn stop(&mut self, holder: LeaseHolder, ttl_max: Duration, now: BootInstant) -> Result<(), Duration> {
        let left = self.left(|other| other.shard == holder.shard, ttl_max, now);
        if !left.is_zero() {
            return Err(left);
        }
        if self.rules.on(Rule::StopGrantingFirst) {
            self.stopped.insert(holder);
        }
        Ok(())
    }

    /// Stops granting to `holder` immediately. Unlike `stop`, it does not require the lease to have expired:
    /// it is used, for example, when the primary's exit is proved or the primary has handed over.
    pub fn stop_unconditionally(&mut self, holder: LeaseHolder) {
        self.stopped.insert(holder);
    }

    /// Resumes granting to `holder` once the proposal for which it was stopped has been rejected, or has been
    /// committed without replacing the holder (rule `stop-granting-first`). `after` is a version that
    /// includes the outcome; no older state is used for grants from now on.
    pub fn resume(&mut self, holder: LeaseHolder, after: Version) {
        self.stopped.remove(&holder);
        self.min_version = self.min_version.max(after);
    }

    /// Records that a proposal's outcome is applied at version `after`, so that no grant is based on an older
    /// state. Unlike `resume`, it leaves granting stopped.
    pub fn settled_at(&mut self, after: Version) {
        self.min_version = self.min_version.max(after);
    }

    /// Returns whether granting to `holder` is stopped.
    #[must_use]
    pub fn is_stopped(&self, holder: &LeaseHolder) -> bool {
        self.stopped.contains(holder)
    }

    /// Returns the latest version that an incarnation has reported to be in force in all its lanes, so that
    /// none of its commands still runs under an older one (rule `check-under-lane-lock`).
    #[must_use]
    pub fn confirmed(&self, node: NodeId, incarnation: Incarnation) -> Version {
        let known = self.confirmed.get(&node).filter(|(reporter, _)| *reporter == incarnation);
        known.map(|(_, version)| *version).unwrap_or_default()
    }
}

fn refuse_all(heartbeats: &[Waiting], why: Refusal) -> Vec<Answer> {
    let refuse = |w: &Waiting| Answer {
        stream: w.heartbeat.stream,
        sequence: w.heartbeat.sequence,
        node: w.heartbeat.node,
        verdict: Verdict::Refused(why),
    };
    heartbeats.iter().map(refuse).collect()
}
