//! Computes the slot moves that give each shard its share of the load. It does no I/O.
//!
//! Shards above their share give slots to shards below it, starting from their highest slots so that ranges
//! stay contiguous. If all slots have the same load, the result is exact and uses the fewest moves. Otherwise
//! a slot may be too heavy to fit anywhere, and single slots are then reassigned for as long as that brings
//! two shards closer to their shares. A slot moves at most once, however often it is reassigned during the
//! computation.

use capstan_proto::slot::{SLOTS, Slot};
use capstan_proto::topology::SlotRun;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of single-slot reassignments: four per slot. Each one improves the balance, so the loop
/// also ends without this limit.
const REASSIGNMENTS_MAX: usize = 65_536;

/// A shard's weight and slots, as input to balancing.
#[derive(Debug, Clone, Default)]
pub struct ShardLoad {
    /// The shard's weight relative to the others. With 0 it must end up with no slots.
    pub weight: u32,
    /// The shard's slots in ascending order, each with its load.
    pub slots: Vec<(Slot, u64)>,
}

/// The slots to move, keyed by the `(from, to)` indexes of the shards in the input.
pub type Moves = BTreeMap<(usize, usize), BTreeSet<Slot>>;

/// A shard's working state while slots are reassigned.
#[derive(Default)]
struct Bucket {
    shard: ShardLoad,
    share: i128,
    /// The load above `share`; negative if the shard is below its share.
    excess: i128,
}

impl Bucket {
    fn is_near(&self, percent: f64) -> bool {
        match self.shard.weight {
            0 => self.shard.slots.is_empty(),
            _ => self.excess.abs() as f64 <= self.share as f64 * percent / 100.0,
        }
    }

    fn take(&mut self, from: &mut Self, (slot, load): (Slot, u64)) {
        from.excess -= i128::from(load);
        self.excess += i128::from(load);
        self.shard.slots.push((slot, load));
    }
}

/// Returns the slot range at `index` when all slots are split into `parts` equal ranges, as by
/// `redis-cli --cluster create`.
#[must_use]
pub fn equal_share(index: usize, parts: usize) -> Option<SlotRun> {
    let bound = |place: usize| (usize::from(SLOTS) * place + parts / 2) / parts.max(1);
    let slot = |number: usize| u16::try_from(number).ok().and_then(Slot::new);
    let last = slot(bound(index + 1).checked_sub(1)?)?;
    Some(SlotRun { first: slot(bound(index))?, last, owner: None })
}

/// Returns the moves that balance `shards`. There are none if every shard is within `percent` percent of its
/// share, or if all weights are 0.
#[must_use]
pub fn moves(shards: &[ShardLoad], percent: f64) -> Moves {
    let mut buckets = initial_buckets(shards);
    let near = |hands: &[Bucket]| hands.iter().all(|hand| hand.is_near(percent));
    if near(&buckets) {
        return Moves::new();
    }
    for giver in fullest_first(&buckets) {
        distribute_excess(&mut buckets, giver);
    }
    for _ in 0..REASSIGNMENTS_MAX {
        if near(&buckets) || reassign_one(&mut buckets).is_none() {
            break;
        }
    }
    let (before, mut moves) = (owner_indexes(shards.iter()), Moves::new());
    for ((slot, from), (_, to)) in
        before.into_iter().zip(owner_indexes(buckets.iter().map(|hand| &hand.shard)))
    {
        if from != to {
            moves.entry((from, to)).or_default().insert(slot);
        }
    }
    moves
}

fn owner_indexes<'h>(holders: impl Iterator<Item = &'h ShardLoad>) -> BTreeMap<Slot, usize> {
    holders
        .enumerate()
        .flat_map(|(at, holder)| holder.slots.iter().map(move |(slot, _)| (*slot, at)))
        .collect()
}

