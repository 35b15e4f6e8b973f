//! Decides how many slots each shard is to have after the number of shards has changed.
//!
//! By default all shards get the same number. If an operator has chosen a balance, the shards' current
//! numbers of slots are part of that choice: a shard with a few busy slots may carry as much as one with
//! thousands. So every shard gives the same fraction of its slots to the new shards, and the slots of ending
//! shards are divided by weight. The fractions refer to `Autopilot::slots_before`, so the quotas stay the
//! same from one migration, and one meta leader, to the next.
//!
//! Autopilot does not measure keys or load itself. Slots would then move whenever the traffic changes, which
//! is when a migration costs most.

use super::round::Round;
use capstan_proto::topology::ShardRow;

/// Returns the staying shards that take part in a resizing: those whose weight is above 0, or all if there
/// are none.
pub(super) fn shards_with_a_share<'a>(round: &Round<'a>) -> Vec<&'a ShardRow> {
    let mut shards = round.staying.clone();
    shards.retain(|shard| round.autopilot.balance.weight(shard.id) > 0);
    if shards.is_empty() { round.staying.clone() } else { shards }
}

/// Returns whether a staying shard has no slots, although it should have some.
pub(super) fn is_empty_shard_owed_slots(round: &Round<'_>) -> bool {
    let shards = shards_with_a_share(round);
    shards.iter().zip(proportions(round, &shards)).any(|(shard, quota)| {
        quota > 0 && round.slot_count(shard) == 0 && round.autopilot.balance.weight(shard.id) > 0
    })
}

/// Returns the proportions in which `targets` are to share their slots and those of the ending shards.
pub(super) fn proportions(round: &Round<'_>, targets: &[&ShardRow]) -> Vec<u32> {
    let autopilot = round.autopilot;
    if !autopilot.balance.is_chosen() {
        return vec![1; targets.len()];
    }
    let before = |shard: &&ShardRow| ShardBefore {
        weight: autopilot.balance.weight(shard.id).max(1).into(),
        slots: u64::from(match autopilot.slots_before.is_empty() {
            true => round.slot_count(shard),
            false => autopilot.slots_before.get(&shard.id).copied().unwrap_or(0),
        }),
    };
    let total: u32 = targets.iter().map(|shard| round.slot_count(shard)).sum();
    let ending: u32 = round.ending.iter().map(|shard| round.slot_count(shard)).sum();
    quotas(&Vec::from_iter(targets.iter().map(before)), u64::from(total + ending))
}

/// A shard before the resizing. It is new if it has no slots.
struct ShardBefore {
    weight: u64,
    slots: u64,
}

/// Divides `total` slots among `shards`.
fn quotas(shards: &[ShardBefore], total: u64) -> Vec<u32> {
    let weights = Vec::from_iter(shards.iter().map(|shard| shard.weight));
    let new_weights =
        Vec::from_iter(shards.iter().map(|shard| if shard.slots == 0 { shard.weight } else { 0 }));
    let (all, new) = (weights.iter().sum::<u64>().max(1), new_weights.iter().sum::<u64>());
    // Rounding down leaves every shard at least one slot.
    let given = |shard: &ShardBefore| shard.slots * new / all;
    let from_staying = divide(shards.iter().map(given).sum(), &new_weights);
    let from_ending = divide(total.saturating_sub(shards.iter().map(|shard| shard.slots).sum()), &weights);
    let quota =
        |(at, shard): (usize, &ShardBefore)| shard.slots - given(shard) + from_staying[at] + from_ending[at];
    shards.iter().enumerate().map(quota).map(|slots| slots as u32).collect()
}

/// Divides `amount` in proportion to `weights`, without a remainder.
fn divide(amount: u64, weights: &[u64]) -> Vec<u64> {
    let (all, mut passed) = (weights.iter().sum::<u64>().max(1), 0);
    let part = |weight: &u64| {
        let start = amount * passed / all;
        passed += *weight;
        amount * passed / all - start
    };
    weights.iter().map(part).collect()
}
