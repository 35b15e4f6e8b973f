//! Tracks the leader of the meta group, as far as this server can know it.
//!
//! An openraft leader stays in state `Leader` forever when it is partitioned from its quorum. Here a leader
//! no longer counts as one when its last quorum acknowledgement is older than the longest election timeout,
//! because the
//! others may have elected a new leader by then. Code must use this module, and never act on openraft's
//! `Leader` state alone.
//!
//! Likewise, a follower that cannot win a pre-vote keeps its vote for a lost leader. Here it stops naming a
//! leader that has been silent for that long.

use super::types::{MetaNode, Raft};
use capstan_proto::env::{BootInstant, Clock};
use capstan_proto::ids::{LeaderId, MetaId};
use capstan_proto::timing::ELECTION_MAX_MS;
use openraft::{RaftMetrics, ServerState};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A leader no longer counts as one if no quorum has acknowledged it for this long.
pub const QUORUM_WINDOW: Duration = Duration::from_millis(ELECTION_MAX_MS);
/// How often to re-evaluate whether this server still counts as the leader. Polling is needed because
/// openraft publishes no metrics while nothing changes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The leadership information from openraft's latest metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Observation {
    /// The leader that openraft reports, or `None` if it knows of none.
    leader: Option<LeaderId>,
    /// When a quorum last acknowledged this server, if it is the leader.
    acked: Option<BootInstant>,
}

/// Whether openraft has published new metrics since the previous poll.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MetricsUpdate {
    Changed,
    Unchanged,
}

/// A leader, and the instant at which this server learned of it.
type KnownLeader = Option<(LeaderId, BootInstant)>;

/// Tracks the leader of the meta group. Clones share their state.
#[derive(Clone)]
pub(crate) struct LeaderTracker {
    me: MetaId,
    clock: Arc<dyn Clock>,
    seen: Arc<Mutex<Observation>>,
    /// A leader from which this server has not heard within [`QUORUM_WINDOW`].
    silent: Arc<Mutex<Option<LeaderId>>>,
    published: watch::Sender<Option<LeaderId>>,
    since: Arc<Mutex<KnownLeader>>,
}

impl LeaderTracker {
    pub(crate) fn new(me: MetaId, clock: Arc<dyn Clock>) -> Self {
        Self {
            me,
            clock,
            seen: Arc::default(),
            silent: Arc::default(),
            published: watch::channel(None).0,
            since: Arc::default(),
        }
    }

    /// Subscribes to the current leader. The value is `None` if no leader is known, or if this server is the
    /// leader but no quorum has acknowledged it within [`QUORUM_WINDOW`].
    pub(crate) fn watch(&self) -> watch::Receiver<Option<LeaderId>> {
        self.published.subscribe()
    }

    /// Returns the current leader, evaluated at this instant. It is `None` if no leader is known, or if this
    /// server is the leader but no quorum has acknowledged it within [`QUORUM_WINDOW`].
    pub(crate) fn now(&self) -> Option<LeaderId> {
        let (seen, silent) = (*self.seen.lock(), *self.silent.lock());
        effective_leader(self.me, seen, self.clock.boot()).filter(|leader| Some(*leader) != silent)
    }

    /// Records the leader from which this server has not heard within [`QUORUM_WINDOW`], or that there is
    /// none. That never applies to this server itself, which gets no messages from a leader while it leads.
    pub(super) fn set_silent(&self, leader: Option<LeaderId>) {
        *self.silent.lock() = leader.filter(|leader| leader.node != self.me);
    }

    /// Returns this server's leader id if it is the leader right now.
    pub(crate) fn mine(&self) -> Option<LeaderId> {
        self.now().filter(|leader| leader.node == self.me)
    }

    /// Returns how long this server has known the current leader.
    pub(crate) fn age(&self) -> Duration {
        let since = *self.since.lock();
        since.map_or(Duration::ZERO, |(_, since)| self.clock.boot().since(since))
    }

    fn note(&self, now: Option<LeaderId>) {
        let mut since = self.since.lock();
        if since.map(|(leader, _)| leader) != now {
            *since = now.map(|leader| (leader, self.clock.boot()));
            match now {
                Some(leader) if leader.node == self.me => {
                    tracing::info!(term = leader.term, "this server was elected leader of the meta group")
                }
                Some(leader) => tracing::info!(
                    term = leader.term,
                    "meta server {} is the leader of the meta group",
                    leader.node
                ),
                None => tracing::warn!("the meta group has no leader with a quorum"),
            }
        }
    }

