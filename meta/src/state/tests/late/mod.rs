//! Late duplicates of every kind of command, which arrive after the state has changed further.
//!
//! A duplicate with the same request id gets the original answer and changes nothing, under any leader. The
//! same content under a new request id is either rejected because of the epoch, incarnation or attempt that
//! it names, or has no effect. Some commands name none of these, because they are an operator's requests and
//! the last one wins. For those, only the request id distinguishes a duplicate from a new request.

mod kinds;
mod maintenance;
mod moving;

use self::kinds::{KINDS, kind};
use super::builders::{Fixture, LEADER, OTHER, node, promotion, range, register, request, shard};
use crate::state::{
    Bug, Command, Done, Draining, Fence, JoinRole, NodeEvent, NodeUpdate, Operation, Outcome, Planted,
    Promote, State, Switches,
};
use capstan_proto::ids::{AttemptId, GroupId};
use capstan_proto::rules::{Rule, Rules};
use std::collections::BTreeSet;

/// The expected result of the same content under a new request id, after the state has changed further.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Expected<'a> {
    /// The command is stale and is rejected with this code.
    Refused(&'a str),
    /// The command is accepted but changes nothing.
    NoChange(Done),
    /// The command names nothing stale, so it counts as a new request.
    NewRequest,
}

/// A test case: a command with its setup, and the changes that follow before the duplicate arrives.
struct Case {
    what: &'static str,
    command: fn(&mut Fixture) -> Operation,
    moves_on: fn(&mut Fixture),
    then: Expected<'static>,
}

fn next_incarnation(bench: &mut Fixture, n: u8) {
    let last = bench.incarnation(n);
    bench.done(Operation::Register(register(n, 100 * last.counter as u32 + u32::from(n), Some(last))));
}

fn dies(bench: &Fixture, n: u8) -> Operation {
    Operation::Dead { node: node(n), token: bench.incarnation(n).token }
}

fn promoted(bench: &mut Fixture, n: u8) {
    let promote = promotion(&bench.state, shard(1), node(n));
    bench.done(Operation::Promote(promote));
}

/// Fails shard 1 over from node 1 to a replica, and back.
fn away_and_back(bench: &mut Fixture) {
    promoted(bench, 2);
    bench.mark_synced(1);
    promoted(bench, 1);
}

fn begins(bench: &Fixture) -> Operation {
    let row = &bench.state.topology().shards[&shard(1)];
    Operation::BeginPlanned {
        shard: shard(1),
        candidate: node(2),
        expected_epoch: row.epoch,
        last_attempt: row.last_attempt,
        why: "asked for".into(),
    }
}

fn begins_by_force(bench: &Fixture) -> Operation {
    let row = &bench.state.topology().shards[&shard(1)];
    Operation::BeginForced {
        shard: shard(1),
        candidate: node(3),
        expected_epoch: row.epoch,
        last_attempt: row.last_attempt,
        who: "ada".into(),
        why: "asked for".into(),
    }
}

fn ends(bench: &Fixture) -> Operation {
    let attempt = bench.state.topology().shards[&shard(1)].last_attempt;
    Operation::EndAttempt { shard: shard(1), attempt, why: "hold limit".into() }
}

fn ended(bench: &mut Fixture) {
    let end = ends(bench);
    bench.done(end);
}

fn begun(bench: &mut Fixture) {
    let begin = begins(bench);
    bench.done(begin);
}

fn drains(what: Draining) -> Operation {
    Operation::Drain { node: node(2), what }
}

fn sets(value: &str) -> Operation {
    Operation::SetSetting { name: "cluster-node-timeout".into(), value: value.into() }
}

fn replicates(s: u8) -> Operation {
    Operation::Replicate { node: node(3), shard: shard(s) }
}

fn joins(role: JoinRole) -> Operation {
    Operation::Join { node: node(5), role }
}

fn notes(what: NodeEvent) -> Operation {
    Operation::Note { shard: shard(1), node: node(1), what, evidence: "3 ms before".into(), delay_ms: None }
}

