//! A set of slots, stored as a bitmap.

use crate::slot::{SLOTS, Slot, SlotRange};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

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
        for run in runs {
            let (first, last) = (run.first.index(), run.last.index());
            for word in first / 64..=last / 64 {
                let (below, above) = (first.saturating_sub(word * 64), (word * 64 + 63).saturating_sub(last));
                set.0[word] |= (u64::MAX << below) & (u64::MAX >> above);
            }
        }
        set
    }

    #[must_use]
    pub fn all() -> Self {
        Self(Box::new([u64::MAX; WORDS]))
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self.0 == [0; WORDS]
    }

    #[must_use]
    pub fn is_subset(&self, other: &Self) -> bool {
        self.0.iter().zip(other.0.iter()).fold(0, |extra, (ours, theirs)| extra | ours & !theirs) == 0
    }

    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        Self(Box::new(std::array::from_fn(|word| self.0[word] & other.0[word])))
    }

    pub fn remove(&mut self, slot: Slot) {
        self.0[slot.index() / 64] &= !(1 << (slot.index() % 64));
    }

    /// Removes the slots of `other`.
    pub fn remove_all(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0.iter()).for_each(|(word, fewer)| *word &= !fewer);
    }

    /// Returns the slots as the fewest ranges, in ascending order.
    #[must_use]
    pub fn ranges(&self) -> Vec<SlotRange> {
        let word = |at: usize| self.0.get(at).copied().unwrap_or(0);
        let firsts =
            slots_in((0..WORDS).map(|at| word(at) & !(word(at) << 1 | word(at.wrapping_sub(1)) >> 63)));
        let lasts = slots_in((0..WORDS).map(|at| word(at) & !(word(at) >> 1 | word(at + 1) << 63)));
        firsts.zip(lasts).map(|(first, last)| SlotRange { first, last }).collect()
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
        slots_in(self.0.iter().copied())
    }
}

fn slots_in(words: impl Iterator<Item = u64>) -> impl Iterator<Item = Slot> {
    words.zip((0..SLOTS).step_by(64)).flat_map(|(mut word, first)| {
        std::iter::from_fn(move || {
            let bit = word.trailing_zeros() as u16;
            word &= word.checked_sub(1)?;
            Slot::new(first + bit)
        })
    })
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut set = Self::default();
        slots.into_iter().for_each(|slot| set.add(slot));
        set
    }
}

/// A set is encoded as the first and last number of each range.
impl Serialize for SlotSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.ranges().iter().map(|range| (range.first.number(), range.last.number())))
    }
}

impl<'de> Deserialize<'de> for SlotSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let range = |(first, last)| Some(SlotRange { first: Slot::new(first)?, last: Slot::new(last)? });
        let ranges: Option<Vec<_>> = Vec::deserialize(deserializer)?.into_iter().map(range).collect();
        ranges
            .map(|ranges| Self::of(&ranges))
            .ok_or_else(|| serde::de::Error::custom("a slot is out of range"))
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
        assert_eq!(set.ranges(), [range(0, 0), range(7, 7), range(62, 65), range(16383, 16383)]);
        let mut others = SlotSet::all();
        others.remove_all(&set);
        assert_eq!(others, SlotSet::of(&[range(1, 6), range(8, 61), range(66, 16382)]));
        assert!(
            others.intersection(&set).is_empty() && set.is_subset(&SlotSet::all()) && !set.is_subset(&others)
        );
    }
}
