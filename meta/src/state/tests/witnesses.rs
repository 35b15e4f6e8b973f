//! Tests of witness sets, of the commands that need a confirmed fence, and of the shorter lease (I4).

use super::builders::{Fixture, node, place, promotion, register, shard};
use crate::state::{Fence, LeaseOver, Operation, Promote, Register, State, WitnessChange, WitnessStep};
use capstan_proto::env::UnixMs;
use capstan_proto::in_sync::Member;
use capstan_proto::level::Level;
use capstan_proto::topology::ProcessPlace;
use capstan_proto::witness::{WitnessSet, WitnessStatus};

impl Fixture {
    fn witness_set(&self) -> &WitnessSet {
        &self.state.topology().shards[&shard(1)].witness_set
    }

    pub(super) fn statuses(&self) -> Vec<WitnessStatus> {
        self.witness_set().listed().iter().map(|witness| witness.status).collect()
    }

    /// Returns a step for the current revision of shard 1, in its Raft log form.
    fn step(&mut self, step: WitnessStep) -> Operation {
        let change = WitnessChange::of(&self.state.topology().shards[&shard(1)], step, "a test".into());
        self.command(None, Operation::Witnesses(change))
            .for_log(Level::SEVENTH)
            .expect("it has a form")
            .operation
    }

    pub(super) fn take(&mut self, step: WitnessStep) {
        let operation = self.step(step);
        self.done(operation);
    }

    pub(super) fn members(&self, nodes: &[u8]) -> WitnessStep {
        let member = |n: &u8| Member { node: node(*n), incarnation: self.incarnation(*n) };
        WitnessStep::Replace(Some(nodes.iter().map(member).collect()))
    }

    /// Returns a registration of node `n` from `place`, after the leader has seen its grant expire.
    pub(super) fn returns_from(&self, n: u8, place: ProcessPlace) -> Operation {
        let incarnation = self.incarnation(n);
        let lease_over = Some(LeaseOver { incarnation, evidence: "expired".into() });
        Operation::Register(Register {
            place,
            lease_over,
            ..register(n, 100 + u32::from(n), Some(incarnation))
        })
    }

    pub(super) fn lost(&self, n: u8) -> Operation {
        Operation::Dead { node: node(n), token: self.incarnation(n).token }
    }

    /// Applies a supervisor's report that node `n` has exited.
    fn exits(&mut self, n: u8) {
        let report = self.command(None, self.lost(n));
        self.apply(&report);
    }
}

/// Returns the cluster at level 7, with `witnesses` for shard 1.
pub(super) fn witnessed_by(witnesses: &[u8]) -> Fixture {
    let mut cluster = Fixture::cluster();
    cluster.raise_level();
    cluster.take(cluster.members(witnesses));
    cluster
}

#[test]
fn an_expired_grant_replaces_a_primary_with_witnesses_only_while_its_fence_is_confirmed() {
    type Replacement = fn(&Fixture) -> Operation;
    let replacements: [(Replacement, &str); 3] = [
        (|it| Operation::Promote(promotion(&it.state, shard(1), node(2))), "NOTFENCED"),
        (|it| it.lost(1), "NOTFENCED"),
        (|it| it.returns_from(1, place(9)), "MUSTWAIT"),
    ];
    for (replacement, code) in replacements {
        for witnesses in [&[2, 3][..], &[]] {
            let mut cluster = witnessed_by(witnesses);
            let command = replacement(&cluster);
            assert_eq!(cluster.refused(command.clone()).code(), code);
            cluster.take(WitnessStep::Fence);
            assert_eq!(cluster.refused(command.clone()).code(), code);
            cluster.take(WitnessStep::Confirm);
            cluster.take(WitnessStep::Lift);
            assert_eq!(cluster.refused(command.clone()).code(), code, "it is late");
            cluster.take(WitnessStep::Fence);
            cluster.take(WitnessStep::Confirm);
            cluster.done(command);
            let lift = cluster.step(WitnessStep::Lift);
            assert_eq!(cluster.refused(lift).code(), "STALESET");
        }
    }
}

#[test]
fn a_proved_exit_needs_no_fence_and_the_new_epoch_has_no_witnesses() {
    let mut cluster = witnessed_by(&[2, 3]);
    cluster.exits(1);
    cluster.done(Operation::Promote(Promote {
        fence: Fence::ProvenDead,
        ..promotion(&cluster.state, shard(1), node(2))
    }));
    assert_eq!(*cluster.witness_set(), WitnessSet::default());
}

