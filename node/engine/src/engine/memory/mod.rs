//! The single place that interprets `maxmemory`: what counts against it, how far eviction goes, and whether
//! incoming data is admitted.
//!
//! | Memory | Counts | Is bounded by |
//! | --- | --- | --- |
//! | Slots that the node serves or replicates | yes | eviction, or the OOM error |
//! | The staged slots of a migration | yes | [`MemoryBudget::room_for`], then [`Staging`] or eviction |
//! | The search indexes of those slots | yes | the same as their keys |
//! | The dictionaries of compression | yes | their number |
//! | The growth of values that are still to be expanded | yes | [`MemoryBudget::usable`] |
//! | The shadow of a restore | no | [`MemoryBudget::room_for`] |
//! | The shadow of a full sync | no | the primary's own limit |
//! | Slots that wait for their release, and deleted values that wait to be freed | no | having counted before |
//! | The log, and the buffers of replication and clients | no | their own settings |
//!
//! A shadow can be refused or interrupted, and an eviction cannot be undone. So no key is evicted and no
//! write is refused for a shadow: it counts from the moment at which the node serves it
//! (`store/accounts.rs`). `node/src/eviction.rs` performs the evictions, whenever the node may write.

mod compressed;

use crate::config::memory::policy;
use crate::config::{Config, Key};
use capstan_node_store::accounts::Account;
use capstan_node_store::eviction::Scope;
use capstan_node_store::{Lane, Lanes};
use capstan_proto::level::Level;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicUsize};

/// A node that evicts keys can exceed `maxmemory` by `maxmemory / EXCESS_DIVISOR` while eviction is delayed.
/// A backup taken from it can be too large by the same amount.
const EXCESS_DIVISOR: usize = 8;
/// Lanes report their memory usage with a delay, so the total can rise even without a write. The allowance
/// for that is `maxmemory / SETTLING_DIVISOR`.
const SETTLING_DIVISOR: usize = 128;

/// Incoming data that must be admitted against `maxmemory`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Incoming {
    /// The slots of a migration.
    Slots {
        /// Bytes that an earlier attempt has already copied into these slots. The new attempt replaces that
        /// data.
        staged_bytes: usize,
        /// The part of `staged_bytes` that belongs to protected keys.
        staged_protected_bytes: usize,
    },
    /// The slots of a migration for which no key may be evicted.
    SlotsWithoutEviction {
        /// As in [`Self::Slots`].
        staged_bytes: usize,
    },
    /// This node's part of a backup.
    Backup {
        /// The size of the backup's largest string or element. The backed-up node may have exceeded
        /// `maxmemory` by that much, because memory is checked only before a write.
        largest_write_bytes: usize,
    },
}

/// The memory that incoming data may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Headroom {
    /// Bytes that are available.
    pub free_bytes: usize,
    /// Bytes of this node's existing keys that were subtracted from the limit to get `free_bytes`.
    pub kept_bytes: usize,
}

/// Accounts for the node's memory against `maxmemory`.
#[allow(missing_debug_implementations)]
pub struct MemoryBudget {
    config: Arc<Config>,
    lanes: Arc<Lanes>,
    /// While a restore moves its loaded keys into the served slots: the backup's size in bytes, at least 1.
    /// Otherwise 0.
    placing_bytes: AtomicUsize,
    /// The memory usage up to which background eviction spares newly restored keys: the usage at the end of
    /// the last restore, plus the margin of [`SETTLING_DIVISOR`]. The next eviction resets it to 0.
    restored_bytes: AtomicUsize,
    /// `maxmemory` at the end of the last restore.
    restored_under: AtomicUsize,
    /// The number of [`Staging`] guards.
    stagings: AtomicUsize,
    /// Whether the latest eviction has failed to make room. Cleared when no eviction is due.
    is_eviction_stuck: AtomicBool,
    /// The excess that is tolerated because this node may compress worse than the data's origin (`compressed.rs`).
    tolerated_bytes: AtomicUsize,
    /// The least excess since all data has arrived, or `usize::MAX` before that.
    least_excess_bytes: AtomicUsize,
    /// Whether `value-compression` has been turned off, and some values are still compressed.
    is_expanding: AtomicBool,
}