fn incarnations() -> Vec<Case> {
    let case = |what, command, moves_on, then| Case { what, command, moves_on, then };
    vec![
        case(
            "a first registration, after the second incarnation",
            |bench| {
                bench.state = State::default();
                bench.done(Operation::Found { group: GroupId([7; 16]) });
                Operation::Register(register(1, 1, None))
            },
            |bench| next_incarnation(bench, 1),
            Expected::Refused("STALEINCARNATION"),
        ),
        case(
            "a registration, after the incarnation that followed",
            |bench| Operation::Register(register(1, 11, Some(bench.incarnation(1)))),
            |bench| next_incarnation(bench, 1),
            Expected::Refused("STALEINCARNATION"),
        ),
        case(
            "a death, after the next incarnation registered",
            |bench| dies(bench, 2),
            |bench| next_incarnation(bench, 2),
            Expected::Refused("STALEINCARNATION"),
        ),
        case(
            "new addresses, after the next incarnation registered",
            |bench| {
                let addresses = super::builders::addresses(7777);
                let what = NodeUpdate::Addresses(addresses);
                Operation::Update { node: node(2), incarnation: bench.incarnation(2), what }
            },
            |bench| next_incarnation(bench, 2),
            Expected::Refused("STALEINCARNATION"),
        ),
        case(
            "a complete copy, after the next epoch of its shard",
            |bench| {
                let what = NodeUpdate::Whole { shard: shard(1), epoch: bench.epoch(1) };
                Operation::Update { node: node(3), incarnation: bench.incarnation(3), what }
            },
            |bench| promoted(bench, 2),
            Expected::Refused("STALEEPOCH"),
        ),
    ]
}

fn members() -> Vec<Case> {
    let case = |what, command, moves_on, then| Case { what, command, moves_on, then };
    vec![
        case(
            "the founding, after the cluster was made",
            |bench| {
                bench.state = State::default();
                Operation::Found { group: GroupId([7; 16]) }
            },
            |bench| drop(bench.done(Operation::Register(register(1, 1, None)))),
            Expected::NoChange(Done::Founded { group: GroupId([7; 16]) }),
        ),
        case(
            "a shard founded, after another node became its primary",
            |_| joins(JoinRole::Primary { new_shard: shard(3) }),
            |bench| {
                bench.done(Operation::Replicate { node: node(3), shard: shard(3) });
                bench.mark_synced(3);
                let promote = promotion(&bench.state, shard(3), node(3));
                bench.done(Operation::Promote(promote));
            },
            Expected::Refused("ALREADYMEMBER"),
        ),
        case(
            "a replica joined, after it was sent to another shard",
            |_| joins(JoinRole::Replica { shard: shard(1) }),
            |bench| drop(bench.done(Operation::Replicate { node: node(5), shard: shard(2) })),
            Expected::Refused("ALREADYMEMBER"),
        ),
        case(
            "slots given, after more were given",
            |_| Operation::AddSlots { shard: shard(2), ranges: vec![range(9000, 9100)] },
            |bench| {
                drop(bench.done(Operation::AddSlots { shard: shard(1), ranges: vec![range(9101, 9200)] }))
            },
            Expected::Refused("SLOTBUSY"),
        ),
        case(
            "a replica sent to a shard, after it was sent back",
            |_| replicates(2),
            |bench| drop(bench.done(replicates(1))),
            Expected::NewRequest,
        ),
        case(
            "a setting, after it was set otherwise",
            |_| sets("20000"),
            |bench| drop(bench.done(sets("9000"))),
            Expected::NewRequest,
        ),
        case(
            "a drain, after it was ended",
            |_| drains(Draining::Begins),
            |bench| drop(bench.done(drains(Draining::Ends))),
            Expected::NewRequest,
        ),
        case(
            "the end of a drain, after the next one",
            |bench| {
                bench.done(drains(Draining::Begins));
                drains(Draining::Ends)
            },
            |bench| drop(bench.done(drains(Draining::Begins))),
            Expected::NewRequest,
        ),
    ]
}

