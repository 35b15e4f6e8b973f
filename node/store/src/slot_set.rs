//! A set of slots, stored as a bitmap.

use capstan_base::slot::{SLOTS, Slot, SlotRange};

const WORDS: usize = SLOTS as usize / 64;

/// A set of hash slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotSet(Box<[u64; WORDS]>);

impl Default for SlotSet {
    fn default() -> Self {
        Self(Box::new([0; WORDS]))
    }
}

impl SlotSet {
    /// Returns the set of all slots in `runs`.
    #[must_use]
    pub fn of(runs: &[SlotRange]) -> Self {
        let mut set = Self::default();
        runs.iter().flat_map(SlotRange::slots).for_each(|slot| {
            set.add(slot);
        });
        set
    }

    /// Returns whether the set contains `slot`.
    #[inline]
    #[must_use]
    pub fn has(&self, slot: Slot) -> bool {
        self.0[slot.index() / 64] & (1 << (slot.index() % 64)) != 0
    }

    pub fn add(&mut self, slot: Slot) {
        self.0[slot.index() / 64] |= 1 << (slot.index() % 64);
    }

    /// Adds the slots of `other`.
    pub fn add_all(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0.iter()).for_each(|(word, more)| *word |= more);
    }

    /// Returns the number of slots in the set.
    pub fn count(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    /// Iterates over the slots in ascending order.
    pub fn slots(&self) -> impl Iterator<Item = Slot> + '_ {
        Slot::all().filter(|slot| self.has(*slot))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_set_contains_exactly_the_added_slots() {
        let range = |first, last| SlotRange {
            first: Slot::new(first).expect("a slot"),
            last: Slot::new(last).expect("a slot"),
        };
        let mut set = SlotSet::of(&[range(0, 0), range(62, 65), range(16383, 16383)]);
        set.add(range(7, 7).first);
        let numbers: Vec<u16> = set.slots().map(Slot::number).collect();
        assert_eq!(numbers, [0, 7, 62, 63, 64, 65, 16383]);
    }
}
