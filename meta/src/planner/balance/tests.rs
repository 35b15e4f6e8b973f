//! Properties of balancing that hold for any loads and weights.

use super::{Moves, ShardLoad, moves};
use capstan_proto::slot::{Slot, SlotRange};
use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, prop_oneof, proptest};

fn holders(all: Vec<(u32, Vec<u64>)>) -> Vec<ShardLoad> {
    let mut slots = Slot::all();
    let holder = |(weight, loads): (u32, Vec<u64>)| {
        let slots = loads.into_iter().map(|load| (slots.next().expect("a slot"), load));
        ShardLoad { weight, slots: slots.collect() }
    };
    all.into_iter().map(holder).collect()
}

fn any(load: impl Strategy<Value = u64>) -> impl Strategy<Value = Vec<ShardLoad>> {
    let all = vec((0..4u32, vec(load, 0..40)), 1..7).prop_map(holders);
    all.prop_filter("somebody has a weight", |all| all.iter().any(|holder| holder.weight > 0))
}

fn after(before: &[ShardLoad], moves: &Moves) -> Vec<ShardLoad> {
    let mut after = before.to_vec();
    for ((from, to), slots) in moves {
        for slot in slots {
            let had = before[*from].slots.iter().find(|(its, _)| its == slot).expect("it gives its own");
            after[*from].slots.retain(|its| its != had);
            after[*to].slots.push(*had);
        }
    }
    after
}

fn load(holder: &ShardLoad) -> f64 {
    holder.slots.iter().map(|(_, load)| *load as f64).sum()
}

fn share(all: &[ShardLoad], holder: &ShardLoad) -> f64 {
    let weights: u32 = all.iter().map(|holder| holder.weight).sum();
    all.iter().map(load).sum::<f64>() * f64::from(holder.weight) / f64::from(weights)
}

proptest! {
    #[test]
    fn equal_slots_are_shared_exactly_by_the_fewest_moves_and_then_stay(before in any(Just(1))) {
        let plan = moves(&before, 0.0);
        let after = after(&before, &plan);
        assert!(after.iter().all(|holder| (load(holder) - share(&after, holder)).abs() < 1.0));
        let must_go: f64 = before.iter().map(|it| (load(it) - share(&before, it).ceil()).max(0.0)).sum();
        let must_come: f64 = before.iter().map(|it| (share(&before, it).floor() - load(it)).max(0.0)).sum();
        assert_eq!(plan.values().flatten().count() as f64, must_go.max(must_come));
        assert!(plan.len() < before.len(), "fewer migrations than shards");
        assert_eq!(moves(&after, 0.0), Moves::new());
    }

    #[test]
    fn a_plan_that_was_interrupted_costs_no_further_move(before in any(Just(1)), done in 0..6usize) {
        let plan = moves(&before, 0.0);
        let half = after(&before, &plan.clone().into_iter().take(done).collect());
        assert!(moves(&half, 0.0).values().flatten().count() <= plan.values().skip(done).flatten().count());
    }

    #[test]
    fn of_unequal_slots_nobody_is_further_from_its_share_than_the_heaviest_weighs(
        before in any(prop_oneof![10 => Just(0), 30 => 1..20u64, 1 => 100..5000u64]),
    ) {
        let after = after(&before, &moves(&before, 0.0));
        let count = |all: &[ShardLoad]| all.iter().map(|holder| holder.slots.len()).sum::<usize>();
        assert_eq!(count(&after), count(&before));
        let heaviest = before.iter().flat_map(|holder| &holder.slots).map(|(_, load)| *load).max();
        for holder in &after {
            assert!((load(holder) - share(&after, holder)).abs() <= heaviest.unwrap_or(0) as f64 + 1.0);
            assert!(holder.weight > 0 || holder.slots.is_empty());
        }
    }
}

#[test]
fn imbalance_within_the_threshold_causes_no_moves() {
    let all = holders(vec![(1, vec![1; 102]), (1, vec![1; 98])]);
    assert_eq!(moves(&all, 2.0), Moves::new());
    assert_eq!(moves(&all, 1.0)[&(0, 1)].len(), 2);
}

#[test]
fn empty_slots_do_not_cut_a_run_into_pieces() {
    let plan = moves(&holders(vec![(1, [3, 0].repeat(100)), (1, Vec::new())]), 2.0);
    assert_eq!(SlotRange::of(&plan[&(0, 1)]).len(), 1);
}

#[test]
fn remaining_slots_are_balanced_around_one_dominant_slot() {
    let before = holders(vec![(1, vec![10_000]), (1, vec![1; 100]), (1, Vec::new())]);
    let loads: Vec<f64> = after(&before, &moves(&before, 2.0)).iter().map(load).collect();
    assert!(loads[0] == 10_000.0 && (loads[1] - loads[2]).abs() <= 2.0, "{loads:?}");
}

#[test]
fn interrupted_plan_resumes_with_only_its_remaining_moves() {
    let before = holders(vec![(1, vec![1; 50]), (1, vec![1; 50]), (1, Vec::new())]);
    let mut plan = moves(&before, 2.0);
    let done = plan.pop_first().into_iter().collect();
    assert_eq!(moves(&after(&before, &done), 2.0), plan);
}