/// Computes each shard's share of the total load. Shares are rounded down, and the remainder is handed out
/// one unit at a time: first to shards that are exactly one unit over, which then need no move, and then to
/// those that are furthest over.
fn initial_buckets(shards: &[ShardLoad]) -> Vec<Bucket> {
    let load = |holder: &ShardLoad| holder.slots.iter().map(|(_, load)| i128::from(*load)).sum::<i128>();
    let total: i128 = shards.iter().map(load).sum();
    let weights = shards.iter().map(|holder| i128::from(holder.weight)).sum::<i128>().max(1);
    let hand = |holder: &ShardLoad| {
        let share = total * i128::from(holder.weight) / weights;
        Bucket { shard: holder.clone(), share, excess: load(holder) - share }
    };
    let mut buckets: Vec<Bucket> = shards.iter().map(hand).collect();
    let mut left: i128 = buckets.iter().map(|hand| hand.excess).sum();
    let mut order = fullest_first(&buckets);
    order.sort_by_key(|at| buckets[*at].excess != 1);
    for at in order {
        let hand = &mut buckets[at];
        if left > 0 && total * i128::from(hand.shard.weight) % weights != 0 {
            (hand.share, hand.excess, left) = (hand.share + 1, hand.excess - 1, left - 1);
        }
    }
    buckets
}

fn fullest_first(buckets: &[Bucket]) -> Vec<usize> {
    let mut order: Vec<usize> = (0..buckets.len()).collect();
    order.sort_by_key(|at| Reverse(buckets[*at].excess));
    order
}

fn neediest(buckets: &[Bucket]) -> Option<usize> {
    (0..buckets.len()).filter(|at| buckets[*at].shard.weight > 0).min_by_key(|at| buckets[*at].excess)
}

/// Distributes the excess of the shard at index `at`, starting with the shards that are furthest below their
/// share.
fn distribute_excess(buckets: &mut [Bucket], at: usize) {
    let mut giver = std::mem::take(&mut buckets[at]);
    for taker in fullest_first(buckets).into_iter().rev() {
        if giver.excess > 0 && buckets[taker].excess < 0 {
            fill(&mut giver, &mut buckets[taker]);
        }
    }
    while giver.shard.weight == 0
        && let Some(taker) = neediest(buckets)
        && let Some(slot) = giver.shard.slots.pop()
    {
        buckets[taker].take(&mut giver, slot);
    }
    buckets[at] = giver;
}

/// Moves slots from `giver` to `taker`, as far as possible without taking `giver` below its share or `taker`
/// above its share. Empty slots between two moved slots move too, which costs nothing and keeps the range
/// contiguous.
fn fill(giver: &mut Bucket, taker: &mut Bucket) {
    let (mut kept, mut empty, mut in_run) = (Vec::new(), Vec::new(), false);
    while let Some(slot @ (_, load)) = giver.shard.slots.pop() {
        if load == 0 {
            empty.push(slot);
            continue;
        }
        let fits = i128::from(load) <= giver.excess.min(-taker.excess);
        let place = if fits && in_run { &mut taker.shard.slots } else { &mut kept };
        place.append(&mut empty);
        match fits {
            true => taker.take(giver, slot),
            false => kept.push(slot),
        }
        in_run = fits;
    }
    giver.shard.slots = kept.into_iter().chain(empty).rev().collect();
}

/// Moves one slot to the shard that is furthest below its share. The slot's load must be less than the
/// difference between the two shards' `excess`, so that the move improves the balance. Returns `None` if
/// there is no such slot.
fn reassign_one(buckets: &mut [Bucket]) -> Option<()> {
    let taker = neediest(buckets)?;
    let (giver, at) = fullest_first(buckets).into_iter().find_map(|giver| {
        let helps = 1..buckets[giver].excess - buckets[taker].excess;
        let at = buckets[giver].shard.slots.iter().rposition(|(_, load)| helps.contains(&i128::from(*load)));
        Some((giver, at?))
    })?;
    let [giver, taker] = buckets.get_disjoint_mut([giver, taker]).ok()?;
    let slot = giver.shard.slots.remove(at);
    taker.take(giver, slot);
    Some(())
}

#[cfg(test)]
mod tests;
