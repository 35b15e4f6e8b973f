//! Removes hash fields whose deadlines have passed. Removals are logged as ordinary deletions (►18).
//!
//! Each slot has a lower bound for the deadlines in it, which every change of a hash lowers if need be. The sweep scans a
//! slot only when that bound has passed, and computes it anew as it goes.

use crate::effect::places::{self, Share, Spot};
use crate::events::Class;
use crate::key::Key;
use crate::object::{Collection, Done, Hash, Kind, Object, Value, hash};
use crate::{Change, Effect, Entry, Lane, observe};
use capstan_proto::env::UnixMs;
use capstan_proto::slot::Slot;
use std::num::NonZeroU64;

/// One hold of a lane looks at so many slots and buckets together, at most.
const STEPS_A_HOLD: usize = 512;
/// And removes so many fields, at most.
pub const FIELDS_A_HOLD: usize = 128;

/// The earliest deadline of a field, if the entry is a hash that has one.
#[inline]
#[must_use]
pub fn earliest(entry: &Entry) -> Option<UnixMs> {
    if entry.kind() != Kind::Hash {
        return None;
    }
    if let Some(Object::Hash(large)) = entry.object() {
        return large.earliest();
    }
    hash::Timed::new(entry.inside()?)?.earliest()
}

/// Where the sweep of a lane stands.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FieldSweep {
    /// The sweep rests after so many more slots without a deadline.
    slots_left: usize,
    /// Counted among the lane's slots.
    slot: usize,
    /// While that slot is scanned: the next bucket, and how often the table had been laid out anew.
    scan: Option<(usize, u32)>,
}

impl Lane {
    /// Makes sure that the sweep scans a slot once this time has come.
    pub(crate) fn note_field_deadline(&mut self, slot: Slot, at: UnixMs) {
        let at = NonZeroU64::new(at.0).unwrap_or(NonZeroU64::MIN);
        let bound = &mut self.slot_mut(slot).fields_due;
        *bound = Some(bound.map_or(at, |bound| bound.min(at)));
        self.wake_field_sweep();
    }

    /// Makes the sweep look at every slot once more.
    pub(crate) fn wake_field_sweep(&mut self) {
        self.field_sweep.slots_left = self.slots.len() + 1;
    }

    /// Does a bounded part of the sweep over the slots that this node serves. Returns how many fields it removed.
    pub fn sweep_fields(&mut self, now: UnixMs) -> usize {
        let mut removed = 0;
        for _ in 0..STEPS_A_HOLD {
            if self.field_sweep.slots_left == 0 || removed >= FIELDS_A_HOLD {
                break;
            }
            let Some((slot, table)) = self.slot_at(self.field_sweep.slot) else { break };
            let (is_served, moves, bound) = (table.access.is_served(), table.moves, table.fields_due);
            let end = table.entries.num_buckets();
            match self.field_sweep.scan {
                None if is_served && bound.is_some_and(|at| at.get() <= now.0) => {
                    self.slot_mut(slot).fields_due = None;
                    self.field_sweep.scan = Some((0, moves));
                }
                Some((bucket, then)) if is_served && bucket < end => {
                    if then != moves {
                        // Entries may have moved behind the scan: the slot needs another one.
                        self.note_field_deadline(slot, now);
                    }
                    let most = FIELDS_A_HOLD - removed;
                    let count = self.expire_bucket(slot, bucket, now, most);
                    removed += count;
                    self.field_sweep.scan = Some((bucket + usize::from(count < most), moves));
                }
                scan => {
                    if scan.is_some_and(|(bucket, then)| bucket < end || then != moves) {
                        self.note_field_deadline(slot, now);
                    } else if bound.is_some() {
                        self.wake_field_sweep();
                    }
                    let FieldSweep { slots_left, slot, .. } = self.field_sweep;
                    let slot = (slot + 1) % self.slots.len();
                    self.field_sweep = FieldSweep { slots_left: slots_left - 1, slot, scan: None };
                }
            }
        }
        removed
    }

    /// Removes at most `most` expired fields of the entry in a bucket, and notes its next deadline.
    fn expire_bucket(&mut self, slot: Slot, bucket: usize, now: UnixMs, most: usize) -> usize {
        let Some(entry) = self.slot(slot).entries.get_bucket(bucket) else { return 0 };
        let Some(at) = earliest(entry) else { return 0 };
        if at > now {
            self.note_field_deadline(slot, at);
            return 0;
        }
        let Some(hash) = Hash::of(Value::of(entry)) else { return 0 };
        let fields: Vec<Box<[u8]>> = hash.expired(now).take(most).map(Box::from).collect();
        let (db, bytes, is_over) = (entry.db(), entry.key().to_vec(), Self::has_expired(entry, now));
        let key = Key { bytes: &bytes, slot, hash: self.hasher.hash(&bytes) };
        if is_over {
            self.expire(db, key);
            return 1;
        }
        self.remove_expired(db, key, bucket, &fields);
        fields.len()
    }

