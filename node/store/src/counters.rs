//! Per-lane counters that INFO, DBSIZE and similar commands add up. Only the thread that has locked the lane
//! writes them, and any thread may read them.
//!
//! Each counter has one writer at a time, so an increment is a plain load and store, without a locked
//! instruction. A sum over several lanes is not a consistent snapshot, except in a transaction that holds
//! every lane.

use crate::expiry::Deadline;
use capstan_base::time::UnixMs;
use std::iter::Sum;
use std::ops::{Add, Sub};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The key counts of one database in one lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
// Packed because the 16-byte alignment of `u128` would put a lane's lock and its flags in different cache
// lines.
#[repr(C, packed(8))]
pub struct DatabaseCount {
    /// The number of keys.
    pub keys: u64,
    /// The number of keys with an expiry.
    pub expiring: u64,
    /// The sum of the keys' expiry times, in Unix milliseconds. It is exact in the lane itself. [`Counters`]
    /// derives it from a rounded mean, which may be off by a millisecond per key.
    pub expiry_sum: u128,
}

impl DatabaseCount {
    /// Returns what one key contributes to the counts.
    pub(crate) fn of(entry: &crate::StoredEntry) -> Self {
        let expires = entry.expires();
        Self { keys: 1, expiring: expires.is_some().into(), expiry_sum: expires.map_or(0, |at| at.0.into()) }
    }

    /// Returns the average time to live of the keys with an expiry, in milliseconds, or 0 if there are none.
    #[must_use]
    pub fn average_ttl_ms(&self, now: UnixMs) -> u64 {
        let mean = self.expiry_sum.checked_div(self.expiring.into()).unwrap_or(0);
        (mean as u64).saturating_sub(now.0)
    }
}

impl Add for DatabaseCount {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            expiring: self.expiring + other.expiring,
            expiry_sum: self.expiry_sum + other.expiry_sum,
        }
    }
}

impl Sub for DatabaseCount {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            keys: self.keys - other.keys,
            expiring: self.expiring - other.expiring,
            expiry_sum: self.expiry_sum - other.expiry_sum,
        }
    }
}

/// Event counts of one lane, or their sum over lanes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LaneStats {
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not find their key.
    pub misses: u64,
    /// Keys removed because they had expired.
    pub expired: u64,
    /// Hash fields and set members removed because they had expired.
    pub expired_fields: u64,
    /// Keys removed to free memory.
    pub evicted: u64,
}

impl Sum for DatabaseCount {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), Add::add)
    }
}

impl LaneStats {
    /// Returns the counts between this snapshot and `later`.
    #[must_use]
    pub const fn until(&self, later: Self) -> Self {
        Self {
            hits: later.hits - self.hits,
            misses: later.misses - self.misses,
            expired: later.expired - self.expired,
            expired_fields: later.expired_fields - self.expired_fields,
            evicted: later.evicted - self.evicted,
        }
    }
}

impl Sum for LaneStats {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            hits: sum.hits + one.hits,
            misses: sum.misses + one.misses,
            expired: sum.expired + one.expired,
            expired_fields: sum.expired_fields + one.expired_fields,
            evicted: sum.evicted + one.evicted,
        })
    }
}

/// The counters of one lane.
#[derive(Debug)]
pub struct Counters {
    hits: Count,
    misses: Count,
    expired: Count,
    expired_fields: Count,
    evicted: Count,
    /// No key or hash field in the slots that this node serves expires before this time.
    earliest_deadline: Count,
    pub(super) protected_keys: Count,
    pub(super) protected_bytes: Count,
    databases: Box<[DatabaseCounters]>,
}

#[derive(Debug, Default)]
struct DatabaseCounters {
    keys: Count,
    expiring: Count,
    /// The mean expiry time, in Unix milliseconds. It is stored instead of the sum, because a reader without
    /// the lock could divide a sum by an `expiring` from another instant, and get a badly wrong mean.
    mean_expiry: Count,
}

#[derive(Debug, Default)]
pub(super) struct Count(AtomicU64);

impl Count {
    #[inline]
    fn increment(&self) {
        self.set(self.get() + 1);
    }

    #[inline]
    pub(super) fn set(&self, value: u64) {
        self.0.store(value, Relaxed);
    }

    #[inline]
    pub(super) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

impl Counters {
    pub(super) fn new(databases: usize) -> Self {
        let databases = (0..databases).map(|_| Default::default()).collect();
        let (hits, misses, expired, expired_fields, evicted, protected_keys, protected_bytes) =
            Default::default();
        let earliest_deadline = Count(Deadline::NEVER.0.into());
        Self {
            hits,
            misses,
            expired,
            expired_fields,
            evicted,
            earliest_deadline,
            protected_keys,
            protected_bytes,
            databases,
        }
    }

    /// Counts a read that found its key.
    #[inline]
    pub(super) fn hit(&self) {
        self.hits.increment();
    }

    /// Counts a read that did not find its key.
    #[inline]
    pub(super) fn miss(&self) {
        self.misses.increment();
    }

    /// Counts a key that was removed because it had expired.
    pub(super) fn expire(&self) {
        self.expired.increment();
    }

    /// Counts a hash field that was removed because it had expired.
    pub(super) fn expire_field(&self) {
        self.expired_fields.increment();
    }

    /// Counts an evicted key.
    pub(super) fn evict(&self) {
        self.evicted.increment();
    }

    /// Publishes the key counts of database `db` in this lane.
    #[inline]
    pub(super) fn set_count(&self, db: usize, count: DatabaseCount) {
        if let Some(database) = self.databases.get(db) {
            database.keys.set(count.keys);
            database.expiring.set(count.expiring);
        }
    }

    /// Publishes the mean expiry time of a database's keys in the lane.
    pub(super) fn set_mean_expiry(&self, db: usize, count: DatabaseCount) {
        if let Some(database) = self.databases.get(db) {
            database.mean_expiry.set(count.expiry_sum.checked_div(count.expiring.into()).unwrap_or(0) as u64);
        }
    }

    pub(super) fn set_earliest_deadline(&self, deadline: Deadline) {
        self.earliest_deadline.set(deadline.0);
    }

    #[inline]
    pub(super) fn earliest_deadline(&self) -> Deadline {
        Deadline(self.earliest_deadline.get())
    }

    /// Returns the event counts since the lane was created.
    #[must_use]
    pub fn stats(&self) -> LaneStats {
        LaneStats {
            hits: self.hits.get(),
            misses: self.misses.get(),
            expired: self.expired.get(),
            expired_fields: self.expired_fields.get(),
            evicted: self.evicted.get(),
        }
    }

    /// Returns the key counts of database `db` in this lane.
    #[must_use]
    pub fn database(&self, db: usize) -> DatabaseCount {
        self.databases.get(db).map_or_else(DatabaseCount::default, |database| {
            let (keys, expiring) = (database.keys.get(), database.expiring.get());
            let expiry_sum = u128::from(database.mean_expiry.get()) * u128::from(expiring);
            DatabaseCount { keys, expiring, expiry_sum }
        })
    }
}
