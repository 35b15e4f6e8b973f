//! A consumer group: how far it has read, its consumers, and the entries that await an acknowledgement.

use super::{Id, RawId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// Estimates of what the B-trees take for one item, with their unused places.
const CONSUMER_BYTES: usize = 320;
const PENDING_BYTES: usize = 112;
const INDEXED_BYTES: usize = 44;
/// The first leaves of a group's trees.
const GROUP_BYTES: usize = 1024;

/// How far a group has read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// The highest ID that it was given.
    pub last: Id,
    /// How many entries the stream ever had up to that ID, if that is known.
    pub read: Option<u64>,
}

/// When a consumer was last heard of, in milliseconds since 1970.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Activity {
    /// Its last attempt to read or claim.
    pub seen: u64,
    /// Its last attempt that got an entry.
    pub active: Option<u64>,
}

/// The delivery of a pending entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Delivery {
    /// When it was last delivered. For an entry without an owner: its rank among those, in the order of their release.
    pub time: u64,
    /// How often it was delivered.
    pub count: u64,
}

/// An entry that was delivered and not acknowledged.
#[derive(Debug, Clone)]
pub struct Pending {
    owner: Option<Arc<[u8]>>,
    /// When and how often.
    pub delivery: Delivery,
}

impl Pending {
    /// Its consumer, unless XNACK has released it.
    #[must_use]
    pub fn owner(&self) -> Option<&[u8]> {
        self.owner.as_deref()
    }

    /// When it was last delivered; 0 if it was released.
    #[must_use]
    pub const fn delivered(&self) -> u64 {
        if self.owner.is_some() { self.delivery.time } else { 0 }
    }
}

/// A member of a group.
#[derive(Debug, Clone)]
pub struct Consumer {
    name: Arc<[u8]>,
    /// When it was last heard of.
    pub activity: Activity,
    /// The IDs of the pending entries that it owns.
    pub pending: BTreeSet<Id>,
}

/// A consumer group.
#[derive(Debug, Clone, Default)]
pub struct Group {
    /// How far it has read.
    pub progress: Progress,
    consumers: BTreeMap<Arc<[u8]>, Consumer>,
    pending: BTreeMap<Id, Pending>,
    /// The pending entries without an owner, by rank.
    released: BTreeSet<(u64, Id)>,
    /// The others by delivery time. Only a group that is read with CLAIM pays for this index.
    by_time: Option<BTreeSet<(u64, Id)>>,
    consumer_bytes: usize,
}

impl Group {
    /// Its pending entries.
    #[must_use]
    pub const fn pending(&self) -> &BTreeMap<Id, Pending> {
        &self.pending
    }

    /// One of its consumers.
    #[must_use]
    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        self.consumers.get(name)
    }

    /// Its consumers in the order of their names.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = (&[u8], &Consumer)> + Clone {
        self.consumers.iter().map(|(name, consumer)| (&**name, consumer))
    }

    pub(super) fn consumers_from(&self, name: &[u8]) -> impl Iterator<Item = (&[u8], &Consumer)> + use<'_> {
        let rest = self.consumers.range::<[u8], _>((Bound::Included(name), Bound::Unbounded));
        rest.map(|(name, consumer)| (&**name, consumer))
    }

    /// The pending entries without an owner, in the order of their release.
    pub fn released(&self) -> impl ExactSizeIterator<Item = Id> {
        self.released.iter().map(|(_, id)| *id)
    }

    /// The rank of the next entry that is released.
    #[must_use]
    pub fn next_rank(&self) -> u64 {
        self.released.last().map_or(0, |(rank, _)| rank.saturating_add(1))
    }

    /// The pending entries with their delivery times, longest idle first. Needs [`super::Change::IndexByTime`].
    pub fn longest_idle(&self) -> impl Iterator<Item = (u64, Id)> {
        self.released().map(|id| (0, id)).chain(self.by_time.iter().flatten().copied())
    }

    pub(super) fn memory(&self) -> usize {
        let indexed = self.by_time.as_ref().map_or(0, BTreeSet::len);
        GROUP_BYTES + self.consumer_bytes + self.pending.len() * PENDING_BYTES + indexed * INDEXED_BYTES
    }

    pub(super) fn index_by_time(&mut self) {
        let owned = self.pending.iter().filter(|(_, pending)| pending.owner.is_some());
        self.by_time.get_or_insert_with(|| owned.map(|(id, pending)| (pending.delivery.time, *id)).collect());
    }

    /// Says whether that changed anything.
    pub(super) fn set_consumer(&mut self, name: &[u8], activity: Activity) -> bool {
        if let Some(consumer) = self.consumers.get_mut(name) {
            return std::mem::replace(&mut consumer.activity, activity) != activity;
        }
        self.consumer_bytes += CONSUMER_BYTES + name.len();
        let name: Arc<[u8]> = name.into();
        self.consumers.insert(Arc::clone(&name), Consumer { name, activity, pending: BTreeSet::new() });
        true
    }

    /// Removes a consumer with its pending entries.
    pub(super) fn remove_consumer(&mut self, name: &[u8]) -> bool {
        let Some(consumer) = self.consumers.remove(name) else { return false };
        self.consumer_bytes -= CONSUMER_BYTES + name.len();
        for id in consumer.pending {
            self.acknowledge(id);
        }
        true
    }

    /// Makes entries pending, whoever owned them before.
    pub(super) fn deliver(&mut self, owner: Option<&[u8]>, ids: &[RawId], delivery: Delivery) {
        // Only in a copy under way, whose later parts state the consumer.
        if let Some(name) = owner.filter(|name| !self.consumers.contains_key(*name)) {
            self.set_consumer(name, Activity::default());
        }
        let shared = owner.and_then(|name| self.consumers.get(name)).map(|it| Arc::clone(&it.name));
        let ids = ids.iter().copied().map(Id::of_raw);
        for id in ids.clone() {
            if let Some(old) = self.pending.insert(id, Pending { owner: shared.clone(), delivery }) {
                self.unlink(id, &old);
            }
            let index = if owner.is_some() { self.by_time.as_mut() } else { Some(&mut self.released) };
            index.into_iter().for_each(|index| _ = index.insert((delivery.time, id)));
        }
        if let Some(consumer) = owner.and_then(|name| self.consumers.get_mut(name)) {
            consumer.pending.extend(ids);
        }
    }

    /// Says whether the entry was pending.
    pub(super) fn acknowledge(&mut self, id: Id) -> bool {
        self.pending.remove(&id).inspect(|old| self.unlink(id, old)).is_some()
    }

    fn unlink(&mut self, id: Id, old: &Pending) {
        let index = if old.owner.is_some() { self.by_time.as_mut() } else { Some(&mut self.released) };
        index.into_iter().for_each(|index| _ = index.remove(&(old.delivery.time, id)));
        if let Some(consumer) = old.owner().and_then(|name| self.consumers.get_mut(name)) {
            consumer.pending.remove(&id);
        }
    }
}
