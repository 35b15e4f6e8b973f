//! Tests the plans of `rebalance --by load` on two shards, and the placement on random bundles.

use super::super::plan::Plan;
use super::super::tests::{cluster, descriptions, shard, slot};
use super::estimate::SlotEstimate;
use super::placement::{Allowance, Placement, SlotBundle};
use super::planning::{self, Measured};
use crate::admin::view::View;
use capstan_proto::balance::{Balance, Quantity};
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::slot::Slot;
use capstan_proto::topology::{Row, ShardRow, SlotRun};
use std::sync::Arc;

const MIB: u64 = 1 << 20;

/// Returns a slot with one key, and this many cheap commands per second.
fn busy(commands_per_second: f64, memory_bytes: u64) -> SlotEstimate {
    SlotEstimate { load: commands_per_second * 5000.0, commands_per_second, keys: 1, memory_bytes }
}

fn measured(slots: impl IntoIterator<Item = (u16, SlotEstimate)>) -> Measured {
    Measured {
        slots: slots.into_iter().map(|(number, it)| (slot(number), it)).collect(),
        shards: Default::default(),
        seconds: 5.0,
        may_evict: false,
    }
}

fn planned<'v>(view: &'v View, given: &[(String, u32)], measured: &Measured) -> Plan<'v> {
    planning::plan(view, given, measured, 10.0).expect("a plan").0
}

/// Returns the fraction of the load that shard 1 has after `plan`, if each slot really has the load `of` it.
fn first_fraction(plan: &Plan<'_>, of: impl Fn(Slot) -> f64) -> f64 {
    let first: f64 = Slot::all().filter(|slot| plan.owner(*slot) == Some(shard(1))).map(&of).sum();
    first / Slot::all().map(&of).sum::<f64>()
}

