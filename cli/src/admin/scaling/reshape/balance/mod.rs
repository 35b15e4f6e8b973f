//! Which slots go where, so that each holder has its share of a load. Pure.
//!
//! Who has too much gives to who has too little, from the end of what it has, so that slots stay in runs. Where all slots weigh
//! the same, that is exact and no plan moves fewer. Where they do not, a slot may be too heavy to fit anywhere: then single slots
//! change hands for as long as that brings two holders nearer to their shares. However often a slot changes hands in here, it
//! moves once.

use capstan_proto::slot::Slot;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Each change of hands makes it better, so they end by themselves; this many are four for each slot.
const CHANGES_MAX: usize = 65_536;

/// A shard, as far as this concerns it.
#[derive(Debug, Clone, Default)]
pub(super) struct Holder {
    /// Its share, beside the weights of the others. 0: it is to have no slot at all.
    pub(super) weight: u32,
    /// In order, each with its load.
    pub(super) slots: Vec<(Slot, u64)>,
}

/// The slots that go from one holder to another, by their places in the list.
pub(super) type Moves = BTreeMap<(usize, usize), BTreeSet<Slot>>;

/// A holder while slots change hands.
#[derive(Default)]
struct Hand {
    holder: Holder,
    share: i128,
    /// What it has beyond its share; below 0 what it lacks.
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

/// Nothing if everybody is within so many percent of its share, or if nobody has a weight.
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

/// Shares are whole numbers: what is left over when they are rounded down stays with those who have it, and first
/// with those who then need no move at all.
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

/// One gives what it has too much, to those first who lack most.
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

/// Hands over what fits. Empty slots go along where they lie between two that go: that costs nothing, and keeps a run whole.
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

/// Who lacks most gets one slot that is lighter than what lies between it and the slot's holder. Nothing if there is none.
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
