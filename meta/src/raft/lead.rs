//! Tracks the leader of the meta group, as far as this server can know it.
//!
//! An openraft leader stays in state `Leader` forever when it is partitioned from its quorum. Here a leader
//! no longer counts as one when its last quorum acknowledgement is older than an election window, because the
//! others may have elected a new leader by then. Code must use this module, and never act on openraft's
//! `Leader` state alone.

use super::types::{MetaNode, Raft};
use capstan_proto::env::{Boot, Clock};
use capstan_proto::ids::{LeaderId, MetaId};
use capstan_proto::timing::ELECTION_MAX_MS;
use openraft::{RaftMetrics, ServerState};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A leader no longer counts as one if no quorum has acknowledged it for this long.
pub const QUORUM_WINDOW: Duration = Duration::from_millis(ELECTION_MAX_MS);
/// How often to re-evaluate leadership. openraft publishes no metrics while nothing changes.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The leadership information from openraft's latest metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Seen {
    /// The leader of the newest committed vote.
    leader: Option<LeaderId>,
    /// When a quorum last acknowledged this server, if it is the leader.
    acked: Option<Boot>,
}

/// Whether openraft has published new metrics since the previous poll.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Says {
    Something,
    Nothing,
}

/// A leader, and the instant at which this server learned of it.
type Shown = Option<(LeaderId, Boot)>;

/// Tracks the leader of the meta group. Clones share their state.
#[derive(Clone)]
pub(crate) struct Lead {
    me: MetaId,
    clock: Arc<dyn Clock>,
    seen: Arc<Mutex<Seen>>,
    shown: watch::Sender<Option<LeaderId>>,
    since: Arc<Mutex<Shown>>,
}

impl Lead {
    pub(crate) fn new(me: MetaId, clock: Arc<dyn Clock>) -> Self {
        Self { me, clock, seen: Arc::default(), shown: watch::channel(None).0, since: Arc::default() }
    }

    /// Subscribes to the current leader. The value is `None` if no leader is known, or if this server leads
    /// without a quorum's acknowledgement within [`QUORUM_WINDOW`].
    pub(crate) fn watch(&self) -> watch::Receiver<Option<LeaderId>> {
        self.shown.subscribe()
    }

    /// Returns the leader by the same rule as `watch`, evaluated at this instant.
    pub(crate) fn now(&self) -> Option<LeaderId> {
        let seen = *self.seen.lock();
        judge(self.me, seen, self.clock.boot())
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

    /// Follows openraft's metrics until openraft stops.
    pub(crate) async fn run(self, raft: Raft) {
        let mut metrics = raft.metrics();
        drop(raft);
        let mut seen = Seen::default();
        let mut says = Says::Something;
        loop {
            seen = {
                let word = (says == Says::Something).then(|| metrics.borrow_and_update());
                hear(self.me, seen, word.as_deref(), self.clock.boot())
            };
            *self.seen.lock() = seen;
            let now = judge(self.me, seen, self.clock.boot());
            self.note(now);
            self.shown.send_if_modified(|shown| {
                let changed = *shown != now;
                *shown = now;
                changed
            });
            tokio::select! {
                biased;
                changed = metrics.changed() => match changed {
                    Ok(()) => says = Says::Something,
                    Err(_) => break,
                },
                () = tokio::time::sleep(LOOK_EVERY) => says = Says::Nothing,
            }
        }
        *self.seen.lock() = Seen::default();
        self.shown.send_replace(None);
    }
}

/// Updates the observation, but only from new metrics. The metrics contain the *age* of the last quorum
/// acknowledgement, so rereading old metrics would keep the acknowledgement looking recent for as long as
/// openraft is blocked on a stalled disk.
fn hear(me: MetaId, seen: Seen, word: Option<&RaftMetrics<u64, MetaNode>>, now: Boot) -> Seen {
    word.map_or(seen, |word| see(me, word, now))
}

fn see(me: MetaId, metrics: &RaftMetrics<u64, MetaNode>, now: Boot) -> Seen {
    if metrics.running_state.is_err() {
        return Seen::default();
    }
    let leader =
        metrics.current_leader.map(|node| LeaderId { term: metrics.current_term, node: MetaId(node) });
    let leads = metrics.state == ServerState::Leader && leader.is_some_and(|leader| leader.node == me);
    let age = metrics.millis_since_quorum_ack.filter(|_| leads);
    // Ignore this server as leader unless it is in state `Leader`. The metrics may name it because of an
    // earlier process, or because of its own unconfirmed vote.
    let leader = leader.filter(|leader| leads || leader.node != me);
    Seen { leader, acked: age.map(|age| Boot(now.0.saturating_sub(age.saturating_mul(1_000_000)))) }
}

fn judge(me: MetaId, seen: Seen, now: Boot) -> Option<LeaderId> {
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

    fn at(ms: u64) -> Boot {
        Boot(ms * 1_000_000)
    }

    #[test]
    fn a_leader_without_a_quorum_for_an_election_window_is_none() {
        let mine = LeaderId { term: 3, node: ME };
        let seen = Seen { leader: Some(mine), acked: Some(at(1000)) };
        assert_eq!(judge(ME, seen, at(1000 + ELECTION_MAX_MS)), Some(mine));
        assert_eq!(judge(ME, seen, at(1001 + ELECTION_MAX_MS)), None);
        assert_eq!(judge(ME, Seen { acked: None, ..seen }, at(1000)), None, "never acknowledged");
    }

    #[test]
    fn a_leader_whose_openraft_hangs_does_not_live_on_its_last_word() {
        let mut word = RaftMetrics::new_initial(ME.0);
        word.state = ServerState::Leader;
        (word.current_leader, word.current_term) = (Some(ME.0), 3);
        word.millis_since_quorum_ack = Some(0);
        let mut seen = hear(ME, Seen::default(), Some(&word), at(1000));
        assert!(judge(ME, seen, at(1000)).is_some());
        for ms in (1050..3000).step_by(50) {
            seen = hear(ME, seen, None, at(ms));
        }
        assert_eq!(judge(ME, seen, at(1001 + ELECTION_MAX_MS)), None);
    }

    #[test]
    fn another_server_that_leads_is_named_as_long_as_its_vote_is_the_newest() {
        let other = LeaderId { term: 3, node: MetaId(2) };
        let seen = Seen { leader: Some(other), acked: None };
        assert_eq!(judge(ME, seen, at(9_999_999)), Some(other));
    }
}
