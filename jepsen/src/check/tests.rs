//! Tests the checkers against simulated stores, exhaustive search, and a small example of each anomaly.

use super::{STEPS_DEFAULT, check};
use crate::history::{
    Action, History, Model, Op, Outcome, Promise, Shard, SlotTenure, Step, Tenure, Topology, Window,
};
use crate::synthetic::{self, Defect, Shape};
use crate::verdict::{Verdict, judge};
use Step::{Append, Read};
use clap::ValueEnum;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

fn shape(model: Model, defect: Option<Defect>) -> Shape {
    Shape { model, operations: 80, keys: 1, clients: 4, unknown: 5, values: None, defect }
}

fn ok(start: u64, end: u64, action: Action) -> Op {
    Op::new(0, (start, end), Outcome::Ok, "k", action)
}

fn of(ops: Vec<Op>) -> History {
    History { ops, ..History::default() }
}

fn in_turn(actions: impl IntoIterator<Item = Action>) -> History {
    of((0..).step_by(2).zip(actions).map(|(time, action)| ok(time, time + 1, action)).collect())
}

fn names(history: &History) -> Vec<&'static str> {
    check(history, STEPS_DEFAULT).anomalies.iter().map(|anomaly| anomaly.name).collect()
}

#[test]
fn reads_from_two_servers_that_both_take_writes_are_stale_and_no_phantoms() {
    let (write, read) = (|value| Action::Write { value }, |value| Action::Read { value: Some(value) });
    let found = names(&in_turn([write(1), write(2), read(1), read(2), read(1)]));
    assert_eq!(found, ["stale-read", "stale-read"]);
    assert_eq!(names(&in_turn([write(1), write(2), read(1), read(2), read(3)])), ["stale-read", "phantom"]);
}

#[test]
fn read_after_a_window_is_not_blamed_for_disagreeing_with_one_inside_it() {
    let (write, read) = (|value| Action::Write { value }, |value| Action::Read { value: Some(value) });
    let mut history = in_turn([write(1), write(2), read(1), read(2), read(1)]);
    history.run.promise = Promise::BestEffort;
    let slots = vec![(0, 16383)];
    history.windows.push(Window { start: 0, end: 7, slots, why: String::new(), unacknowledged_only: false });
    assert_eq!(judge(&history, STEPS_DEFAULT).verdict, Verdict::Allowed);
}

#[test]
fn a_correct_store_has_no_anomaly_and_its_history_survives_a_file() {
    for (model, seed) in
        Model::value_variants().iter().flat_map(|model| (0..60).map(move |seed| (*model, seed)))
    {
        let history = synthetic::history(&shape(model, None), seed);
        let judgement = judge(&history, STEPS_DEFAULT);
        assert_eq!(judgement.verdict, Verdict::Ok, "{model:?}, seed {seed}:\n{judgement}");
        let mut file = Vec::new();
        history.write(&mut file).unwrap();
        assert_eq!(History::read(&file[..]).as_ref(), Ok(&history), "{model:?}, seed {seed}");
    }
}

#[test]
fn a_rollback_is_found_and_is_allowed_only_by_a_promise_and_a_window() {
    for model in Model::value_variants() {
        let mut found = 0;
        for seed in 0..150 {
            let mut history = synthetic::history(&shape(*model, Some(Defect::Rollback)), seed);
            let strict = judge(&history, STEPS_DEFAULT).verdict;
            found += usize::from(strict == Verdict::Broken);
            history.run.promise = Promise::Async;
            let judgement = judge(&history, STEPS_DEFAULT);
            assert!(judgement.verdict <= Verdict::Allowed, "{model:?}, seed {seed}:\n{judgement}");
            history.windows.clear();
            assert_eq!(judge(&history, STEPS_DEFAULT).verdict, strict, "{model:?}, seed {seed}");
        }
        assert!(found >= 20, "{model:?}: only {found} rollbacks were found");
    }
}

#[test]
fn old_copies_and_repeated_operations_are_found() {
    for model in Model::value_variants() {
        for defect in [Defect::OldCopy, Defect::Repeat] {
            let shape = Shape { unknown: 0, ..shape(*model, Some(defect)) };
            let found = (0..60).filter(|seed| !names(&synthetic::history(&shape, *seed)).is_empty()).count();
            assert!(found >= 4, "{model:?}, {defect:?}: only {found} were found");
        }
    }
}

