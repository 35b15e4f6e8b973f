//! Tests of when a fence is committed, confirmed and lifted.

use super::super::scene::{OTHER, PRIMARY, REPLICA, SHARD, Scene, nth_incarnation};
use super::*;
use capstan_proto::ids::AttemptId;
use capstan_proto::level::Level;
use capstan_proto::timing::FAILURE_TIMEOUT_DEFAULT_MS as FAILURE_TIMEOUT;
use capstan_proto::witness::{WitnessProposal, WitnessSet};

const REVISION: u64 = 6;

/// A shard whose two replicas are its witnesses, and whose primary's grant has expired.
struct Shard {
    scene: Scene,
    fences: Fences,
}

impl Shard {
    fn new(stage: FenceStage) -> Self {
        let mut scene = Scene::new(&[REPLICA, OTHER]);
        scene.topology.level = Level::SEVENTH;
        let witness =
            |node| Witness { node, incarnation: nth_incarnation(1), status: WitnessStatus::Running };
        let witnesses = Some(vec![witness(REPLICA), witness(OTHER)]);
        scene.shard().witness_set = WitnessSet { revision: REVISION, witnesses, stage };
        scene.lease_expired.insert(SHARD);
        Self { scene, fences: Fences::default() }
    }

    /// Delivers a heartbeat from `REPLICA`, and returns its report for the caller to change.
    fn report(&mut self) -> &mut WitnessReport {
        let report = WitnessReport {
            shard: SHARD,
            epoch: ShardEpoch(4),
            revision: REVISION,
            silent: false,
            stopped: false,
        };
        let heartbeat = self.scene.heartbeat(REPLICA);
        heartbeat.witnessed = vec![report];
        &mut heartbeat.witnessed[0]
    }

    fn set_status(&mut self, index: usize, status: WitnessStatus) {
        self.scene.shard().witness_set.witnesses.as_mut().expect("a list")[index].status = status;
    }

    fn request(&mut self, node: NodeId, reason: FenceReason) {
        self.fences.request(node, nth_incarnation(1), reason, self.scene.now);
    }

    fn step(&mut self) -> Option<WitnessStep> {
        match &self.fences.plan(&self.scene.view())[..] {
            [] => None,
            [Decision::FenceStep { change, .. }] => Some(change.step.clone()),
            other => panic!("{other:?}"),
        }
    }

    /// Calls `each` and plans every 100 ms. Returns the first step with its time, or `None` after a minute.
    fn first_step(&mut self, mut each: impl FnMut(&mut Self)) -> Option<(WitnessStep, u64)> {
        (0..600).find_map(|pass| {
            each(self);
            let step = self.step().map(|step| (step, pass * 100));
            self.scene.advance(100);
            step
        })
    }
}

#[test]
fn an_expired_grant_starts_no_failover_until_the_fence_is_confirmed() {
    for stage in [FenceStage::Open, FenceStage::Fenced] {
        assert_eq!(Shard::new(stage).scene.plan(), []);
    }
    assert_eq!(Shard::new(FenceStage::Confirmed).scene.ask(), [REPLICA, OTHER]);
}

#[test]
fn a_primary_that_a_witness_does_not_hear_is_fenced_once_its_grant_has_expired() {
    let mut shard = Shard::new(FenceStage::Open);
    shard.report().silent = true;
    assert_eq!(shard.step(), Some(WitnessStep::Fence));
    shard.scene.lease_expired.clear();
    assert_eq!(shard.step(), None);
}

#[test]
fn a_primary_that_its_witnesses_hear_gets_the_failure_timeout_from_a_running_leader() {
    let mut shard = Shard::new(FenceStage::Open);
    shard.step();
    shard.scene.advance(2 * FAILURE_TIMEOUT);
    assert_eq!(shard.first_step(|it| _ = it.report()), Some((WitnessStep::Fence, FAILURE_TIMEOUT)));
}

#[test]
fn a_leader_that_no_node_could_reach_gives_the_primary_the_failure_timeout() {
    let mut shard = Shard::new(FenceStage::Open);
    assert_eq!(shard.first_step(|_| ()), None);
    assert_eq!(shard.first_step(|it| _ = it.report()), Some((WitnessStep::Fence, FAILURE_TIMEOUT)));
}

#[test]
fn primary_is_not_fenced_without_a_successor_or_a_request() {
    assert_eq!(Shard::new(FenceStage::Open).first_step(|_| ()), None, "no replica is reachable");
    let mut shard = Shard::new(FenceStage::Open);
    shard.scene.node(REPLICA).whole = false;
    assert_eq!(shard.first_step(|it| it.report().silent = true), None, "no replica has a copy");
    shard.report().silent = true;
    shard.request(PRIMARY, FenceReason::Replacement);
    assert_eq!(shard.step(), Some(WitnessStep::Fence));
}

#[test]
fn a_serving_primary_is_not_fenced_for_a_replica_that_has_missed_writes() {
    let mut shard = Shard::new(FenceStage::Open);
    shard.scene.node(REPLICA).holding.missed_writes = true;
    assert_eq!(shard.first_step(|it| _ = it.report()), None);
    shard.report().silent = true;
    assert_eq!(shard.step(), Some(WitnessStep::Fence));
}

