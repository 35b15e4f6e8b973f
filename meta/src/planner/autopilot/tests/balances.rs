//! Autopilot keeps the balance that an operator has chosen.

use super::cluster::Cluster;
use super::{replica_of, three_shards};
use capstan_proto::balance::{Balance, Quantity};
use capstan_proto::pairing::{PairRole, Pairing};
use capstan_proto::rpc::v1;
use capstan_proto::slot::Slot;
use capstan_proto::topology::{Row, SlotRun};

/// Returns three shards with these weights and numbers of slots.
fn balanced(by: Quantity, weights: [u32; 3], counts: [u16; 3]) -> Cluster {
    let (mut cluster, mut next) = (three_shards(), 0);
    let shards = [1, 2, 3].map(|number| cluster.shard(number).id);
    for (shard, count) in shards.into_iter().zip(counts).filter(|(_, count)| *count > 0) {
        let [first, last] = [next, next + count - 1].map(|number| Slot::new(number).expect("a slot"));
        cluster.0.topology.set(Row::Slots(SlotRun { first, last, owner: Some(shard) }));
        next += count;
    }
    cluster.aim().balance = Balance::new(by, shards.into_iter().zip(weights));
    cluster
}

fn grow(cluster: &mut Cluster) -> Vec<String> {
    cluster.start("d:1 d:2");
    cluster.aim().shape.shards = 4;
    cluster.converge()
}

#[test]
fn emptied_shard_stays_empty_and_is_healed_until_the_choice_is_withdrawn() {
    let mut cluster = balanced(Quantity::Slots, [1000, 0, 1000], [8192, 0, 8192]);
    assert!(cluster.converge().is_empty());
    cluster.stop(&replica_of(&cluster, 2), 601);
    cluster.start("e:1");
    assert_eq!(cluster.converge()[0], "add e:1 to shard 2 as a replica");
    grow(&mut cluster);
    assert_eq!(cluster.slot_counts(), [0, 5460, 5462, 5462]);
    cluster.aim().balance = Balance::default();
    cluster.converge();
    assert_eq!(cluster.slot_counts(), [4096; 4]);
}

#[test]
fn new_shard_gets_the_same_fraction_of_every_shard_and_nothing_else_moves() {
    let mut cluster = balanced(Quantity::Load, [1000; 3], [1, 4383, 12_000]);
    assert!(cluster.converge().is_empty());
    let steps = grow(&mut cluster);
    assert_eq!(cluster.slot_counts(), [1, 3288, 4095, 9000]);
    let is_to_new_shard = |step: &String| !step.starts_with("move slots") || step.ends_with("to shard 4");
    assert!(steps.iter().all(is_to_new_shard), "{steps:?}");
    assert!(cluster.aim().slots_before.is_empty());
}

#[test]
fn slots_of_a_removed_shard_are_divided_by_weight() {
    let mut cluster = balanced(Quantity::Keys, [3000, 1000, 1000], [384, 8000, 8000]);
    cluster.aim().shape.shards = 2;
    cluster.converge();
    assert_eq!(cluster.slot_counts(), [6384, 10_000]);
}

#[test]
fn weight_that_is_too_small_for_one_slot_causes_no_step() {
    assert!(balanced(Quantity::Slots, [1_000_000, 1, 1_000_000], [8192, 0, 8192]).converge().is_empty());
}

#[test]
fn shard_of_weight_0_is_removed_first_even_if_it_has_slots() {
    let mut cluster = balanced(Quantity::Slots, [1000, 0, 1000], [8092, 100, 8192]);
    cluster.aim().shape.shards = 2;
    cluster.converge();
    assert_eq!(cluster.slot_counts(), [8142, 8242]);
}

#[test]
fn shard_of_weight_0_gets_nothing_when_all_slots_are_assigned_anew() {
    let mut cluster = balanced(Quantity::Slots, [1000, 0, 1000], [8192, 0, 8192]);
    let [first, last] = [0, 16_383].map(|number| Slot::new(number).expect("a slot"));
    cluster.0.topology.set(Row::Slots(SlotRun { first, last, owner: None }));
    cluster.converge();
    assert_eq!(cluster.slot_counts(), [0, 8192, 8192]);
}

#[test]
fn no_slot_moves_during_a_switchover() {
    let mut cluster = three_shards();
    let role = PairRole::Demoting as u32;
    let demoting = v1::Pairing { id: 1, role, peer_group: vec![9; 16].into(), ..Default::default() };
    cluster.0.topology.set(Row::Pairing(Some(Pairing::try_from(&demoting).expect("valid").into())));
    cluster.aim().shape.shards = 2;
    let plan = cluster.plan();
    assert!(plan.waits.iter().any(|wait| wait.contains("switchover")), "{plan:#?}");
    assert!(plan.steps.iter().all(|step| !step.what.starts_with("move slots")), "{plan:#?}");
    cluster.0.topology.set(Row::Pairing(None));
    assert!(cluster.converge().iter().any(|step| step.starts_with("move slots")));
}