/// Tries every order.
fn has_order(ops: &[&Op], held: Option<i64>) -> bool {
    !ops.iter().any(|op| op.is_ok())
        || ops.iter().enumerate().any(|(at, op)| {
            let after = match op.action {
                Action::Write { value } => Some(Some(value)),
                Action::Read { value } => (value == held).then_some(held),
                Action::Cas { found, .. } if op.is_ok() && found != held => None,
                Action::Cas { from, to, .. } => Some(if from == held { Some(to) } else { held }),
                _ => unreachable!(),
            };
            let may_be_first = !op.is_failed() && ops.iter().all(|other| other.deadline() >= op.start);
            may_be_first
                && after.is_some_and(|after| has_order(&[&ops[..at], &ops[at + 1..]].concat(), after))
        })
}

#[test]
fn the_search_agrees_with_trying_every_order() {
    let mut violations = 0;
    for seed in 0..4000 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let ops = (0..rng.random_range(1..8)).map(|_| {
            let [a, b] = [(); 2].map(|()| Some(rng.random_range(0..4)).filter(|value| *value > 0));
            let (start, to) = (rng.random_range(0..12), rng.random_range(1..4));
            let action = match rng.random_range(0..6) {
                0 | 1 => Action::Write { value: to },
                2 => Action::Read { value: a },
                3 => Action::Cas { from: a, to, found: b },
                _ => Action::Cas { from: a, to, found: a },
            };
            let outcome = if rng.random_bool(0.3) { Outcome::Unknown } else { Outcome::Ok };
            Op { outcome, ..ok(start, start + rng.random_range(0..8), action) }
        });
        let history = of(ops.collect());
        let is_linearizable = has_order(&Vec::from_iter(&history.ops), None);
        let findings = check(&history, STEPS_DEFAULT);
        assert_eq!(findings.anomalies.is_empty(), is_linearizable, "seed {seed}");
        assert!(findings.gave_up.is_empty(), "seed {seed}");
        violations += usize::from(!is_linearizable);
    }
    assert!((1000..3000).contains(&violations), "{violations}");
}

#[test]
fn a_violation_is_shrunk_and_hides_no_later_one() {
    let write = |value| Action::Write { value };
    let read = |value| Action::Read { value: Some(value) };
    let rounds = (1..200).flat_map(|value| [write(value), read(if value == 50 { 49 } else { value })]);
    let history = in_turn(rounds.chain([read(198), read(199)]));
    let found = check(&history, STEPS_DEFAULT).anomalies;
    let shown: Vec<Vec<String>> =
        found.iter().map(|found| found.ops.iter().map(|op| op.to_string()).collect()).collect();
    assert_eq!(shown[0], ["write 49", "write 50", "read -> 49"]);
    assert_eq!(shown[1], ["write 198", "write 199", "read -> 198", "read -> 199"]);
    assert_eq!(names(&history), ["lost-or-stale", "stale-read"]);
}

#[test]
fn an_unknown_write_stays_open_and_a_failed_one_has_no_effect() {
    let mut history =
        in_turn([Action::Write { value: 1 }, Action::Read { value: None }, Action::Read { value: Some(1) }]);
    history.ops[0].outcome = Outcome::Unknown;
    assert_eq!(judge(&history, STEPS_DEFAULT).verdict, Verdict::Ok);
    history.ops[0].outcome = Outcome::Failed;
    assert_eq!(names(&history), ["phantom"]);
}

#[test]
fn a_hard_search_or_missing_evidence_is_never_ok() {
    let writes = (0..30).map(|value| ok(0, 10, Action::Write { value }));
    let hard = of(writes.chain([ok(20, 21, Action::Read { value: Some(99) })]).collect());
    assert_eq!(judge(&hard, 1000).verdict, Verdict::GaveUp);
    assert_eq!(judge(&History::default(), 1000).verdict, Verdict::GaveUp);
    assert_eq!(judge(&in_turn([Action::Push { value: 1 }]), 1000).verdict, Verdict::GaveUp);
}

