//! The pairing in the cluster state: fixtures, and its way through the log, snapshots and restores.

mod consequences;
mod lineage;
mod mirror;
mod roles;
mod switchover;

use super::builders::{Fixture, range, shard};
use super::restores::loses_its_group;
use crate::state::{Operation, Outcome, PairingRequest, PairingStep, Source, State, invariants};
use capstan_proto::event::Kind;
use capstan_proto::ids::{BatchNumber, GroupId, Position, ShardEpoch};
use capstan_proto::level::Level;
use capstan_proto::pairing::{LogEnd, PairGeneration, PairRole, Pairing};
use capstan_proto::rpc::v1;
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::Row;
use std::sync::Arc;

const PAIR: u64 = 0xabc;
const PEER: GroupId = GroupId([9; 16]);

/// Returns a cluster at the newest level whose two shards have half of the slots each.
fn unpaired() -> Fixture {
    let mut bench = Fixture::cluster();
    bench.raise_level();
    bench.done(Operation::AddSlots { shard: shard(2), ranges: half(2) });
    bench
}

pub(super) fn source() -> Fixture {
    let mut bench = unpaired();
    take(&mut bench, accept(PAIR, PEER));
    bench
}

/// Returns a standby in generation 1 that has copied nothing.
fn new_standby() -> Fixture {
    let mut bench = unpaired();
    take(&mut bench, PairingStep::Follow(peer(1, 0)));
    bench
}

/// Returns a standby in generation 1 whose shards have their copies from batch 5 on.
fn standby() -> Fixture {
    let mut bench = new_standby();
    for n in [1, 2] {
        take(&mut bench, PairingStep::Copied(end(n, 5, half(n))));
    }
    bench
}

/// Returns the slots of shard `n`.
fn half(n: u8) -> Vec<SlotRange> {
    vec![if n == 1 { range(0, 8191) } else { range(8192, 16383) }]
}

/// Returns a position in the first epoch.
fn at(batch: u64) -> Position {
    Position { epoch: ShardEpoch(1), batch: BatchNumber(batch) }
}

fn end(n: u8, batch: u64, slots: Vec<SlotRange>) -> LogEnd {
    LogEnd { shard: shard(n), position: at(batch), slots }
}

fn addresses() -> Vec<String> {
    vec!["peer:7000".to_owned()]
}

fn peer(number: u64, losses: u64) -> Source {
    Source {
        generation: PairGeneration { pair: PAIR, number },
        group: PEER,
        addresses: addresses(),
        losses,
        attempt: 0,
        descent: None,
        accepts_rollback: false,
    }
}

fn accept(pair: u64, standby: GroupId) -> PairingStep {
    PairingStep::AcceptStandby { pair, standby, addresses: addresses() }
}

pub(super) fn abort(attempt: u64) -> PairingStep {
    PairingStep::AbortSwitchover { attempt, why: "too\nslow".to_owned() }
}

fn present(bench: &Fixture) -> &Pairing {
    bench.state.topology().pairing.as_deref().expect("a pairing")
}

/// Returns the cluster's role and generation.
fn standing(bench: &Fixture) -> (PairRole, u64) {
    (present(bench).role, present(bench).generation.number)
}

fn last_kind(bench: &Fixture) -> Kind {
    bench.state.history().iter().next_back().expect("an event").facts().kind
}

/// Returns the operation that takes `step` in the cluster's present pairing.
pub(super) fn request(bench: &Fixture, step: PairingStep) -> Operation {
    let expected = bench.state.topology().pairing.as_ref().map(|pairing| pairing.generation);
    Operation::Pairing(Box::new(PairingRequest { expected, step }))
}

/// Applies an operator's `operation` in its log form. Checks the invariants, the snapshot and the undo log.
fn commit(bench: &mut Fixture, operation: Operation) {
    let before = bench.state.clone();
    let command = bench.command(None, operation.clone()).for_log(Level::NEWEST).expect("it has a form");
    if let Operation::Message(message) = &command.operation {
        assert_eq!(message.read(), Ok(operation));
    }
    let outcome = bench.apply(&command).outcome;
    assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}");
    assert_eq!(invariants::check(&before, &bench.state), Ok(()));
    let read = State::decode(&bench.state.encode().expect("plain data")).expect("its own bytes");
    assert_eq!(read.topology(), bench.state.topology());
    assert_eq!(read.topology_at(before.version()).expect("kept").pairing, before.topology().pairing);
}

/// Commits `step`, and asserts that a repeat under a new request id changes nothing.
pub(super) fn take(bench: &mut Fixture, step: PairingStep) {
    let operation = request(bench, step);
    commit(bench, operation.clone());
    let first = bench.state.clone();
    bench.done(operation);
    assert_eq!((bench.state.topology(), bench.state.history()), (first.topology(), first.history()));
}

/// Asserts that `step` is rejected with a text that contains `words`.
fn refuses(bench: &mut Fixture, step: PairingStep, words: &str) {
    let operation = request(bench, step);
    let text = bench.refused(operation).to_string();
    assert!(text.contains(words), "{text}");
}

#[test]
fn pairing_needs_the_tenth_level() {
    let mut bench = unpaired();
    let operation = request(&bench, accept(PAIR, PEER));
    assert_eq!(
        bench.command(None, operation).for_log(Level::NINTH).expect_err("too early").code(),
        "LEVELTOOLOW"
    );
}

#[test]
fn rows_of_a_pairing_and_of_its_end_read_back() {
    for row in [Row::Pairing(None), Row::Pairing(new_standby().state.topology().pairing.clone())] {
        assert_eq!(Row::try_from(v1::Row::from(&row)), Ok(row));
    }
}

#[test]
fn request_without_a_change_is_invalid() {
    for change in [None, Some(v1::pairing_change::Change::Promote(false))] {
        assert!(PairingRequest::try_from(v1::PairingChange { pair: PAIR, generation: 1, change }).is_err());
    }
}

#[test]
fn restored_cluster_keeps_its_pairing() {
    for mut bench in [source(), new_standby()] {
        let before = present(&bench).clone();
        let restore = loses_its_group(&mut bench);
        bench.done(restore);
        assert_eq!(*present(&bench), before);
    }
}

#[test]
fn source_with_uncopied_slots_is_not_well_formed() {
    let mut bench = new_standby();
    let broken = Pairing { role: PairRole::Active, ..present(&bench).clone() };
    bench.state.topology.set(Row::Pairing(Some(Arc::new(broken))));
    assert_eq!(invariants::well_formed(&bench.state), Err(invariants::InvariantViolation::InvalidPairing));
}

#[test]
fn grants_wait_for_a_new_role_but_not_for_the_progress_of_another_shard() {
    let mut bench = new_standby();
    let followed = bench.state.version();
    take(&mut bench, PairingStep::Copied(end(1, 5, half(1))));
    assert_eq!(bench.state.grant_version(shard(2)), followed);
    for step in [PairingStep::Promote, PairingStep::Fence { generation: 3 }, PairingStep::Detach] {
        take(&mut bench, step);
        assert_eq!([1, 2].map(|n| bench.state.grant_version(shard(n))), [bench.state.version(); 2]);
    }
}
