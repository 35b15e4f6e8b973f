//! Computes the slot moves that give each shard its share of the load. Pure.
//!
//! Shards above their share give slots to shards below it, starting from their highest slots so that ranges
//! stay contiguous. If all slots have the same load, the result is exact and uses the fewest moves. Otherwise
//! a slot may be too heavy to fit anywhere, and single slots are then reassigned for as long as that brings
//! two shards closer to their shares. A slot moves at most once, however often it is reassigned during the
//! computation.

use capstan_proto::slot::Slot;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of single-slot reassignments: four per slot. Each one improves the balance, so the loop
/// also ends without this limit.
const CHANGES_MAX: usize = 65_536;

/// A shard's weight and slots, as input to balancing.
#[derive(Debug, Clone, Default)]
pub(super) struct Holder {
    /// The shard's weight relative to the others. With 0 it must end up with no slots.
    pub(super) weight: u32,
    /// The shard's slots in ascending order, each with its load.
    pub(super) slots: Vec<(Slot, u64)>,
}

/// The slots to move, keyed by the `(from, to)` indexes of the shards in the input.
pub(super) type Moves = BTreeMap<(usize, usize), BTreeSet<Slot>>;

/// A shard's working state while slots are reassigned.
#[derive(Default)]
struct Hand {
    holder: Holder,
    share: i128,
    /// The load above `share`; negative if the shard is below its share.
    over: i128,
}

impl Hand {
    fn is_near(&self, percent: f64) -> bool {
        match self.holder.weight {
            0 => self.holder.slots.is_empty(),
            _ => self.over.abs() as f64 <= self.share as f64 * percent / 100.0,
        }
    }

    fn take(&mut self, from: &mut Self, (slot, load): (Slot, u64)) {
        from.over -= i128::from(load);
        self.over += i128::from(load);
        self.holder.slots.push((slot, load));
    }
}

/// Returns the moves that balance `shards`. There are none if every shard is within `percent` percent of its
/// share, or if all weights are 0.
pub(super) fn moves(holders: &[Holder], percent: f64) -> Moves {
    let mut hands = hands(holders);
    let near = |hands: &[Hand]| hands.iter().all(|hand| hand.is_near(percent));
    if near(&hands) {
        return Moves::new();
    }
    for giver in fullest_first(&hands) {
        give(&mut hands, giver);
    }
    for _ in 0..CHANGES_MAX {
        if near(&hands) || change_hands(&mut hands).is_none() {
            break;
        }
    }
    let (before, mut moves) = (places(holders.iter()), Moves::new());
    for ((slot, from), (_, to)) in before.into_iter().zip(places(hands.iter().map(|hand| &hand.holder))) {
        if from != to {
            moves.entry((from, to)).or_default().insert(slot);
        }
    }
    moves
}

fn places<'h>(holders: impl Iterator<Item = &'h Holder>) -> BTreeMap<Slot, usize> {
    holders
        .enumerate()
        .flat_map(|(at, holder)| holder.slots.iter().map(move |(slot, _)| (*slot, at)))
        .collect()
}

/// Computes each shard's share. Shares are rounded down, and the remainder goes to the fullest shards,
/// starting with those that then need no move at all.
fn hands(holders: &[Holder]) -> Vec<Hand> {
    let load = |holder: &Holder| holder.slots.iter().map(|(_, load)| i128::from(*load)).sum::<i128>();
    let total: i128 = holders.iter().map(load).sum();
    let weights = holders.iter().map(|holder| i128::from(holder.weight)).sum::<i128>().max(1);
    let hand = |holder: &Holder| {
        let share = total * i128::from(holder.weight) / weights;
        Hand { holder: holder.clone(), share, over: load(holder) - share }
    };
    let mut hands: Vec<Hand> = holders.iter().map(hand).collect();
    let mut left: i128 = hands.iter().map(|hand| hand.over).sum();
    let mut order = fullest_first(&hands);
    order.sort_by_key(|at| hands[*at].over != 1);
    for at in order {
        let hand = &mut hands[at];
        if left > 0 && total * i128::from(hand.holder.weight) % weights != 0 {
            (hand.share, hand.over, left) = (hand.share + 1, hand.over - 1, left - 1);
        }
    }
    hands
}

fn fullest_first(hands: &[Hand]) -> Vec<usize> {
    let mut order: Vec<usize> = (0..hands.len()).collect();
    order.sort_by_key(|at| Reverse(hands[*at].over));
    order
}

fn neediest(hands: &[Hand]) -> Option<usize> {
    (0..hands.len()).filter(|at| hands[*at].holder.weight > 0).min_by_key(|at| hands[*at].over)
}

/// Distributes the excess of the shard at index `at`, starting with the shards that are furthest below their
/// share.
fn give(hands: &mut [Hand], at: usize) {
    let mut giver = std::mem::take(&mut hands[at]);
    for taker in fullest_first(hands).into_iter().rev() {
        if giver.over > 0 && hands[taker].over < 0 {
            fill(&mut giver, &mut hands[taker]);
        }
    }
    while giver.holder.weight == 0
        && let Some(taker) = neediest(hands)
        && let Some(slot) = giver.holder.slots.pop()
    {
        hands[taker].take(&mut giver, slot);
    }
    hands[at] = giver;
}

/// Moves to `taker` the slots that fit both its deficit and the excess of `giver`. Empty slots between two
/// moved slots move too, which costs nothing and keeps the range contiguous.
fn fill(giver: &mut Hand, taker: &mut Hand) {
    let (mut kept, mut empty, mut in_run) = (Vec::new(), Vec::new(), false);
    while let Some(slot @ (_, load)) = giver.holder.slots.pop() {
        if load == 0 {
            empty.push(slot);
            continue;
        }
        let fits = i128::from(load) <= giver.over.min(-taker.over);
        let place = if fits && in_run { &mut taker.holder.slots } else { &mut kept };
        place.append(&mut empty);
        match fits {
            true => taker.take(giver, slot),
            false => kept.push(slot),
        }
        in_run = fits;
    }
    giver.holder.slots = kept.into_iter().chain(empty).rev().collect();
}

/// Gives the shard that is furthest below its share one slot whose load is less than the difference in excess
/// between the two shards. Returns `None` if there is no such slot.
fn change_hands(hands: &mut [Hand]) -> Option<()> {
    let taker = neediest(hands)?;
    let (giver, at) = fullest_first(hands).into_iter().find_map(|giver| {
        let helps = 1..hands[giver].over - hands[taker].over;
        let at = hands[giver].holder.slots.iter().rposition(|(_, load)| helps.contains(&i128::from(*load)));
        Some((giver, at?))
    })?;
    let [giver, taker] = hands.get_disjoint_mut([giver, taker]).ok()?;
    let slot = giver.holder.slots.remove(at);
    taker.take(giver, slot);
    Some(())
}

#[cfg(test)]
mod tests;
