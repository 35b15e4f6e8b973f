//! Tests of the node's lease in virtual time: late, lost and repeated replies, early grants, role changes and
//! stalls.

use super::*;
use capstan_proto::ids::SpawnToken;

const ME: NodeId = NodeId([1; 20]);
const STREAM: StreamNumber = StreamNumber(3);
const TTL: Duration = Duration::from_secs(5);

fn ms(ms: u64) -> BootInstant {
    BootInstant(ms * 1_000_000)
}

fn incarnation(counter: u64) -> Incarnation {
    Incarnation { counter, token: SpawnToken([counter as u8; 16]) }
}

fn primary_role(epoch: u64) -> PrimaryRole {
    PrimaryRole { shard: ShardId([9; 20]), epoch: ShardEpoch(epoch) }
}

fn version(index: u64) -> Version {
    Version { generation: 0, index }
}

fn grant(epoch: u64, index: u64) -> Grant {
    Grant {
        node: ME,
        incarnation: incarnation(1),
        primary_role: primary_role(epoch),
        duration: TTL,
        version: version(index),
    }
}

/// Returns the lease state of a primary in epoch 1 with version 1 in force.
fn primary() -> NodeLease {
    let mut lease = NodeLease::new(ME, incarnation(1), Rules::ALL);
    lease.reach(version(1), Some(primary_role(1)));
    lease.in_force(version(1));
    lease.settled(version(1));
    lease
}

#[test]
fn a_lease_is_counted_from_the_instant_the_heartbeat_was_sent() {
    let mut lease = primary();
    let sequence = lease.send(STREAM, ms(1000));
    let worth = lease.answered(STREAM, sequence, Some(grant(1, 1)), ms(2500));
    assert_eq!(worth, Some(GrantOutcome::Used(ms(6000))));
    assert!(lease.holds(ms(5999)));
    assert!(!lease.holds(ms(6000)));
}

#[test]
fn grant_that_arrives_after_its_expiry_gives_no_lease() {
    let mut lease = primary();
    let sequence = lease.send(STREAM, ms(1000));
    assert_eq!(lease.answered(STREAM, sequence, Some(grant(1, 1)), ms(6000)), Some(GrantOutcome::Expired));
    assert_eq!(lease.until(), None);
}

#[test]
fn reordered_and_repeated_answers_never_shorten_or_lengthen_a_lease() {
    let mut lease = primary();
    let first = lease.send(STREAM, ms(1000));
    let second = lease.send(STREAM, ms(1500));
    lease.answered(STREAM, second, Some(grant(1, 1)), ms(1600));
    assert_eq!(
        lease.answered(STREAM, first, Some(grant(1, 1)), ms(1700)),
        Some(GrantOutcome::Used(ms(6500)))
    );
    assert_eq!(lease.answered(STREAM, second, Some(grant(1, 1)), ms(1800)), Some(GrantOutcome::Unsolicited));
    assert_eq!(lease.until(), Some(ms(6500)));
}

#[test]
fn reply_on_another_stream_is_ignored() {
    let mut lease = primary();
    let sequence = lease.send(STREAM, ms(1000));
    let other = StreamNumber(4);
    assert_eq!(lease.answered(other, sequence, Some(grant(1, 1)), ms(1001)), Some(GrantOutcome::Unsolicited));
}

#[test]
fn refusal_does_not_end_the_current_lease() {
    let mut lease = primary();
    let first = lease.send(STREAM, ms(1000));
    lease.answered(STREAM, first, Some(grant(1, 1)), ms(1001));
    let second = lease.send(STREAM, ms(1500));
    assert_eq!(lease.answered(STREAM, second, None, ms(1501)), None);
    assert_eq!(lease.until(), Some(ms(6000)));
}

