//! Remembers which records are in the sets of slots that searches have asked for.
//!
//! During a migration an index has keys that searches must not see. Finding them reads every record, so the result is
//! kept, and each write updates it.

use super::record::Record;
use super::{Id, Index, Slot};
use crate::Error;
use crate::deadline::Deadline;
use capstan_base::slot_set::SlotSet;
use parking_lot::Mutex;
use roaring::RoaringBitmap;
use std::sync::Arc;

/// A search asks for the slots that the node owns, and separately for open ones.
const SUBSETS_MAX: usize = 4;

/// The records of some slots.
#[derive(Debug, Clone)]
pub(super) struct Subset {
    slots: SlotSet,
    pub(super) ids: RoaringBitmap,
    /// The sum of the records' text lengths.
    pub(super) text_length: u64,
}

/// The most recently used comes first.
#[derive(Debug, Default)]
pub(super) struct Subsets(Mutex<Vec<Arc<Subset>>>);

impl Subsets {
    /// Records that `id` has changed from `old` to `new`, or was removed.
    pub(super) fn update(&mut self, id: Id, old: &Record, new: Option<&Record>) {
        for subset in self.0.get_mut().iter_mut().filter(|subset| subset.slots.has(new.unwrap_or(old).slot)) {
            let subset = Arc::make_mut(subset);
            subset.text_length -= u64::from(old.text_length);
            if let Some(new) = new {
                subset.text_length += u64::from(new.text_length);
                subset.ids.insert(id);
            } else {
                subset.ids.remove(id);
            }
        }
    }

    fn find(&self, slots: &SlotSet) -> Option<Arc<Subset>> {
        let mut subsets = self.0.lock();
        let position = subsets.iter().position(|subset| subset.slots == *slots)?;
        subsets[..=position].rotate_right(1);
        subsets.first().cloned()
    }
}

impl Index {
    /// Returns the records in `slots`, or `None` if that is all of them.
    pub(super) fn subset(
        &self,
        slots: &SlotSet,
        deadline: &mut Deadline<'_>,
    ) -> Result<Option<Arc<Subset>>, Error> {
        if self.slots.is_subset(slots) {
            return Ok(None);
        }
        if let Some(subset) = self.subsets.find(slots) {
            return Ok(Some(subset));
        }
        deadline.count_steps(self.records.len())?;
        let mut text_length = 0;
        let ids = self.records.ids().iter().filter(|id| slots.has(self.records[*id].slot));
        let ids = ids.inspect(|id| text_length += u64::from(self.records[*id].text_length)).collect();
        let subset = Arc::new(Subset { slots: slots.clone(), ids, text_length });
        let mut subsets = self.subsets.0.lock();
        subsets.retain(|other| other.slots != *slots);
        subsets.insert(0, Arc::clone(&subset));
        subsets.truncate(SUBSETS_MAX);
        Ok(Some(subset))
    }

    /// Returns the slots that have keys, with their number.
    pub fn key_counts(&self) -> impl Iterator<Item = (Slot, u64)> {
        self.keys_by_slot.iter().filter(|(_, keys)| **keys > 0).map(|(slot, keys)| (*slot, u64::from(*keys)))
    }

    /// Returns the number of keys in `slots`.
    pub fn key_count_in(&self, slots: &SlotSet) -> u64 {
        self.keys_by_slot.iter().filter(|(slot, _)| slots.has(**slot)).map(|(_, keys)| u64::from(*keys)).sum()
    }
}
