//! Tests of the lease table in virtual time: leader changes, slow, reordered and repeated heartbeats, clock
//! rates and TTL changes.

use super::*;
use capstan_proto::ids::{MetaId, SpawnToken};

const NODE: NodeId = NodeId([1; 20]);
const OTHER: NodeId = NodeId([2; 20]);
const SHARD: ShardId = ShardId([9; 20]);
const TTL: Duration = Duration::from_secs(5);
const STREAM: StreamId = StreamId(1);

fn ms(ms: u64) -> BootInstant {
    BootInstant(ms * 1_000_000)
}

fn incarnation(counter: u64) -> Incarnation {
    Incarnation { counter, token: SpawnToken([counter as u8; 16]) }
}

fn holder(counter: u64, epoch: u64) -> LeaseHolder {
    LeaseHolder { node: NODE, incarnation: incarnation(counter), shard: SHARD, epoch: ShardEpoch(epoch) }
}

fn version(index: u64) -> Version {
    Version { generation: 0, index }
}

fn leader(term: u64) -> LeaderId {
    LeaderId { term, node: MetaId(1) }
}

/// Returns the table of a leader elected at time zero. Its grace period ends at 5.05 s.
fn table() -> LeaseTable {
    LeaseTable::new(leader(1), BootInstant(0), Rules::ALL)
}

fn beat(sequence: u64, counter: u64, epoch: u64) -> Heartbeat {
    Heartbeat {
        stream: STREAM,
        sequence,
        node: NODE,
        incarnation: incarnation(counter),
        claim: Some((SHARD, ShardEpoch(epoch))),
        confirmed: version(1),
    }
}

fn primary(counter: u64, epoch: u64) -> impl Fn(NodeId) -> Option<NodeStatus> {
    move |node| {
        (node == NODE).then_some(NodeStatus {
            incarnation: incarnation(counter),
            dead: false,
            leads: Some((SHARD, incarnation(counter), ShardEpoch(epoch))),
        })
    }
}

fn read(index: u64, ttl: Duration) -> Read {
    Read { version: version(index), ttl }
}

/// Sends one heartbeat that arrives and is answered at `at`.
fn ask(table: &mut LeaseTable, sequence: u64, at: BootInstant) -> Verdict {
    table.arrived(beat(sequence, 1, 1), at);
    answer(table, TTL, at)
}

fn answer(table: &mut LeaseTable, ttl: Duration, at: BootInstant) -> Verdict {
    let round = table.start_round().expect("somebody waits");
    let answers = table.round_confirmed(round, read(1, ttl), primary(1, 1), at);
    answers.last().expect("everybody who waits is answered").verdict
}

#[test]
fn a_primary_gets_a_grant_with_the_version_it_was_computed_from() {
    let mut table = table();
    let granted = Grant { holder: holder(1, 1), duration: TTL, version: version(1) };
    assert_eq!(ask(&mut table, 7, ms(100)), Verdict::Granted(granted));
}

#[test]
fn leader_counts_a_lease_from_receipt_and_a_fifth_longer_than_the_node() {
    let mut table = table();
    table.arrived(beat(1, 1, 1), ms(10_000));
    let round = table.start_round().expect("one waits");
    // The quorum takes a second, but the lease is counted from the heartbeat's arrival.
    table.round_confirmed(round, read(1, TTL), primary(1, 1), ms(11_000));
    assert_eq!(table.remaining_shard_lease(SHARD, TTL, ms(15_999)), Duration::from_millis(1));
    assert_eq!(table.remaining_shard_lease(SHARD, TTL, ms(16_000)), Duration::ZERO);
}

#[test]
fn new_leader_waits_for_the_longest_possible_earlier_lease() {
    let table = LeaseTable::new(leader(2), ms(1000), Rules::ALL);
    assert_eq!(table.remaining_shard_lease(SHARD, TTL, ms(1000)), Duration::from_millis(6000));
    assert_eq!(table.remaining_shard_lease(SHARD, TTL, ms(7000)), Duration::ZERO);
    // Rule `delay-shorter-lease`: the TTL was lowered, but leases of the old length may still be running.
    let longest = Duration::from_secs(20);
    assert_eq!(table.remaining_shard_lease(SHARD, longest, ms(7000)), Duration::from_millis(18_000));
}

