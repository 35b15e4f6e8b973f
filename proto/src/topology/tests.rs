//! Tests for applying rows to a topology and rebuilding it from its rows.

use super::*;
use crate::migration::MigrationKind;
use crate::slot::SlotRange;

fn shard(byte: u8) -> ShardId {
    ShardId([byte; 20])
}

#[test]
fn rows_of_a_topology_rebuild_it() {
    let mut topology = Topology::default();
    let at = |n| Slot::new(n).expect("below 16384");
    topology.set(Row::Slots(SlotRun { first: at(0), last: at(99), owner: Some(shard(1)) }));
    topology.set(Row::Slots(SlotRun { first: at(50), last: at(50), owner: Some(shard(2)) }));
    topology.set(Row::Setting { name: "cluster-node-timeout".into(), value: "3000".into() });
    topology.set(Row::Cluster { group: GroupId([7; 16]), config_epoch: ConfigEpoch(4) });
    topology.set(Row::Drain { node: NodeId([3; 20]), on: true });
    topology.set(Row::Level(Level::SECOND));
    let slots = vec![SlotRange { first: at(3), last: at(9) }];
    let id = MigrationId { source: shard(1), attempt: AttemptId(4) };
    let migration = Migration {
        id,
        target: Some(shard(2)),
        slots: slots.clone(),
        way: MigrationKind::Copied,
        forbids_eviction: false,
    };
    topology.set(Row::Migration(migration));
    topology.set(Row::Open { slot: at(7), shard: shard(1), mark: Some(Mark::Migrating { to: shard(2) }) });
    let staged = Staged { slots, config_epoch: ConfigEpoch(3) };
    topology.set(Row::Staged { node: NodeId([3; 20]), staged });
    let mut copy = Topology::default();
    topology.rows().into_iter().for_each(|row| copy.set(row));
    assert_eq!(copy, topology);
    assert!(!topology.rows().into_iter().any(|row| copy.change(row)), "nothing differs any more");
    assert_eq!(copy.lease_ttl_ms(), 3000);
    assert_eq!(copy.runs_of(shard(1)).len(), 2);
}

#[test]
fn a_run_whose_end_lies_before_its_start_changes_nothing() {
    let mut topology = Topology::default();
    let at = |n| Slot::new(n).expect("below 16384");
    topology.set(Row::Slots(SlotRun { first: at(9), last: at(3), owner: Some(shard(1)) }));
    assert_eq!(topology, Topology::default());
}

#[test]
fn a_process_without_a_machine_id_proves_nothing() {
    let place = ProcessPlace { boot: "b".into(), ..ProcessPlace::default() };
    assert!(!place.proves_end_of(&place));
    let place = ProcessPlace { machine: "m".into(), ..place };
    assert!(place.proves_end_of(&place.clone()));
}
