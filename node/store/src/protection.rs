//! Protected keys, which BLESS has marked and eviction spares. The mark is a bit in an entry's header.
//!
//! Each slot counts its protected keys, so that eviction notices when no other key is left. A lane allocates those
//! counts with its first protected key.

use crate::effect::places::Footprint;
use crate::{Change, Data, Lane, Lanes};
use capstan_base::slot::Slot;
use capstan_node_resp::key::Key;

/// The numbers of protected keys in a slot, and their size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProtectedCount {
    pub keys: u32,
    /// The part of `keys` that has an expiry.
    pub expiring: u32,
    pub bytes: u64,
}

/// The counts of one lane.
#[derive(Debug, Default)]
pub(crate) struct ProtectedCounts {
    /// In the order of [`Lane::slots`].
    slots: Box<[ProtectedCount]>,
    keys: u64,
    bytes: u64,
}

impl Lane {
    #[inline]
    #[must_use]
    pub fn protected_count(&self, slot: Slot) -> ProtectedCount {
        self.protected.slots.get(self.index_of(slot)).copied().unwrap_or_default()
    }

    /// Updates the counts for an entry in `slot` that has changed from `old` to `new`.
    #[inline(never)]
    pub(crate) fn recount_protected(&mut self, slot: Slot, old: Footprint, new: Footprint) {
        if self.protected.slots.is_empty() {
            self.protected.slots = vec![ProtectedCount::default(); self.slots.len()].into();
            self.memory.note_protected();
        }
        let is_expiring = |entry: Footprint| entry.is_protected && entry.expires.is_some();
        let bytes_of = |entry: Footprint| if entry.is_protected { entry.bytes as u64 } else { 0 };
        let ProtectedCount { keys, expiring, bytes } = self.protected_count(slot);
        let count = ProtectedCount {
            keys: keys + u32::from(new.is_protected) - u32::from(old.is_protected),
            expiring: expiring + u32::from(is_expiring(new)) - u32::from(is_expiring(old)),
            bytes: bytes + bytes_of(new) - bytes_of(old),
        };
        self.set_protected_count(self.index_of(slot), count);
    }

    /// Resets the count of the slot at `index`, whose keys have all been removed.
    pub(crate) fn clear_protected(&mut self, index: usize) {
        self.set_protected_count(index, ProtectedCount::default());
    }

    fn set_protected_count(&mut self, index: usize, count: ProtectedCount) {
        if let Some(stored) = self.protected.slots.get_mut(index) {
            let old = std::mem::replace(stored, count);
            self.protected.keys = self.protected.keys + u64::from(count.keys) - u64::from(old.keys);
            self.protected.bytes = self.protected.bytes + count.bytes - old.bytes;
            self.publish_protected();
        }
    }

    pub(crate) fn publish_protected(&self) {
        self.counters().protected_keys.set(self.protected.keys);
        self.counters().protected_bytes.set(self.protected.bytes);
    }
}

impl Lanes {
    /// Returns the number of protected keys in all databases.
    #[must_use]
    pub fn protected_keys(&self) -> u64 {
        self.counters().map(|counters| counters.protected_keys.get()).sum()
    }

    /// Returns the bytes of protected keys, which no eviction can free.
    #[must_use]
    pub fn protected_bytes(&self) -> usize {
        // Reading the counters of all lanes is too slow for every write.
        if !self.has_had_protected_keys() {
            return 0;
        }
        self.counters().map(|counters| counters.protected_bytes.get() as usize).sum()
    }
}

impl Data<'_> {
    /// Protects `key` from eviction, or ends that. Returns whether that has changed it, or `None` if it is missing.
    pub fn set_protected(&mut self, key: Key<'_>, is_protected: bool) -> Option<bool> {
        let changes = self.peek(key)?.is_protected() != is_protected;
        if changes {
            self.apply(key, Change::protect(is_protected));
        }
        Some(changes)
    }
}
