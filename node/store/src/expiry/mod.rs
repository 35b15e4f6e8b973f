//! Removes expired keys and hash fields that no command accesses. Removals are logged as ordinary deletions
//! (rule `primary-expires-keys`).
//!
//! Work is counted in steps: scanning one block of the deadline index, or removing one key or field. Each
//! expiry time that is set causes at most two steps later, and adds [`STEPS_PER_DEADLINE`] to the lane's
//! *debt*. Before the writing command unlocks the lane, it pays the debt by spending that many steps on
//! whatever has expired there. So no workload creates expired data faster than it removes it.

mod index;
mod min_tree;

pub(crate) use index::DeadlineIndex;

use crate::accounts::Account;
use crate::effect::places::{self, Footprint, KeyLocation};
use crate::{Data, Lane, LaneGuard, Lanes, Locked, StoredEntry, field_expiry};
use capstan_base::slot::Slot;
use capstan_base::time::UnixMs;
use capstan_node_resp::key::Key;

/// For each expiry time that a command sets, it must do this many steps of removing expired data (a step
/// scans a few buckets or removes one key). That is twice the work that the expiry will cause, so expired
/// data cannot pile up.
const STEPS_PER_DEADLINE: usize = 4;
/// A command does one more step of removing expired data for every this many bytes that it adds to expiring
/// keys. Otherwise large expired values could pile up while small ones are removed.
const BYTES_PER_STEP: usize = 256;
/// Once a scan has found a hash with expired fields, it may remove this many even if that exceeds its work
/// limit, so that the scan is not wasted.
const FIELD_BATCH_MIN: usize = 16;
/// The work limit per lane for one call of [`Lanes::reclaim_expired`]. A step scans a block of buckets, or
/// removes one key or field.
const RECLAIM_STEPS: usize = 32;

/// A Unix time in milliseconds at which a key or hash field expires, or a lower bound for several such times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Deadline(pub(crate) u64);

impl Deadline {
    pub(crate) const NEVER: Self = Self(u64::MAX);

    /// Returns the earlier of a key's expiry time and the earliest deadline of its fields.
    #[inline]
    fn earlier(key: Option<UnixMs>, field: Option<UnixMs>) -> Self {
        let of = |time: Option<UnixMs>| time.map_or(Self::NEVER, |at| Self(at.0));
        of(key).min(of(field))
    }

    #[inline]
    fn of(entry: &StoredEntry) -> Self {
        Self::earlier(entry.expires(), field_expiry::earliest(entry))
    }

    #[inline]
    pub(crate) fn has_passed(self, now: UnixMs) -> bool {
        self.0 <= now.0 && self != Self::NEVER
    }
}

impl Default for Deadline {
    fn default() -> Self {
        Self::NEVER
    }
}

/// The result of [`Lanes::reclaim_expired`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reclaimed {
    /// Memory is at or below the target.
    Enough,
    /// Another call can remove more.
    More,
    /// Expired data may be left, but only in lanes that are busy.
    Busy,
    /// Memory is still above the target, and no expired data is left that the node may remove now.
    All,
}

impl Lane {
    /// Removes expired keys and fields from the served slots, earliest first, and resets `expiry_debt`.
    /// Returns the number of steps taken: blocks of buckets scanned, plus keys and fields removed. It stops
    /// once that reaches `steps`, but finishes the current block.
    pub fn remove_expired(&mut self, now: UnixMs, steps: usize) -> usize {
        let mut taken = 0;
        while taken < steps
            && let Some((slot, block)) = self.due_block(now)
        {
            taken += 1 + self.expire_block(slot, block, now, steps - taken);
        }
        self.expiry_debt = 0;
        taken
    }

    /// Removes the expired keys and fields in one block of a slot's buckets, and returns how many it has
    /// removed.
    fn expire_block(&mut self, slot: Slot, block: usize, now: UnixMs, steps: usize) -> usize {
        let table = self.slot(slot).table();
        index::block_entries(table, block).for_each(|entry| entry.first_line().fetch());
        let (mut due, mut bound) = (Vec::<(u8, Box<[u8]>)>::new(), Deadline::NEVER);
        for entry in index::block_entries(table, block) {
            match Deadline::of(entry) {
                deadline if deadline.has_passed(now) => due.push((entry.db(), entry.key().into())),
                deadline => bound = bound.min(deadline),
            }
        }
        // Record the block's next expiry time before removing anything, because a removal may shrink the
        // table and renumber its blocks.
        self.set_block_bound(slot, block, bound);
        let mut removed = 0;
        for (db, key) in &due {
            let location = KeyLocation { slot, hash: self.hasher.hash(key), db: *db, key };
            removed += self.expire_entry(location, now, steps.saturating_sub(removed).max(FIELD_BATCH_MIN));
        }
        removed
    }