    /// Keeps this tracker up to date from openraft's metrics, until openraft stops.
    pub(crate) async fn run(self, raft: Raft) {
        let mut metrics = raft.metrics();
        drop(raft);
        let mut seen = Observation::default();
        let mut says = MetricsUpdate::Changed;
        loop {
            seen = {
                let word = (says == MetricsUpdate::Changed).then(|| metrics.borrow_and_update());
                update_observation(self.me, seen, word.as_deref(), self.clock.boot())
            };
            *self.seen.lock() = seen;
            let now = self.now();
            self.note(now);
            self.published.send_if_modified(|shown| {
                let changed = *shown != now;
                *shown = now;
                changed
            });
            tokio::select! {
                biased;
                changed = metrics.changed() => match changed {
                    Ok(()) => says = MetricsUpdate::Changed,
                    Err(_) => break,
                },
                () = tokio::time::sleep(POLL_INTERVAL) => says = MetricsUpdate::Unchanged,
            }
        }
        *self.seen.lock() = Observation::default();
        self.published.send_replace(None);
    }
}

/// Returns the observation from the new metrics `word`, or `seen` unchanged if there are none. Old metrics
/// must not be read again: they contain the *age* of the last quorum acknowledgement, which would keep
/// looking recent for as long as openraft is blocked on a stalled disk.
fn update_observation(
    me: MetaId,
    seen: Observation,
    word: Option<&RaftMetrics<u64, MetaNode>>,
    now: BootInstant,
) -> Observation {
    word.map_or(seen, |word| observe(me, word, now))
}

fn observe(me: MetaId, metrics: &RaftMetrics<u64, MetaNode>, now: BootInstant) -> Observation {
    if metrics.running_state.is_err() {
        return Observation::default();
    }
    let leader =
        metrics.current_leader.map(|node| LeaderId { term: metrics.current_term, node: MetaId(node) });
    let leads = metrics.state == ServerState::Leader && leader.is_some_and(|leader| leader.node == me);
    let age = metrics.millis_since_quorum_ack.filter(|_| leads);
    // Ignore this server as leader unless it is in state `Leader`. The metrics may name it because of an
    // earlier process, or because of its own unconfirmed vote.
    let leader = leader.filter(|leader| leads || leader.node != me);
    Observation {
        leader,
        acked: age.map(|age| BootInstant(now.0.saturating_sub(age.saturating_mul(1_000_000)))),
    }
}

fn effective_leader(me: MetaId, seen: Observation, now: BootInstant) -> Option<LeaderId> {
    let leader = seen.leader?;
    if leader.node != me {
        return Some(leader);
    }
    let acked = seen.acked?;
    (now.since(acked) <= QUORUM_WINDOW).then_some(leader)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: MetaId = MetaId(1);

    fn at(ms: u64) -> BootInstant {
        BootInstant(ms * 1_000_000)
    }

    #[test]
    fn a_leader_without_a_quorum_for_an_election_window_is_none() {
        let mine = LeaderId { term: 3, node: ME };
        let seen = Observation { leader: Some(mine), acked: Some(at(1000)) };
        assert_eq!(effective_leader(ME, seen, at(1000 + ELECTION_MAX_MS)), Some(mine));
        assert_eq!(effective_leader(ME, seen, at(1001 + ELECTION_MAX_MS)), None);
        assert_eq!(
            effective_leader(ME, Observation { acked: None, ..seen }, at(1000)),
            None,
            "never acknowledged"
        );
    }

    #[test]
    fn stale_metrics_do_not_extend_leadership() {
        let mut word = RaftMetrics::new_initial(ME.0);
        word.state = ServerState::Leader;
        (word.current_leader, word.current_term) = (Some(ME.0), 3);
        word.millis_since_quorum_ack = Some(0);
        let mut seen = update_observation(ME, Observation::default(), Some(&word), at(1000));
        assert!(effective_leader(ME, seen, at(1000)).is_some());
        for ms in (1050..3000).step_by(50) {
            seen = update_observation(ME, seen, None, at(ms));
        }
        assert_eq!(effective_leader(ME, seen, at(1001 + ELECTION_MAX_MS)), None);
    }

    #[test]
    fn another_server_that_leads_is_named_as_long_as_its_vote_is_the_newest() {
        let other = LeaderId { term: 3, node: MetaId(2) };
        let seen = Observation { leader: Some(other), acked: None };
        assert_eq!(effective_leader(ME, seen, at(9_999_999)), Some(other));
    }
}