fn failovers() -> Vec<Case> {
    let case = |what, command, moves_on, then| Case { what, command, moves_on, then };
    vec![
        case(
            "a promotion, after the shard was promoted back",
            |bench| Operation::Promote(promotion(&bench.state, shard(1), node(2))),
            |bench| {
                bench.mark_synced(1);
                promoted(bench, 1);
            },
            Expected::Refused("STALEEPOCH"),
        ),
        case(
            "a planned promotion, in the next attempt",
            |bench| {
                begun(bench);
                let attempt = Some(AttemptId(1));
                let promote = promotion(&bench.state, shard(1), node(2));
                Operation::Promote(Promote { attempt, fence: Fence::HandedOver, ..promote })
            },
            |bench| {
                bench.mark_synced(1);
                promoted(bench, 1);
                bench.mark_synced(2);
                begun(bench);
            },
            Expected::Refused("STALEEPOCH"),
        ),
        case(
            "an attempt begun, after it was ended",
            |bench| begins(bench),
            ended,
            Expected::Refused("ATTEMPTOVER"),
        ),
        case(
            "an attempt begun, after the next epoch",
            |bench| begins(bench),
            away_and_back,
            Expected::Refused("STALEEPOCH"),
        ),
        case(
            "a forced attempt begun, after it was ended",
            |bench| begins_by_force(bench),
            ended,
            Expected::Refused("ATTEMPTOVER"),
        ),
        case(
            "the end of an attempt, in the next one",
            |bench| {
                begun(bench);
                ends(bench)
            },
            begun,
            Expected::Refused("ATTEMPTOVER"),
        ),
        case(
            "a note of a first command, after later epochs",
            |bench| notes(NodeEvent::FirstServed { epoch: bench.epoch(1) }),
            away_and_back,
            Expected::NoChange(Done::Noted),
        ),
        case(
            "a note of a hold, after later epochs",
            |_| notes(NodeEvent::Held { attempt: AttemptId(4), hold_us: 1234 }),
            away_and_back,
            Expected::NoChange(Done::Noted),
        ),
    ]
}

fn cases() -> Vec<Case> {
    [incarnations(), members(), failovers(), maintenance::cases(), moving::cases()]
        .into_iter()
        .flatten()
        .collect()
}

/// Applies the case's command and its later changes. Returns the resulting state, the command and its
/// outcome.
fn moved_on(case: &Case) -> (Fixture, Command, Outcome) {
    let mut bench = Fixture::cluster();
    let operation = (case.command)(&mut bench);
    let command = bench.command(Some(LEADER), operation);
    let first = bench.apply(&command).outcome;
    assert!(matches!(first, Outcome::Done { .. }), "{}: {first:?}", case.what);
    let version = bench.state.version();
    (case.moves_on)(&mut bench);
    assert!(
        bench.state.version() > version || case.what.starts_with("a note"),
        "{}: it stands still",
        case.what
    );
    (bench, command, first)
}

/// Retries the same request under each leader, and returns an error if an answer is wrong.
fn same_request(case: &Case, switches: Switches) -> Result<(), String> {
    let (bench, command, first) = moved_on(case);
    let bytes = bench.state.encode_with(switches).expect("plain data");
    let reread = State::decode(&bytes).expect("its own bytes");
    for (mut state, leader) in [(bench.state.clone(), LEADER), (bench.state.clone(), OTHER), (reread, OTHER)]
    {
        let before = state.clone();
        let again = state.apply_with(switches, bench.index + 1, leader, &command);
        if !again.repeated || again.outcome != first || !again.rows.is_empty() {
            return Err(format!("{}: it was answered {first:?}, and then {again:?}", case.what));
        }
        if state != before {
            return Err(format!("{}: its duplicate changed the state", case.what));
        }
    }
    Ok(())
}

#[test]
fn a_late_duplicate_gets_the_first_answer_and_changes_nothing() {
    for case in cases() {
        same_request(&case, Switches::default()).expect("a duplicate");
    }
}