#[test]
fn a_forced_failover_fences_a_primary_that_still_sends_heartbeats() {
    let mut shard = Shard::new(FenceStage::Open);
    shard.scene.heartbeat(PRIMARY);
    assert_eq!(shard.step(), None);
    let (attempt, who) = (AttemptId(7), "ada".to_owned());
    shard.scene.shard().phase = ShardPhase::Forced { attempt, candidate: REPLICA, who };
    assert_eq!(shard.step(), Some(WitnessStep::Fence));
}

#[test]
fn only_a_listed_incarnation_confirms_and_only_the_current_revision() {
    let mut shard = Shard::new(FenceStage::Fenced);
    shard.report().silent = true;
    assert_eq!(shard.step(), None);
    let old = shard.report();
    (old.stopped, old.revision) = (true, REVISION - 2);
    assert_eq!(shard.step(), None);
    shard.report().stopped = true;
    assert_eq!(shard.step(), Some(WitnessStep::Confirm));
    shard.scene.node(REPLICA).incarnation = nth_incarnation(2);
    shard.scene.node(OTHER).dead = true;
    let step = shard.first_step(|it| it.report().stopped = true);
    assert_eq!(step, None, "a copy of one witness has registered, and the other was declared lost");
}

#[test]
fn the_exit_of_a_witness_confirms_after_its_last_promise() {
    let mut shard = Shard::new(FenceStage::Fenced);
    shard.set_status(1, WitnessStatus::Exited);
    assert_eq!(shard.first_step(|_| ()), Some((WitnessStep::Confirm, 1200)));
}

#[test]
fn a_reboot_confirms_only_if_the_primary_and_every_witness_have_rebooted() {
    let mut shard = Shard::new(FenceStage::Fenced);
    shard.set_status(0, WitnessStatus::Rebooted);
    let ask = |primary, other| {
        move |it: &mut Shard| {
            it.request(PRIMARY, primary);
            it.request(OTHER, other);
        }
    };
    assert_eq!(shard.first_step(ask(FenceReason::Reboot, FenceReason::Replacement)), None);
    shard.fences = Fences::default();
    assert_eq!(shard.first_step(ask(FenceReason::Replacement, FenceReason::Reboot)), None);
    shard.fences = Fences::default();
    let confirmed = shard.first_step(ask(FenceReason::Reboot, FenceReason::Reboot));
    assert_eq!(confirmed, Some((WitnessStep::Confirm, FAILURE_TIMEOUT)));
}

#[test]
fn request_of_an_operator_fences_at_once_and_confirms_nothing() {
    let mut shard = Shard::new(FenceStage::Open);
    let fenced = shard.first_step(|it| it.request(PRIMARY, FenceReason::OperatorStatement));
    assert_eq!(fenced, Some((WitnessStep::Fence, 0)));
    let mut shard = Shard::new(FenceStage::Fenced);
    assert_eq!(shard.first_step(|it| it.request(PRIMARY, FenceReason::OperatorStatement)), None);
}

#[test]
fn fence_is_overdue_only_after_the_witnesses_had_the_failure_timeout() {
    let mut shard = Shard::new(FenceStage::Fenced);
    let overdue_at = (0..600).map(|pass| pass * 100).find(|_| {
        assert_eq!(shard.step(), None);
        let Scene { topology, now, .. } = &shard.scene;
        let is_overdue = shard.fences.is_overdue(topology, &topology.shards[&SHARD], *now);
        shard.scene.advance(100);
        is_overdue
    });
    assert_eq!(overdue_at, Some(FAILURE_TIMEOUT));
}

#[test]
fn witness_on_another_machine_does_not_count_as_rebooted() {
    let mut shard = Shard::new(FenceStage::Fenced);
    shard.set_status(0, WitnessStatus::Rebooted);
    shard.set_status(1, WitnessStatus::Moved);
    assert_eq!(shard.first_step(|it| it.request(PRIMARY, FenceReason::Reboot)), None);
}

#[test]
fn a_fence_is_lifted_when_the_primary_is_back_or_runs_undisturbed() {
    for stage in [FenceStage::Fenced, FenceStage::Confirmed] {
        let mut shard = Shard::new(stage);
        shard.report();
        assert_eq!(shard.step(), None, "a replica waits to take over");
        shard.scene.node(REPLICA).whole = false;
        assert_eq!(shard.step(), Some(WitnessStep::Lift));
        shard.report().silent = true;
        assert_eq!(shard.step(), None);
        shard.scene.heartbeat(PRIMARY);
        assert_eq!(shard.step(), Some(WitnessStep::Lift));
    }
}

#[test]
fn only_a_proposal_for_the_current_open_revision_is_committed() {
    let count = |stage, revision| {
        let mut shard = Shard::new(stage);
        let proposal = WitnessProposal { epoch: ShardEpoch(4), revision, witnesses: None };
        shard.scene.heartbeat(PRIMARY).witness_proposal = Some(proposal);
        let is_change =
            |it: &&Decision| matches!(it, Decision::UpdateNode { operation: Operation::Witnesses(_), .. });
        shard.scene.plan().iter().filter(is_change).count()
    };
    assert_eq!(count(FenceStage::Open, REVISION), 1);
    assert_eq!(count(FenceStage::Open, REVISION - 1) + count(FenceStage::Fenced, REVISION), 0);
}
