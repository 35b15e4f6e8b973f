//! A standby records its source's cluster state, and stops if the source was rolled back.

use super::switchover::handover;
use super::{last_kind, peer, present, refuses, request, source, standby, standing, take};
use crate::state::tests::builders::Fixture;
use crate::state::{PairingStep, Source};
use capstan_proto::event::Kind;
use capstan_proto::ids::Version;
use capstan_proto::level::Level;
use capstan_proto::lineage::{Descent, StateId, TimelineId};
use capstan_proto::pairing::{PairRole, SeenSource};
use capstan_proto::slot_set::SlotSet;

/// Returns the state `index` of `timeline`, which has begun after version 10 of timeline 1.
fn state(timeline: u64, index: u64) -> Descent {
    let id = |timeline, index| StateId {
        timeline: TimelineId(timeline),
        version: Version { generation: 0, index },
    };
    Descent { state: id(timeline, index), earlier: vec![id(1, 10)] }
}

fn follow(generation: u64, descent: Descent, accepts_rollback: bool) -> PairingStep {
    PairingStep::Follow(Source { descent: Some(descent), accepts_rollback, ..peer(generation, 0) })
}

/// Returns a standby that has seen timeline 2, and has stopped at timeline 3 during a switchover.
fn stopped() -> Fixture {
    let mut bench = standby();
    take(&mut bench, PairingStep::SeeSource(state(2, 20)));
    take(&mut bench, PairingStep::BeginSwitchover);
    take(&mut bench, PairingStep::SeeSource(state(3, 15)));
    bench
}

#[test]
fn recorded_state_only_advances() {
    let mut bench = standby();
    for index in [20, 30, 25] {
        take(&mut bench, PairingStep::SeeSource(state(2, index)));
    }
    assert_eq!(present(&bench).source, SeenSource { descent: Some(state(2, 30)), ..SeenSource::default() });
    refuses(&mut source(), PairingStep::SeeSource(state(2, 20)), "only a standby");
}

#[test]
fn fork_stops_the_standby_and_its_switchover() {
    let mut bench = stopped();
    take(&mut bench, PairingStep::SeeSource(state(2, 30)));
    take(&mut bench, PairingStep::Follow(peer(1, 0)));
    assert!(present(&bench).source.is_rolled_back && present(&bench).switchover.is_none());
    refuses(&mut bench, PairingStep::BeginSwitchover, "rolled back");
    refuses(&mut bench, follow(1, state(3, 15), false), "rolled back");
    take(&mut bench, PairingStep::Promote);
    assert_eq!(present(&bench).source, SeenSource::default());
}

#[test]
fn accepted_rollback_begins_a_new_copy_even_in_an_earlier_generation() {
    let mut bench = standby();
    take(&mut bench, follow(3, state(2, 20), false));
    take(&mut bench, follow(1, state(3, 15), true));
    let expected = SeenSource { descent: Some(state(3, 15)), is_rolled_back: false, accepted_rollbacks: 1 };
    assert_eq!((&present(&bench).source, &present(&bench).uncopied), (&expected, &SlotSet::all().ranges()));
    assert_eq!((standing(&bench), last_kind(&bench)), ((PairRole::Standby, 1), Kind::SourceLossAccepted));
}

#[test]
fn standby_keeps_its_copy_if_the_rollback_is_undone() {
    let mut bench = stopped();
    take(&mut bench, follow(1, state(2, 30), false));
    assert_eq!(present(&bench).source, SeenSource { descent: Some(state(2, 20)), ..SeenSource::default() });
    assert!(present(&bench).uncopied.is_empty());
}

#[test]
fn decision_records_the_state_that_has_the_epochs_of_the_handover() {
    let (mut bench, descent) = (source(), Some(state(2, 20)));
    take(&mut bench, PairingStep::Demote { attempt: 1 });
    take(&mut bench, PairingStep::Decide { attempt: 1, handover: handover(), losses: 0, descent });
    assert_eq!(present(&bench).source.descent, Some(state(2, 20)));
}

#[test]
fn descent_needs_the_eleventh_level() {
    let mut bench = standby();
    let decide =
        PairingStep::Decide { attempt: 1, handover: handover(), losses: 0, descent: Some(state(2, 20)) };
    for step in [PairingStep::SeeSource(state(2, 20)), follow(1, state(2, 20), false), decide] {
        let operation = request(&bench, step);
        let rejection = bench.command(None, operation).for_log(Level::TENTH).expect_err("too early");
        assert_eq!(rejection.code(), "LEVELTOOLOW");
    }
}
