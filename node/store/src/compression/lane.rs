//! Compresses and expands the entries of one lane.
//!
//! An edit often follows another of the same key, as when a replica applies the fields of one HSET. So the lane keeps
//! its latest edited entries expanded, and compresses each when it has been displaced or a converter comes by.

use super::Compression;
use super::sample::{VALUE_BYTES_MAX, VALUE_BYTES_MIN, compressible_value};
use crate::effect::places::{Footprint, KeyLocation};
use crate::lane::{Access, Lane};
use crate::raw::{Entry, Expanded, StoredEntry};
use capstan_base::slot::Slot;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The number of edited entries that a lane keeps expanded.
const EDITED_KEYS: usize = 2;
/// While memory is plentiful, a longer edited value is left to the converter, so that edits of many long values in turn
/// stay quick.
const RECOMPRESSED_BYTES_MAX: usize = 4 << 10;
/// Otherwise, the expanded values of all lanes take at most this fraction of the node's capacity. A value that is too long
/// for that is compressed when its lane is released.
const EDITED_CAPACITY_DIVISOR: usize = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct EditedKey {
    slot: Slot,
    db: u8,
    hash: u64,
}

/// A lane's part of the state of compression.
#[derive(Debug)]
pub(crate) struct LaneCompression {
    pub(crate) shared: Arc<Compression>,
    /// The newest comes first.
    edited: [Option<EditedKey>; EDITED_KEYS],
    /// Whether a value has been edited since the lane was locked.
    has_new_edit: bool,
    /// The values since the last one that was sampled.
    unsampled_values: usize,
    /// The expanded copy of the compressed entry that was read last.
    pub(crate) read_buffer: Option<Entry>,
}

impl LaneCompression {
    pub(crate) const fn new(shared: Arc<Compression>) -> Self {
        Self {
            shared,
            edited: [None; EDITED_KEYS],
            has_new_edit: false,
            unsampled_values: 0,
            read_buffer: None,
        }
    }

    /// Returns `entry` in the form in which it is stored.
    #[inline]
    pub(crate) fn for_storage(&mut self, entry: Entry) -> StoredEntry {
        let compressed = if self.shared.is_on() { self.sample_and_compress(&entry) } else { None };
        compressed.unwrap_or_else(|| entry.into())
    }

    #[inline(never)]
    fn sample_and_compress(&mut self, entry: &Entry) -> Option<StoredEntry> {
        let value = compressible_value(entry)?;
        self.sample(value);
        self.shared.compress(entry, value)
    }

    pub(super) fn sample(&mut self, value: &[u8]) {
        self.unsampled_values += 1;
        if self.unsampled_values >= self.shared.sampling_interval.load(Relaxed) {
            self.unsampled_values = 0;
            self.shared.add_to_sample(value);
        }
    }
}

impl Lane {
    /// Returns the entry in `bucket` with a value that can be read. The stored entry stays as it is.
    #[inline(always)]
    pub(crate) fn read_bucket(&mut self, slot: Slot, bucket: usize) -> Option<&Entry> {
        let stored = self.slots[slot.index() >> self.shift].entries.get_bucket(bucket)?;
        Some(stored.expanded_in(&mut self.compression.read_buffer))
    }

    /// Returns the entry in `bucket` for a change of its value, after expanding it in place. The caller must end with
    /// [`Self::note_edited`].
    #[inline(always)]
    pub(crate) fn expand_bucket(&mut self, slot: Slot, bucket: usize) -> Option<&mut Entry> {
        if self.slot(slot).entries.get_bucket(bucket)?.is_compressed() {
            self.expand_compressed(slot, bucket);
        }
        self.slot_mut(slot).entries.get_bucket_mut(bucket)?.plain_mut()
    }

    #[inline(never)]
    pub(super) fn expand_compressed(&mut self, slot: Slot, bucket: usize) {
        if let Some(Expanded::Copy(entry)) =
            self.slot(slot).entries.get_bucket(bucket).map(StoredEntry::expanded)
        {
            self.change_form(slot, bucket, entry.into());
        }
    }