    /// Removes the expired fields among `named` from the hash in a bucket. Returns whether the key is still there.
    #[cold]
    pub(crate) fn expire_named<'f>(
        &mut self,
        db: u8,
        key: Key<'_>,
        bucket: usize,
        now: UnixMs,
        named: impl Iterator<Item = &'f [u8]>,
    ) -> bool {
        let entry = self.slot(key.slot).entries.get_bucket(bucket);
        let Some(hash) = entry.and_then(|entry| Hash::of(Value::of(entry))) else { return false };
        let fields: Vec<&[u8]> =
            named.filter(|name| hash.field(name).is_some_and(|field| field.has_expired(now))).collect();
        fields.is_empty() || self.remove_expired(db, key, bucket, &fields)
    }

    /// Removes fields, and the key with the last one. That is no access of the key. Returns whether the key is still there.
    fn remove_expired(&mut self, db: u8, key: Key<'_>, bucket: usize, fields: &[impl AsRef<[u8]>]) -> bool {
        let (slot, hasher) = (key.slot, self.hasher.clone());
        let (spot, mut is_empty) = (Spot { slot, hash: key.hash, db, key: key.bytes }, false);
        for field in fields {
            let Some(entry) = places::entry_mut(self, slot, bucket) else { return false };
            let (before, change) = (Share::of(entry), hash::Change::Delete { field: field.as_ref() });
            if Hash::change(entry, &hasher, change) == Done::Removed {
                let after = Share::of(entry);
                is_empty = Value::of(entry).is_empty();
                places::recount(self, spot, before, after);
                self.log.record(&Effect { slot, db, key: key.bytes, change: Change::Hash(change) });
                self.counters().expire_field();
            }
        }
        // The client that finds a field expired has not changed it, so NOLOOP does not apply.
        observe::as_writer(None, || match is_empty {
            true => self.apply_hashed(key.hash, &Effect { slot, db, key: key.bytes, change: Change::DELETE }),
            false => self.watchers.touch(db, key.bytes),
        });
        self.notify(db, Class::HASH, "hexpired", key.bytes);
        if is_empty {
            self.notify(db, Class::GENERIC, "del", key.bytes);
        }
        !is_empty
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Access, Lanes};

    fn set(lanes: &Lanes, key: &str, field: u64, at: u64) {
        let (slot, field) = (Slot::of_key(key.as_bytes()), &field.to_le_bytes());
        let change = Change::Hash(hash::Change::SetExpiring { field, value: b"v", at: UnixMs(at) });
        lanes.lock(lanes.of(slot)).apply(&Effect { slot, db: 0, key: key.as_bytes(), change });
    }

    fn sweep(lanes: &Lanes, now: u64) -> usize {
        let holds = (0..300).map(|_| lanes.lock(0).sweep_fields(UnixMs(now)));
        holds.inspect(|removed| assert!(*removed <= FIELDS_A_HOLD)).sum()
    }

    #[test]
    #[cfg_attr(miri, ignore = "too many keys")]
    fn only_a_primary_sweeps_and_it_finds_every_expired_field_in_bounded_holds() {
        let lanes = Lanes::new(1, 1, 1);
        lanes.set_access(|_| Access::Replica);
        for i in 0..1000 {
            set(&lanes, "wide", i, 10 + i % 2 * 10);
            set(&lanes, &format!("spread{i}"), 0, 10);
            // This slot's table shrinks during the scan.
            set(&lanes, &format!("{{tag}}{i}"), 0, if i < 990 { 10 } else { 20 });
        }
        assert_eq!(sweep(&lanes, 15), 0);
        lanes.set_access(|_| Access::Mine);
        assert_eq!([9, 10, 19, 20].map(|now| sweep(&lanes, now)), [0, 2490, 0, 510]);
        assert_eq!(lanes.stats().expired_fields, 3000);
        let lane = lanes.lock(0);
        assert_eq!((lane.databases()[0].keys, lane.field_sweep.slots_left), (0, 0));
        assert!(lane.slots().all(|(_, table)| table.bytes() == 0));
    }
}