impl MemoryBudget {
    pub(super) fn new(config: Arc<Config>, lanes: Arc<Lanes>) -> Self {
        let (placing_bytes, restored_bytes, restored_under) = Default::default();
        let budget = Self {
            config,
            lanes,
            placing_bytes,
            restored_bytes,
            restored_under,
            stagings: AtomicUsize::new(0),
            is_eviction_stuck: AtomicBool::new(false),
            tolerated_bytes: AtomicUsize::new(0),
            least_excess_bytes: AtomicUsize::new(0),
            is_expanding: AtomicBool::new(false),
        };
        budget.follow_compression_setting(Level::FIRST);
        budget
    }

    /// Returns `maxmemory` in bytes, or `None` if there is no limit.
    #[inline]
    #[must_use]
    pub fn limit(&self) -> Option<usize> {
        Some(usize::try_from(self.config.size(Key::Maxmemory)).unwrap_or(usize::MAX)).filter(|it| *it != 0)
    }

    /// Returns the bytes that count against `maxmemory`.
    #[inline]
    #[must_use]
    pub fn counted(&self) -> usize {
        self.lanes.memory_in(Account::Counted)
    }

    /// Returns the bytes of keys that do not count against `maxmemory`.
    #[must_use]
    pub fn transient(&self) -> usize {
        self.lanes.memory_in(Account::Transient)
    }

    /// Returns the bytes that the node's lanes occupy without any keys, which INFO shows as
    /// `used_memory_startup`.
    #[must_use]
    pub fn startup_bytes(&self) -> usize {
        self.lanes.count() * size_of::<Lane>()
    }

    /// Returns whether the data exceeds `maxmemory`. Commands that may need memory are then refused, unless
    /// keys can be evicted.
    #[inline]
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.limit()
            .is_some_and(|limit| self.counted() > self.usable(limit).saturating_add(self.tolerance(limit)))
    }

    /// Returns whether commands that may need memory get OOM: the node is full, and eviction is off or stuck.
    #[inline]
    #[must_use]
    pub fn refuses_writes(&self) -> bool {
        self.is_full() && (policy(&self.config).is_none() || self.is_eviction_stuck.load(Relaxed))
    }

    /// Records whether the latest eviction has failed to make room.
    #[inline]
    pub fn set_eviction_stuck(&self, is_stuck: bool) {
        // Every write reads the fields beside this one, so their cache line is written only for a change.
        if self.is_eviction_stuck.load(Relaxed) != is_stuck {
            self.is_eviction_stuck.store(is_stuck, Relaxed);
        }
    }

    /// Returns the size of the data, in bytes, above which keys are evicted.
    ///
    /// Normally this keeps `used_memory` within `maxmemory`. It is higher while a restore moves keys into
    /// their slots, so that restored keys are not evicted just because the backup is slightly over the limit,
    /// or a few clients write. It is also higher during [`Staging`], and by the [`Self::tolerance`] of compression.
    #[inline]
    #[must_use]
    pub fn eviction_threshold(&self) -> usize {
        let Some(limit) = self.limit() else { return usize::MAX };
        let threshold = match self.placing_bytes.load(Acquire) {
            0 if self.stagings.load(Relaxed) == 0 => self.usual_threshold(limit),
            backup_bytes => self.usable(limit).max(backup_bytes).saturating_add(self.excess_max()),
        };
        threshold.saturating_add(self.tolerance(limit))
    }

    /// Returns the eviction threshold in bytes for a `maxmemory` of `limit`, when no restore is in progress.
    #[inline]
    pub(crate) fn usual_threshold(&self, limit: usize) -> usize {
        self.usable(limit).saturating_sub(self.startup_bytes())
    }

    /// Returns the bytes by which writes may exceed the limit while eviction is delayed.
    #[must_use]
    pub fn excess_max(&self) -> usize {
        self.limit().unwrap_or(usize::MAX) / EXCESS_DIVISOR
    }

    /// Returns whether the data exceeds [`Self::eviction_threshold`].
    #[must_use]
    pub fn is_above_threshold(&self) -> bool {
        let threshold = self.eviction_threshold();
        self.counted() > threshold
    }

    /// Returns whether keys should be evicted even though no command needs memory.
    ///
    /// After a restore, nothing is evicted until a write needs memory, more data arrives or `maxmemory`
    /// changes.
    #[must_use]
    pub fn needs_background_eviction(&self) -> bool {
        // Read the threshold before `restored_bytes`. A finishing restore updates them in the opposite order,
        // so the lowered threshold is never compared with a stale `restored_bytes`.
        self.is_above_threshold()
            && (self.counted() > self.restored_bytes.load(Relaxed)
                || self.limit() != Some(self.restored_under.load(Relaxed)))
    }

    /// Records that an eviction begins. This ends the period after a restore in which background eviction is
    /// suspended.
    #[inline]
    pub fn begin_eviction(&self) {
        self.restored_bytes.store(0, Relaxed);
    }

    /// Returns the memory use that the node can sustain without evicting a key. Without `maxmemory` it is half of the memory of
    /// the host or cgroup, which another node may share. Returns `None` if neither limit is known.
    #[must_use]
    pub fn capacity_bytes(&self) -> Option<u64> {
        let limit = self.limit().map(|limit| (self.usual_threshold(limit) + self.acceptable_excess()) as u64);
        limit.or_else(|| Some(self.config.available_memory()? / 2))
    }

    /// Returns the memory that `incoming` may take, or `None` if there is no limit.
    ///
    /// Incoming data must fit beside the existing keys. The exception is a migration to a node with an
    /// `allkeys` policy, which may use all that protected keys leave: such a node is usually full, and evicts its own keys
    /// to make room. A restore gets no such exception, because it may still be refused after keys were
    /// evicted for it.
    #[must_use]
    pub fn room_for(&self, incoming: Incoming) -> Option<Headroom> {
        let limit = self.limit()?;
        let (total, kept_bytes) = match incoming {
            Incoming::Slots { staged_protected_bytes, .. } if self.evicts_any_key() => {
                (limit, self.lanes.protected_bytes().saturating_sub(staged_protected_bytes))
            }
            Incoming::Slots { staged_bytes, .. } => {
                (self.usable(limit), self.lanes.memory().saturating_sub(staged_bytes))
            }
            Incoming::SlotsWithoutEviction { staged_bytes } => {
                (self.usual_threshold(limit), self.lanes.memory().saturating_sub(staged_bytes))
            }
            // Allow a backup to exceed the limit by as much as a node with the same `maxmemory` could have
            // exceeded it.
            Incoming::Backup { largest_write_bytes } => {
                let excess = self
                    .excess_max()
                    .max(self.tolerance_max())
                    .saturating_add(largest_write_bytes.min(limit));
                (self.usable(limit).saturating_add(excess), self.counted())
            }
        };
        Some(Headroom { free_bytes: total.saturating_sub(kept_bytes), kept_bytes })
    }

    /// Returns what will count against `maxmemory` once the indexes have all keys of the restore that is ending.
    pub(crate) fn counted_after_restore(&self) -> usize {
        self.counted().max(self.placing_bytes.load(Relaxed))
    }

    pub(crate) fn evicts_any_key(&self) -> bool {
        policy(&self.config).is_some_and(|policy| policy.scope == Scope::AllKeys)
    }

    pub(crate) fn begin_staging(&self) -> Staging<'_> {
        self.stagings.fetch_add(1, Relaxed);
        Staging(self)
    }

    /// Raises the eviction threshold for an admitted backup of `backup_bytes`, until the result is dropped.
    pub(crate) fn begin_placing(self: &Arc<Self>, backup_bytes: usize) -> Placing {
        self.placing_bytes.store(backup_bytes.max(1), Release);
        self.tolerate_copied_data();
        Placing(Arc::clone(self))
    }
}

