//! Tests of the facts of history events, and of the feature level from which they are stored.

use super::builders::{Fixture, LEADER, node, promotion, range, register, shard};
use super::moving::{arrives, begins};
use crate::state::change::EventText;
use crate::state::{
    Consent, Draining, Event, Fence, MigrationOutcome, NodeEvent, Observations, Operation, Promote, State,
};
use capstan_proto::codec;
use capstan_proto::env::UnixMs;
use capstan_proto::event::legacy::{self, Sentences};
use capstan_proto::event::{Facts, Kind, Loss};
use capstan_proto::ids::AttemptId;
use capstan_proto::level::Level;

/// The kinds that exist only from feature level 10 or 11 on, and so are always stored with their facts.
const KINDS_WITHOUT_PATTERN: [Kind; 14] = [
    Kind::StandbyAccepted,
    Kind::FollowingBegun,
    Kind::StandbyCopied,
    Kind::DefinitionsMirrored,
    Kind::PairingLossRecorded,
    Kind::SourceLossAccepted,
    Kind::SwitchoverBegun,
    Kind::SwitchoverAborted,
    Kind::SwitchoverDecided,
    Kind::SwitchoverCompleted,
    Kind::StandbyPromoted,
    Kind::ClusterFenced,
    Kind::PairingEnded,
    Kind::NodeSettingChanged,
];

/// Asserts that an event gets the same facts below feature level 9, where only its sentences are stored. It
/// is called for every event that any unit test of this crate writes.
pub(in crate::state) fn assert_sentences_match_facts(told: &EventText) {
    if KINDS_WITHOUT_PATTERN.contains(&told.facts.kind) {
        return;
    }
    let sentences = Sentences { what: &told.what, why: &told.why, evidence: &told.evidence, time: UnixMs(1) };
    let mut written = legacy::with_observations(told.facts.clone(), sentences);
    // Only the planner's reason names a promotion's attempt, and tests make up their own reasons.
    let read = legacy::classify(sentences);
    if written.kind == Kind::Promoted && read.attempt.is_none() {
        written.attempt = None;
    }
    assert_eq!(read, written, "add a pattern for: {}", told.what);
}

fn newest(state: &State) -> &Event {
    state.history().iter().next_back().expect("an event")
}

#[test]
fn facts_are_stored_only_for_events_from_level_9_on() {
    let mut bench = Fixture::cluster();
    bench.done(Operation::Raise { level: Level::EIGHTH, evidence: String::new() });
    bench.done(Operation::Drain { node: node(2), what: Draining::Begins });
    assert!(bench.state.history().iter().all(|event| event.facts.is_none()));
    assert_eq!(*newest(&bench.state).facts(), Facts::from(Kind::NodeDrained));

    bench.raise_level();
    bench.done(Operation::Drain { node: node(2), what: Draining::Ends });
    let stored = bench.state.history().iter().filter_map(|event| Some(event.facts.as_ref()?.kind));
    assert_eq!(Vec::from_iter(stored), [Kind::LevelRaised, Kind::NodeUndrained]);
    assert_eq!(State::decode(&bench.state.encode().expect("plain data")), Ok(bench.state));
}

#[test]
fn migration_has_its_attempt_slots_and_target() {
    let mut bench = Fixture::cluster();
    bench.raise_level();
    bench.done(begins(range(10, 19)));
    bench.done(arrives(&bench, 1));
    let facts = newest(&bench.state).facts();
    assert!(facts.is(Kind::MigrationCompleted, AttemptId(1)), "{facts:?}");
    assert_eq!((&facts.slots[..], facts.target_shard), (&[range(10, 19)][..], Some(2)));
}

/// Returns the facts that `operation` gets when it is written at `level`, and applied at the newest level.
fn facts_after(bench: &Fixture, operation: &Operation, level: Level) -> Facts {
    let mut bench = Fixture { state: bench.state.clone(), index: bench.index };
    let command = bench.command(Some(LEADER), operation.clone()).for_log(level).expect("it has a form");
    match &command.operation {
        Operation::Message(message) if level >= Level::TENTH => {
            assert_eq!(message.read().as_ref(), Ok(operation))
        }
        Operation::Message(message) => assert!(message.needs() <= level),
        _ => assert!(level < Level::TENTH),
    }
    let stored = codec::encode(1, &command).expect("plain data");
    bench.apply(&codec::decode(1, &stored).expect("what was written"));
    newest(&bench.state).facts().into_owned()
}

#[test]
fn promotion_is_judged_by_its_fields_and_an_earlier_entry_by_its_sentences() {
    let mut bench = Fixture::cluster();
    bench.raise_level();
    bench.done(Operation::Register(register(4, 40, Some(bench.incarnation(4)))));
    let of_empty_node = Promote {
        fence: Fence::ProvenDead,
        consent: Consent::Operator { who: "ada".into() },
        why: format!("requested by ada{}", legacy::KEYS_OF_UNKNOWN_AGE),
        evidence: "last heartbeat 5 ms before".into(),
        observed: Some(Observations { heartbeat_age_ms: Some(7), ..Observations::default() }),
        ..promotion(&bench.state, shard(2), node(4))
    };
    let operation = Operation::Promote(of_empty_node);
    let facts = facts_after(&bench, &operation, Level::TENTH);
    assert!(facts.is_data_lost && matches!(facts.loss, Some(Loss::All { .. })), "{facts:?}");
    assert_eq!(facts.heartbeat_age_ms, Some(7));
    let facts = facts_after(&bench, &operation, Level::NINTH);
    assert!(!facts.is_data_lost && matches!(facts.loss, Some(Loss::Possible { .. })), "{facts:?}");
    assert_eq!(facts.heartbeat_age_ms, Some(5));
}

#[test]
fn assessed_loss_of_a_promotion_reaches_the_history() {
    let mut bench = Fixture::cluster();
    bench.raise_level();
    let loss = Some(Loss::Possible { from: Some(UnixMs(3)), until: UnixMs(4), after: None });
    let observed = Some(Observations { loss, is_lossy: true, ..Observations::default() });
    let promote =
        Promote { why: "possible loss".into(), observed, ..promotion(&bench.state, shard(1), node(2)) };
    let facts = facts_after(&bench, &Operation::Promote(promote), Level::TENTH);
    assert_eq!((facts.loss, facts.is_lossy), (loss, true));
}

#[test]
fn first_command_and_end_of_migration_carry_fields_from_level_10() {
    let mut bench = Fixture::cluster();
    bench.raise_level();
    bench.done(begins(range(10, 19)));
    let (what, evidence) = (NodeEvent::FirstServed { epoch: bench.epoch(1) }, "3 ms before".into());
    let note = Operation::Note { shard: shard(1), node: node(1), what, evidence, delay_ms: Some(4) };
    let mut end = arrives(&bench, 1);
    if let Operation::EndMigration { end: MigrationOutcome::Completed { is_source_dead, .. }, .. } = &mut end
    {
        *is_source_dead = Some(true);
    }
    for (level, delay_ms, is_data_lost) in [(Level::NINTH, 3, false), (Level::TENTH, 4, true)] {
        assert_eq!(facts_after(&bench, &note, level).delay_ms, Some(delay_ms));
        assert_eq!(facts_after(&bench, &end, level).is_data_lost, is_data_lost);
    }
}
