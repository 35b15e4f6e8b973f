//! Validation of forced failovers, drained nodes and notes in the history.

use super::builders::{Fixture, node, promotion, register, shard};
use crate::state::{Consent, Done, Draining, Fence, NodeEvent, Operation, Promote, Rejection, State};
use capstan_proto::ids::{AttemptId, ShardEpoch};
use capstan_proto::level::Level;
use capstan_proto::topology::ShardPhase;

fn forced(bench: &Fixture, n: u8) -> Operation {
    let row = &bench.state.topology().shards[&shard(1)];
    Operation::BeginForced {
        shard: shard(1),
        candidate: node(n),
        expected_epoch: row.epoch,
        last_attempt: row.last_attempt,
        who: "ada".into(),
        why: "a drill".into(),
    }
}

fn planned(bench: &Fixture, n: u8) -> Operation {
    let row = &bench.state.topology().shards[&shard(1)];
    Operation::BeginPlanned {
        shard: shard(1),
        candidate: node(n),
        expected_epoch: row.epoch,
        last_attempt: row.last_attempt,
        why: "a drill".into(),
    }
}

fn last_event(bench: &Fixture) -> String {
    let event = bench.state.history().iter().next_back().expect("an event");
    format!("{}; {}", event.what, event.evidence)
}

#[test]
fn force_waives_the_in_sync_check_but_never_the_fence() {
    let mut bench = Fixture::cluster();
    assert!(matches!(bench.refused(planned(&bench, 3)), Rejection::NotWhole { .. }));
    let begin = forced(&bench, 3);
    assert_eq!(bench.done(begin), Done::AttemptBegun { attempt: AttemptId(1) });
    let row = &bench.state.topology().shards[&shard(1)];
    let under_way = ShardPhase::Forced { attempt: AttemptId(1), candidate: node(3), who: "ada".into() };
    assert_eq!(row.phase, under_way);
    assert!(last_event(&bench).contains("ada consented to the loss"));
    let promote = Promote {
        attempt: Some(AttemptId(1)),
        consent: Consent::Operator { who: "ada".into() },
        ..promotion(&bench.state, shard(1), node(3))
    };
    let dead = Promote { fence: Fence::ProvenDead, ..promote.clone() };
    assert!(matches!(bench.refused(Operation::Promote(dead)), Rejection::NotFenced { .. }), "I4");
    let without = Promote { consent: Consent::None, ..promote.clone() };
    assert!(
        matches!(bench.refused(Operation::Promote(without)), Rejection::NotWhole { .. }),
        "validate-promotion"
    );
    let handed = Promote { fence: Fence::HandedOver, ..promote };
    assert!(matches!(bench.done(Operation::Promote(handed.clone())), Done::Promoted { .. }));
    assert_eq!(bench.state.topology().shards[&shard(1)].phase, ShardPhase::Steady);
    assert!(matches!(bench.refused(Operation::Promote(handed)), Rejection::StaleEpoch { .. }));
}

#[test]
fn a_promotion_that_names_an_attempt_is_refused_once_that_was_ended() {
    for begin in [forced, planned] {
        let mut bench = Fixture::cluster();
        let begin = begin(&bench, 2);
        bench.done(begin.clone());
        let late = Promote {
            attempt: Some(AttemptId(1)),
            fence: Fence::HandedOver,
            ..promotion(&bench.state, shard(1), node(2))
        };
        let end = Operation::EndAttempt { shard: shard(1), attempt: AttemptId(1), why: "hold limit".into() };
        bench.done(end.clone());
        assert!(
            matches!(bench.refused(Operation::Promote(late)), Rejection::AttemptOver { .. }),
            "commit-ends-attempt"
        );
        assert!(matches!(bench.refused(end), Rejection::AttemptOver { .. }));
        assert!(matches!(bench.refused(begin), Rejection::AttemptOver { .. }), "decided on an old attempt");
    }
}

/// An operator consents to losing the writes that a replica lacks, not to losing all data.
#[test]
fn a_candidate_that_restarts_ends_its_attempt_and_is_not_promoted_empty() {
    for (begin, level, ends) in [
        (forced as fn(&Fixture, u8) -> Operation, Level::THIRD, true),
        (planned, Level::THIRD, true),
        // At this level the outcome must match the older release, which applies the same log.
        (forced, Level::SECOND, false),
    ] {
        let mut bench = Fixture::cluster();
        bench.done(Operation::Raise { level, evidence: "3 meta servers".into() });
        let begin = begin(&bench, 2);
        bench.done(begin);
        let phase = |bench: &Fixture| bench.state.topology().shards[&shard(1)].phase.clone();
        let next_incarnation = |bench: &mut Fixture, n: u8| {
            let last = bench.incarnation(n);
            bench.done(Operation::Register(register(n, 70 + u32::from(n), Some(last))));
        };
        let under_way = phase(&bench);
        next_incarnation(&mut bench, 3);
        assert_eq!(phase(&bench), under_way, "another replica restarts");
        next_incarnation(&mut bench, 2);
        assert_eq!(phase(&bench) == ShardPhase::Steady, ends, "level {level}");
        assert_eq!(last_event(&bench).contains("ended failover 1 of shard 1"), ends, "level {level}");
        let empty = Promote {
            attempt: Some(AttemptId(1)),
            consent: Consent::Operator { who: "ada".into() },
            ..promotion(&bench.state, shard(1), node(2))
        };
        if ends {
            assert!(matches!(bench.refused(Operation::Promote(empty)), Rejection::AttemptOver { .. }));
        }
    }
}

