//! Restoring a lost meta group into a fresh one, with and without rule `one-meta-group`, and putting a
//! group back from an older copy, with and without rule `same-lineage`.

use super::builders::{Fixture, LEADER, node, promotion, range, register, shard, token};
use crate::group_fencing::{RestoreWait, ancestry, check_group};
use crate::state::{Draining, MigrationRequest, Operation, Restore, State, Switches, invariants};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{AttemptId, GroupId, Incarnation, Version};
use capstan_proto::level::Level;
use capstan_proto::lineage::Ancestry;
use capstan_proto::migration::MigrationKind;
use capstan_proto::rpc::v1;
use capstan_proto::rules::{Rule, Rules};
use capstan_proto::topology::Row;
use std::time::Duration;

const WITHOUT: Rules = Rules::ALL.without(Rule::LostGroupIsFenced);

/// Replaces the state of `bench` with that of a fresh group (id 8), and returns the command that restores the
/// previous state.
pub(super) fn loses_its_group(bench: &mut Fixture) -> Operation {
    let last = std::mem::take(&mut bench.state).topology().clone();
    bench.done(Operation::Found { group: GroupId([8; 16]) });
    bench.raise_level();
    Operation::Restore(Box::new(Restore { last, evidence: "5 nodes".into() }))
}

#[test]
fn restore_keeps_nodes_and_slots_aborts_attempts_and_begins_a_generation() {
    let mut bench = Fixture::cluster();
    bench.raise_level();
    let (expected_epoch, last_attempt, why) = (bench.epoch(1), AttemptId(0), String::new);
    bench.done(Operation::BeginPlanned {
        shard: shard(1),
        candidate: node(2),
        expected_epoch,
        last_attempt,
        why: why(),
    });
    let request = MigrationRequest {
        source: shard(1),
        target: Some(shard(2)),
        slots: vec![range(0, 9)],
        way: MigrationKind::Copied,
        forbids_eviction: false,
    };
    bench.done(Operation::BeginMigration { request, why: why() });
    let lost = bench.state.topology().clone();
    // The restore shares a log entry with the next command.
    let both = [loses_its_group(&mut bench), Operation::Register(register(6, 6, None))];
    let both = both.map(|operation| bench.command(None, operation).for_log(Level::FIFTH).expect("its level"));
    let before = bench.state.clone();
    bench.done(Operation::Batch(both.into()));
    assert_eq!(invariants::check(&before, &bench.state), Ok(()));
    let now = bench.state.topology();
    assert_eq!((now.version, now.runs()), (Version { generation: 1, index: bench.index }, lost.runs()));
    assert!(lost.nodes.values().all(|row| now.nodes[&row.id] == *row));
    assert!(now.migrations.is_empty() && now.shards[&shard(1)].phase.planned().is_none());
}

#[test]
fn a_state_that_contradicts_itself_is_not_restored() {
    let mut bench = Fixture::cluster();
    bench.state.topology.set(Row::NodeGone(node(1)));
    let restore = loses_its_group(&mut bench);
    assert_eq!(bench.refused(restore).code(), "NOTRESTORED");
}

#[test]
fn a_node_registers_after_an_incarnation_that_only_the_lost_group_knew() {
    let mut bench = Fixture::cluster();
    let next = Operation::Register(register(2, 23, Some(Incarnation { counter: 2, token: token(22) })));
    bench.refused(next.clone());
    let restore = loses_its_group(&mut bench);
    bench.done(restore);
    bench.done(next);
    assert_eq!(bench.incarnation(2).counter, 3);
}

#[test]
fn without_one_meta_group_two_primaries_write_under_one_epoch() {
    let promoted = |bench: &mut Fixture, n| {
        bench.mark_synced(n);
        bench.done(Operation::Promote(promotion(&bench.state, shard(1), node(n))));
        bench.epoch(1)
    };
    let after_a_restore = |rules| {
        let mut bench = Fixture::cluster();
        let restore = loses_its_group(&mut bench);
        let restore = bench.command(None, restore);
        bench.state.apply_with(Switches { rules, ..Switches::default() }, bench.index, LEADER, &restore);
        promoted(&mut bench, 3)
    };
    let unseen = promoted(&mut Fixture::cluster(), 2);
    assert!(after_a_restore(Rules::ALL) > unseen);
    assert_eq!(after_a_restore(WITHOUT), unseen, "I6 rests on the rule");
}

