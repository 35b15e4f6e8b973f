//! Removes hash fields and set members whose deadlines have passed. Removals are logged as ordinary deletions (rule
//! `primary-expires-keys`). A member is treated as a field without a value.

use crate::effect::places::{self, Footprint, KeyLocation};
use crate::events::Class;
use crate::object::{Done, Expiring, Hash, Kind, Object, Set, Value, hash};
use crate::{Change, Effect, Entry, Lane, StoredEntry};
use capstan_base::time::UnixMs;
use capstan_node_resp::key::Key;

/// Returns the earliest field deadline of `entry`, or `None` unless it is a hash or a set with deadlines.
#[inline]
#[must_use]
pub fn earliest(entry: &StoredEntry) -> Option<UnixMs> {
    if !matches!(entry.kind(), Kind::Hash | Kind::Set) {
        return None;
    }
    if let Some(Object::Hash(large) | Object::Set(large)) = entry.object() {
        return large.earliest();
    }
    // A value with deadlines is never compressed.
    hash::Timed::new(entry.plain()?.inline_value()?)?.earliest()
}

/// Returns the stored fields of a hash, or the stored members of a set that has deadlines.
#[must_use]
pub fn fields(entry: &Entry) -> Option<hash::View<'_>> {
    match Value::of(entry) {
        Value::Hash(hash) => Some(hash),
        Value::Set(set) => set.with_deadlines(),
        Value::Text(_) | Value::List(_) | Value::Zset(_) | Value::Stream(_) | Value::Registered(_) => None,
    }
}

impl Lane {
    /// Removes up to `fields_max` expired fields from the value in a bucket, and returns how many it has
    /// removed.
    pub(crate) fn expire_fields(
        &mut self,
        db: u8,
        key: Key<'_>,
        bucket: usize,
        now: UnixMs,
        fields_max: usize,
    ) -> usize {
        let entry = self.slot(key.slot).entries.get_bucket(bucket).and_then(StoredEntry::plain);
        let Some(hash) = entry.and_then(fields) else { return 0 };
        let fields: Vec<Box<[u8]>> = hash.expired(now).take(fields_max).map(Box::from).collect();
        self.remove_fields(db, key, bucket, &fields);
        fields.len()
    }

    /// Removes the expired fields among `named` from the value in a bucket. Returns whether the key is still
    /// there.
    #[cold]
    pub(crate) fn expire_named<'f>(
        &mut self,
        db: u8,
        key: Key<'_>,
        bucket: usize,
        now: UnixMs,
        named: impl Iterator<Item = &'f [u8]>,
    ) -> bool {
        let entry = self.slot(key.slot).entries.get_bucket(bucket).and_then(StoredEntry::plain);
        let Some(hash) = entry.and_then(fields) else { return false };
        let fields: Vec<&[u8]> =
            named.filter(|name| hash.field(name).is_some_and(|field| field.has_expired(now))).collect();
        fields.is_empty() || self.remove_fields(db, key, bucket, &fields)
    }

    /// Removes `fields` from the value, and the key if that becomes empty. This does not update the key's
    /// LRU or LFU data. Returns whether the key still exists.
    fn remove_fields(&mut self, db: u8, key: Key<'_>, bucket: usize, fields: &[impl AsRef<[u8]>]) -> bool {
        let is_set =
            self.slot(key.slot).entries.get_bucket(bucket).is_some_and(|entry| entry.kind() == Kind::Set);
        let (is_left, class, event) = match is_set {
            true => (self.remove_elements::<Set>(db, key, bucket, fields), Class::SET, "sexpired"),
            false => (self.remove_elements::<Hash>(db, key, bucket, fields), Class::HASH, "hexpired"),
        };
        self.notify_elements(db, class, event, key.bytes, fields.iter().map(AsRef::as_ref));
        if !is_left {
            self.notify(db, Class::GENERIC, "del", key.bytes);
        }
        is_left
    }

    fn remove_elements<T: Expiring>(
        &mut self,
        db: u8,
        key: Key<'_>,
        bucket: usize,
        fields: &[impl AsRef<[u8]>],
    ) -> bool {
        let (slot, hasher) = (key.slot, self.hasher.clone());
        let (location, mut is_empty) = (KeyLocation { slot, hash: key.hash, db, key: key.bytes }, false);
        for field in fields {
            let Some(entry) = places::entry_mut(self, slot, bucket) else { return false };
            let (before, change) = (Footprint::of(entry), T::remove(field.as_ref()));
            if T::change(entry, &hasher, change) == Done::Removed {
                let after = Footprint::of(entry);
                is_empty = Value::of(entry).is_empty();
                places::recount(self, location, before, after);
                self.log.record(&Effect { slot, db, key: key.bytes, change: T::wrap(change) });
                self.counters().expire_field();
            }
        }
        self.change_as_nobody(|lane| match is_empty {
            true => lane.apply_hashed(key.hash, &Effect { slot, db, key: key.bytes, change: Change::DELETE }),
            false => lane.watchers.touch(db, key.bytes),
        });
        !is_empty
    }
}
