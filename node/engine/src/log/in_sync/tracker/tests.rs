//! Step-by-step tests of the in-sync tracker.

use super::*;
use capstan_proto::ids::SpawnToken;

const EPOCH: ShardEpoch = ShardEpoch(4);
const A: Member = member(1, 1);
const B: Member = member(2, 1);

const fn member(node: u8, counter: u64) -> Member {
    Member { node: NodeId([node; 20]), incarnation: Incarnation { counter, token: SpawnToken([node; 16]) } }
}

/// A primary with the running replicas A and B, `min-in-sync 1`, and a stall limit of 100 ms.
struct Primary {
    tracker: Tracker,
    followers: Vec<FollowerStatus>,
    newest: u64,
    now: Boot,
}

impl Primary {
    fn new(rules: Rules, members: &[Member]) -> Self {
        let mut primary =
            Self { tracker: Tracker::new(rules), followers: Vec::new(), newest: 10, now: Boot(0) };
        primary.sees(EPOCH, 1, members, &[A, B]);
        primary
    }

    fn sees(&mut self, epoch: ShardEpoch, revision: u64, members: &[Member], running: &[Member]) {
        let set = InSyncSet { revision, members: members.to_vec() };
        let replicas = running.iter().map(|member| (*member, true)).collect();
        self.tracker.follow(Some(Orders {
            epoch,
            set,
            replicas,
            min: 1,
            stall_limit: Duration::from_millis(100),
        }));
        self.after(0);
    }

    fn hears(&mut self, member: Member, acked: u64) {
        let Member { node: who, incarnation } = member;
        self.followers.retain(|follower| follower.who != who);
        self.followers.push(FollowerStatus {
            who,
            incarnation,
            sent: acked,
            acked,
            holds: 0,
            heard: None,
            is_level: true,
        });
        self.tracker.acked(EPOCH, member, acked);
    }

    /// Runs a review `ms` milliseconds later, and returns the proposed members.
    fn after(&mut self, ms: u64) -> Option<Vec<Member>> {
        self.now = self.now.after(Duration::from_millis(ms));
        self.tracker.look(&self.followers, self.newest, self.now);
        self.tracker.proposal().map(|(_, set)| set.members)
    }
}

#[test]
fn replies_wait_for_the_slowest_member_and_only_in_a_strict_shard() {
    let mut primary = Primary::new(Rules::ALL, &[A, B]);
    primary.hears(A, 10);
    assert_eq!(primary.tracker.gate(), 0, "the inherited log counts as unacknowledged");
    primary.hears(B, 7);
    assert_eq!(primary.tracker.gate(), 7);
    primary.tracker.follow(None);
    assert_eq!((primary.tracker.gate(), primary.tracker.refuses_writes()), (u64::MAX, false));
    assert_eq!(Primary::new(Rules::ALL.without(Rule::RepliesWaitForInSync), &[A]).tracker.gate(), u64::MAX);
}

#[test]
fn an_acknowledgement_counts_only_in_its_epoch_and_from_the_incarnation_in_the_set() {
    let mut primary = Primary::new(Rules::ALL, &[A]);
    primary.tracker.acked(ShardEpoch(3), A, 10);
    primary.tracker.acked(EPOCH, member(1, 2), 10);
    assert_eq!(primary.tracker.gate(), 0);
    primary.tracker.acked(EPOCH, A, 10);
    primary.sees(ShardEpoch(6), 3, &[A], &[A]);
    assert_eq!(primary.tracker.gate(), 0);
    let broken = Primary::new(Rules::ALL.without(Rule::AcknowledgementsNameTheirEpoch), &[A]);
    assert_eq!(broken.tracker.gate(), u64::MAX);
}

#[test]
fn a_replica_is_waited_for_before_it_is_proposed_and_proposed_when_it_has_everything() {
    for (rules, gate) in [(Rules::ALL, 10), (Rules::ALL.without(Rule::JoinerIsAwaited), u64::MAX)] {
        let mut primary = Primary::new(rules, &[]);
        assert!(primary.tracker.refuses_writes() && primary.tracker.is_short());
        primary.hears(A, 9);
        assert_eq!((primary.after(1), primary.tracker.gate()), (None, u64::MAX), "it is not near yet");
        primary.hears(A, 10);
        primary.newest = 12;
        assert_eq!((primary.after(1), primary.tracker.gate()), (None, gate));
        assert!(!primary.tracker.refuses_writes());
        assert_eq!(primary.after(1), None, "replies up to batch 12 may have left without it");
        primary.hears(A, 12);
        assert_eq!(primary.after(1), Some(vec![A]));
        primary.sees(EPOCH, 2, &[A], &[A, B]);
        assert_eq!(primary.after(1), None);
    }
}

#[test]
fn a_stalled_member_is_waited_for_until_its_removal_is_committed() {
    let mut primary = Primary::new(Rules::ALL, &[A, B]);
    primary.hears(A, 10);
    primary.hears(B, 8);
    assert_eq!(primary.after(99), None);
    assert_eq!((primary.after(1), primary.tracker.gate()), (Some(vec![A]), 8));
    primary.sees(EPOCH, 2, &[A], &[A, B]);
    assert_eq!((primary.after(1), primary.tracker.gate()), (None, 10));
}

#[test]
fn a_member_that_has_ended_is_proposed_for_removal_at_once_and_an_idle_one_never() {
    let mut primary = Primary::new(Rules::ALL, &[A]);
    primary.hears(A, 10);
    primary.followers.clear();
    assert!((0..50).all(|_| primary.after(100).is_none()));
    primary.sees(EPOCH, 1, &[A], &[member(1, 2)]);
    assert_eq!(primary.after(0), Some(Vec::new()));
    assert!(primary.tracker.refuses_writes() && !primary.tracker.is_short());
}

#[test]
fn a_proposed_replica_that_stalls_is_waited_for_until_the_revision_has_moved_on() {
    let mut primary = Primary::new(Rules::ALL, &[]);
    primary.hears(A, 10);
    assert_eq!([primary.after(1), primary.after(1)], [None, Some(vec![A])]);
    primary.newest = 11;
    primary.after(1);
    assert_eq!((primary.after(100), primary.tracker.gate()), (Some(Vec::new()), 10));
    primary.sees(EPOCH, 2, &[], &[A, B]);
    assert_eq!((primary.after(1), primary.tracker.gate()), (None, u64::MAX));
}

#[test]
fn a_primary_that_was_paused_gives_its_members_their_time_again() {
    let mut primary = Primary::new(Rules::ALL, &[A]);
    assert_eq!([primary.after(5000), primary.after(99), primary.after(1)], [None, None, Some(Vec::new())]);
}

#[test]
fn a_replica_that_is_always_some_looks_behind_joins_and_one_that_stands_still_does_not() {
    let mut primary = Primary::new(Rules::ALL, &[]);
    primary.hears(B, 9);
    let proposed = (0..20).find_map(|_| {
        primary.newest += 1;
        primary.hears(A, primary.newest - 3);
        primary.after(10)
    });
    assert_eq!((proposed, primary.tracker.gate()), (Some(vec![A]), primary.newest - 3));
}
