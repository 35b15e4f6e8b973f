//! Tracks the leader of the meta group, as far as this server can know it.
//!
//! An openraft leader stays in state `Leader` when it is partitioned from its quorum, and a follower that
//! cannot win a pre-vote keeps its vote for a lost leader. Here a leader no longer counts as one once it has
//! been out of contact for [`QUORUM_WINDOW`], because the others may then elect a new one. Code must use this
//! module, and never act on openraft's state alone.

use super::types::{Metrics, Raft};
use capstan_proto::env::{BootInstant, Clock};
use capstan_proto::ids::{LeaderId, MetaId};
use capstan_proto::timing::ELECTION_MAX_MS;
use openraft::ServerState;
use openraft::rt::{Instant, WatchReceiver};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A leader no longer counts as one if no quorum has acknowledged it, or a follower has not heard from it,
/// for this long.
pub const QUORUM_WINDOW: Duration = Duration::from_millis(ELECTION_MAX_MS);
/// How often to re-evaluate whether this server still counts as the leader. Polling is needed because
/// openraft publishes no metrics while nothing changes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The leader that openraft last reported, and the last contact: with a quorum if the leader is this server,
/// and otherwise with the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Observation {
    leader: LeaderId,
    contact: BootInstant,
}

impl Observation {
    fn leader_at(self, now: BootInstant) -> Option<LeaderId> {
        (now.since(self.contact) <= QUORUM_WINDOW).then_some(self.leader)
    }
}

/// A leader, and the instant at which this server learned of it.
type KnownLeader = Option<(LeaderId, BootInstant)>;

/// Tracks the leader of the meta group. Clones share their state.
#[derive(Clone)]
pub(crate) struct LeaderTracker {
    me: MetaId,
    clock: Arc<dyn Clock>,
    seen: Arc<Mutex<Option<Observation>>>,
    published: watch::Sender<Option<LeaderId>>,
    since: Arc<Mutex<KnownLeader>>,
}

impl LeaderTracker {
    pub(crate) fn new(me: MetaId, clock: Arc<dyn Clock>) -> Self {
        Self { me, clock, seen: Arc::default(), published: watch::channel(None).0, since: Arc::default() }
    }

    /// Subscribes to the changes of [`LeaderTracker::now`].
    pub(crate) fn watch(&self) -> watch::Receiver<Option<LeaderId>> {
        self.published.subscribe()
    }

    /// Returns the current leader, or `None` if no leader has been in contact within [`QUORUM_WINDOW`].
    pub(crate) fn now(&self) -> Option<LeaderId> {
        let seen = *self.seen.lock();
        seen?.leader_at(self.clock.boot())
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
        let mut has_changed = true;
        loop {
            // Old metrics must not be read again. The leader of a group of one would never lose contact, even
            // while openraft is blocked.
            if has_changed {
                *self.seen.lock() = observe(&metrics.borrow_and_update(), self.clock.boot());
            }
            if metrics.borrow_watched().running_state.is_err() {
                break;
            }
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
                    Ok(()) => has_changed = true,
                    Err(_) => break,
                },
                () = tokio::time::sleep(POLL_INTERVAL) => has_changed = false,
            }
        }
        *self.seen.lock() = None;
        self.published.send_replace(None);
    }
}

fn observe(metrics: &Metrics, now: BootInstant) -> Option<Observation> {
    metrics.running_state.as_ref().ok()?;
    let node = metrics.current_leader?;
    let silence = if node != metrics.id {
        metrics.last_leader_contact?.elapsed()
    } else if metrics.state != ServerState::Leader {
        return None;
    } else if metrics.membership_config.membership().voter_ids().eq([node]) {
        Duration::ZERO
    } else {
        metrics.last_quorum_acked?.elapsed()
    };
    let contact = BootInstant(now.0.saturating_sub(u64::try_from(silence.as_nanos()).ok()?));
    Some(Observation { leader: LeaderId { term: metrics.current_term, node: MetaId(node) }, contact })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::TypeConfig;
    use openraft::type_config::TypeConfigExt;

    const NOW: BootInstant = BootInstant(60_000_000_000);

    /// Returns the metrics of server 1 in term 3, without any contact.
    fn metrics_under(leader: u64, state: ServerState) -> Metrics {
        Metrics { current_leader: Some(leader), current_term: 3, state, ..Metrics::new_initial(1) }
    }

    fn leader_after(metrics: &Metrics, later: Duration) -> Option<u64> {
        observe(metrics, NOW)?.leader_at(NOW.after(later)).map(|leader| leader.node.0)
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_counts_only_while_a_quorum_acknowledges_it() {
        let mut metrics = metrics_under(1, ServerState::Leader);
        assert_eq!(leader_after(&metrics, Duration::ZERO), None, "never acknowledged");
        metrics.last_quorum_acked = Some(TypeConfig::now().into());
        assert_eq!(leader_after(&metrics, QUORUM_WINDOW), Some(1));
        assert_eq!(leader_after(&metrics, QUORUM_WINDOW + POLL_INTERVAL), None);
        tokio::time::advance(QUORUM_WINDOW + POLL_INTERVAL).await;
        assert_eq!(leader_after(&metrics, Duration::ZERO), None, "new metrics with an old acknowledgement");
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_knows_a_leader_only_while_it_hears_from_it() {
        let mut metrics = metrics_under(2, ServerState::Follower);
        assert_eq!(leader_after(&metrics, Duration::ZERO), None, "a vote from before a restart");
        metrics.last_leader_contact = Some(TypeConfig::now().into());
        assert_eq!(leader_after(&metrics, QUORUM_WINDOW), Some(2));
        assert_eq!(leader_after(&metrics, QUORUM_WINDOW + POLL_INTERVAL), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_has_stepped_down_is_not_the_leader() {
        let mut metrics = metrics_under(1, ServerState::Learner);
        metrics.last_quorum_acked = Some(TypeConfig::now().into());
        assert_eq!(leader_after(&metrics, Duration::ZERO), None);
    }
}
