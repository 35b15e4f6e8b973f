//! Autopilot's commands, the conditions that `apply` checks again, and the changes that pause it.

use super::builders::{Fixture, LEADER, node, promotion, range, register, shard};
use crate::state::{
    Action, AutopilotChange, AutopilotStep, ClusterRequest, JoinRole, MigrationOutcome, MigrationRequest,
    NodeUpdate, Operation, Outcome, State,
};
use capstan_proto::autopilot::Mode;
use capstan_proto::balance::{Balance, Quantity};
use capstan_proto::level::Level;
use capstan_proto::migration::MigrationKind;
use capstan_proto::rpc::v1::autopilot_change::Switch;
use capstan_proto::settings::{AUTOPILOT_EXCHANGE, EXCHANGE_CONSENT};
use capstan_proto::topology::Location;

fn switch(switch: Switch) -> Operation {
    Operation::Autopilot(AutopilotChange { switch, ..AutopilotChange::default() })
}

fn shape(shards: u32, replicas: u32) -> Operation {
    let (shards, replicas, meta_servers) = (Some(shards), Some(replicas), Some(3));
    Operation::Autopilot(AutopilotChange {
        switch: Switch::TurnOn,
        shards,
        replicas,
        meta_servers,
        ..Default::default()
    })
}

/// Returns [`Fixture::cluster`] with autopilot on, for its 2 shards with one replica each.
fn piloted() -> Fixture {
    let mut cluster = Fixture::cluster();
    cluster.raise_level();
    cluster.done(shape(2, 1));
    cluster
}

fn step(cluster: &Fixture, action: Action) -> Operation {
    let revision = cluster.state.topology().autopilot.revision;
    Operation::AutopilotStep(AutopilotStep { revision, action, why: "a reason".into() })
}

fn removal(cluster: &Fixture, replica: u8) -> Operation {
    step(cluster, Action::RemoveNode { node: node(replica), shard: shard(1), epoch: cluster.epoch(1) })
}

/// Applies `operation` as an operator's command, and returns autopilot's mode afterwards.
fn mode_after(mut cluster: Fixture, operation: Operation) -> Mode {
    let command = cluster.command(None, operation);
    assert!(matches!(cluster.apply(&command).outcome, Outcome::Done { .. }));
    cluster.state.topology().autopilot.mode
}

#[test]
fn autopilot_needs_a_valid_shape_and_cannot_be_resumed_from_off() {
    let mut cluster = Fixture::cluster();
    cluster.raise_level();
    for refused in
        [switch(Switch::TurnOn), switch(Switch::Resume), switch(Switch::Pause), shape(0, 1), shape(1, 17)]
    {
        cluster.refused(refused);
    }
    for (operation, mode) in [
        (shape(2, 1), Mode::On),
        (switch(Switch::Pause), Mode::Paused),
        (shape(3, 1), Mode::Paused),
        (switch(Switch::Resume), Mode::On),
        (switch(Switch::TurnOff), Mode::Off),
    ] {
        cluster.done(operation);
        assert_eq!(cluster.state.topology().autopilot.mode, mode);
    }
}

#[test]
fn replica_is_removed_only_while_the_primary_runs_and_the_wanted_replicas_are_in_sync() {
    let mut cluster = piloted();
    assert_eq!(cluster.refused(removal(&cluster, 2)).code(), "AUTOPILOT", "node 3 is still syncing");
    cluster.mark_synced(3);
    let planned = removal(&cluster, 2);
    let overtaken = |change: fn(&Fixture) -> Operation| {
        let mut copy = Fixture { state: cluster.state.clone(), index: cluster.index };
        copy.done(change(&copy));
        copy.refused(planned.clone());
    };
    overtaken(|it| Operation::Dead { node: node(1), token: it.incarnation(1).token });
    overtaken(|it| Operation::Dead { node: node(3), token: it.incarnation(3).token });
    overtaken(|it| Operation::Update {
        node: node(1),
        incarnation: it.incarnation(1),
        what: NodeUpdate::Reachable(false),
    });
    overtaken(|it| Operation::Register(register(1, 77, Some(it.incarnation(1)))));
    overtaken(|it| Operation::Promote(promotion(&it.state, shard(1), node(3))));
    overtaken(|_| shape(2, 2));
    cluster.done(planned);
    let event = cluster.state.history().iter().next_back().expect("an event");
    assert!(event.what.contains("left shard 1") && event.why == "a reason", "{event:?}");
}