/// Returns a fixed pseudo-random number below `bound`.
fn scrambled(seed: u64, bound: u64) -> u64 {
    let mixed = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ((mixed ^ (mixed >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93) >> 32) % bound
}

#[test]
fn busy_slot_with_the_least_data_moves_alone() {
    let load = measured([(1, busy(1000.0, 900 * MIB)), (2, busy(1000.0, MIB)), (3, busy(0.0, MIB))]);
    let view = cluster();
    assert_eq!(descriptions(Ok(planned(&view, &[], &load))), ["1 slot from shard 1 to shard 2: 2"]);
}

#[test]
fn load_within_the_threshold_or_too_low_to_measure_moves_nothing() {
    let view = cluster();
    let near = measured([(1, busy(1000.0, 0)), (2, busy(90.0, 0)), (9000, busy(910.0, 0))]);
    let plan = planned(&view, &[], &near);
    assert!(plan.steps.is_empty() && plan.notes.is_empty(), "{:?}", plan.notes);
    let plan = planned(&view, &[], &measured([(1, busy(90.0, 0)), (2, busy(90.0, 0))]));
    assert!(
        plan.steps.is_empty() && plan.notes[0].starts_with("there is too little load"),
        "{:?}",
        plan.notes
    );
}

#[test]
fn one_key_or_one_hash_tag_is_named_as_the_limit() {
    let view = cluster();
    for (keys, cause) in [(1, "It has one key"), (3, "probably one is hot"), (5000, "share a hash tag")] {
        let hot = SlotEstimate { keys, ..busy(9000.0, 0) };
        let plan = planned(&view, &[], &measured([(7, hot), (8, busy(20.0, 0)), (9000, busy(980.0, 0))]));
        let note = &plan.notes[1];
        assert!(
            note.starts_with("slot 7 prevents an even load: it has 90 %") && note.contains(cause),
            "{note}"
        );
        assert!(plan.steps.is_empty(), "slot 8 is not worth a migration");
    }
}

#[test]
fn nothing_is_planned_beyond_the_memory_of_a_replica() {
    let mut view = cluster();
    let health = &mut view.reports.entry(NodeId([4; 20])).or_default().health;
    (health.memory_bytes, health.capacity_bytes) = (50 * MIB, Some(200 * MIB));
    let load = measured((0..4).map(|number| (number, busy(1000.0, 100 * MIB))));
    let plan = planned(&view, &[], &load);
    assert_eq!(plan.slot_count(shard(2)), 8193);
    assert!(plan.notes[1].starts_with("memory is the limit"), "{:?}", plan.notes);
    let refusal = planning::plan(&view, &[("1".into(), 0)], &load, 10.0).err();
    assert!(refusal.is_some_and(|why| why.starts_with("shard 1 cannot be emptied")));
}

#[test]
fn weights_divide_the_load_and_0_empties_a_shard() {
    let (view, load) = (cluster(), measured((0..4).map(|number| (number, busy(1000.0, 0)))));
    assert_eq!(planned(&view, &[("2".into(), 3000)], &load).slot_count(shard(2)), 8195);
    assert_eq!(planned(&view, &[("1".into(), 0)], &load).slot_count(shard(1)), 0);
}

#[test]
fn without_load_weight_0_empties_its_shard_and_no_other_slot_moves() {
    let (mut view, quiet) = (cluster(), measured([]));
    view.topology.level = Level::TENTH;
    let third = ShardRow {
        id: shard(3),
        number: 3,
        primary: NodeId([5; 20]),
        replicas: Vec::new(),
        ..view.topology.shards[&shard(1)].clone()
    };
    view.topology.set(Row::Shard(third));
    view.topology.set(Row::Slots(SlotRun { first: slot(0), last: slot(99), owner: Some(shard(3)) }));
    let plan = planned(&view, &[("2".into(), 0)], &quiet);
    assert_eq!([1, 2, 3].map(|number| plan.slot_count(shard(number))), [8092 + 4096, 0, 100 + 4096]);
    assert!((0..8192).map(slot).all(|slot| plan.owner(slot) == view.topology.owner(slot)));
    assert_eq!(plan.new_balance.as_deref(), Some("a balance by load, with the weight 2=0"));
}

#[test]
fn without_load_other_weights_are_refused_unless_they_are_applied_already() {
    let (mut view, quiet) = (cluster(), measured([]));
    let given = [("1".to_owned(), 2000), ("2".to_owned(), 0)];
    let refusal = planning::plan(&view, &given[..1], &quiet, 10.0).err();
    assert!(refusal.is_some_and(|why| why.contains("weights above 0 cannot be applied")));
    Arc::make_mut(&mut view.topology.autopilot).balance = Balance::new(Quantity::Load, [(shard(1), 2000)]);
    assert_eq!(planned(&view, &given, &quiet).slot_count(shard(2)), 0);
}

#[test]
fn quiet_slots_are_not_chosen_by_their_noise() {
    let real = |slot: Slot| if slot.number() < 8192 { 0.4 } else { 0.1 };
    let sampled = |slot: Slot| real(slot) * scrambled(slot.number().into(), 3) as f64;
    let load = measured(Slot::all().map(|slot| (slot.number(), busy(sampled(slot), 1000))));
    let view = cluster();
    let fraction = first_fraction(&planned(&view, &[], &load), real);
    assert!((0.47..0.55).contains(&fraction), "{fraction}");
}

fn bundle(home: usize, load: f64) -> SlotBundle {
    SlotBundle { slots: vec![slot(0)], load, bytes: 0, home }
}

const THREE_EQUAL: [Allowance; 3] = [Allowance { weight: 1, room_bytes: 0, fixed_load: 0.0 }; 3];

#[test]
fn slot_that_is_too_heavy_for_any_shard_is_exchanged_for_light_ones() {
    let mut bundles = vec![bundle(0, 70.0), bundle(0, 70.0)];
    bundles.extend((0..160).map(|index| bundle(1 + index % 2, 1.0)));
    let (_, ratio) = Placement::balanced(&bundles, &THREE_EQUAL, 0.1).expect("room").busiest();
    assert!(ratio < 1.05, "{ratio}");
}

#[test]
fn skewed_load_is_evened_out_and_a_second_run_with_noise_moves_nothing() {
    for seed in 0..100 {
        let home = |rank: u64| [0, 0, 0, 1, 2][scrambled(seed * 1000 + rank, 5) as usize];
        let bundles = Vec::from_iter((1..=200).map(|rank| bundle(home(rank), 1.0 / rank as f64)));
        let first = Placement::balanced(&bundles, &THREE_EQUAL, 0.1).expect("room");
        assert!(first.busiest().1 <= 1.1, "seed {seed}: {:?}", first.busiest());
        let mut again = bundles.clone();
        let mut has_moved = false;
        for (home, held) in first.held.iter().enumerate() {
            for &index in held {
                has_moved |= bundles[index].home != home;
                let noise = 0.97 + scrambled(seed + index as u64, 7) as f64 / 100.0;
                again[index] = bundle(home, bundles[index].load * noise);
            }
        }
        let second = Placement::balanced(&again, &THREE_EQUAL, 0.1).expect("room");
        let stays = |(home, held): (usize, &Vec<usize>)| held.iter().all(|index| again[*index].home == home);
        assert!(!has_moved || second.held.iter().enumerate().all(stays), "seed {seed}");
    }
}
