//! The steps of a switchover on both clusters, and its aborts.

use super::{
    abort, at, commit, end, half, last_kind, new_standby, present, refuses, request, source, standby,
    standing, take,
};
use crate::state::PairingStep;
use crate::state::tests::builders::{Fixture, range, shard};
use crate::state::tests::moving::begins;
use capstan_proto::event::Kind;
use capstan_proto::ids::{Position, ShardEpoch};
use capstan_proto::pairing::{Handover, LogEnd, PairRole};

pub(super) fn demoting() -> Fixture {
    let mut bench = source();
    take(&mut bench, PairingStep::Demote { attempt: 1 });
    bench
}

pub(super) fn switching_standby() -> Fixture {
    let mut bench = standby();
    take(&mut bench, PairingStep::BeginSwitchover);
    bench
}

pub(super) fn handover() -> Handover {
    Handover {
        source_ends: vec![end(1, 20, Vec::new()), end(2, 30, Vec::new())],
        standby_ends: vec![end(7, 40, vec![range(0, 16383)])],
    }
}

pub(super) fn decide(attempt: u64, handover: Handover) -> PairingStep {
    PairingStep::Decide { attempt, handover, losses: 3, descent: None }
}

pub(super) fn caught_up(attempt: u64, n: u8, source_ends: Vec<LogEnd>) -> PairingStep {
    PairingStep::CaughtUp { attempt, end: end(n, 8, half(n)), source_ends }
}

#[test]
fn standby_begins_only_with_all_copies_and_slots_at_rest() {
    refuses(&mut source(), PairingStep::BeginSwitchover, "only a standby");
    refuses(&mut new_standby(), PairingStep::BeginSwitchover, "no copy of 16384 slots");
    let mut bench = standby();
    commit(&mut bench, begins(range(0, 9)));
    refuses(&mut bench, PairingStep::BeginSwitchover, "is in progress");
    let bench = switching_standby();
    assert_eq!((present(&bench).attempt, last_kind(&bench)), (1, Kind::SwitchoverBegun));
}

#[test]
fn standby_keeps_the_highest_end_of_each_source_shard_and_epoch() {
    let mut bench = switching_standby();
    let next_epoch =
        LogEnd { position: Position { epoch: ShardEpoch(2), ..at(21) }, ..end(7, 0, Vec::new()) };
    take(&mut bench, caught_up(1, 1, vec![end(7, 20, half(1))]));
    take(&mut bench, caught_up(1, 2, vec![end(7, 19, half(2)), next_epoch.clone()]));
    take(&mut bench, caught_up(1, 1, vec![end(7, 99, half(1))]));
    let expected = Handover {
        source_ends: vec![end(7, 20, Vec::new()), next_epoch],
        standby_ends: vec![end(1, 8, half(1)), end(2, 8, half(2))],
    };
    assert_eq!(present(&bench).switchover, Some(expected));
    assert_eq!(bench.state.topology().shards[&shard(2)].floor, Some(at(8)));
}

#[test]
fn report_of_an_earlier_attempt_some_slots_or_too_many_ends_is_rejected() {
    let mut bench = switching_standby();
    take(&mut bench, abort(1));
    refuses(&mut bench, caught_up(1, 1, Vec::new()), "not in progress");
    take(&mut bench, PairingStep::BeginSwitchover);
    take(&mut bench, abort(1));
    refuses(&mut bench, caught_up(1, 1, Vec::new()), "not in progress");
    let partial =
        PairingStep::CaughtUp { attempt: 2, end: end(1, 8, vec![range(0, 9)]), source_ends: Vec::new() };
    refuses(&mut bench, partial, "only some of its slots");
    let in_epoch =
        |epoch| LogEnd { position: Position { epoch: ShardEpoch(epoch), ..at(1) }, ..end(7, 0, Vec::new()) };
    refuses(&mut bench, caught_up(2, 1, (0..3000).map(in_epoch).collect()), "more than");
}

#[test]
fn standby_becomes_active_even_after_it_has_given_up() {
    let mut bench = switching_standby();
    take(&mut bench, abort(1));
    take(&mut bench, PairingStep::Activate);
    assert_eq!((standing(&bench), present(&bench).attempt), ((PairRole::Active, 2), 0));
    assert_eq!(last_kind(&bench), Kind::SwitchoverCompleted);
    refuses(&mut bench, PairingStep::Activate, "only a standby");
}

#[test]
fn decision_makes_the_source_a_standby_and_cannot_be_aborted() {
    let mut bench = demoting();
    let late = request(&bench, abort(1));
    take(&mut bench, decide(1, handover()));
    let pairing = present(&bench);
    assert_eq!((standing(&bench), pairing.attempt, pairing.accepted_losses), ((PairRole::Standby, 2), 0, 3));
    assert_eq!((&pairing.handover, pairing.uncopied.len()), (&Some(handover()), 0));
    assert_eq!(last_kind(&bench), Kind::SwitchoverDecided);
    assert_eq!(bench.refused(late).code(), "PAIRING");
}

#[test]
fn aborted_attempt_is_neither_decided_nor_begun_again() {
    let mut bench = demoting();
    refuses(&mut bench, PairingStep::Demote { attempt: 2 }, "still in progress");
    take(&mut bench, abort(1));
    assert_eq!((standing(&bench), last_kind(&bench)), ((PairRole::Active, 1), Kind::SwitchoverAborted));
    assert_eq!(bench.state.history().iter().next_back().expect("an event").why, "too\\nslow");
    refuses(&mut bench, decide(1, handover()), "not in progress");
    refuses(&mut bench, PairingStep::Demote { attempt: 1 }, "not in progress");
    take(&mut bench, PairingStep::Demote { attempt: 2 });
    take(&mut bench, abort(1));
    refuses(&mut bench, decide(1, handover()), "not in progress");
    assert_eq!(standing(&bench), (PairRole::Demoting, 1));
}

#[test]
fn abort_that_overtakes_its_demotion_prevents_it() {
    let mut bench = source();
    take(&mut bench, abort(4));
    refuses(&mut bench, PairingStep::Demote { attempt: 4 }, "not in progress");
}

#[test]
fn source_does_not_demote_while_slots_move() {
    let mut bench = source();
    commit(&mut bench, begins(range(0, 9)));
    refuses(&mut bench, PairingStep::Demote { attempt: 1 }, "wait for it to end");
    refuses(&mut standby(), PairingStep::Demote { attempt: 1 }, "not in progress");
}

#[test]
fn decision_needs_an_end_for_every_shard_and_every_slot() {
    let mut bench = demoting();
    let source_ends = vec![end(1, 20, Vec::new())];
    refuses(&mut bench, decide(1, Handover { source_ends, ..handover() }), "log of shard 2");
    let mut ahead = handover();
    ahead.source_ends[0].position.epoch = ShardEpoch(2);
    refuses(&mut bench, decide(1, ahead), "has not reached");
    for standby_ends in [vec![end(7, 1, half(1))], vec![end(7, 1, half(1)), end(8, 1, half(1))]] {
        refuses(&mut bench, decide(1, Handover { standby_ends, ..handover() }), "every slot once");
    }
}