#[test]
fn a_drained_node_stays_drained_over_its_incarnations_and_is_no_planned_candidate() {
    let mut bench = Fixture::cluster();
    let drain = |what| Operation::Drain { node: node(2), what };
    bench.done(drain(Draining::Begins));
    assert!(matches!(bench.refused(planned(&bench, 2)), Rejection::NodeDrained { .. }));
    let incarnation = bench.incarnation(2);
    bench.done(Operation::Dead { node: node(2), token: incarnation.token });
    bench.done(Operation::Register(register(2, 77, Some(incarnation))));
    assert!(bench.state.topology().drained.contains(&node(2)));
    let bytes = bench.state.encode().expect("plain data");
    assert_eq!(State::decode(&bytes), Ok(bench.state.clone()));
    let events = bench.state.history().len();
    bench.done(drain(Draining::Begins));
    assert_eq!(bench.state.history().len(), events, "it is so already");
    bench.done(drain(Draining::Ends));
    assert!(bench.state.topology().drained.is_empty());
    let stranger = Operation::Drain { node: node(99), what: Draining::Begins };
    assert!(matches!(bench.refused(stranger), Rejection::UnknownNode { .. }));
}

#[test]
fn a_note_is_recorded_once_and_changes_nothing_else() {
    let mut bench = Fixture::cluster();
    let note = |epoch| Operation::Note {
        shard: shard(1),
        node: node(1),
        what: NodeEvent::FirstServed { epoch: ShardEpoch(epoch) },
        evidence: "3 ms before".into(),
        delay_ms: None,
    };
    let before = bench.state.topology().clone();
    assert_eq!(bench.done(note(1)), Done::Noted);
    assert!(last_event(&bench).contains("served its first command of shard 1 in epoch 1; 3 ms before"));
    let events = bench.state.history().len();
    assert_eq!(bench.done(note(1)), Done::Noted);
    assert_eq!(bench.state.history().len(), events);
    assert_eq!(*bench.state.topology(), before);
    assert!(bench.state.is_noted(shard(1), node(1), NodeEvent::FirstServed { epoch: ShardEpoch(1) }));
    assert!(matches!(bench.refused(note(2)), Rejection::StaleEpoch { .. }));
    let held = NodeEvent::Held { attempt: AttemptId(4), hold_us: 1234 };
    bench.done(Operation::Note {
        shard: shard(1),
        node: node(1),
        what: held,
        evidence: String::new(),
        delay_ms: None,
    });
    assert!(last_event(&bench).contains("for 1234 us in attempt 4"));
}

/// A primary repeats its reports for weeks, and they are new to every new meta leader.
#[test]
fn a_note_that_the_history_has_forgotten_is_not_written_again() {
    let mut bench = Fixture::cluster();
    bench.done(Operation::Raise { level: Level::SECOND, evidence: "3 meta servers".into() });
    bench.done(Operation::SetSetting { name: "history-length".into(), value: "100".into() });
    let news = [
        NodeEvent::FirstServed { epoch: ShardEpoch(1) },
        NodeEvent::Held { attempt: AttemptId(4), hold_us: 1234 },
    ];
    let note = |what| Operation::Note {
        shard: shard(1),
        node: node(1),
        what,
        evidence: String::new(),
        delay_ms: None,
    };
    for what in news {
        bench.done(note(what));
    }
    for n in 0..100 {
        let what = if n % 2 == 0 { Draining::Begins } else { Draining::Ends };
        bench.done(Operation::Drain { node: node(5), what });
    }
    let last = last_event(&bench);
    let read = State::decode(&bench.state.encode().expect("plain data")).expect("a state");
    for what in news {
        assert!(bench.state.is_noted(shard(1), node(1), what) && read.is_noted(shard(1), node(1), what));
        assert_eq!((bench.done(note(what)), last_event(&bench)), (Done::Noted, last.clone()));
    }
    let next = NodeEvent::Held { attempt: AttemptId(5), hold_us: 1234 };
    bench.done(note(next));
    assert!(last_event(&bench).contains("in attempt 5"));
}