#[test]
fn a_confirmation_of_an_earlier_fence_and_a_proposal_during_a_fence_are_rejected() {
    let mut cluster = witnessed_by(&[2]);
    cluster.take(WitnessStep::Fence);
    let (late, proposal) = (cluster.step(WitnessStep::Confirm), cluster.step(cluster.members(&[3])));
    assert_eq!(cluster.refused(proposal).code(), "STALESET");
    cluster.take(WitnessStep::Lift);
    cluster.take(WitnessStep::Fence);
    assert_eq!(cluster.refused(late).code(), "STALESET");
}

#[test]
fn a_proposal_of_a_node_that_has_exited_only_raises_the_revision() {
    let mut cluster = witnessed_by(&[2]);
    let (before, step) = (cluster.witness_set().clone(), cluster.members(&[2, 3]));
    cluster.exits(3);
    cluster.take(step);
    assert_eq!(*cluster.witness_set(), WitnessSet { revision: before.revision + 1, ..before });
}

#[test]
fn only_a_proof_or_the_word_of_an_operator_marks_a_witness_as_exited() {
    use WitnessStatus::{Exited, Rebooted, Running};
    let mut cluster = witnessed_by(&[2, 3, 4, 5]);
    let original = cluster.lost(2);
    cluster.done(cluster.returns_from(2, ProcessPlace { machine: "elsewhere".into(), ..place(2) }));
    cluster.done(cluster.returns_from(3, ProcessPlace { boot: "boot-2".into(), ..place(3) }));
    cluster.done(cluster.returns_from(4, place(4)));
    cluster.done(cluster.lost(5));
    assert_eq!(cluster.statuses(), [Running, Rebooted, Exited, Running]);
    let evict = Operation::Evict { node: node(5), incarnation: cluster.incarnation(5), why: String::new() };
    assert_eq!(cluster.refused(evict.clone()).code(), "WITNESS");
    cluster.exits(2);
    cluster.done(Operation::PoweredOff { node: node(2), incarnation: cluster.incarnation(2) });
    assert_eq!(cluster.statuses()[0], Running, "the copy has exited, and not the witness");
    let report = cluster.command(None, original);
    cluster.apply(&report);
    cluster.done(Operation::PoweredOff { node: node(5), incarnation: cluster.incarnation(5) });
    assert_eq!(cluster.statuses(), [Exited, Rebooted, Exited, Exited]);
    cluster.done(evict);
    let bytes = cluster.state.encode().expect("plain data");
    assert_eq!(State::decode(&bytes), Ok(cluster.state));
}

#[test]
fn a_witness_that_was_declared_lost_has_rebooted_only_if_it_returns_with_its_machine_id() {
    // A process without a machine id reports its boot id instead.
    for (machine, status) in [("machine-2", WitnessStatus::Rebooted), ("boot-2", WitnessStatus::Running)] {
        let mut cluster = witnessed_by(&[2]);
        cluster.done(cluster.lost(2));
        let place = ProcessPlace { machine: machine.into(), boot: "boot-2".into(), ..place(2) };
        cluster.done(cluster.returns_from(2, place));
        assert_eq!(cluster.statuses(), [status]);
    }
}

#[test]
fn witnesses_and_the_lower_floor_start_at_level_7() {
    let mut cluster = Fixture::cluster();
    cluster.done(Operation::Raise { level: Level::SIXTH, evidence: String::new() });
    let change =
        WitnessChange::of(&cluster.state.topology().shards[&shard(1)], WitnessStep::Fence, String::new());
    assert!(cluster.command(None, Operation::Witnesses(change)).for_log(Level::SIXTH).is_err());
    let set = || Operation::SetSetting { name: "cluster-node-timeout".into(), value: "1500".into() };
    cluster.done(set());
    cluster.raise_level();
    assert_eq!(cluster.state.topology().lease_ttl_ms(), 3000);
    cluster.done(set());
    assert_eq!(cluster.state.topology().lease_ttl_ms(), 1500);
}

#[test]
fn reaching_level_7_lowers_the_default_lease_only_after_one_old_lease() {
    let mut cluster = Fixture::cluster();
    cluster.raise_level();
    let after = |ms| UnixMs(1_700_000_000_000 + cluster.index + ms);
    assert_eq!(cluster.state.lease_ttl_max_ms(after(5049)), 5000);
    assert_eq!(cluster.state.lease_ttl_max_ms(after(5050)), capstan_proto::timing::LEASE_TTL_DEFAULT_MS);
}

#[test]
fn a_longer_lease_with_a_shorter_failure_timeout_counts_as_a_lowering() {
    let mut group = Fixture::founded();
    group.raise_level();
    assert_eq!(group.state.lowered_ttl(), None, "without shards there was no grant");
    for value in ["2999", "3000"] {
        group.done(Operation::SetSetting { name: "cluster-node-timeout".into(), value: value.into() });
    }
    assert_eq!(group.state.lowered_ttl().map(|(lowered, _)| lowered.ttl_ms), Some(5000));
}