#[test]
fn changing_the_ttl_does_not_change_granted_leases() {
    let mut table = table();
    table.arrived(beat(1, 1, 1), ms(10_000));
    answer(&mut table, Duration::from_secs(20), ms(10_000));
    table.arrived(beat(2, 1, 1), ms(11_000));
    answer(&mut table, Duration::from_secs(3), ms(11_000));
    assert_eq!(table.remaining_shard_lease(SHARD, TTL, ms(33_999)), Duration::from_millis(1));
    assert_eq!(table.remaining_shard_lease(SHARD, TTL, ms(34_000)), Duration::ZERO);
    table.arrived(beat(3, 1, 1), ms(35_000));
    answer(&mut table, Duration::from_secs(40), ms(35_000));
    assert_eq!(table.granted_left(NODE, ShardEpoch(1), ms(35_000)), Duration::from_millis(48_000));
    assert_eq!(
        table.granted_left(NODE, ShardEpoch(3), ms(35_000)),
        Duration::ZERO,
        "it leads again, and does not know yet"
    );
}

#[test]
fn primary_with_a_valid_lease_is_never_stopped() {
    let mut table = table();
    ask(&mut table, 1, ms(10_000));
    assert_eq!(table.stop(holder(1, 1), TTL, ms(12_000)), Err(Duration::from_millis(4000)));
    assert!(matches!(ask(&mut table, 2, ms(12_001)), Verdict::Granted(_)));
}

#[test]
fn stopped_primary_gets_no_grant_even_from_a_round_in_progress() {
    let mut table = table();
    table.arrived(beat(1, 1, 1), ms(10_000));
    let round = table.start_round().expect("one waits");
    assert_eq!(table.stop(holder(1, 1), TTL, ms(10_001)), Ok(()));
    let answers = table.round_confirmed(round, read(1, TTL), primary(1, 1), ms(10_002));
    assert_eq!(answers[0].verdict, Verdict::Refused(Refusal::Stopped));
    assert_eq!(ask(&mut table, 2, ms(10_003)), Verdict::Refused(Refusal::Stopped));
}

#[test]
fn granting_goes_on_after_a_rejected_proposal() {
    let mut table = table();
    assert_eq!(table.stop(holder(1, 1), TTL, ms(10_000)), Ok(()));
    table.resume(holder(1, 1), version(1));
    assert!(matches!(ask(&mut table, 1, ms(10_001)), Verdict::Granted(_)));
}

#[test]
fn state_from_before_a_proposals_outcome_grants_nothing() {
    let mut table = table();
    table.arrived(beat(1, 1, 1), ms(10_000));
    let round = table.start_round().expect("one waits");
    assert_eq!(table.stop(holder(1, 1), TTL, ms(10_001)), Ok(()));
    // The promotion committed as version 2 while the round still holds the state of version 1.
    table.resume(holder(1, 1), version(2));
    let answers = table.round_confirmed(round, read(1, TTL), primary(1, 1), ms(10_002));
    assert_eq!(answers[0].verdict, Verdict::Refused(Refusal::OldState));
}

#[test]
fn invalid_claims_are_refused_with_a_reason() {
    let asks = |counter, epoch, standing: NodeStatus| {
        let mut table = table();
        table.arrived(beat(1, counter, epoch), ms(10_000));
        let round = table.start_round().expect("one waits");
        table.round_confirmed(round, read(1, TTL), |_| Some(standing), ms(10_000))[0].verdict
    };
    let of = |counter, dead, leads| NodeStatus { incarnation: incarnation(counter), dead, leads };
    let leads = |counter, epoch| Some((SHARD, incarnation(counter), ShardEpoch(epoch)));
    let refused = |why| Verdict::Refused(why);
    assert_eq!(asks(1, 1, of(2, false, leads(2, 2))), refused(Refusal::OldIncarnation(2)));
    assert_eq!(asks(1, 1, of(1, true, leads(1, 1))), refused(Refusal::Dead));
    assert_eq!(asks(1, 1, of(1, false, None)), refused(Refusal::NotPrimary));
    assert_eq!(asks(2, 1, of(2, false, leads(1, 1))), refused(Refusal::NotPromoted));
    assert_eq!(asks(1, 1, of(1, false, leads(1, 2))), refused(Refusal::OtherEpoch(ShardEpoch(2))));
    assert_eq!(asks(1, 3, of(1, false, leads(1, 2))), refused(Refusal::OtherEpoch(ShardEpoch(2))));
}