    /// Replaces the entry in `bucket` by `form`, which is the same entry with another compression.
    pub(super) fn change_form(&mut self, slot: Slot, bucket: usize, form: StoredEntry) {
        let (table, new_bytes) = (self.slot_mut(slot), form.allocated());
        let Some(stored) = table.entries.get_bucket_mut(bucket) else { return };
        let old = Footprint::of(&std::mem::replace(stored, form));
        table.bytes = table.bytes + new_bytes - old.bytes;
        if old.is_protected {
            self.recount_protected(slot, old, Footprint { bytes: new_bytes, ..old });
        }
        self.account(slot, new_bytes as i64 - old.bytes as i64);
    }

    /// Records that the value at `location` was edited in place. This may compress another entry.
    #[inline(always)]
    pub(crate) fn note_edited(&mut self, location: KeyLocation<'_>) {
        if self.compression.shared.is_on() {
            self.remember_edited(EditedKey { slot: location.slot, db: location.db, hash: location.hash });
        }
    }

    #[inline(never)]
    fn remember_edited(&mut self, key: EditedKey) {
        self.compression.has_new_edit = true;
        let edited = &mut self.compression.edited;
        let place = edited.iter().position(|other| *other == Some(key)).unwrap_or(EDITED_KEYS - 1);
        edited[..=place].rotate_right(1);
        if let Some(displaced) = edited[0].replace(key).filter(|displaced| *displaced != key) {
            // No converter comes to the slots of a shadow.
            let may_defer = self.slot(displaced.slot).access() != Access::Unassigned
                && self.compression.shared.has_plenty_of_memory();
            let bytes_max = if may_defer { RECOMPRESSED_BYTES_MAX } else { VALUE_BYTES_MAX };
            self.compress_edited_key(displaced, 0..=bytes_max);
        }
    }

    /// Compresses the edited values that would take too much of a small node. Call this before the lane is released.
    #[inline(always)]
    pub(crate) fn end_edits(&mut self) {
        if self.compression.has_new_edit {
            self.compress_long_edited();
        }
    }

    #[inline(never)]
    fn compress_long_edited(&mut self) {
        self.compression.has_new_edit = false;
        let shared = &self.compression.shared;
        let bytes_min =
            (shared.capacity_bytes.load(Relaxed) / EDITED_CAPACITY_DIVISOR / EDITED_KEYS) >> self.shift;
        if bytes_min <= VALUE_BYTES_MAX && !shared.has_plenty_of_memory() {
            for key in self.compression.edited.into_iter().flatten() {
                self.compress_edited_key(key, bytes_min..=VALUE_BYTES_MAX);
            }
        }
    }

    /// Compresses the entries that were left expanded for further edits, and frees the copy of the last read.
    pub fn compress_edited(&mut self) {
        self.compression.read_buffer = None;
        for key in std::mem::take(&mut self.compression.edited).into_iter().flatten() {
            self.compress_edited_key(key, 0..=VALUE_BYTES_MAX);
        }
    }

    /// Compresses the value of `key` if its length is within `lengths`, and leaves a longer one to the converter.
    fn compress_edited_key(&mut self, key: EditedKey, lengths: RangeInclusive<usize>) {
        let entries = &self.slots[key.slot.index() >> self.shift].entries;
        let is_key = |entry: &StoredEntry| entry.db() == key.db && self.hasher.hash(entry.key()) == key.hash;
        let Some(bucket) = entries.find_bucket_index(key.hash, is_key) else { return };
        let Some(entry) = entries.get_bucket(bucket).and_then(StoredEntry::plain) else { return };
        let (len, shared) = (entry.inline_len(), &self.compression.shared);
        if !shared.is_on() || !(VALUE_BYTES_MIN.max(*lengths.start())..=VALUE_BYTES_MAX).contains(&len) {
            return;
        }
        if len > *lengths.end() {
            shared.wants_another_walk.store(true, Relaxed);
        } else if let Some(compressed) = self.compression.sample_and_compress(entry) {
            self.change_form(key.slot, bucket, compressed);
        }
    }
}
