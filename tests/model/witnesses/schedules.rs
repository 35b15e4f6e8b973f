//! Schedules that need an exact order of messages, as scripts over the model's world. P is the primary, and A
//! and B are its replicas. I4 is checked after every step.

use super::committed::Node::{A, B, P};
use super::committed::{List, Node};
use super::step::Command::{Confirm, Fence, Lift, Proposal, Raise, Replace};
use super::step::Step::{Commit, Delay, Elect, Fail, Grant, Learn, Promise, Propose, Report, Settle, Tick};
use super::step::{Command, Step, Witnesses};
use super::world::{Bounds, Budget, Fault, Replacement, World};
use capstan_proto::level::Level;
use capstan_proto::timing::{FAILURE_TIMEOUT_DEFAULT_MS, PROMISE_MS};

const PROMOTE_B: Command = Replace(Replacement::Promotion(B));
/// The length of a tick.
const TICK_MS: u64 = 100;
/// A wait that is longer than every timeout of the protocol.
const LONG_MS: u64 = 2 * FAILURE_TIMEOUT_DEFAULT_MS;

/// A world, and the means to take given steps in it.
struct Script {
    model: Witnesses,
    world: World,
    /// The number of calls of `run` after which the leader changes, if any.
    elects_after: Option<usize>,
}

impl Script {
    fn new(listed: List) -> Self {
        Self::at_level(Level::SEVENTH, listed)
    }

    fn at_level(level: Level, listed: List) -> Self {
        let [ticks, grants, proposals, fences, lifts, delays, elections, faults] = [u8::MAX; 8];
        let budget = Budget { ticks, grants, proposals, fences, lifts, delays, elections, faults };
        let model = Witnesses::new(Bounds { level, listed, budget, tick_ms: TICK_MS, ..Bounds::default() });
        Self { world: model.start(), model, elects_after: None }
    }

    /// Takes `step` if it is possible, and returns whether it was.
    #[track_caller]
    fn attempt(&mut self, step: Step) -> bool {
        let Some(next) = self.model.take(&self.world, step) else { return false };
        assert!(next.has_one_server(), "I4 is violated after {step:?}, at {} ms", next.now_ms);
        self.world = next;
        true
    }

    /// Takes each of `steps`, which must be possible.
    #[track_caller]
    fn run(&mut self, steps: &[Step]) {
        for &step in steps {
            assert!(self.attempt(step), "{step:?} is impossible at {} ms", self.world.now_ms);
            self.elects_after = self.elects_after.and_then(|left| left.checked_sub(1));
            if self.elects_after == Some(0) {
                assert!(self.attempt(Elect));
            }
        }
    }

    #[track_caller]
    fn refuses(&mut self, step: Step) {
        assert!(!self.attempt(step), "{step:?} is possible at {} ms", self.world.now_ms);
    }

    /// Gives `node` the newest cluster state.
    fn catch_up(&mut self, node: Node) {
        while self.attempt(Learn(node)) {}
    }

    /// Lets time pass until `step` is possible, takes it, and returns the wait in milliseconds. The steps of
    /// `meanwhile` are attempted before every try.
    #[track_caller]
    fn wait_for(&mut self, step: Step, meanwhile: &[Step]) -> u64 {
        self.wait_at_most(LONG_MS, step, meanwhile).expect("the step becomes possible")
    }

    #[track_caller]
    fn wait_at_most(&mut self, limit_ms: u64, step: Step, meanwhile: &[Step]) -> Option<u64> {
        for waited_ms in (0..=limit_ms).step_by(TICK_MS as usize) {
            for &other in meanwhile {
                self.attempt(other);
            }
            if self.model.take(&self.world, step).is_some() {
                self.run(&[step]);
                return Some(waited_ms);
            }
            assert!(self.attempt(Tick));
        }
        None
    }

    /// Lets time pass until the primary's grant has expired, while it gets the promises of `nodes`.
    #[track_caller]
    fn outlast_the_grant(&mut self, nodes: &[Node]) {
        while self.world.primary.granted_until() > Some(self.world.primary_clock()) {
            self.run(&[Tick]);
            nodes.iter().for_each(|node| self.run(&[Promise(*node)]));
        }
    }

    /// Asserts that the fence stays unconfirmed and the primary serves on, however often `meanwhile` happens.
    #[track_caller]
    fn stays_unconfirmed(&mut self, meanwhile: &[Step]) {
        assert_eq!(self.wait_at_most(LONG_MS, Commit(Confirm), meanwhile), None);
        for replacement in [Replacement::Promotion(B), Replacement::Registration, Replacement::Lost] {
            self.refuses(Commit(Replace(replacement)));
        }
        assert!(self.world.serves());
    }
}

#[test]
fn a_primary_that_reaches_only_one_of_two_witnesses_stops_before_the_other_is_promoted() {
    let mut script = Script::new(Some(&[A, B]));
    script.run(&[Promise(A), Promise(B)]);
    // From here on, P reaches only A, and only B reaches the leader.
    script.run(&[Commit(Fence), Learn(B)]);
    assert!(script.world.serves());
    assert_eq!(script.wait_for(Commit(Confirm), &[Promise(A), Report(B)]), PROMISE_MS);
    script.run(&[Commit(PROMOTE_B), Promise(A)]);
    assert!(!script.world.serves());
}

