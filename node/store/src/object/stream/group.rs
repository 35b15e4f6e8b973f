//! A consumer group: how far it has read, its consumers, and the entries that await an acknowledgement.

use super::{Id, RawId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// Estimates of the B-trees' memory per item, including unused capacity.
const CONSUMER_BYTES: usize = 320;
const PENDING_BYTES: usize = 112;
const INDEXED_BYTES: usize = 44;
/// An estimate of a consumer group's fixed memory in bytes: the first leaf of each of its B-trees.
const GROUP_BYTES: usize = 1024;

/// How far a group has read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// The highest ID delivered to the group.
    pub last: Id,
    /// The number of entries ever added to the stream up to `last`, if known.
    pub read: Option<u64>,
}

/// A consumer's activity times, in Unix milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Activity {
    /// The time at which the consumer last tried to read or claim entries.
    pub seen: u64,
    /// The time at which the consumer last succeeded in reading or claiming an entry.
    pub active: Option<u64>,
}

/// The delivery state of a pending entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Delivery {
    /// The time of the last delivery, in Unix milliseconds. For an entry that XNACK has released, a sequence
    /// number instead, which orders the released entries.
    pub time: u64,
    /// The number of deliveries.
    pub count: u64,
}

/// An entry that was delivered and not acknowledged.
#[derive(Debug, Clone)]
pub struct Pending {
    owner: Option<Arc<[u8]>>,
    pub delivery: Delivery,
}

impl Pending {
    /// Returns the owning consumer, or `None` if XNACK has released the entry.
    #[must_use]
    pub fn owner(&self) -> Option<&[u8]> {
        self.owner.as_deref()
    }

    /// Returns the time of the last delivery, or 0 if XNACK has released the entry.
    #[must_use]
    pub const fn delivered(&self) -> u64 {
        if self.owner.is_some() { self.delivery.time } else { 0 }
    }
}

/// A consumer in a stream's consumer group.
#[derive(Debug, Clone)]
pub struct Consumer {
    name: Arc<[u8]>,
    pub activity: Activity,
    /// The IDs of the pending entries that this consumer owns.
    pub pending: BTreeSet<Id>,
}

/// A consumer group.
#[derive(Debug, Clone, Default)]
pub struct Group {
    pub progress: Progress,
    consumers: BTreeMap<Arc<[u8]>, Consumer>,
    pending: BTreeMap<Id, Pending>,
    /// The pending entries that XNACK has released from their consumer, each with a sequence number that
    /// gives the order of release.
    released: BTreeSet<(u64, Id)>,
    /// The pending entries with an owner, by delivery time. Built only for a group that is read with CLAIM.
    by_time: Option<BTreeSet<(u64, Id)>>,
    consumer_bytes: usize,
}

impl Group {
    #[must_use]
    pub const fn pending(&self) -> &BTreeMap<Id, Pending> {
        &self.pending
    }

    #[must_use]
    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        self.consumers.get(name)
    }

    /// Iterates over the consumers in name order.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = (&[u8], &Consumer)> + Clone {
        self.consumers.iter().map(|(name, consumer)| (&**name, consumer))
    }

    pub(super) fn consumers_from(&self, name: &[u8]) -> impl Iterator<Item = (&[u8], &Consumer)> + use<'_> {
        let rest = self.consumers.range::<[u8], _>((Bound::Included(name), Bound::Unbounded));
        rest.map(|(name, consumer)| (&**name, consumer))
    }

    /// Iterates over the pending entries that XNACK has released from their consumer, in the order of their
    /// release.
    pub fn released(&self) -> impl ExactSizeIterator<Item = Id> {
        self.released.iter().map(|(_, id)| *id)
    }

    /// Returns the sequence number for the next entry that XNACK releases, which sorts it after those
    /// released before.
    #[must_use]
    pub fn next_rank(&self) -> u64 {
        self.released.last().map_or(0, |(rank, _)| rank.saturating_add(1))
    }

    /// Iterates over the delivery times and IDs of the pending entries, longest idle first. Entries that a
    /// consumer owns are included only after [`super::Change::IndexByTime`] has been applied.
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

    /// Creates or updates a consumer, and returns whether anything changed.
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

    /// Makes `ids` pending for `owner`, replacing any previous owner.
    pub(super) fn deliver(&mut self, owner: Option<&[u8]>, ids: &[RawId], delivery: Delivery) {
        // The consumer can be missing only while the stream is being copied in parts. Create it now; a later
        // part will set its activity times.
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

    /// Removes `id` from the pending entries, and returns whether it was pending.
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