#[test]
fn an_unknown_node_is_refused_and_leaves_no_trace() {
    let mut table = table();
    table.arrived(beat(1, 1, 1), ms(10_000));
    let round = table.start_round().expect("one waits");
    let answers = table.round_confirmed(round, read(1, TTL), |_| None, ms(10_000));
    assert_eq!(answers[0].verdict, Verdict::Refused(Refusal::Unregistered));
    assert!(table.leases.is_empty() && table.confirmed.is_empty());
}

#[test]
fn a_heartbeat_that_arrives_while_a_round_runs_waits_for_the_next_one() {
    let mut table = table();
    table.arrived(beat(1, 1, 1), ms(10_000));
    let first = table.start_round().expect("one waits");
    table.arrived(beat(2, 1, 1), ms(10_001));
    assert_eq!(table.start_round(), None, "one runs, one waits");
    let answers = table.round_confirmed(first, read(1, TTL), primary(1, 1), ms(10_002));
    assert_eq!(answers.iter().map(|a| a.sequence).collect::<Vec<_>>(), [1]);
    assert!(table.start_round().is_some());
}

#[test]
fn answers_carry_the_stream_and_the_sequence_however_they_are_ordered() {
    let mut table = table();
    for sequence in [5, 3, 4, 3] {
        table.arrived(beat(sequence, 1, 1), ms(10_000));
    }
    table.arrived(Heartbeat { stream: StreamId(2), ..beat(3, 1, 1) }, ms(10_000));
    let round = table.start_round().expect("some wait");
    let answers = table.round_confirmed(round, read(1, TTL), primary(1, 1), ms(10_001));
    let pairs: Vec<_> = answers.iter().map(|a| (a.stream.0, a.sequence)).collect();
    assert_eq!(pairs, [(1, 3), (1, 4), (1, 5), (2, 3)]);
}

#[test]
fn a_round_that_no_quorum_confirms_grants_nothing_and_extends_nothing() {
    let mut table = table();
    table.arrived(beat(1, 1, 1), ms(10_000));
    let round = table.start_round().expect("one waits");
    assert_eq!(table.round_failed(round)[0].verdict, Verdict::Refused(Refusal::NoQuorum));
    assert_eq!(table.remaining_shard_lease(SHARD, TTL, ms(10_000)), Duration::ZERO);
    assert!(table.round_confirmed(round, read(1, TTL), primary(1, 1), ms(10_001)).is_empty());
}

#[test]
fn round_that_outlasts_a_lease_grants_nothing() {
    let mut table = table();
    table.arrived(beat(1, 1, 1), ms(10_000));
    assert_eq!(answer(&mut table, TTL, ms(16_000)), Verdict::Refused(Refusal::Late));
}

#[test]
fn a_flood_of_heartbeats_on_one_stream_keeps_the_newest_few() {
    let mut table = table();
    (1..=100).for_each(|sequence| table.arrived(beat(sequence, 1, 1), ms(sequence)));
    let round = table.start_round().expect("some wait");
    let answers = table.round_confirmed(round, read(1, TTL), primary(1, 1), ms(101));
    let kept: Vec<_> = answers.iter().map(|a| a.sequence).collect();
    assert_eq!(kept, [97, 98, 99, 100]);
}

#[test]
fn a_closed_stream_is_not_waited_for() {
    let mut table = table();
    table.arrived(beat(1, 1, 1), ms(1));
    table.stream_closed(STREAM);
    assert_eq!(table.start_round(), None);
}