#[test]
fn replica_moves_to_another_shard_only_if_its_own_can_spare_it_or_with_consent() {
    let mut cluster = piloted();
    let moving = |cluster: &Fixture, replica| {
        step(cluster, Action::AddReplica { node: node(replica), shard: shard(2) })
    };
    let set = |name: &str, value: String| Operation::SetSetting { name: name.into(), value };
    cluster.refused(moving(&cluster, 3));
    assert_eq!(cluster.refused(moving(&cluster, 2)).code(), "AUTOPILOT", "node 3 is still syncing");
    let revision = cluster.state.topology().autopilot.revision;
    for consent in [set(AUTOPILOT_EXCHANGE, "yes".into()), set(EXCHANGE_CONSENT, revision.to_string())] {
        let mut copy = Fixture { state: cluster.state.clone(), index: cluster.index };
        copy.done(consent);
        let mut without_primary = Fixture { state: copy.state.clone(), index: copy.index };
        without_primary.done(Operation::Dead { node: node(1), token: copy.incarnation(1).token });
        without_primary.refused(moving(&copy, 2));
        copy.refused(moving(&copy, 1));
        copy.done(moving(&copy, 2));
    }
    cluster.mark_synced(3);
    cluster.done(moving(&cluster, 2));
    assert_eq!(cluster.state.topology().nodes[&node(2)].shard, Some(shard(2)));
}

#[test]
fn replica_does_not_move_and_consent_is_unknown_below_level_9() {
    let mut cluster = Fixture::cluster();
    cluster.done(Operation::Raise { level: Level::EIGHTH, evidence: String::new() });
    cluster.done(shape(2, 1));
    cluster.mark_synced(3);
    cluster.refused(step(&cluster, Action::AddReplica { node: node(2), shard: shard(2) }));
    cluster.refused(Operation::SetSetting { name: AUTOPILOT_EXCHANGE.into(), value: "yes".into() });
}

#[test]
fn step_without_a_leader_is_refused() {
    let mut cluster = piloted();
    let command = cluster.command(None, step(&cluster, Action::CreateShard { node: node(5) }));
    assert!(matches!(cluster.apply(&command).outcome, Outcome::Rejected(_)));
}

#[test]
fn operator_pauses_autopilot_only_by_moving_away_from_the_shape() {
    let forget =
        |replica| Operation::Asked { node: node(1), ask: ClusterRequest::Forget { node: node(replica) } };
    let join = |role| Operation::Join { node: node(5), role };
    assert_eq!(mode_after(piloted(), forget(3)), Mode::On);
    assert_eq!(mode_after(piloted(), join(JoinRole::Replica { shard: shard(2) })), Mode::On);
    assert_eq!(mode_after(piloted(), join(JoinRole::Replica { shard: shard(1) })), Mode::Paused);
    assert_eq!(mode_after(piloted(), join(JoinRole::Primary { new_shard: shard(3) })), Mode::Paused);
    assert_eq!(mode_after(piloted(), forget(4)), Mode::Paused, "the last node of shard 2");

    let mut moving = piloted();
    moving.done(step(
        &moving,
        Action::MoveSlots { source: shard(1), target: shard(2), slots: vec![range(0, 9)] },
    ));
    let migration = moving.state.topology().autopilot.migration.expect("it is recorded");
    let end = MigrationOutcome::Aborted { why: String::new() };
    assert_eq!(mode_after(moving, Operation::EndMigration { migration, end }), Mode::Paused);
}

/// Returns the change that gives shard 1 this weight. It also names a shard that does not exist.
fn weighing(weight: u32) -> Operation {
    let balance = Some(Balance::new(Quantity::Load, [(shard(1), weight), (shard(9), 0)]));
    Operation::Autopilot(AutopilotChange { balance, ..AutopilotChange::default() })
}