#[test]
fn each_anomaly_of_transactions_has_its_name() {
    let at_once =
        |all: Vec<Vec<Step>>| of(all.into_iter().map(|steps| ok(0, 1, Action::Txn { steps })).collect());
    let r = |list, values: &[i64]| Read(list, values.to_vec());
    let both = |a, b| vec![Append(0, a), Append(1, b)];
    let cases = [
        ("G0", vec![both(1, 1), both(2, 2), vec![r(0, &[1, 2]), r(1, &[2, 1])]]),
        ("G1b-intermediate-read", vec![vec![Append(0, 1), Append(0, 2)], vec![r(0, &[1])]]),
        ("G1c", vec![vec![Append(0, 1), r(1, &[1])], vec![Append(1, 1), r(0, &[1])]]),
        ("G-single", vec![both(1, 1), vec![r(0, &[1]), r(1, &[])]]),
        ("G2", vec![vec![r(0, &[]), Append(1, 1)], vec![r(1, &[]), Append(0, 1)]]),
        ("internal", vec![vec![Append(0, 1), r(0, &[])]]),
        (
            "incompatible-order",
            vec![vec![Append(0, 1)], vec![Append(0, 2)], vec![r(0, &[1, 2])], vec![r(0, &[2, 1])]],
        ),
        ("duplicated", vec![vec![Append(0, 1)], vec![r(0, &[1, 1])]]),
        ("phantom", vec![vec![r(0, &[1])]]),
    ];
    for (name, transactions) in cases {
        assert_eq!(names(&at_once(transactions)), [name]);
    }
    let serial = |all: Vec<Vec<Step>>| in_turn(all.into_iter().map(|steps| Action::Txn { steps }));
    assert_eq!(names(&serial(vec![both(1, 1), vec![r(0, &[])], vec![r(0, &[1])]])), ["G-single-realtime"]);
    assert_eq!(names(&serial(vec![both(1, 1), vec![r(0, &[]), r(1, &[])]])), ["lost-write"]);
    assert_eq!(names(&serial(vec![both(1, 1), vec![r(0, &[1]), r(1, &[])]])), ["fractured-transaction"]);
    let mut aborted = serial(vec![both(1, 1), vec![r(0, &[1])]]);
    aborted.ops[0].outcome = Outcome::Failed;
    assert_eq!(names(&aborted), ["G1a-aborted-read"]);
}

#[test]
fn each_anomaly_of_sets_counters_queues_and_streams_has_its_name() {
    let (add, members) =
        (|| Action::Add { value: 1 }, |values: &[i64]| Action::Members { values: values.to_vec() });
    let (incr, count) = (|n| Action::Incr { value: Some(n) }, |n| Action::Count { value: Some(n) });
    let (push, pop) = (|value| Action::Push { value }, |value| Action::Pop { value: Some(value) });
    let rest = || Action::Rest { values: Vec::new() };
    let (publish, deliver) = (|| Action::Publish { value: 1 }, || Action::Deliver { value: Some(1) });
    let audit = |entries: &[i64], pending: &[i64]| Action::Audit {
        entries: entries.to_vec(),
        pending: pending.to_vec(),
        undelivered: Vec::new(),
    };
    let cases = [
        ("lost-write", vec![add(), members(&[])]),
        ("stale-read", vec![add(), members(&[]), members(&[1])]),
        ("resurrected", vec![add(), Action::Remove { value: 1 }, members(&[1])]),
        ("duplicated", vec![incr(1), count(2)]),
        ("lost-write", vec![incr(1), incr(2), count(1), count(1)]),
        ("stale-read", vec![incr(1), incr(2), count(1), count(2)]),
        ("lost-write", vec![push(1), rest()]),
        ("redelivered", vec![push(1), pop(1), pop(1), rest()]),
        ("reordered", vec![push(1), push(2), pop(2), pop(1), rest()]),
        ("lost-write", vec![publish(), audit(&[], &[])]),
        ("skipped", vec![publish(), deliver(), audit(&[1], &[])]),
        ("resurrected", vec![publish(), deliver(), Action::Ack { value: 1 }, audit(&[1], &[1])]),
    ];
    for (name, actions) in cases {
        assert_eq!(names(&in_turn(actions.clone())), [name], "{actions:?}");
    }
}

