//! The rules of pre-vote: when a server asks whether it could win an election, and who says yes. It does no
//! I/O.
//!
//! An election raises the term, which deposes the leader even if the candidate loses. So a server starts one
//! only after a quorum has said that it has lost the leader too (section 9.6 of the Raft dissertation). A
//! pre-vote changes nothing on either side, so Raft's safety does not depend on these rules.
//!
//! Terms are not compared. A candidate with an old term learns the current one from the refusals of its
//! election, and tries again.

use super::leader_tracker::QUORUM_WINDOW;
use super::types::{LogId, Vote};
use super::wire::Addressing;
use capstan_proto::ids::{LeaderId, MetaId};
use capstan_proto::rpc::v1;
use capstan_proto::timing::{ELECTION_MAX_MS, LEADER_GRACE_MS};
use std::collections::BTreeSet;
use std::time::Duration;

/// What a server knows of the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Contact {
    /// The server's vote. A committed vote names a leader, and any other a candidate.
    pub(super) vote: Vote,
    /// The time since the vote last changed, or since the leader that it names last sent a message.
    pub(super) silence: Duration,
}

impl Contact {
    /// Returns the leader that the vote names, if it has been silent for longer than [`QUORUM_WINDOW`].
    pub(super) fn silent_leader(self) -> Option<LeaderId> {
        let leader = LeaderId { term: self.vote.leader_id.term, node: MetaId(self.vote.leader_id.node_id) };
        (self.vote.committed && self.silence > QUORUM_WINDOW).then_some(leader)
    }

    /// Returns the time until a server with this election timeout should ask for pre-votes.
    pub(super) fn until_election(self, timeout: Duration) -> Duration {
        let grace = Duration::from_millis(if self.vote.committed { LEADER_GRACE_MS } else { 0 });
        (grace + timeout).saturating_sub(self.silence)
    }

    /// Returns whether a server that does not lead, and whose log ends at `own_log`, grants a pre-vote to a
    /// candidate whose log ends at `candidate_log`.
    pub(super) fn grants(self, own_log: Option<LogId>, candidate_log: Option<LogId>) -> bool {
        let has_leader = self.vote.committed && self.silent_leader().is_none();
        !has_leader && candidate_log >= own_log
    }
}

/// Derives the pre-vote of a server of release 0.2.0, which does not know that message, from its status.
///
/// Such a server names a leader until its own election timeout has passed, so the refusal ends by itself. One
/// that does not count itself as a voter has no timeout, and always grants. So does one that does not know
/// the candidate, because only a real vote request tells a removed server of its removal.
pub(super) fn older_server_grants(status: &v1::ServerStatus, ends: Addressing) -> bool {
    let is_voter = |id| status.members.iter().any(|member| member.id == id && member.voter);
    let has_leader = status.leader != 0 && status.leader != ends.from.id;
    status.store[..] == ends.to.store.0[..] && !(has_leader && is_voter(ends.to.id) && is_voter(ends.from.id))
}

/// Returns how much longer than its election timeout a server waits after it has started this many elections
/// without seeing a leader.
///
/// A server of release 0.2.0 may grant the pre-vote and refuse the vote, because its log is newer. It then
/// needs a pause to win an election of its own. The pause also lets an election complete on slow disks.
pub(super) fn backoff(elections: u32) -> Duration {
    Duration::from_millis(2 * ELECTION_MAX_MS) * elections.saturating_sub(1).min(2)
}

/// Returns whether `granted` holds a majority of each set of voters. There are two sets during a change of
/// the membership.
pub(super) fn is_quorum(voter_sets: &[BTreeSet<u64>], granted: &BTreeSet<u64>) -> bool {
    voter_sets.iter().all(|voters| voters.intersection(granted).count() * 2 > voters.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::StoreToken;
    use crate::raft::wire::MemberIdentity;
    use capstan_proto::timing::ELECTION_BASE_MS;
    use openraft::CommittedLeaderId;

    fn following(silence_ms: u64) -> Contact {
        Contact { vote: Vote::new_committed(4, 2), silence: Duration::from_millis(silence_ms) }
    }

    fn log(term: u64, index: u64) -> Option<LogId> {
        Some(LogId::new(CommittedLeaderId::new(term, 2), index))
    }

    #[test]
    fn a_server_that_hears_the_leader_refuses() {
        assert!(!following(ELECTION_MAX_MS).grants(log(4, 9), log(4, 9)));
        assert!(following(ELECTION_MAX_MS + 1).grants(log(4, 9), log(4, 9)));
        assert!(Contact { vote: Vote::new(5, 3), ..following(0) }.grants(log(4, 9), log(4, 9)));
    }

    #[test]
    fn a_candidate_with_an_older_log_is_refused() {
        let grants = |candidate| following(9000).grants(log(4, 9), candidate);
        assert_eq!([None, log(3, 20), log(4, 8), log(5, 1)].map(grants), [false, false, false, true]);
    }

    #[test]
    fn a_leader_is_awaited_longer_than_a_candidate() {
        let timeout = Duration::from_millis(ELECTION_BASE_MS);
        assert_eq!(
            following(ELECTION_BASE_MS).until_election(timeout),
            Duration::from_millis(LEADER_GRACE_MS)
        );
        let voted = Contact { vote: Vote::new(5, 3), ..following(ELECTION_BASE_MS) };
        assert_eq!((voted.until_election(timeout), voted.silent_leader()), (Duration::ZERO, None));
    }

    #[test]
    fn a_candidate_that_keeps_losing_leaves_the_others_two_election_timeouts() {
        let timeouts = |elections| backoff(elections).as_millis() / u128::from(ELECTION_MAX_MS);
        assert_eq!([0, 1, 2, 3, u32::MAX].map(timeouts), [0, 0, 2, 4, 4]);
    }

    #[test]
    fn an_older_server_refuses_only_while_it_can_time_out_on_another_leader() {
        let member = |id: u64| MemberIdentity { id, store: StoreToken([id as u8; 16]) };
        let ends = Addressing { from: member(1), to: member(3) };
        let grants = |store: u8, leader, voters: &[u64]| {
            let seated = |id: &u64| v1::SeatedServer { id: *id, voter: true, ..Default::default() };
            let (store, members) = (vec![store; 16].into(), voters.iter().map(seated).collect());
            older_server_grants(&v1::ServerStatus { store, leader, members, ..Default::default() }, ends)
        };
        assert_eq!([0, 1, 2, 3].map(|leader| grants(3, leader, &[1, 2, 3])), [true, true, false, false]);
        assert!(grants(3, 2, &[1, 2]), "it would never time out");
        assert!(grants(3, 2, &[2, 3]), "the candidate may have been removed");
        assert!(!grants(7, 0, &[1, 2, 3]), "another directory");
    }

    #[test]
    fn a_change_of_the_membership_needs_both_majorities() {
        let sets = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5])];
        assert!(is_quorum(&sets[..1], &BTreeSet::from([1, 2])));
        assert!(!is_quorum(&sets, &BTreeSet::from([1, 2, 3])));
        assert!(is_quorum(&sets, &BTreeSet::from([1, 2, 5])));
    }
}