#[test]
fn proved_exit_ends_only_that_incarnations_lease() {
    let mut table = table();
    ask(&mut table, 1, ms(10_000));
    assert!(!table.remaining_lease(NODE, incarnation(1), TTL, ms(10_000)).is_zero());
    table.incarnation_exited(OTHER, incarnation(1));
    table.incarnation_exited(NODE, incarnation(2));
    assert!(!table.remaining_shard_lease(SHARD, TTL, ms(10_000)).is_zero());
    table.incarnation_exited(NODE, incarnation(1));
    assert!(table.remaining_shard_lease(SHARD, TTL, ms(10_000)).is_zero());
}

#[test]
fn confirmed_version_is_per_incarnation_and_only_grows() {
    let mut table = table();
    let confirm = |table: &mut LeaseTable, sequence, counter, index| {
        table.arrived(Heartbeat { confirmed: version(index), ..beat(sequence, counter, 1) }, ms(10_000));
        let round = table.start_round().expect("one waits");
        table.round_confirmed(round, read(9, TTL), primary(counter, 1), ms(10_000));
    };
    confirm(&mut table, 1, 1, 5);
    confirm(&mut table, 2, 1, 4);
    assert_eq!(table.confirmed(NODE, incarnation(1)), version(5));
    assert_eq!(table.confirmed(NODE, incarnation(2)), Version::default());
    confirm(&mut table, 3, 2, 2);
    assert_eq!(table.confirmed(NODE, incarnation(2)), version(2));
    assert_eq!(table.confirmed(NODE, incarnation(1)), Version::default());
}

#[test]
fn expired_leases_and_obsolete_stops_are_removed() {
    let mut table = table();
    ask(&mut table, 1, ms(10_000));
    assert_eq!(table.stop(holder(1, 1), TTL, ms(20_000)), Ok(()));
    table.arrived(beat(2, 1, 2), ms(20_001));
    let round = table.start_round().expect("one waits");
    let answers = table.round_confirmed(round, read(2, TTL), primary(1, 2), ms(20_002));
    assert!(matches!(answers[0].verdict, Verdict::Granted(_)), "the next epoch is not stopped");
    assert!(!table.is_stopped(&holder(1, 1)));
    assert_eq!(table.leases.len(), 1);
}

/// A second process starts elsewhere on a replica's directory while the replica is running and its primary
/// fails. The new incarnation is about to register because the replica holds no lease, but the replica is
/// promoted first.
#[test]
fn incarnation_being_replaced_gets_no_lease_in_a_new_role() {
    let mut table = table();
    assert_eq!(
        table.stop_incarnation(NODE, incarnation(1), TTL, ms(1000)),
        Err(Duration::from_millis(5000)),
        "new-leader-waits"
    );
    assert_eq!(table.stop_incarnation(NODE, incarnation(1), TTL, ms(7000)), Ok(()));
    assert_eq!(ask(&mut table, 1, ms(7010)), Verdict::Refused(Refusal::Stopped), "it is promoted now");
    // The registration was rejected, so the incarnation gets grants again.
    table.resume_incarnation(NODE, incarnation(1), version(1));
    assert!(matches!(ask(&mut table, 2, ms(7020)), Verdict::Granted(_)));
    assert_eq!(table.stop_incarnation(NODE, incarnation(1), TTL, ms(7030)), Err(Duration::from_millis(5990)));
}

#[test]
fn incarnation_stays_stopped_until_all_its_proposals_are_settled() {
    let mut table = table();
    (0..2).for_each(|_| assert_eq!(table.stop_incarnation(NODE, incarnation(1), TTL, ms(7000)), Ok(())));
    table.resume_incarnation(NODE, incarnation(1), version(1));
    assert_eq!(ask(&mut table, 1, ms(7010)), Verdict::Refused(Refusal::Stopped));
    table.resume_incarnation(NODE, incarnation(1), version(1));
    assert!(matches!(ask(&mut table, 2, ms(7020)), Verdict::Granted(_)));
}
