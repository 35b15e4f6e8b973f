//! CLIENT TRACKING's table of one lane: which clients may have cached which keys.
//!
//! A read adds its keys and an effect removes its key, both under the lane lock, so no change can slip
//! between a read and its registration. As in Redis the table ignores the database: a client's cache does
//! too.

use crate::hash::Hasher;
use crate::observe::{Audience, Observers, TrackerId};
use capstan_base::slot::Slot;
use capstan_node_resp::key::Key;
use hashbrown::HashTable;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The changed keys that a lane has collected for clients in broadcast mode are sent when it is unlocked, or
/// as soon as there are this many.
const BROADCAST_KEYS_MAX: usize = 1024;
/// The changed keys that a lane has collected are broadcast early if their lengths add up to this many bytes.
const BROADCAST_BYTES_MAX: usize = 64 * 1024;
/// The number of buckets that one call of `Tracked::sweep` visits.
const BUCKETS_PER_STEP: usize = 1024;

#[derive(Debug)]
struct Item {
    key: Box<[u8]>,
    /// `None` if the name was read in several slots, as in a pinned database and in database 0.
    slot: Option<Slot>,
    readers: Readers,
}

/// The clients that have read a key, in ascending order. A single one needs no allocation.
#[derive(Debug)]
enum Readers {
    One(TrackerId),
    Many(Vec<TrackerId>),
}

impl Readers {
    fn as_slice(&self) -> &[TrackerId] {
        match self {
            Self::One(reader) => std::slice::from_ref(reader),
            Self::Many(readers) => readers,
        }
    }

    /// Adds `reader`, and returns whether it is new.
    fn add(&mut self, reader: TrackerId) -> bool {
        let Err(at) = self.as_slice().binary_search(&reader) else { return false };
        match self {
            Self::One(other) => *self = Self::Many(vec![reader.min(*other), reader.max(*other)]),
            Self::Many(readers) => readers.insert(at, reader),
        }
        true
    }

    /// Removes the readers for which `keep` is false, and returns how many were removed.
    fn retain(&mut self, keep: impl Fn(TrackerId) -> bool) -> usize {
        let before = self.as_slice().len();
        match self {
            Self::One(reader) if keep(*reader) => {}
            Self::One(_) => *self = Self::Many(Vec::new()),
            Self::Many(readers) => readers.retain(|reader| keep(*reader)),
        }
        before - self.as_slice().len()
    }
}

/// The progress of `Tracked::sweep`, which removes clients that have stopped tracking from one lane's table.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sweep {
    bucket: usize,
    layout: u32,
}

/// The tracked keys of one lane.
#[derive(Debug)]
pub struct Tracked {
    pub(crate) observers: Arc<Observers>,
    /// The tracking client to which the changes are attributed.
    pub(crate) writer: Option<TrackerId>,
    hasher: Hasher,
    table: HashTable<Item>,
    /// The number of readers, summed over all keys.
    items: usize,
    /// Incremented whenever items may have moved to other buckets.
    layout: u32,
    /// A counter that each eviction scrambles to choose the bucket at which it starts looking for a key.
    hand: usize,
    /// The concatenated keys that are waiting to be broadcast.
    changed: Vec<u8>,
    /// For each key in `changed`, its end offset and the client that wrote it.
    ends: Vec<(usize, Option<TrackerId>)>,
}

impl Tracked {
    pub(crate) fn new(observers: Arc<Observers>, hasher: Hasher) -> Self {
        let (table, changed, ends) = (HashTable::new(), Vec::new(), Vec::new());
        Self { observers, hasher, table, items: 0, layout: 0, hand: 0, writer: None, changed, ends }
    }

