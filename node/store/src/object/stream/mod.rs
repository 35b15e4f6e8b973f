//! Streams: entries in packed nodes, consumer groups, and the tokens of idempotent producers.
//!
//! Unlike other collections, a stream without entries remains a key. Its effects are written from feature
//! level 6 on.

mod change;
mod entries;
mod group;
mod id;
mod node;
mod producers;
#[cfg(test)]
pub(crate) mod tests;
mod walk;

pub use change::Change;
pub(crate) use change::OPS;
pub use entries::{Entries, Keep};
pub use group::{Activity, Consumer, Delivery, Group, Pending, Progress};
pub use id::{Id, RawId};
pub use node::{Fields, NODE_ENTRIES_MAX, Record};
pub use producers::{Idempotency, Producer, Producers};
pub(crate) use walk::Walk;

use super::{Collection, Done, Kind, Object, Value};
use crate::effect;
use crate::hash::Hasher;
use crate::raw::Entry;
use std::collections::BTreeMap;

/// The maximum length in bytes of the name of a group, consumer or producer. It is limited because the log
/// repeats the name for each pending entry and each idempotency token.
pub const NAME_MAX: usize = 1024;

/// When estimating the work that a stream causes, this many bytes of consumer groups and idempotency tokens
/// count as one element.
const ELEMENT_BYTES: usize = 128;

/// The counters of a stream, which also cover entries that have been removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// The last ID. A new entry's ID must be higher.
    pub last: Id,
    /// The highest ID that was deleted explicitly. Trimming does not count.
    pub max_deleted: Id,
    /// The number of entries ever added.
    pub added: u64,
}

#[derive(Debug, Clone, Default)]
pub struct Stream {
    pub entries: Entries,
    pub counters: Counters,
    groups: BTreeMap<Box<[u8]>, Box<Group>>,
    /// The bytes used by the groups.
    group_bytes: usize,
    producers: Option<Box<Producers>>,
}

/// The empty stream that readers see for a stream key whose first change has not been applied yet.
pub(super) static EMPTY: Stream = Stream {
    entries: Entries::new(),
    counters: Counters { last: Id::MIN, max_deleted: Id::MIN, added: 0 },
    groups: BTreeMap::new(),
    group_bytes: 0,
    producers: None,
};

static NO_PRODUCERS: Producers = Producers::new(Idempotency::DEFAULT);