#[test]
fn emptying_a_shard_pauses_autopilot_from_level_10_on_unless_its_weight_is_0() {
    let moving = |last| {
        let (slots, way) = (vec![range(0, last)], MigrationKind::Copied);
        let request = MigrationRequest {
            source: shard(1),
            target: Some(shard(2)),
            slots,
            way,
            forbids_eviction: false,
        };
        Operation::BeginMigration { request, why: String::new() }
    };
    assert_eq!([8190, 8191].map(|last| mode_after(piloted(), moving(last))), [Mode::On, Mode::Paused]);
    let mut weightless = piloted();
    weightless.done(weighing(0));
    assert_eq!(mode_after(weightless, moving(8191)), Mode::On);
    let mut older = Fixture::cluster();
    older.done(Operation::Raise { level: Level::NINTH, evidence: String::new() });
    older.done(shape(2, 1));
    assert_eq!(mode_after(older, moving(8191)), Mode::On);
}

#[test]
fn balance_needs_level_10_and_is_stored_with_the_slots_before_the_first_move() {
    let mut cluster = piloted();
    let command = cluster.command(None, weighing(2000));
    assert!(command.clone().for_log(Level::NINTH).is_err());
    cluster.apply(&command.for_log(Level::TENTH).expect("allowed"));
    let event = cluster.state.history().iter().next_back().expect("an event");
    assert_eq!(event.what, "set autopilot to keep a balance by load, with the weight 1=2");
    let moving = Action::MoveSlots { source: shard(1), target: shard(2), slots: vec![range(0, 9)] };
    cluster.done(step(&cluster, moving));
    let row = cluster.state.topology().autopilot.clone();
    assert_eq!((row.balance.weights.len(), row.slots_before.get(&shard(1))), (1, Some(&8192)));
    assert_eq!(State::decode(&cluster.state.encode().expect("encodes")).as_ref(), Ok(&cluster.state));
    for ending in [step(&cluster, Action::EndRebalance), switch(Switch::TurnOff), weighing(2000)] {
        let mut copy = Fixture { state: cluster.state.clone(), index: cluster.index };
        copy.done(ending);
        let after = &copy.state.topology().autopilot;
        assert!(after.slots_before.is_empty() && after.balance == row.balance, "{after:?}");
    }
}

#[test]
fn every_action_survives_the_log_and_the_row_survives_a_snapshot() {
    let mut cluster = piloted();
    let (epoch, last_attempt) = (cluster.epoch(1), cluster.state.topology().shards[&shard(1)].last_attempt);
    let moving = Action::MoveSlots { source: shard(1), target: shard(2), slots: vec![range(0, 9)] };
    cluster.done(step(&cluster, moving.clone()));
    for action in [
        Action::CreateShard { node: node(5) },
        Action::AssignSlots { shards: vec![shard(2), shard(1)] },
        Action::AddReplica { node: node(5), shard: shard(2) },
        Action::RemoveNode { node: node(3), shard: shard(1), epoch },
        Action::HandOver { shard: shard(1), candidate: node(2), epoch, last_attempt },
        moving,
        Action::CancelMove {
            migration: cluster.state.topology().autopilot.migration.expect("it is recorded"),
        },
        Action::EndRebalance,
        Action::Forget { node: node(5), incarnation: cluster.incarnation(5) },
        Action::Record { what: "an event".into() },
        Action::Pause,
    ] {
        let command = cluster.command(Some(LEADER), step(&cluster, action));
        assert!(command.clone().for_log(Level::SEVENTH).is_err());
        let Operation::Message(message) = command.clone().for_log(Level::EIGHTH).expect("allowed").operation
        else {
            panic!("not a message");
        };
        assert_eq!(message.read(), Ok(command.operation));
    }
    assert_eq!(State::decode(&cluster.state.encode().expect("encodes")).as_ref(), Ok(&cluster.state));
}

#[test]
fn zone_is_stored_from_level_8_on_and_has_no_control_characters() {
    let with_zone = |zone: &str| {
        let mut registration = register(6, 6, None);
        registration.addresses.location.zone = zone.to_owned();
        registration
    };
    let mut limited = with_zone("a");
    limited.limit_to(Level::SEVENTH);
    assert_eq!(limited.addresses.location, Location::default());
    let mut cluster = piloted();
    assert!(cluster.command(None, Operation::Register(with_zone("a"))).for_log(Level::SEVENTH).is_err());
    cluster.refused(Operation::Register(with_zone("a\r\nb")));
    cluster.done(Operation::Register(with_zone("a")));
    assert_eq!(cluster.state.topology().nodes[&node(6)].domain().zone, "a");
}