#[test]
fn window_allows_only_its_slots_and_times_and_no_async_stale_read() {
    let members = |values: &[i64]| Action::Members { values: values.to_vec() };
    let verdict = |last: &[i64], promise, start, slots| {
        let mut history = in_turn([Action::Add { value: 1 }, members(&[]), members(last)]);
        history.windows.push(Window {
            start,
            end: 9,
            slots: vec![slots],
            why: String::new(),
            unacknowledged_only: false,
        });
        history.run.promise = promise;
        judge(&history, STEPS_DEFAULT).verdict
    };
    assert_eq!(verdict(&[], Promise::Async, 0, (0, 16383)), Verdict::Allowed);
    assert_eq!(verdict(&[], Promise::Async, 2, (0, 16383)), Verdict::Broken);
    assert_eq!(verdict(&[], Promise::Async, 0, (0, 1)), Verdict::Broken);
    assert_eq!(verdict(&[1], Promise::Async, 0, (0, 16383)), Verdict::Broken);
    assert_eq!(verdict(&[1], Promise::BestEffort, 0, (0, 16383)), Verdict::Allowed);
}

#[test]
fn each_breach_of_the_topology_has_its_name() {
    let shard = |id: &str, epoch, primary: &str, slots| Shard {
        id: id.into(),
        number: 1,
        epoch,
        primary: primary.into(),
        slots: vec![slots],
    };
    let tenure =
        |node: &str, epoch, start, end| Tenure { shard: "s".into(), epoch, node: node.into(), start, end };
    let found = |second: Vec<Shard>, tenures| {
        let topologies = vec![
            Topology { index: 1, shards: vec![shard("s", 1, "a", (0, 9))] },
            Topology { index: 2, shards: second },
        ];
        names(&History { topologies, tenures, ..History::default() })
    };
    let promoted = || vec![shard("s", 2, "b", (0, 9))];
    assert!(found(promoted(), vec![tenure("a", 1, 0, 5), tenure("b", 2, 5, 9)]).is_empty());
    assert_eq!(found(promoted(), vec![tenure("a", 1, 0, 6), tenure("b", 2, 5, 9)]), ["two-servers"]);
    assert_eq!(found(promoted(), vec![tenure("c", 2, 0, 6)]), ["served-without-promotion"]);
    assert_eq!(found(vec![shard("s", 1, "b", (0, 9))], vec![]), ["epoch-not-raised"]);
    assert_eq!(found(vec![shard("s", 1, "a", (0, 9)), shard("t", 1, "b", (9, 20))], vec![]), ["two-owners"]);
}

#[test]
fn shards_must_serve_a_slot_in_the_order_in_which_they_own_it() {
    let found = |owners: &str, servers: &str| {
        let version = |(index, owner): (u64, char)| {
            let (id, primary) = (owner.to_string(), owner.to_string());
            Topology { index, shards: vec![Shard { id, number: 1, epoch: 1, primary, slots: vec![(0, 9)] }] }
        };
        let tenure = |(start, id): (u64, char)| SlotTenure { slot: 5, shard: id.into(), start, end: start };
        let topologies = (0..).zip(owners.chars()).map(version).collect();
        let slot_tenures = (0..).zip(servers.chars()).map(tenure).collect();
        names(&History { topologies, slot_tenures, ..History::default() })
    };
    for (owners, servers) in [("sstt", "st"), ("sts", "sts"), ("stus", "su"), ("", "st")] {
        assert_eq!(found(owners, servers), [""; 0], "{owners} {servers}");
    }
    for (owners, servers) in [("sstt", "sts"), ("st", "ts"), ("s", "t")] {
        assert_eq!(found(owners, servers), ["two-servers"], "{owners} {servers}");
    }
}

#[test]
fn a_bad_line_is_refused_with_its_number() {
    let backwards = r#"{"type":"op","process":0,"start":2,"end":1,"outcome":"ok","key":"k","f":"read"}"#;
    for line in ["{", r#"{"type":"op"}"#, backwards] {
        let error = History::read(format!("\n{line}\n").as_bytes()).unwrap_err();
        assert!(error.starts_with("line 2: "), "{error}");
    }
}