impl Stream {
    #[must_use]
    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name).map(|group| &**group)
    }

    /// Iterates over the groups in name order.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &Group)> {
        self.groups.iter().map(|(name, group)| (&**name, &**group))
    }

    /// Returns the state for idempotent XADD.
    #[must_use]
    pub fn producers(&self) -> &Producers {
        self.producers.as_deref().unwrap_or(&NO_PRODUCERS)
    }

    /// Returns the ID of the oldest entry, or `0-0` if there is none.
    #[must_use]
    pub fn first_id(&self) -> Id {
        self.entries.first().map_or(Id::MIN, |record| record.id)
    }

    /// Calls `each` with the changes that rebuild the stream. They depend only on its contents, not on its
    /// layout in memory.
    pub fn describe(&self, mut each: impl FnMut(Change<'_>)) {
        Walk::default().part(self, usize::MAX, &mut each);
    }

    /// Returns the number of entries ever added up to `id`, or `None` if the counters cannot determine it.
    #[must_use]
    pub fn added_up_to(&self, id: Id) -> Option<u64> {
        let Counters { last, max_deleted, added } = self.counters;
        if added == 0 || (self.entries.is_empty() && id <= last) {
            return Some(added);
        }
        if id != Id::MIN && id < max_deleted {
            return None;
        }
        if id >= last {
            return (id == last).then_some(added);
        }
        let (first, gone) = (self.first_id(), added.saturating_sub(self.entries.len() as u64));
        (id <= first && (max_deleted == Id::MIN || max_deleted < first))
            .then(|| gone + u64::from(id == first))
    }

    /// Returns whether an entry at or above `id` may have been deleted.
    fn has_gap_from(&self, id: Id) -> bool {
        !self.entries.is_empty() && self.counters.max_deleted != Id::MIN && id <= self.counters.max_deleted
    }

    /// Returns a consumer group's progress after it reads its next entry, `id`.
    #[must_use]
    pub fn advance(&self, Progress { last, read }: Progress, id: Id) -> Progress {
        let read = match read {
            Some(read) if !self.has_gap_from(last) && last >= self.first_id() => Some(read.saturating_add(1)),
            Some(_) | None if self.counters.added > 0 => self.added_up_to(id),
            unchanged => unchanged,
        };
        Progress { last: id, read }
    }

    /// Returns the number of entries that a group has yet to read, or `None` if the counters cannot determine
    /// it.
    #[must_use]
    pub fn lag(&self, Progress { last, read }: Progress) -> Option<i64> {
        let (Counters { max_deleted, added, .. }, first) = (self.counters, self.first_id());
        if added == 0 || self.entries.is_empty() {
            return Some(0);
        }
        if last < first && max_deleted < first {
            return Some(self.entries.len() as i64);
        }
        let read = read.filter(|_| !self.has_gap_from(last)).or_else(|| self.added_up_to(last))?;
        Some(added.wrapping_sub(read) as i64)
    }

    fn bytes_beside_entries(&self) -> usize {
        self.group_bytes + self.producers.as_deref().map_or(0, Producers::memory)
    }

    /// Returns the stream's size for estimates of work: the number of entries, plus one for every
    /// `ELEMENT_BYTES` of consumer groups and idempotency tokens.
    pub(super) fn elements(&self) -> usize {
        self.entries.len() + self.bytes_beside_entries() / ELEMENT_BYTES
    }

    pub(super) fn memory(&self) -> usize {
        size_of::<Self>() + self.entries.memory() + self.bytes_beside_entries()
    }

    /// Applies `change`, and returns whether it must be logged.
    #[inline]
    pub(crate) fn apply(&mut self, change: Change<'_>) -> bool {
        match change {
            Change::Add { id, added, fields } => {
                if added > 0 {
                    (self.counters.last, self.counters.added) = (id, added);
                }
                return self.entries.insert(id, fields) || added > 0;
            }
            Change::Delete(id) => return self.entries.remove(id),
            Change::Trim(through) => return self.entries.trim(through),
            Change::Counters(counters) => self.counters = counters,
            Change::Group { group, progress } => return self.set_group(group, progress),
            Change::DestroyGroup(name) => {
                let Some(group) = self.groups.remove(name) else { return false };
                self.group_bytes -= name.len() + group.memory();
            }
            Change::Consumer { group, name, activity } => {
                return self.in_group(group, |group| group.set_consumer(name, activity));
            }
            Change::DeleteConsumer { group, name } => {
                return self.in_group(group, |group| group.remove_consumer(name));
            }
            Change::Deliver { group, owner, delivery, ids } => {
                return self.in_group(group, |group| {
                    group.deliver(owner, ids, delivery);
                    true
                });
            }
            Change::Acknowledge { group, ids } => {
                return self.in_group(group, |group| {
                    ids.iter().filter(|id| group.acknowledge(Id::of_raw(**id))).count() > 0
                });
            }
            Change::IndexByTime(group) => {
                return self.in_group(group, |group| {
                    group.index_by_time();
                    false
                });
            }
            Change::Idempotency(idempotency) => self.producers_mut().idempotency = idempotency,
            Change::Token { producer, token, id } => self.producers_mut().set(producer, token, id),
            Change::ForgetTokens => *self.producers_mut() = Producers::new(self.producers().idempotency),
        }
        true
    }

    fn set_group(&mut self, name: &[u8], progress: Progress) -> bool {
        if let Some(group) = self.groups.get_mut(name) {
            return std::mem::replace(&mut group.progress, progress) != progress;
        }
        let mut group = Box::<Group>::default();
        group.progress = progress;
        self.group_bytes += name.len() + group.memory();
        self.groups.insert(name.into(), group);
        true
    }

    fn in_group(&mut self, name: &[u8], change: impl FnOnce(&mut Group) -> bool) -> bool {
        let Some(group) = self.groups.get_mut(name) else { return false };
        self.group_bytes -= group.memory();
        let has_changed = change(group);
        self.group_bytes += group.memory();
        has_changed
    }

    fn producers_mut(&mut self) -> &mut Producers {
        self.producers.get_or_insert_with(|| Box::new(Producers::new(Idempotency::DEFAULT)))
    }
}

impl Collection for Stream {
    const KIND: Kind = Kind::Stream;
    type View<'a> = &'a Self;
    type Change<'a> = Change<'a>;

    #[inline]
    fn of(value: Value<'_>) -> Option<&Self> {
        if let Value::Stream(stream) = value { Some(stream) } else { None }
    }

    fn creates(change: Change<'_>) -> bool {
        matches!(change, Change::Add { .. } | Change::Counters(_))
    }

    /// As in Redis, WATCH sees changes of the entries only.
    fn is_watched(change: Change<'_>) -> bool {
        matches!(change, Change::Add { .. } | Change::Delete(_) | Change::Trim(_) | Change::Counters(_))
    }

    #[inline]
    fn change(entry: &mut Entry, _: &Hasher, change: Change<'_>) -> Done {
        if entry.object().is_none() {
            entry.enlarge(Object::Stream(Box::default()));
        }
        let Some(Object::Stream(stream)) = entry.object_mut() else { return Done::Nothing };
        if stream.apply(change) { Done::Changed } else { Done::Nothing }
    }

    fn wrap<'a>(change: Self::Change<'a>) -> effect::Change<'a> {
        effect::Change::Stream(change)
    }
}
