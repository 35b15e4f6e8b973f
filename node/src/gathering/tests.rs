//! Tests of the rule `slot-counts-once`, with a question that lists keys.

use super::coverage::{Coverage, Next};
use super::rounds::ask_owner_and_target;
use super::shares::divide;
use super::*;
use capstan_node_engine::view::samples::{cluster, seen_by, shard, slot, unassign};
use capstan_proto::env::BootInstant;
use capstan_proto::migration::Mark;
use capstan_proto::topology::Topology;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

fn slots(numbers: &[u16]) -> SlotSet {
    let mut slots = SlotSet::default();
    for number in numbers {
        slots.add(slot(*number));
    }
    slots
}

fn share(owner: u8, numbers: &[u16], role: Role) -> Share {
    Share { shard: Some(shard(owner)), slots: slots(numbers), role }
}

fn at_ms(ms: u64) -> BootInstant {
    BootInstant::default().after(Duration::from_millis(ms))
}

fn again_after_ms(ms: u64) -> Next {
    Next::AskAgainAfter(Duration::from_millis(ms))
}

/// Returns the sample cluster while slot 200 is open from shard 1 to shard 2.
fn with_open_slot() -> Topology {
    let mut topology = cluster();
    topology.open.insert((slot(200), shard(1)), Mark::Migrating { to: shard(2) });
    topology
}

#[test]
fn slots_are_grouped_by_owner() {
    let expected = vec![share(1, &[100, 200], Role::Owner), share(2, &[5, 9000], Role::Owner)];
    assert_eq!(divide(&cluster(), &slots(&[5, 100, 200, 9000])), Ok(expected));
    assert_eq!(divide(&cluster(), &slots(&[5])), Ok(vec![share(2, &[5], Role::Owner)]));
}

#[test]
fn open_slot_gets_its_own_share() {
    let expected = vec![share(1, &[200], Role::Source { target: shard(2) }), share(1, &[100], Role::Owner)];
    assert_eq!(divide(&with_open_slot(), &slots(&[100, 200])), Ok(expected));
    assert_eq!(divide(&with_open_slot(), &slots(&[100])), Ok(vec![share(1, &[100], Role::Owner)]));
}

#[test]
fn slot_without_owner_fails_only_if_it_is_wanted() {
    let mut topology = cluster();
    unassign(&mut topology, 7);
    assert_eq!(divide(&topology, &slots(&[5, 7])), Err(Failure::Unserved(slot(7))));
    assert!(divide(&topology, &slots(&[5])).is_ok());
}

#[test]
fn slots_missing_from_an_answer_are_asked_for_again() {
    let mut coverage = Coverage::new(slots(&[1, 2, 3]), at_ms(1000));
    assert_eq!(coverage.record_answer(&slots(&[1, 3])), Ok(()));
    assert_eq!(coverage.end_round(at_ms(0)), again_after_ms(1));
    assert_eq!(*coverage.uncovered(), slots(&[2]));
    assert_eq!(coverage.record_answer(&slots(&[2])), Ok(()));
    assert_eq!(coverage.end_round(at_ms(2000)), Next::Done);
}

#[test]
fn second_answer_for_a_slot_is_refused() {
    let mut coverage = Coverage::new(slots(&[1, 2]), at_ms(1000));
    assert_eq!(coverage.record_answer(&slots(&[1])), Ok(()));
    assert_eq!(coverage.record_answer(&slots(&[1, 2])), Err(Failure::unasked_slots()));
    assert_eq!(*coverage.uncovered(), slots(&[2]));
}

#[test]
fn pause_doubles_until_a_slot_is_answered() {
    let mut coverage = Coverage::new(slots(&[1, 2]), at_ms(1000));
    for ms in [1, 2, 4, 8, 16, 32, 50, 50] {
        assert_eq!(coverage.end_round(at_ms(0)), again_after_ms(ms));
    }
    assert_eq!(coverage.record_answer(&slots(&[1])), Ok(()));
    assert_eq!(coverage.end_round(at_ms(0)), again_after_ms(1));
}