#[test]
fn grant_for_another_node_incarnation_shard_or_epoch_is_ignored() {
    let foreign = [
        Grant { node: NodeId([2; 20]), ..grant(1, 1) },
        Grant { incarnation: incarnation(2), ..grant(1, 1) },
        Grant { primary_role: PrimaryRole { shard: ShardId([8; 20]), ..primary_role(1) }, ..grant(1, 1) },
        grant(2, 1),
        grant(0, 1),
    ];
    for grant in foreign {
        let mut lease = primary();
        let sequence = lease.send(STREAM, ms(1000));
        assert_eq!(lease.answered(STREAM, sequence, Some(grant), ms(1001)), Some(GrantOutcome::NotOurs));
        assert_eq!(lease.until(), None);
    }
}

#[test]
fn early_grant_waits_for_its_version_but_not_for_the_lanes() {
    let mut lease = primary();
    let sequence = lease.send(STREAM, ms(1000));
    assert_eq!(lease.answered(STREAM, sequence, Some(grant(1, 3)), ms(1001)), Some(GrantOutcome::Early));
    lease.reach(version(3), Some(primary_role(1)));
    assert_eq!(lease.until(), None, "reached, but whoever takes a lane does not know");
    lease.in_force(version(2));
    assert_eq!(lease.until(), None);
    lease.in_force(version(3));
    assert_eq!(lease.until(), Some(ms(6000)));
    assert_eq!(lease.confirmed(), version(1), "a lane may be held since before");
}

#[test]
fn early_grants_are_bounded_and_the_newest_stay() {
    let mut lease = primary();
    for number in 0..100 {
        let sequence = lease.send(STREAM, ms(1000 + number));
        lease.answered(STREAM, sequence, Some(grant(1, 3)), ms(1200));
    }
    assert_eq!(lease.early.len(), EARLY_MAX);
    lease.reach(version(3), Some(primary_role(1)));
    lease.in_force(version(3));
    assert_eq!(lease.until(), Some(ms(6099)));
}

#[test]
fn heartbeats_that_are_never_answered_are_forgotten_in_order() {
    let mut lease = primary();
    let first = lease.send(STREAM, ms(1000));
    (0..PENDING_MAX).for_each(|_| {
        lease.send(STREAM, ms(1001));
    });
    assert_eq!(lease.pending.len(), PENDING_MAX);
    assert_eq!(lease.answered(STREAM, first, Some(grant(1, 1)), ms(1002)), Some(GrantOutcome::Unsolicited));
}

#[test]
fn change_of_role_or_epoch_ends_the_lease_before_any_lane_changes() {
    for next in [None, Some(primary_role(2))] {
        let mut lease = primary();
        let first = lease.send(STREAM, ms(1000));
        let second = lease.send(STREAM, ms(1100));
        lease.answered(STREAM, first, Some(grant(1, 1)), ms(1101));
        assert!(lease.reach(version(2), next), "the lease is lost");
        assert_eq!(lease.until(), None);
        assert_eq!(lease.answered(STREAM, second, Some(grant(1, 1)), ms(1102)), Some(GrantOutcome::NotOurs));
    }
}

#[test]
fn a_version_that_does_not_change_the_role_leaves_the_lease_alone() {
    let mut lease = primary();
    let sequence = lease.send(STREAM, ms(1000));
    lease.answered(STREAM, sequence, Some(grant(1, 1)), ms(1001));
    assert!(!lease.reach(version(5), Some(primary_role(1))));
    assert_eq!(lease.until(), Some(ms(6000)));
}

#[test]
fn version_is_confirmed_only_after_every_lane_was_locked() {
    let mut lease = primary();
    lease.reach(version(4), None);
    lease.settled(version(4));
    assert_eq!(lease.confirmed(), version(1), "nothing settles before it is in force");
    lease.in_force(version(9));
    assert_eq!(lease.confirmed(), version(1));
    lease.settled(version(9));
    assert_eq!(lease.confirmed(), version(4), "nothing is in force that was not reached");
}

#[test]
fn an_older_state_never_brings_a_role_back() {
    let mut lease = primary();
    lease.reach(version(4), None);
    assert!(!lease.reach(version(3), Some(primary_role(1))));
    assert_eq!(lease.primary_role(), None);
}

