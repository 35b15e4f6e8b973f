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
    now: BootInstant,
}

impl Primary {
    fn new(rules: Rules, members: &[Member]) -> Self {
        let mut primary =
            Self { tracker: Tracker::new(rules), followers: Vec::new(), newest: 10, now: BootInstant(0) };
        primary.sees(EPOCH, 1, members, &[A, B]);
        primary
    }

    fn sees(&mut self, epoch: ShardEpoch, revision: u64, members: &[Member], running: &[Member]) {
        let set = InSyncSet { revision, members: members.to_vec() };
        let replicas = running.iter().map(|member| (*member, true)).collect();
        self.tracker.follow(Some(StrictParams {
            epoch,
            set,
            replicas,
            min: 1,
            stall_limit: Duration::from_millis(100),
        }));
        self.after(0);
    }

    fn receive_ack(&mut self, member: Member, acked: u64) {
        let Member { node: who, incarnation } = member;
        self.followers.retain(|follower| follower.node != who);
        self.followers.push(FollowerStatus {
            node: who,
            incarnation,
            sent: acked,
            acked,
            applied: 0,
            last_ack: None,
            is_streaming: true,
            is_beyond_backlog: false,
        });
        self.tracker.acked(EPOCH, member, acked);
    }

    /// Runs a review `ms` milliseconds later, and returns the proposed members.
    fn after(&mut self, ms: u64) -> Option<Vec<Member>> {
        self.now = self.now.after(Duration::from_millis(ms));
        self.tracker.review(&self.followers, self.newest, self.now);
        self.tracker.proposal().map(|(_, set)| set.members)
    }
}

#[test]
fn replies_wait_for_the_slowest_member_and_only_in_a_strict_shard() {
    let mut primary = Primary::new(Rules::ALL, &[A, B]);
    primary.receive_ack(A, 10);
    assert_eq!(primary.tracker.gate(), 0, "the inherited log counts as unacknowledged");
    primary.receive_ack(B, 7);
    assert_eq!(primary.tracker.gate(), 7);
    primary.tracker.follow(None);
    assert_eq!((primary.tracker.gate(), primary.tracker.refuses_writes()), (u64::MAX, false));
    assert_eq!(Primary::new(Rules::ALL.without(Rule::RepliesWaitForInSync), &[A]).tracker.gate(), u64::MAX);
}

#[test]
fn defect_reply_before_in_sync_releases_a_write_that_a_member_lacks() {
    let releases_batch_10 = |rules| {
        let mut primary = Primary::new(rules, &[A, B]);
        primary.receive_ack(A, 10);
        primary.receive_ack(B, 7);
        primary.tracker.gate() >= 10
    };
    assert!(!releases_batch_10(Rules::ALL));
    assert!(releases_batch_10(Rules::with_break("reply-before-in-sync").expect("a known defect")));
}

#[test]
fn defect_old_epoch_acknowledgement_releases_a_write_of_the_new_epoch() {
    let releases_batch_10 = |rules| {
        let mut primary = Primary::new(rules, &[A]);
        primary.tracker.acked(ShardEpoch(3), A, 10);
        primary.tracker.gate() >= 10
    };
    assert!(!releases_batch_10(Rules::ALL));
    assert!(releases_batch_10(Rules::with_break("old-epoch-acknowledgement").expect("a known defect")));
}

#[test]
fn ack_counts_only_from_the_current_epoch_and_incarnation() {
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
fn replica_is_awaited_first_and_proposed_once_caught_up() {
    for (rules, gate) in [(Rules::ALL, 10), (Rules::ALL.without(Rule::JoinerIsAwaited), u64::MAX)] {
        let mut primary = Primary::new(rules, &[]);
        assert!(primary.tracker.refuses_writes() && primary.tracker.is_short());
        primary.receive_ack(A, 9);
        assert_eq!((primary.after(1), primary.tracker.gate()), (None, u64::MAX), "it is not near yet");
        primary.receive_ack(A, 10);
        primary.newest = 12;
        assert_eq!((primary.after(1), primary.tracker.gate()), (None, gate));
        assert!(!primary.tracker.refuses_writes());
        assert_eq!(primary.after(1), None, "replies up to batch 12 may have left without it");
        primary.receive_ack(A, 12);
        assert_eq!(primary.after(1), Some(vec![A]));
        primary.sees(EPOCH, 2, &[A], &[A, B]);
        assert_eq!(primary.after(1), None);
    }
}

#[test]
fn a_stalled_member_is_waited_for_until_its_removal_is_committed() {
    let mut primary = Primary::new(Rules::ALL, &[A, B]);
    primary.receive_ack(A, 10);
    primary.receive_ack(B, 8);
    assert_eq!(primary.after(99), None);
    assert_eq!((primary.after(1), primary.tracker.gate()), (Some(vec![A]), 8));
    primary.sees(EPOCH, 2, &[A], &[A, B]);
    assert_eq!((primary.after(1), primary.tracker.gate()), (None, 10));
}

#[test]
fn stopped_member_is_removed_at_once_and_idle_member_never() {
    let mut primary = Primary::new(Rules::ALL, &[A]);
    primary.receive_ack(A, 10);
    primary.followers.clear();
    assert!((0..50).all(|_| primary.after(100).is_none()));
    primary.sees(EPOCH, 1, &[A], &[member(1, 2)]);
    assert_eq!(primary.after(0), Some(Vec::new()));
    assert!(primary.tracker.refuses_writes() && !primary.tracker.is_short());
}

#[test]
fn stalled_proposed_replica_is_awaited_until_a_new_revision() {
    let mut primary = Primary::new(Rules::ALL, &[]);
    primary.receive_ack(A, 10);
    assert_eq!([primary.after(1), primary.after(1)], [None, Some(vec![A])]);
    primary.newest = 11;
    primary.after(1);
    assert_eq!((primary.after(100), primary.tracker.gate()), (Some(Vec::new()), 10));
    primary.sees(EPOCH, 2, &[], &[A, B]);
    assert_eq!((primary.after(1), primary.tracker.gate()), (None, u64::MAX));
}

#[test]
fn suspended_primary_restarts_the_stall_timers() {
    let mut primary = Primary::new(Rules::ALL, &[A]);
    assert_eq!([primary.after(5000), primary.after(99), primary.after(1)], [None, None, Some(Vec::new())]);
}

#[test]
fn steadily_lagging_replica_joins_but_a_stuck_one_does_not() {
    let mut primary = Primary::new(Rules::ALL, &[]);
    primary.receive_ack(B, 9);
    let proposed = (0..20).find_map(|_| {
        primary.newest += 1;
        primary.receive_ack(A, primary.newest - 3);
        primary.after(10)
    });
    assert_eq!((proposed, primary.tracker.gate()), (Some(vec![A]), primary.newest - 3));
}