#[test]
fn a_witness_that_exits_after_a_promise_confirms_the_fence_only_when_that_has_expired() {
    for fault in [Fault::Exit, Fault::Restart] {
        let mut script = Script::new(Some(&[A]));
        script.run(&[Commit(Fence), Promise(A), Fail(A, fault)]);
        assert!(script.world.serves());
        // The leader's clock is 20% faster, so it has counted 1,200 ms.
        assert_eq!(script.wait_for(Commit(Confirm), &[]), PROMISE_MS, "{fault:?}");
        script.run(&[Commit(PROMOTE_B)]);
    }
}

#[test]
fn a_new_leader_waits_for_the_promise_of_an_exited_witness_again() {
    let mut script = Script::new(Some(&[A]));
    script.run(&[Commit(Fence), Promise(A), Fail(A, Fault::Exit), Tick, Tick, Elect]);
    assert_eq!(script.wait_for(Commit(Confirm), &[]), PROMISE_MS);
}

#[test]
fn a_witness_that_is_replaced_or_declared_lost_while_it_runs_confirms_nothing() {
    for fault in [Fault::Copied, Fault::Cloned, Fault::CopyPoweredOff, Fault::Lost] {
        let mut script = Script::new(Some(&[A]));
        script.run(&[Fail(A, fault), Commit(Fence)]);
        script.stays_unconfirmed(&[Promise(A)]);
    }
}

#[test]
fn the_report_of_a_node_that_is_not_listed_confirms_nothing() {
    let mut script = Script::new(Some(&[A]));
    // B's proposal is still in flight when the fence commits.
    script.run(&[Grant, Promise(B), Propose(Some(&[A, B])), Delay(Proposal), Commit(Fence), Settle]);
    script.run(&[Learn(B), Report(B)]);
    script.refuses(Promise(B));
    assert_eq!(script.wait_at_most(LONG_MS, Commit(Confirm), &[Promise(A), Report(B)]), None);
}

#[test]
fn a_primary_that_misses_the_commit_of_its_proposal_already_needs_the_new_witness() {
    let mut script = Script::new(Some(&[A]));
    script.run(&[Grant]);
    script.refuses(Propose(Some(&[A, B])));
    script.run(&[Promise(B), Propose(Some(&[A, B])), Commit(Proposal), Commit(Fence)]);
    script.catch_up(B);
    script.outlast_the_grant(&[A]);
    assert!(!script.world.serves());
    script.run(&[Report(B), Commit(Confirm), Commit(PROMOTE_B)]);
}

#[test]
fn a_primary_that_misses_the_removal_of_a_witness_still_needs_it() {
    let mut script = Script::new(Some(&[A, B]));
    script.run(&[Grant, Propose(Some(&[B])), Commit(Proposal)]);
    script.outlast_the_grant(&[B]);
    assert!(!script.world.serves());
    script.run(&[Learn(P)]);
    assert!(script.world.serves());
    // The primary no longer needs A, so A's word is no evidence.
    script.run(&[Commit(Fence)]);
    script.catch_up(A);
    script.stays_unconfirmed(&[Promise(B), Report(A)]);
}

/// Runs `schedule` once with one leader, and once with a change of leader after each of its steps.
fn with_a_new_leader_after_each_step(listed: List, schedule: fn(&mut Script)) {
    schedule(&mut Script::new(listed));
    for steps in 1.. {
        let mut script = Script { elects_after: Some(steps), ..Script::new(listed) };
        schedule(&mut script);
        if script.elects_after.is_some_and(|left| left > 0) {
            return;
        }
    }
}

#[test]
fn a_report_from_before_a_lift_does_not_confirm_the_next_fence() {
    with_a_new_leader_after_each_step(Some(&[A]), |script| {
        script.run(&[Commit(Fence), Learn(A), Report(A), Delay(Confirm), Commit(Lift), Learn(A)]);
        script.run(&[Promise(A), Commit(Fence)]);
        script.attempt(Settle);
        script.stays_unconfirmed(&[Promise(A)]);
        script.run(&[Promise(A), Learn(A)]);
        assert_eq!(script.wait_for(Commit(Confirm), &[Report(A)]), PROMISE_MS);
        script.wait_for(Commit(PROMOTE_B), &[]);
    });
}

#[test]
fn a_promotion_that_commits_after_a_lift_is_rejected() {
    with_a_new_leader_after_each_step(Some(&[A]), |script| {
        script.run(&[Commit(Fence), Learn(A), Report(A), Commit(Confirm)]);
        script.wait_for(Delay(PROMOTE_B), &[]);
        script.run(&[Commit(Lift), Learn(A), Learn(A), Promise(A)]);
        script.attempt(Settle);
        assert!(script.world.serves() && !script.world.is_replaced);
    });
}

#[test]
fn a_promotion_that_commits_after_the_first_list_is_rejected() {
    with_a_new_leader_after_each_step(None, |script| {
        script.run(&[Grant, Promise(A), Propose(Some(&[A]))]);
        script.outlast_the_grant(&[A]);
        assert!(!script.world.serves(), "a list that is only proposed gives no lease");
        script.wait_for(Delay(PROMOTE_B), &[]);
        script.run(&[Commit(Proposal), Learn(P), Promise(A)]);
        script.attempt(Settle);
        assert!(script.world.serves() && !script.world.is_replaced);
    });
}

#[test]
fn a_new_leader_waits_out_a_grant_from_before_level_7() {
    let mut script = Script::at_level(Level::SIXTH, None);
    script.run(&[Grant, Commit(Raise), Elect]);
    assert_eq!(script.wait_for(Commit(PROMOTE_B), &[]), FAILURE_TIMEOUT_DEFAULT_MS);
}
