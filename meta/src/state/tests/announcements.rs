//! Announced migrations: one log entry begins and completes them, unless something else has used their
//! attempt number.

use super::builders::{Fixture, LEADER, node, promotion, range, shard};
use super::moving::begins;
use crate::planner::migrations::announcements::{AnnouncementReport, completion, to_announce, withdrawal};
use crate::state::{
    AnnouncementEnd, ClusterRequest, Done, OpenDirection, Operation, Outcome, Rejection, invariants,
};
use capstan_proto::ids::ShardEpoch;
use capstan_proto::level::Level;
use capstan_proto::slot::Slot;

fn slot(number: u16) -> Slot {
    Slot::new(number).expect("below 16384")
}

/// Returns SETSLOT NODE for slot `number` and the primary of shard 2.
fn own(number: u16) -> ClusterRequest {
    ClusterRequest::Own { slot: slot(number), owner: node(4) }
}

/// Opens slot `number` for a move from shard 1 to shard 2.
fn open(bench: &mut Fixture, number: u16) {
    for (at, side) in
        [(4, OpenDirection::Importing { from: node(1) }), (1, OpenDirection::Migrating { to: node(4) })]
    {
        let ask = ClusterRequest::Open { slot: slot(number), side: Some(side) };
        bench.done(Operation::Asked { node: node(at), ask });
    }
}

/// Opens and announces slot `number`. Returns the source's report that it has stopped serving the empty slot.
pub(super) fn announced(bench: &mut Fixture, number: u16) -> AnnouncementReport {
    open(bench, number);
    let migration = to_announce(bench.state.topology(), node(4), &own(number)).expect("the slot is open");
    AnnouncementReport { migration, claim: (shard(1), bench.epoch(1)), keys: Some(0) }
}

fn cluster() -> Fixture {
    let mut bench = Fixture::cluster();
    bench.raise_level();
    bench
}

/// Commits SETSLOT NODE for slot `number` and `end` in one entry, and returns the outcome of `end`.
fn commit(bench: &mut Fixture, number: u16, end: AnnouncementEnd) -> Outcome {
    let before = bench.state.clone();
    let request = bench.command(None, Operation::Asked { node: node(4), ask: own(number) });
    let end = bench.command(Some(LEADER), Operation::EndAnnouncement(end));
    let batch = bench.command(Some(LEADER), Operation::Batch(vec![request, end]));
    let outcome = bench.apply(&batch.for_log(Level::NEWEST).expect("a form")).outcome;
    assert_eq!(invariants::check(&before, &bench.state), Ok(()));
    assert_eq!(bench.state.topology_at(before.version()).as_ref(), Ok(before.topology()));
    let Outcome::Done { done: Done::Batch(mut outcomes), .. } = outcome else { panic!("{outcome:?}") };
    outcomes.pop().expect("two outcomes")
}

#[test]
fn one_entry_moves_an_announced_slot_closes_its_marks_and_extends_the_history_event() {
    let mut bench = cluster();
    let formed = bench.index;
    for number in 0..3 {
        let report = announced(&mut bench, number);
        let end = completion(bench.state.topology(), &report).expect("the source is empty");
        let outcome = commit(&mut bench, number, end);
        assert!(matches!(outcome, Outcome::Done { done: Done::MigrationEnded, .. }), "{outcome:?}");
        let topology = bench.state.topology();
        assert_eq!(topology.owner(slot(number)), Some(shard(2)));
        assert!(topology.open.is_empty() && topology.migrations.is_empty());
        assert_eq!(withdrawal(topology, &report), None);
    }
    let events: Vec<&str> = bench.state.history().after(formed).map(|event| event.what.as_str()).collect();
    assert_eq!(events, ["ended migration 3 of shard 1: slots 0-2 to shard 2"]);
}

#[test]
fn announced_completion_is_rejected_once_its_attempt_number_is_used_or_its_epoch_is_over() {
    type Interference = fn(&mut Fixture, &AnnouncementReport);
    let cases: [(Interference, &str); 4] = [
        (|bench, _| drop(bench.done(begins(range(100, 199)))), "MIGRATIONOVER"),
        (|bench, _| drop(bench.done(Operation::Asked { node: node(4), ask: own(8) })), "MIGRATIONOVER"),
        (
            |bench, report| {
                let end = withdrawal(bench.state.topology(), report).expect("it is pending");
                bench.done(Operation::EndAnnouncement(end));
            },
            "MIGRATIONOVER",
        ),
        (
            |bench, _| drop(bench.done(Operation::Promote(promotion(&bench.state, shard(1), node(2))))),
            "STALEEPOCH",
        ),
    ];
    for (interfere, code) in cases {
        let mut bench = cluster();
        let report = announced(&mut bench, 7);
        let end = completion(bench.state.topology(), &report).expect("the source is empty");
        interfere(&mut bench, &report);
        let owners = bench.state.topology().runs();
        let Outcome::Rejected(why) = commit(&mut bench, 7, end) else { panic!("no {code}") };
        assert_eq!((why.code(), bench.state.topology().runs()), (code, owners));
        assert!(
            bench.state.topology().migration_of(slot(7)).is_some(),
            "it goes on as an ordinary migration"
        );
    }
}

#[test]
fn only_an_empty_slot_that_the_current_source_has_stopped_serving_is_completed() {
    let mut bench = cluster();
    let report = announced(&mut bench, 7);
    for other in [
        AnnouncementReport { keys: None, ..report.clone() },
        AnnouncementReport { keys: Some(1), ..report.clone() },
        AnnouncementReport { claim: (shard(2), bench.epoch(2)), ..report.clone() },
        AnnouncementReport { claim: (shard(1), ShardEpoch(9)), ..report.clone() },
    ] {
        assert_eq!(completion(bench.state.topology(), &other), None, "{other:?}");
    }
}

#[test]
fn nothing_is_announced_below_level_8_or_for_a_slot_that_is_not_migrating() {
    let mut bench = Fixture::cluster();
    bench.done(Operation::Raise { level: Level::SEVENTH, evidence: String::new() });
    open(&mut bench, 7);
    assert_eq!(to_announce(bench.state.topology(), node(4), &own(7)), None);
    bench.raise_level();
    assert_eq!(to_announce(bench.state.topology(), node(4), &own(8)), None);
    let migration = to_announce(bench.state.topology(), node(4), &own(7)).expect("at level 8");
    let command = bench.command(None, Operation::EndAnnouncement(AnnouncementEnd::Withdraw(migration.id)));
    assert!(matches!(command.for_log(Level::SEVENTH), Err(Rejection::LevelTooLow { .. })));
}

#[test]
fn setslot_node_is_a_repetition_only_on_a_primary_without_a_mark_after_the_move() {
    let mut bench = cluster();
    let report = announced(&mut bench, 7);
    assert!(!own(7).repeats_assignment(&bench.state, node(1)));
    let end = completion(bench.state.topology(), &report).expect("the source is empty");
    commit(&mut bench, 7, end);
    assert_eq!([1, 4, 2].map(|at| own(7).repeats_assignment(&bench.state, node(at))), [true, true, false]);
    bench.done(Operation::Asked { node: node(1), ask: ClusterRequest::Keep { ranges: vec![range(7, 7)] } });
    assert!(!own(7).repeats_assignment(&bench.state, node(1)), "it would close the mark");
}