    /// Returns the number of tracked keys in this lane.
    #[must_use]
    pub fn len(&self) -> usize {
        self.table.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Records that `reader` has read `key`. If that takes the node above `max_keys` tracked keys (0 for no
    /// limit), invalidates another key of this lane.
    pub fn remember(&mut self, key: Key<'_>, reader: TrackerId, max_keys: u64) {
        if let Some(item) = self.table.find_mut(key.hash, |item| *item.key == *key.bytes) {
            item.slot = item.slot.filter(|slot| *slot == key.slot);
            if item.readers.add(reader) {
                self.count_in(0);
            }
            return;
        }
        if max_keys > 0 && self.observers.tracked_keys() >= max_keys {
            self.evict();
        }
        if self.table.len() == self.table.capacity() {
            self.layout = self.layout.wrapping_add(1);
        }
        let item = Item { key: key.bytes.into(), slot: Some(key.slot), readers: Readers::One(reader) };
        self.table.insert_unique(key.hash, item, |item| self.hasher.hash(&item.key));
        self.count_in(1);
    }

    /// Invalidates one key to make room. Returns `false` if the table is empty.
    pub fn evict(&mut self) -> bool {
        let buckets = self.table.num_buckets();
        // Scatter the start: evicting from consecutive buckets would leave one part of the table empty and
        // crowd the rest.
        let start = self.hand.wrapping_mul(0x9e37_79b9) % buckets.max(1);
        self.hand = self.hand.wrapping_add(1);
        let found = (start..buckets).chain(0..start).find(|at| self.table.get_bucket(*at).is_some());
        let Some(Ok(entry)) = found.map(|at| self.table.get_bucket_entry(at)) else { return false };
        let (item, _) = entry.remove();
        self.invalidate(&item, None);
        self.shrink();
        true
    }

    /// Runs one step of a sweep, which removes clients that have stopped tracking. Returns whether the sweep
    /// has covered the table.
    pub fn sweep(&mut self, sweep: &mut Sweep, is_tracking: impl Fn(TrackerId) -> bool) -> bool {
        if sweep.layout != self.layout {
            *sweep = Sweep { bucket: 0, layout: self.layout };
        }
        let buckets = self.table.num_buckets();
        let end = buckets.min(sweep.bucket + BUCKETS_PER_STEP);
        let (mut keys, mut items) = (0, 0);
        for at in sweep.bucket..end {
            let Ok(mut entry) = self.table.get_bucket_entry(at) else { continue };
            items += entry.get_mut().readers.retain(&is_tracking);
            if entry.get().readers.as_slice().is_empty() {
                entry.remove();
                keys += 1;
            }
        }
        self.count_out(keys, items);
        sweep.bucket = end;
        if end == buckets {
            self.shrink();
        }
        end == buckets
    }

    /// Invalidates `key`, which has changed, and queues it for broadcast if any client needs that.
    pub(crate) fn touch(&mut self, key: &[u8]) {
        if !self.table.is_empty()
            && let Ok(entry) = self.table.find_entry(self.hasher.hash(key), |item| *item.key == *key)
        {
            let (item, _) = entry.remove();
            self.invalidate(&item, self.writer);
            self.shrink();
        }
        if self.observers.broadcasts() {
            self.changed.extend_from_slice(key);
            self.ends.push((self.changed.len(), self.writer));
            if self.ends.len() >= BROADCAST_KEYS_MAX || self.changed.len() >= BROADCAST_BYTES_MAX {
                self.broadcast();
            }
        }
    }

    /// Broadcasts the queued keys. Called just before the lane is released.
    #[inline]
    pub(crate) fn release(&mut self) {
        if !self.ends.is_empty() {
            self.broadcast();
        }
    }

    #[cold]
    fn broadcast(&mut self) {
        let mut start = 0;
        let key = |(end, writer)| (&self.changed[std::mem::replace(&mut start, end)..end], writer);
        let mut keys: Vec<_> = self.ends.drain(..).map(key).collect();
        keys.sort_unstable();
        // Merge duplicates. If two clients wrote a key, record no writer, so that both get the invalidation
        // even with NOLOOP.
        keys.dedup_by(|next, kept| {
            if next.0 == kept.0 && next.1 != kept.1 {
                kept.1 = None;
            }
            next.0 == kept.0
        });
        self.observers.with_listener(|listener| listener.broadcast(&keys));
        self.changed.clear();
        self.changed.shrink_to(BROADCAST_BYTES_MAX);
    }

    /// Invalidates all keys of the slots that `is_affected` selects.
    pub(crate) fn invalidate_slots(&mut self, is_affected: impl Fn(Slot) -> bool) {
        let gone: Vec<Item> = self.table.extract_if(|item| item.slot.is_none_or(&is_affected)).collect();
        gone.iter().for_each(|item| self.invalidate(item, None));
        self.shrink();
        if self.observers.broadcasts() {
            self.observers.with_listener(|listener| listener.invalidate_all(Audience::Broadcast));
        }
    }

    /// Removes all keys. The caller must notify the clients.
    pub(crate) fn clear(&mut self) {
        self.count_out(self.table.len(), self.items);
        self.table = HashTable::new();
        self.layout = self.layout.wrapping_add(1);
    }

    /// Sends invalidations to the readers of an item that was removed from the table.
    fn invalidate(&mut self, item: &Item, writer: Option<TrackerId>) {
        let readers = item.readers.as_slice();
        self.count_out(1, readers.len());
        self.observers.with_listener(|listener| listener.invalidate(&item.key, readers, writer));
    }

    /// Shrinks the table if it is mostly empty.
    fn shrink(&mut self) {
        if self.table.num_buckets() > 64 && self.table.len() < self.table.num_buckets() / 16 {
            self.table.shrink_to(self.table.len() * 2, |item| self.hasher.hash(&item.key));
            self.layout = self.layout.wrapping_add(1);
        }
    }

    /// Adds one reader and `keys` keys to the counters.
    fn count_in(&mut self, keys: u64) {
        self.items += 1;
        self.observers.totals.keys.fetch_add(keys, Relaxed);
        self.observers.totals.items.fetch_add(1, Relaxed);
    }

    fn count_out(&mut self, keys: usize, items: usize) {
        self.items -= items;
        self.observers.totals.keys.fetch_sub(keys as u64, Relaxed);
        self.observers.totals.items.fetch_sub(items as u64, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::num::NonZeroU64;

    #[test]
    fn a_sweep_misses_no_departed_reader_while_the_table_grows() {
        let (observers, hasher) = (Arc::<Observers>::default(), Hasher::seeded(1));
        let mut tracked = Tracked::new(observers.clone(), hasher.clone());
        let [gone, staying] = [0, 1].map(|n| TrackerId(NonZeroU64::MIN.saturating_add(n)));
        let read = |tracked: &mut Tracked, keys: std::ops::Range<u32>, reader| {
            for bytes in keys.map(u32::to_le_bytes) {
                let key = Key { bytes: &bytes, slot: Slot::of_key(&bytes), hash: hasher.hash(&bytes) };
                tracked.remember(key, reader, 0);
            }
        };
        read(&mut tracked, 0..3000, gone);
        read(&mut tracked, 2000..3000, staying);
        let mut sweep = Sweep::default();
        assert!(!tracked.sweep(&mut sweep, |reader| reader == staying));
        read(&mut tracked, 3000..9000, staying);
        while !tracked.sweep(&mut sweep, |reader| reader == staying) {}
        assert_eq!((tracked.len(), observers.tracked_keys(), observers.tracked_items()), (7000, 7000, 7000));
    }

    #[test]
    fn name_that_was_read_in_two_slots_is_invalidated_with_either() {
        let (slots, hasher) = ([Slot::of_key(b"a"), Slot::home_of(1).unwrap()], Hasher::seeded(1));
        for leaving in slots {
            let mut tracked = Tracked::new(Arc::default(), hasher.clone());
            for slot in slots {
                tracked.remember(
                    Key { bytes: b"a", slot, hash: hasher.hash(b"a") },
                    TrackerId(NonZeroU64::MIN),
                    0,
                );
            }
            tracked.invalidate_slots(|slot| slot == leaving);
            assert_eq!(tracked.len(), 0);
        }
    }
}
