//! Tests of roles, and of the steps between them.

use super::*;
use crate::view::samples::{cluster, node};
use capstan_proto::ids::SpawnToken;
use capstan_proto::topology::{NodeRow, Row};

fn incarnation(byte: u8) -> Incarnation {
    Incarnation { counter: 1, token: SpawnToken([byte; 16]) }
}

fn primary_role(epoch: u64) -> PrimaryRole {
    PrimaryRole { shard: ShardId([1; 20]), epoch: ShardEpoch(epoch) }
}

fn primary(epoch: u64, wanted: LogWanted) -> ShardRole {
    ShardRole::Primary { primary_role: primary_role(epoch), wanted, attempt: None }
}

fn source(epoch: u64) -> Source {
    Source { shard: ShardId([1; 20]), primary: node(9), epoch: ShardEpoch(epoch) }
}

#[test]
fn primary_that_is_removed_keeps_its_keys_only_if_its_shard_is_gone() {
    let before = ShardRole::of(&cluster(), node(1), incarnation(1));
    let last_step = |topology: &Topology| {
        steps_in(topology, node(1), &before, &ShardRole::Nothing, Succession::Impossible).pop()
    };
    let mut topology = cluster();
    assert_eq!(last_step(&topology), Some(RoleStep::Leave(DataOnLeave::Kept)), "it is still a member");
    crate::view::samples::change(&mut topology, 1, |row| row.shard = None);
    assert_eq!(last_step(&topology), Some(RoleStep::Leave(DataOnLeave::Dropped)));
    topology.set(Row::NodeGone(node(1)));
    assert_eq!(last_step(&topology), Some(RoleStep::Leave(DataOnLeave::Dropped)), "it is forgotten");
    topology.set(Row::ShardGone(crate::view::samples::shard(1)));
    assert_eq!(last_step(&topology), Some(RoleStep::Leave(DataOnLeave::Kept)));
}

#[test]
fn primary_that_missed_the_draining_of_its_shard_gives_up_its_keys() {
    let before = ShardRole::of(&cluster(), node(1), incarnation(1));
    let last_step = |topology: &Topology| {
        steps_in(topology, node(1), &before, &ShardRole::Nothing, Succession::Possible).pop()
    };
    let mut topology = cluster();
    assert_eq!(last_step(&topology), Some(RoleStep::Leave(DataOnLeave::Kept)), "it is still a member");
    crate::view::samples::change(&mut topology, 1, |row| row.shard = None);
    topology.set(Row::ShardGone(crate::view::samples::shard(1)));
    assert_eq!(last_step(&topology), Some(RoleStep::Leave(DataOnLeave::Dropped)));
}

#[test]
fn role_is_derived_from_the_cluster_state() {
    let mut topology = cluster();
    let led = |byte| PrimaryRole::of(&cluster(), node(byte), incarnation(byte)).expect("leads");
    let of = |topology: &Topology, byte| ShardRole::of(topology, node(byte), incarnation(byte));
    assert_eq!(
        of(&topology, 1),
        ShardRole::Primary { primary_role: led(1), wanted: LogWanted::Yes, attempt: None },
        "with a replica"
    );
    assert_eq!(
        of(&topology, 2),
        ShardRole::Primary { primary_role: led(2), wanted: LogWanted::No, attempt: None },
        "without"
    );
    let follows = Source { shard: led(1).shard, primary: node(1), epoch: led(1).epoch };
    assert_eq!(of(&topology, 4), ShardRole::Replica(follows));
    assert_eq!(of(&topology, 5), ShardRole::Nothing, "no shard");
    assert_eq!(
        ShardRole::of(&topology, node(1), incarnation(7)),
        ShardRole::Nothing,
        "an earlier incarnation is the primary"
    );

    let mut shard = topology.shards[&led(1).shard].clone();
    shard.phase = ShardPhase::Planned { attempt: AttemptId(6), candidate: node(4) };
    topology.set(Row::Shard(shard));
    let attempt = Attempt { id: AttemptId(6), candidate: node(4), catch_up: CatchUp::Required };
    assert_eq!(of(&topology, 1).attempt(), Some(attempt));
    assert_eq!(of(&topology, 4), ShardRole::Replica(follows), "the candidate follows until it is promoted");
}

#[test]
fn only_replicas_recorded_as_dead_cannot_take_over() {
    let mut topology = cluster();
    assert_eq!(successors(&topology, node(1)), Successors::Available);
    let replica = topology.nodes[&node(4)].clone();
    topology.set(Row::Node(NodeRow { whole: false, ..replica.clone() }));
    assert_eq!(successors(&topology, node(1)), Successors::Available, "it may be whole by now");
    topology.set(Row::Node(NodeRow { dead: true, ..replica }));
    assert_eq!(successors(&topology, node(1)), Successors::AllStopped);
}