#[test]
fn a_late_duplicate_under_a_new_id_is_stopped_as_stale() {
    for case in cases() {
        let (mut bench, command, _) = moved_on(&case);
        let before = bench.state.clone();
        let fresh = Command { request: request(1_000_000), ..command };
        let answer = bench.state.apply(bench.index + 1, LEADER, &fresh);
        let then = match &answer.outcome {
            Outcome::Rejected(why) => Expected::Refused(why.code()),
            Outcome::Done { .. } if !answer.rows.is_empty() => Expected::NewRequest,
            Outcome::Done { done, .. } => Expected::NoChange(done.clone()),
        };
        assert_eq!(then, case.then, "{}", case.what);
        if then != Expected::NewRequest {
            assert_eq!(bench.state.topology(), before.topology(), "{}", case.what);
            assert_eq!(bench.state.history(), before.history(), "{}", case.what);
            assert_eq!(bench.state.lowered_ttl(), before.lowered_ttl(), "{}", case.what);
        }
    }
}

#[test]
fn without_the_memory_of_requests_no_late_duplicate_is_answered_as_the_first_time() {
    let forgetful = Switches { planted: Planted::bug(Bug::RequestForgotten), ..Switches::default() };
    let lossy = Switches { planted: Planted::bug(Bug::RequestsNotInSnapshot), ..Switches::default() };
    for case in cases() {
        for switches in [forgetful, lossy] {
            assert!(same_request(&case, switches).is_err(), "{} rests on nothing", case.what);
        }
    }
}

#[test]
fn a_late_duplicate_of_a_batch_gets_the_first_answer_of_each_of_its_members() {
    let mut bench = Fixture::cluster();
    let promote = Promote { fence: Fence::ProvenDead, ..promotion(&bench.state, shard(1), node(2)) };
    let members = [dies(&bench, 1), Operation::Promote(promote), dies(&bench, 1)];
    let members: Vec<Command> =
        members.into_iter().map(|operation| bench.command(Some(LEADER), operation)).collect();
    let command = bench.command(Some(LEADER), Operation::Batch(members.clone()));
    let first = bench.apply(&command);
    let outcomes = |outcome: &Outcome| match outcome {
        Outcome::Done { done: Done::Batch(outcomes), .. } => outcomes.clone(),
        other => panic!("no batch: {other:?}"),
    };
    assert!(outcomes(&first.outcome).iter().all(|outcome| matches!(outcome, Outcome::Done { .. })));
    next_incarnation(&mut bench, 1);
    bench.mark_synced(1);
    promoted(&mut bench, 1);
    let before = bench.state.clone();
    let again = bench.apply(&command);
    assert_eq!((outcomes(&again.outcome), again.repeated), (outcomes(&first.outcome), true));
    assert!(again.rows.is_empty());
    assert_eq!(bench.state, before);

    let fresh = |at: usize| Command { request: request(1_000_000 + at as u64), ..members[at].clone() };
    let fresh = Command { operation: Operation::Batch((0..members.len()).map(fresh).collect()), ..command };
    let answers = outcomes(&bench.apply(&fresh).outcome);
    let codes: Vec<&str> = answers
        .iter()
        .map(|answer| match answer {
            Outcome::Rejected(why) => why.code(),
            Outcome::Done { done, .. } => panic!("done again: {done:?}"),
        })
        .collect();
    assert_eq!(codes, ["STALEINCARNATION", "STALEEPOCH", "STALEINCARNATION"]);
    assert_eq!(bench.state.topology(), before.topology());
}

#[test]
fn without_death_needs_proof_a_late_duplicate_of_a_death_ends_the_next_incarnation() {
    let switches = Switches { rules: Rules::ALL.without(Rule::DeathNeedsProof), ..Switches::default() };
    let mut bench = Fixture::cluster();
    let dead = dies(&bench, 2);
    bench.done(dead.clone());
    next_incarnation(&mut bench, 2);
    let late = bench.command(None, dead);
    let answer = bench.state.apply_with(switches, bench.index, LEADER, &late);
    assert!(matches!(answer.outcome, Outcome::Done { .. }), "{answer:?}");
    assert!(bench.state.topology().nodes[&node(2)].dead, "the rule is what this rests on");
}

#[test]
fn every_kind_of_command_has_a_late_duplicate_here() {
    let tried: BTreeSet<&str> = cases().iter().map(|case| kind(&moved_on(case).1.operation)).collect();
    let all: BTreeSet<&str> =
        KINDS.into_iter().filter(|name| *name != kind(&Operation::Batch(Vec::new()))).collect();
    assert_eq!(tried, all);
}