#[test]
fn timeout_reports_the_last_temporary_failure() {
    let mut coverage = Coverage::new(slots(&[1]), at_ms(1000));
    let no_lease = Failure::Unavailable("no lease".into());
    assert_eq!(coverage.record_failure(Failure::SlotsMoving), Ok(()));
    assert_eq!(coverage.record_failure(no_lease.clone()), Ok(()));
    assert_eq!(coverage.end_round(at_ms(998)), Next::GiveUp(no_lease));
}

#[test]
fn permanent_failure_ends_the_gathering() {
    for failure in [Failure::Refused("ERR no".into()), Failure::Unserved(slot(1)), Failure::Stopped] {
        assert_eq!(Coverage::new(slots(&[1]), at_ms(1000)).record_failure(failure.clone()), Err(failure));
    }
}

#[test]
fn source_answers_only_for_slots_that_migrate_to_the_named_target() {
    let view = seen_by(1, with_open_slot());
    assert_eq!(check_migrating(&view, &slots(&[200]), shard(2)), Ok(()));
    assert_eq!(check_migrating(&view, &slots(&[200]), shard(3)), Err(Failure::SlotsMoving));
    assert_eq!(check_migrating(&view, &slots(&[100, 200]), shard(2)), Err(Failure::SlotsMoving));
}

#[derive(Debug)]
struct Keys {
    slots: SlotSet,
    keys: Vec<Vec<u8>>,
}

impl Answer for Keys {
    fn slots(&self) -> &SlotSet {
        &self.slots
    }

    fn take_counted_keys(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.keys)
    }
}

/// A question that gets prepared results, and records the shares for which it was asked.
struct Scripted {
    results: Mutex<Vec<Result<Keys, Failure>>>,
    asked: Mutex<Vec<Share>>,
}

impl Question for Scripted {
    type Answer = Keys;

    async fn ask(&self, share: Share) -> Result<Keys, Failure> {
        self.asked.lock().push(share);
        self.results.lock().remove(0)
    }

    fn check_may_repeat(&self) -> Result<(), Failure> {
        Ok(())
    }
}

fn keys_in(numbers: &[u16]) -> Keys {
    Keys { slots: slots(numbers), keys: vec![b"key".to_vec()] }
}

/// Asks shard 1 for slots 1 and 2, which are moving to shard 2. Returns the covered slots, and all shares asked.
async fn ask_open_slots(results: Vec<Result<Keys, Failure>>) -> (Result<SlotSet, Failure>, Vec<Share>) {
    let question = Arc::new(Scripted { results: Mutex::new(results), asked: Mutex::default() });
    let source = share(1, &[1, 2], Role::Source { target: shard(2) });
    let covered = ask_owner_and_target(Arc::clone(&question), source).await.map(|(covered, _)| covered);
    let asked = question.asked.lock().clone();
    (covered, asked)
}

#[tokio::test]
async fn target_gets_the_slots_and_keys_of_the_source_answer() {
    let (covered, asked) = ask_open_slots(vec![Ok(keys_in(&[1])), Ok(keys_in(&[1]))]).await;
    assert_eq!(covered, Ok(slots(&[1])));
    assert_eq!(asked[1], share(2, &[1], Role::Target { counted_keys: vec![b"key".to_vec()] }));
}

#[tokio::test]
async fn open_slots_stay_uncovered_unless_the_target_answers_for_all() {
    for of_target in [Ok(keys_in(&[1])), Err(Failure::SlotsMoving)] {
        let (covered, _) = ask_open_slots(vec![Ok(keys_in(&[1, 2])), of_target]).await;
        assert!(matches!(covered, Err(Failure::Unavailable(_))), "{covered:?}");
    }
}

#[tokio::test]
async fn answer_for_a_slot_outside_the_share_is_refused() {
    let (covered, asked) = ask_open_slots(vec![Ok(keys_in(&[1, 3]))]).await;
    assert_eq!((covered, asked.len()), (Err(Failure::unasked_slots()), 1));
}
