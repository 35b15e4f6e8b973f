//! Chooses a successor, and has openraft transfer the leadership to it.

use super::types::Vote;
use super::{MemberRow, MetaRaft};
use capstan_proto::ids::{LeaderId, MetaId};
use capstan_proto::timing::META_FAILOVER_MAX_MS;
use std::time::Duration;

/// How long the successor may take to catch up. The leader keeps working meanwhile.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the next leader. If the successor fails, an ordinary election follows.
const NEXT_LEADER_TIMEOUT: Duration = Duration::from_millis(META_FAILOVER_MAX_MS + 500);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Why the chosen successor is not the leader after a hand-over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HandOverError {
    #[error("this meta server is not the leader")]
    NotLeader,
    #[error("no other meta server can become the leader")]
    NoSuccessor,
    #[error("meta server {0} has not caught up with the leader's log")]
    Behind(MetaId),
    #[error("meta server {0} did not take over in time")]
    NoElection(MetaId),
    #[error("meta server {elected} was elected instead of meta server {successor}")]
    OtherElected { successor: MetaId, elected: MetaId },
}

impl MetaRaft {
    /// Transfers the leadership to the most advanced voter for which `is_eligible` holds, and continues as a
    /// follower. Succeeds only if such a voter is now the leader.
    pub(crate) async fn hand_over(&self, is_eligible: impl Fn(u64) -> bool) -> Result<(), HandOverError> {
        let mine = self.leads().ok_or(HandOverError::NotLeader)?;
        let is_successor = |id: MetaId| id != self.me() && is_eligible(id.0);
        let candidates = self.members().into_iter().filter(|row| row.voter && is_successor(row.id));
        let successor = candidates.max_by_key(|row| self.rank_as_successor(row));
        let successor = successor.ok_or(HandOverError::NoSuccessor)?.id;

        // A transfer stops all commits until the next election, so begin it only if it can succeed.
        let last_index = self.metrics().last_log_index;
        let has_caught_up = |row: &MemberRow| row.id == successor && row.matched >= last_index;
        let catching_up = poll(CATCH_UP_TIMEOUT, || self.members().into_iter().find(has_caught_up));
        if catching_up.await.is_none() {
            // Only a leader knows how far the others are.
            let still_leads = self.leads() == Some(mine);
            return Err(if still_leads {
                HandOverError::Behind(successor)
            } else {
                HandOverError::NotLeader
            });
        }

        *self.shared.successor.lock() = Some((Vote::new_committed(mine.term, mine.node.0), successor));
        self.shared
            .raft
            .trigger()
            .transfer_leader(successor.0)
            .await
            .map_err(|_| HandOverError::NotLeader)?;
        // The next leader may need this server to commit its first entry, and this server may be about to
        // stop.
        let has_committed = |leader: &LeaderId| {
            self.metrics().last_applied.is_some_and(|entry| entry.leader_id.term >= leader.term)
        };
        let next_leader = || self.shared.lead.now().filter(|leader| *leader != mine).filter(has_committed);
        let electing = poll(NEXT_LEADER_TIMEOUT, next_leader);
        let elected = electing.await.ok_or(HandOverError::NoElection(successor))?.node;
        if !is_successor(elected) {
            return Err(HandOverError::OtherElected { successor, elected });
        }
        tracing::info!(successor = %elected, "leadership handed over");
        Ok(())
    }

    /// Returns the vote under which this server last handed over, if `candidate` was its successor. A server
    /// of release 0.3.0 or earlier does not say in its request for a vote that the leader asked for the
    /// election.
    pub(crate) fn handed_over_to(&self, candidate: u64) -> Option<Vote> {
        let (vote, successor) = (*self.shared.successor.lock())?;
        (successor.0 == candidate).then_some(vote)
    }

    /// Returns whether a voter other than this server and `except` answers.
    pub(crate) fn has_successor_besides(&self, except: MetaId) -> bool {
        let is_other = |row: &&MemberRow| row.voter && row.id != self.me() && row.id != except;
        self.members().iter().filter(is_other).any(|row| self.rank_as_successor(row).0)
    }

    /// Ranks a voter: first by whether it answers, then by its log, and then by whether it answers at its
    /// recorded address, which is the one that the data nodes know.
    fn rank_as_successor(&self, row: &MemberRow) -> (bool, Option<u64>, bool, u64) {
        let route = self.shared.links.route(row.id.0, &row.node.address);
        (self.shared.links.is_reachable(&route), row.matched, route == row.node.address, row.id.0)
    }
}

/// Calls `find` until it returns a value, for at most `limit`.
async fn poll<T>(limit: Duration, find: impl Fn() -> Option<T>) -> Option<T> {
    let polling = async {
        loop {
            if let Some(found) = find() {
                return found;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(limit, polling).await.ok()
}