    /// Removes an expired key, or up to `fields_max` expired fields of a hash. Returns how many keys and
    /// fields it has removed.
    fn expire_entry(&mut self, location: KeyLocation<'_>, now: UnixMs, fields_max: usize) -> usize {
        let key = Key { bytes: location.key, slot: location.slot, hash: location.hash };
        let Some(bucket) = places::find(self, location) else { return 0 };
        if self
            .slot(location.slot)
            .table()
            .get_bucket(bucket)
            .is_some_and(|entry| Self::has_expired(entry, now))
        {
            self.expire(location.db, key);
            return 1;
        }
        let removed = self.expire_fields(location.db, key, bucket, now, fields_max);
        if let Some(deadline) = self.find(location.db, key).map(Deadline::of) {
            self.note_deadline(location, deadline);
        }
        removed
    }

    /// Updates the expiry counters, the `DeadlineIndex` and `expiry_debt` after a change to an entry that has
    /// or had an expiry time, on the key or on a field.
    pub(crate) fn recount_deadlines(&mut self, location: KeyLocation<'_>, old: Footprint, new: Footprint) {
        if old.expires != new.expires {
            self.recount_expiry(location.slot, location.db, old.expires, new.expires);
        }
        let [before, after] = [old, new].map(|share| Deadline::earlier(share.expires, share.field_deadline));
        if after < before {
            self.note_deadline(location, after);
        }
        if after != Deadline::NEVER && !self.is_renaming {
            self.owe_deadlines(usize::from(after != before));
            self.expiry_debt += new.bytes.saturating_sub(old.bytes) / BYTES_PER_STEP;
        }
    }

    /// Replaces one key's expiry time in the counters of its slot and database.
    pub(crate) fn recount_expiry(&mut self, slot: Slot, db: u8, old: Option<UnixMs>, new: Option<UnixMs>) {
        let [(old_count, old_ms), (new_count, new_ms)] =
            [old, new].map(|time| time.map_or((0u32, 0u128), |at| (1, at.0.into())));
        let table = self.slot_mut(slot);
        table.expiring = table.expiring + new_count - old_count;
        let sum = self.expiry_sum_mut(slot);
        *sum = *sum + new_ms - old_ms;
        if let Some(database) = self.count_mut(slot, db) {
            database.expiring = database.expiring + u64::from(new_count) - u64::from(old_count);
            database.expiry_sum = database.expiry_sum + new_ms - old_ms;
        }
        self.publish_mean_expiry(db.into());
    }

    /// Charges the current command for setting `count` expiry times: it must remove a proportional amount of
    /// expired data before it unlocks the lane.
    #[inline]
    pub(crate) const fn owe_deadlines(&mut self, count: usize) {
        self.expiry_debt += count * STEPS_PER_DEADLINE;
    }
}

impl Data<'_> {
    /// Removes expired data from the locked lanes, in proportion to the expiry times that the command has set
    /// there. `may_write` tells whether this node may still change data, and is called only if something may
    /// have expired (rule `check-under-lane-lock`).
    #[inline]
    pub fn pay_expiry_debt(&mut self, may_write: impl Fn() -> bool) {
        let now = self.now;
        let pay_if_owed = |lane: &mut LaneGuard<'_>| {
            if lane.expiry_debt > 0 {
                pay(lane, now, &may_write);
            }
        };
        match &mut self.locked {
            Locked::One(lane) => pay_if_owed(lane),
            Locked::Many(lanes) => lanes.iter_mut().flatten().for_each(pay_if_owed),
            Locked::Visiting(_) => {}
        }
    }
}

#[inline(never)]
fn pay(lane: &mut LaneGuard<'_>, now: UnixMs, may_write: &dyn Fn() -> bool) {
    let steps = std::mem::take(&mut lane.expiry_debt);
    // Check the lease (`may_write`) first and `is_stale` second. The lease may come from a newer cluster
    // state in which the slot has left, and the lane is then marked as stale.
    if lane.may_have_expired(now) && may_write() && !lane.is_stale() {
        lane.remove_expired(now, steps);
    }
}

impl Lanes {
    /// Removes some expired data from each lane, while the memory that counts against `maxmemory` is above
    /// `target`. It locks one lane at a time, and under that lock calls `may_write` to check that this node
    /// may still change data (rule `check-under-lane-lock`).
    pub fn reclaim_expired(&self, now: UnixMs, target: usize, may_write: impl Fn() -> bool) -> Reclaimed {
        let (mut has_more, mut is_busy) = (false, false);
        for number in (0..self.count()).filter(|number| self.may_have_expired(*number, now)) {
            if self.memory_in(Account::Counted) <= target {
                break;
            }
            let Some(mut lane) = self.enter_briefly(number) else {
                is_busy = true;
                continue;
            };
            if !may_write() || lane.is_stale() {
                return Reclaimed::All;
            }
            lane.remove_expired(now, RECLAIM_STEPS);
            lane.report_memory();
            has_more |= lane.may_have_expired(now);
        }
        if self.memory_in(Account::Counted) <= target {
            Reclaimed::Enough
        } else if has_more {
            Reclaimed::More
        } else if is_busy {
            Reclaimed::Busy
        } else {
            Reclaimed::All
        }
    }
}

#[cfg(test)]
mod tests;