/// A guard for a migration that must cause no eviction. It raises the eviction threshold, so that the migration can
/// notice an excess and free its keys first.
pub(crate) struct Staging<'a>(&'a MemoryBudget);

impl Staging<'_> {
    /// Returns whether the node would evict keys or refuse writes with `more_bytes` and without this guard.
    pub(crate) fn is_exceeded(&self, more_bytes: usize) -> bool {
        let budget = self.0;
        budget.limit().is_some_and(|limit| {
            let evicts = policy(&budget.config).is_some();
            budget.counted() + more_bytes
                > if evicts { budget.usual_threshold(limit) } else { budget.usable(limit) }
        })
    }
}

impl Drop for Staging<'_> {
    fn drop(&mut self) {
        self.0.stagings.fetch_sub(1, Relaxed);
    }
}

/// A guard for the phase of a restore in which keys are moved into their slots. A node runs one restore at a
/// time.
pub(crate) struct Placing(Arc<MemoryBudget>);

impl Drop for Placing {
    fn drop(&mut self) {
        let (budget, limit) = (&self.0, self.0.limit().unwrap_or(0));
        budget.restored_bytes.store(budget.counted_after_restore() + limit / SETTLING_DIVISOR, Relaxed);
        budget.restored_under.store(limit, Relaxed);
        budget.tolerate_copied_data();
        budget.placing_bytes.store(0, Release);
    }
}

#[cfg(test)]
mod tests;