#[test]
fn promotion_stops_the_receiver_and_opens_the_epoch_before_updating_lanes() {
    assert_eq!(
        steps(&ShardRole::Replica(source(3)), &primary(4, LogWanted::Yes)),
        [
            RoleStep::StopReceiver,
            RoleStep::OpenEpoch(ShardEpoch(4)),
            RoleStep::AwaitLease,
            RoleStep::SetRecording(LogWanted::Yes),
            RoleStep::UpdateLanes
        ]
    );
    assert_eq!(
        steps(&ShardRole::Nothing, &primary(1, LogWanted::No)),
        [
            RoleStep::OpenEpoch(ShardEpoch(1)),
            RoleStep::AwaitLease,
            RoleStep::SetRecording(LogWanted::No),
            RoleStep::UpdateLanes
        ]
    );
}

#[test]
fn demotion_updates_lanes_and_closes_the_log_before_following() {
    assert_eq!(
        steps(&primary(3, LogWanted::Yes), &ShardRole::Replica(source(4))),
        [RoleStep::UpdateLanes, RoleStep::StepDown, RoleStep::Receive(source(4))]
    );
    assert_eq!(
        steps(&primary(3, LogWanted::Yes), &ShardRole::Nothing),
        [RoleStep::UpdateLanes, RoleStep::StepDown, RoleStep::Leave(DataOnLeave::Kept)]
    );
}

#[test]
fn a_replica_that_leaves_its_shard_is_emptied_before_it_can_lead_another() {
    let out = [RoleStep::StopReceiver, RoleStep::UpdateLanes, RoleStep::Leave(DataOnLeave::Dropped)];
    assert_eq!(steps(&ShardRole::Replica(source(3)), &ShardRole::Nothing), out);
    let primary_role = PrimaryRole { shard: ShardId([2; 20]), epoch: ShardEpoch(1) };
    let other = ShardRole::Primary { primary_role, wanted: LogWanted::No, attempt: None };
    let at_once = steps(&ShardRole::Replica(source(3)), &other);
    assert_eq!(at_once[..3], out, "it has not seen what was in between");
    assert_eq!(at_once[3..], steps(&ShardRole::Nothing, &other));
    let of_another = Source { shard: primary_role.shard, ..source(3) };
    assert_eq!(
        steps(&ShardRole::Replica(source(3)), &ShardRole::Replica(of_another)),
        [&out[..], &[RoleStep::UpdateLanes, RoleStep::Receive(of_another)]].concat(),
        "promoted before its first copy, it must not have the keys of its old shard"
    );
}

#[test]
fn primary_that_missed_its_demotion_closes_the_old_epoch_first() {
    assert_eq!(
        steps(&primary(3, LogWanted::Yes), &primary(5, LogWanted::Yes)),
        [
            RoleStep::StepDown,
            RoleStep::OpenEpoch(ShardEpoch(5)),
            RoleStep::AwaitLease,
            RoleStep::SetRecording(LogWanted::Yes),
            RoleStep::UpdateLanes
        ]
    );
}

#[test]
fn replica_reconnects_only_if_its_primary_or_epoch_changes() {
    let (old, new) = (ShardRole::Replica(source(3)), ShardRole::Replica(source(4)));
    assert_eq!(
        steps(&old, &new),
        [RoleStep::StopReceiver, RoleStep::UpdateLanes, RoleStep::Receive(source(4))]
    );
    assert_eq!(steps(&old, &old), [RoleStep::UpdateLanes]);
}

#[test]
fn planned_failover_pauses_before_updating_lanes_and_its_end_only_updates_them() {
    let attempt = |id| ShardRole::Primary {
        primary_role: primary_role(3),
        wanted: LogWanted::Yes,
        attempt: Some(Attempt { id: AttemptId(id), candidate: node(4), catch_up: CatchUp::Required }),
    };
    let steady = primary(3, LogWanted::Yes);
    assert_eq!(steps(&steady, &attempt(1)), [RoleStep::Pause(AttemptId(1)), RoleStep::UpdateLanes]);
    assert_eq!(steps(&attempt(1), &attempt(1)), [RoleStep::UpdateLanes]);
    assert_eq!(steps(&attempt(1), &attempt(2)), [RoleStep::Pause(AttemptId(2)), RoleStep::UpdateLanes]);
    assert_eq!(steps(&attempt(1), &steady), [RoleStep::UpdateLanes]);
}

#[test]
fn log_starts_with_the_first_replica_and_stops_after_the_last() {
    let (without, with) = (primary(3, LogWanted::No), primary(3, LogWanted::Yes));
    assert_eq!(
        steps(&without, &with),
        [RoleStep::SetRecordingInBackground(LogWanted::Yes), RoleStep::UpdateLanes]
    );
    assert_eq!(
        steps(&with, &without),
        [RoleStep::SetRecordingInBackground(LogWanted::No), RoleStep::UpdateLanes]
    );
}