#[test]
fn node_stalled_for_half_a_ttl_gives_up_its_lease_until_it_recovers() {
    let mut lease = primary();
    let first = lease.send(STREAM, ms(1000));
    lease.answered(STREAM, first, Some(grant(1, 1)), ms(1001));
    assert!(lease.note_health(Some(ms(1000)), TTL, ms(3499)));
    assert!(lease.holds(ms(3499)));
    let second = lease.send(STREAM, ms(3499));
    assert!(!lease.note_health(Some(ms(1000)), TTL, ms(3500)));
    assert!(!lease.holds(ms(3500)));
    assert_eq!(lease.claim(), None, "it asks for no lease");
    assert_eq!(lease.answered(STREAM, second, Some(grant(1, 1)), ms(3501)), Some(GrantOutcome::Unsolicited));
    assert!(lease.note_health(None, TTL, ms(3600)));
    let third = lease.send(STREAM, ms(3600));
    assert_eq!(
        lease.answered(STREAM, third, Some(grant(1, 1)), ms(3601)),
        Some(GrantOutcome::Used(ms(8600)))
    );
}

#[test]
fn the_node_stops_before_a_leader_with_a_faster_clock_counts_its_lease_as_over() {
    // Times are nanoseconds on the node's clock. The leader's clock runs 20% faster, and the heartbeat takes
    // `delay` to arrive.
    for delay in [0, 1, 777_777, 900_000_000] {
        let mut lease = primary();
        let sent = ms(1000);
        let sequence = lease.send(STREAM, sent);
        lease.answered(STREAM, sequence, Some(grant(1, 1)), BootInstant(sent.0 + 2 * delay + 1));
        let ends = lease.until().expect("granted").0;
        let counted = capstan_proto::timing::counted_by_leader(TTL).as_nanos() as u64;
        let over_in_node_time = sent.0 + delay + counted * 100 / 120;
        assert!(ends <= over_in_node_time, "way {delay}: {ends} > {over_in_node_time}");
    }
}

#[test]
fn after_a_hand_over_no_grant_is_accepted_until_a_commit_ends_the_attempt() {
    let mut lease = primary();
    let sequence = lease.send(STREAM, ms(1000));
    lease.answered(STREAM, sequence, Some(grant(1, 1)), ms(1001));
    lease.set_attempt(Some(AttemptId(7)));
    assert!(lease.holds(ms(1002)), "it serves what is left until it hands over");
    assert!(lease.hand_over(AttemptId(7)));
    assert!(!lease.holds(ms(1003)));
    // By rule `commit-ends-attempt`, neither time nor a grant issued before the leader knew of the hand-over
    // ends the attempt.
    let sequence = lease.send(STREAM, ms(1100));
    assert_eq!(lease.answered(STREAM, sequence, Some(grant(1, 1)), ms(1101)), Some(GrantOutcome::GivenUp));
    lease.set_attempt(Some(AttemptId(7)));
    let sequence = lease.send(STREAM, ms(9000));
    assert_eq!(lease.answered(STREAM, sequence, Some(grant(1, 1)), ms(9001)), Some(GrantOutcome::GivenUp));
    lease.set_attempt(None);
    assert!(!lease.holds(ms(9002)), "only a fresh grant brings the lease back");
    let sequence = lease.send(STREAM, ms(9100));
    assert!(matches!(
        lease.answered(STREAM, sequence, Some(grant(1, 1)), ms(9101)),
        Some(GrantOutcome::Used(_))
    ));
    assert!(lease.holds(ms(9102)));
}

#[test]
fn hand_over_for_an_attempt_that_has_ended_keeps_the_lease() {
    let mut lease = primary();
    let sequence = lease.send(STREAM, ms(1000));
    lease.answered(STREAM, sequence, Some(grant(1, 1)), ms(1001));
    lease.set_attempt(Some(AttemptId(7)));
    // The candidate's last acknowledgement arrives after the node knows that the attempt has ended, but
    // before the lanes see that.
    for newest in [None, Some(AttemptId(8))] {
        lease.set_attempt(newest);
        assert!(!lease.hand_over(AttemptId(7)), "nobody would ever take that back");
        assert!(lease.holds(ms(1002)) && lease.handed_over().is_none());
    }
}