#[test]
fn without_one_meta_group_a_group_is_restored_while_a_lease_of_the_lost_one_lasts() {
    let lost = Fixture::cluster().state;
    let restored_at = |leases_ms, rules| {
        let (mut wait, at) = (RestoreWait::default(), |ms| BootInstant(0).after(Duration::from_millis(ms)));
        (0..20_000).find(|ms| wait.remaining(lost.topology(), leases_ms, at(*ms), rules).is_zero())
    };
    assert_eq!([0, 10_000].map(|ms| restored_at(ms, Rules::ALL)), [Some(6000), Some(12_000)]);
    assert_eq!(restored_at(0, WITHOUT), Some(0), "I4 rests on the rule");
}

#[test]
fn without_one_meta_group_a_node_is_answered_by_two_groups() {
    let mut bench = Fixture::cluster();
    let lost = bench.state.clone();
    let restore = loses_its_group(&mut bench);
    let fresh = bench.state.clone();
    bench.done(restore);
    let answered = |group, adopted, rules| {
        let obeys = v1::Obeyed { group: vec![group; 16].into(), adopted, seen: None };
        [&lost, &fresh, &bench.state].map(|state: &State| check_group(state, Some(&obeys), rules).is_ok())
    };
    assert_eq!(answered(7, false, Rules::ALL), [true, false, false]);
    assert_eq!(answered(8, true, Rules::ALL), [false, false, true]);
    assert_eq!(answered(8, true, WITHOUT), [true; 3]);
}

#[test]
fn without_same_lineage_a_rolled_back_group_answers_a_node_from_its_abandoned_future() {
    let continued = |timeline, drained| {
        let mut bench = Fixture::cluster();
        bench.raise_level();
        bench.begin_timeline(timeline);
        bench.done_in_timeline(timeline, Operation::Drain { node: node(drained), what: Draining::Begins });
        bench.state
    };
    let (abandoned, restored) = (continued(1, 2), continued(2, 3));
    assert_eq!(abandoned.version(), restored.version());
    let seen = abandoned.topology().state_id();
    assert_eq!(ancestry(&abandoned, seen, Rules::ALL), Ancestry::Included);
    assert_eq!(ancestry(&restored, seen, Rules::ALL), Ancestry::Forked);
    assert_eq!(ancestry(&restored, seen, Rules::ALL.without(Rule::SameLineage)), Ancestry::Included);
}

#[test]
fn restore_keeps_the_lineage_of_the_new_group() {
    let mut bench = Fixture::cluster();
    bench.raise_level();
    bench.begin_timeline(1);
    let restore = loses_its_group(&mut bench);
    bench.begin_timeline(2);
    let seen_by_a_new_node = bench.state.topology().state_id();
    bench.done_in_timeline(2, restore);
    assert_eq!(ancestry(&bench.state, seen_by_a_new_node, Rules::ALL), Ancestry::Included);
}

/// This happens if only some meta servers are put back, and Raft takes their log for a prefix of another server's.
#[test]
fn servers_with_different_states_never_agree_on_a_timeline_again() {
    let [rolled_back, intact] = [1, 2].map(|first_seed| {
        let mut server = Fixture::cluster();
        server.done(Operation::Raise { level: Level::ELEVENTH, evidence: String::new() });
        for seed in [first_seed, 7, 8] {
            server.begin_timeline(seed);
        }
        server.state.topology().clone()
    });
    assert_eq!(rolled_back.version, intact.version);
    assert_eq!(rolled_back.ancestry_of(intact.state_id()), Ancestry::Forked);
}

/// The server has a part of the abandoned timeline, and Raft sends it only the later entries of the rolled-back leader.
#[test]
fn server_that_misses_a_leaders_first_entry_does_not_continue_the_previous_timeline() {
    let [intact, mixed] = [1, 2].map(|later_seed| {
        let mut server = Fixture::cluster();
        server.done(Operation::Raise { level: Level::ELEVENTH, evidence: String::new() });
        server.begin_timeline(1);
        let drained = node(1 + later_seed as u8);
        server.done_in_timeline(later_seed, Operation::Drain { node: drained, what: Draining::Begins });
        server.state.topology().clone()
    });
    assert_eq!(intact.version, mixed.version);
    assert_eq!(mixed.ancestry_of(intact.state_id()), Ancestry::Forked);
}

#[test]
fn server_that_installs_a_snapshot_continues_the_timeline() {
    let mut server = Fixture::cluster();
    server.done(Operation::Raise { level: Level::ELEVENTH, evidence: String::new() });
    server.begin_timeline(7);
    let begun = server.state.topology().state_id();
    server.state = crate::state::State::decode(&server.state.encode().unwrap()).unwrap();
    server.begin_timeline(7);
    assert_eq!(server.state.topology().state_id(), begun);
}
