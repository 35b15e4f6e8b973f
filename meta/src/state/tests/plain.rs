//! Tests the rules of a plain group.

use super::builders::{Fixture, node, range, register, shard};
use crate::state::{AutopilotChange, JoinRole, NodeUpdate, Operation, Register, State};
use capstan_proto::level::Level;
use capstan_proto::rpc::v1::autopilot_change::Switch;

fn plain(number: u8) -> Register {
    let mut registration = register(number, number.into(), None);
    registration.addresses.is_plain = true;
    registration
}

fn join(number: u8, role: JoinRole) -> Operation {
    Operation::Join { node: node(number), role }
}

/// Returns a plain group whose primary is node 1. Node 2 is a plain spare, and node 3 a spare that is not.
fn group() -> Fixture {
    let mut group = Fixture::founded();
    group.raise_level();
    for registration in [plain(1), plain(2), register(3, 3, None)] {
        group.done(Operation::Register(registration));
    }
    assert!(!group.state.topology().is_plain(), "the first shard decides");
    group.done(join(1, JoinRole::Primary { new_shard: shard(1) }));
    group.done(Operation::AddSlots { shard: shard(1), ranges: vec![range(0, 16383)] });
    group
}

#[test]
fn plain_group_has_one_shard_and_only_plain_members() {
    let mut group = group();
    let two_shards = AutopilotChange {
        switch: Switch::TurnOn,
        shards: Some(2),
        meta_servers: Some(1),
        ..AutopilotChange::default()
    };
    let what = NodeUpdate::Addresses(register(1, 1, None).addresses);
    for operation in [
        join(2, JoinRole::Primary { new_shard: shard(2) }),
        join(3, JoinRole::Replica { shard: shard(1) }),
        Operation::Register(register(4, 4, None)),
        Operation::Register(register(1, 9, Some(group.incarnation(1)))),
        Operation::Update { node: node(1), incarnation: group.incarnation(1), what },
        Operation::Autopilot(two_shards),
    ] {
        assert_eq!(group.refused(operation.clone()).code(), "PLAIN", "{operation:?}");
    }
    group.done(join(2, JoinRole::Replica { shard: shard(1) }));
    let stored = State::decode(&group.state.encode().expect("encodes")).expect("decodes");
    assert!(stored.topology().is_plain());
}

#[test]
fn plain_node_cannot_enter_a_cluster_with_slots() {
    let mut cluster = Fixture::founded();
    cluster.raise_level();
    cluster.done(Operation::Register(register(1, 1, None)));
    cluster.done(Operation::Register(plain(2)));
    cluster.done(join(1, JoinRole::Primary { new_shard: shard(1) }));
    for operation in [
        Operation::Register(plain(3)),
        join(2, JoinRole::Replica { shard: shard(1) }),
        join(2, JoinRole::Primary { new_shard: shard(2) }),
    ] {
        assert_eq!(cluster.refused(operation.clone()).code(), "PLAIN", "{operation:?}");
    }
}

#[test]
fn plain_node_needs_feature_level_8() {
    let command = Fixture::founded().command(None, Operation::Register(plain(1)));
    assert!(command.clone().for_log(Level::SEVENTH).is_err());
    assert!(command.for_log(Level::EIGHTH).is_ok());
}
