//! Sample cluster states for the unit tests of this crate and of the node crate that builds on it.

use super::{View, ViewSource};
use capstan_proto::call_token::CallTokens;
use capstan_proto::env::UnixMs;
use capstan_proto::epoch_ends::EpochEnds;
use capstan_proto::ids::{
    AttemptId, ConfigEpoch, GroupId, Incarnation, NodeId, ShardEpoch, ShardId, SpawnToken, Version,
};
use capstan_proto::migration::{Migration, MigrationId, MigrationKind};
use capstan_proto::pairing::{PairGeneration, PairRole, Pairing, SeenSource};
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{
    Addresses, EndpointType, NodeRow, ProcessPlace, Row, ShardPhase, ShardRow, SlotRun, Topology,
};
use std::sync::Arc;

pub fn node(byte: u8) -> NodeId {
    NodeId([byte; 20])
}

pub fn shard(byte: u8) -> ShardId {
    ShardId([0xa0 + byte; 20])
}

pub fn slot(number: u16) -> Slot {
    Slot::new(number).expect("below 16384")
}

pub fn incarnation(byte: u8) -> Incarnation {
    Incarnation { counter: 1, token: SpawnToken([byte; 16]) }
}

pub fn node_row(byte: u8, of: Option<ShardId>) -> NodeRow {
    NodeRow {
        id: node(byte),
        incarnation: incarnation(byte),
        place: ProcessPlace::default(),
        addresses: Addresses {
            ip: "10.0.0.1".into(),
            port: 7000 + u16::from(byte),
            peer_port: 17000 + u16::from(byte),
            hostname: String::new(),
            preferred: EndpointType::Ip,
            tls_port: 0,
            ..Addresses::default()
        },
        shard: of,
        dead: false,
        whole: true,
        software: "0.1.0".into(),
        holding: Default::default(),
        reach: Default::default(),
    }
}

pub fn shard_row(byte: u8, primary: u8, replicas: &[u8]) -> ShardRow {
    ShardRow {
        id: shard(byte),
        number: byte.into(),
        primary: node(primary),
        incarnation: incarnation(primary),
        epoch: ShardEpoch(1),
        config_epoch: ConfigEpoch(byte.into()),
        replicas: replicas.iter().map(|byte| node(*byte)).collect(),
        phase: ShardPhase::Steady,
        last_attempt: AttemptId(0),
        floor: None,
        safety: Default::default(),
        witness_set: Default::default(),
    }
}

/// Returns a cluster in which shard 1 (primary 1, replica 4) and shard 2 (primary 2) own all slots, shard 2
/// in two separate ranges. Node 5 has no shard.
pub fn cluster() -> Topology {
    let mut topology = Topology::default();
    topology.version = Version { generation: 0, index: 9 };
    topology.config_epoch = ConfigEpoch(2);
    for (byte, of) in [(1, Some(1)), (2, Some(2)), (4, Some(1)), (5, None)] {
        topology.set(Row::Node(node_row(byte, of.map(shard))));
    }
    topology.set(Row::Shard(shard_row(1, 1, &[4])));
    topology.set(Row::Shard(shard_row(2, 2, &[])));
    for (first, last, owner) in [(0, 99, 2), (100, 100, 1), (101, 8191, 1), (8192, 16383, 2)] {
        topology.set(Row::Slots(SlotRun { first: slot(first), last: slot(last), owner: Some(shard(owner)) }));
    }
    topology
}

pub fn change(topology: &mut Topology, byte: u8, change: impl FnOnce(&mut NodeRow)) {
    let mut row = topology.nodes[&node(byte)].clone();
    change(&mut row);
    topology.set(Row::Node(row));
}

pub fn unassign(topology: &mut Topology, number: u16) {
    topology.set(Row::Slots(SlotRun { first: slot(number), last: slot(number), owner: None }));
}

pub fn set(topology: &mut Topology, name: &str, value: &str) {
    topology.set(Row::Setting { name: name.into(), value: value.into() });
}

/// Returns the view of `topology` from the current incarnation of node `byte`.
pub fn seen_by(byte: u8, topology: Topology) -> View {
    View::new(Arc::new(topology), node(byte), Some(incarnation(byte)), ViewSource::Live, UnixMs(1234))
}

/// Returns the cluster while slot 200 is being copied from shard 1 to shard 2.
pub fn moving(attempt: u64) -> Topology {
    let id = MigrationId { source: shard(1), attempt: AttemptId(attempt) };
    let slots = vec![SlotRange { first: slot(200), last: slot(200) }];
    let mut topology = cluster();
    topology.set(Row::Migration(Migration {
        id,
        target: Some(shard(2)),
        slots,
        way: MigrationKind::Copied,
        forbids_eviction: false,
    }));
    topology
}

/// Returns the cluster after slot 200 has moved to shard 2.
pub fn arrived() -> Topology {
    let mut topology = cluster();
    topology.set(Row::Slots(SlotRun { first: slot(200), last: slot(200), owner: Some(shard(2)) }));
    topology
}

/// Returns a pairing in `role`, in which every slot has a copy.
pub fn pairing(role: PairRole) -> Pairing {
    Pairing {
        generation: PairGeneration { pair: 7, number: 1 },
        role,
        peer_group: GroupId([9; 16]),
        peer_addresses: Vec::new(),
        attempt: 1,
        losses: 0,
        accepted_losses: 0,
        uncopied: Vec::new(),
        switchover: None,
        handover: None,
        source: SeenSource::default(),
        tokens: CallTokens::default(),
        epoch_ends: EpochEnds::default(),
    }
}

/// Returns the cluster with `pairing`.
pub fn paired(pairing: Pairing) -> Topology {
    let mut topology = cluster();
    topology.pairing = Some(Arc::new(pairing));
    topology
}
