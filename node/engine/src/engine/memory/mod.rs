//! The single place that interprets `maxmemory`: what counts against it, how far eviction goes, and whether
//! incoming data is admitted.
//!
//! | Memory | Counts | Is bounded by |
//! | --- | --- | --- |
//! | Slots that the node serves or replicates | yes | eviction, or the OOM error |
//! | The staged slots of a migration | yes | [`MemoryBudget::room_for`], then eviction |
//! | The shadow of a restore | no | [`MemoryBudget::room_for`] |
//! | The shadow of a full sync | no | the primary's own limit |
//! | Slots that wait for their release, and deleted values that wait to be freed | no | having counted before |
//! | The log, and the buffers of replication and clients | no | their own settings |
//!
//! A shadow can be refused or interrupted, and an eviction cannot be undone. So no key is evicted and no
//! write is refused for a shadow: it counts from the moment at which the node serves it
//! (`store/accounts.rs`). `node/src/eviction.rs` performs the evictions, whenever the node may write.

use crate::config::memory::policy;
use crate::config::{Config, Key};
use crate::store::accounts::Account;
use crate::store::eviction::Scope;
use crate::store::{Lane, Lanes};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

/// A cache, and therefore its backup, can exceed its limit by `1 / EXCESS_DIVISOR` of the limit while
/// eviction is delayed.
const EXCESS_DIVISOR: usize = 8;
/// The counted memory can rise by `1 / SETTLING_DIVISOR` of the limit without a write, when lanes report
/// their last changes.
const SETTLING_DIVISOR: usize = 128;

/// Incoming data that must be admitted against `maxmemory`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Incoming {
    /// The slots of a migration.
    Slots {
        /// Bytes that an earlier attempt has staged in them. The new attempt replaces these.
        staged_bytes: usize,
    },
    /// This node's part of a backup.
    Backup {
        /// The size of its largest string or element. Memory is checked before a write, so one write can
        /// exceed the limit.
        largest_write_bytes: usize,
    },
}

/// The memory that incoming data may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Headroom {
    /// Bytes that are available.
    pub free_bytes: usize,
    /// Bytes of existing keys that `free_bytes` leaves room for.
    pub kept_bytes: usize,
}

/// Accounts for the node's memory against `maxmemory`.
#[allow(missing_debug_implementations)]
pub struct MemoryBudget {
    config: Arc<Config>,
    lanes: Arc<Lanes>,
    /// The size of the backup whose keys are being moved into their slots (at least 1), or 0 if there is
    /// none.
    placing_bytes: AtomicUsize,
    /// The counted memory at the end of the last restore, plus the margin of [`SETTLING_DIVISOR`]; 0 after
    /// the next eviction.
    restored_bytes: AtomicUsize,
    /// `maxmemory` at the end of the last restore.
    restored_under: AtomicUsize,
}

impl MemoryBudget {
    pub(super) fn new(config: Arc<Config>, lanes: Arc<Lanes>) -> Self {
        let (placing_bytes, restored_bytes, restored_under) = Default::default();
        Self { config, lanes, placing_bytes, restored_bytes, restored_under }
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

    /// Returns the size of the empty store: `used_memory_startup`.
    #[must_use]
    pub fn startup_bytes(&self) -> usize {
        self.lanes.count() * size_of::<Lane>()
    }

    /// Returns whether the data exceeds `maxmemory`. Commands that may need memory are then refused, unless
    /// keys can be evicted.
    #[inline]
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.limit().is_some_and(|limit| self.counted() > limit)
    }

    /// Returns the counted bytes above which keys are evicted.
    ///
    /// That keeps `used_memory` within `maxmemory`. While a restore places its keys the threshold is higher,
    /// so that neither the backup's own excess nor the writes of a few clients evict what it has just
    /// restored.
    #[inline]
    #[must_use]
    pub fn eviction_threshold(&self) -> usize {
        let Some(limit) = self.limit() else { return usize::MAX };
        match self.placing_bytes.load(Acquire) {
            0 => self.usual_threshold(limit),
            backup_bytes => limit.max(backup_bytes).saturating_add(self.excess_max()),
        }
    }

    /// Returns the eviction threshold for a `maxmemory` of `limit` while no restore places keys.
    #[inline]
    pub(crate) fn usual_threshold(&self, limit: usize) -> usize {
        limit.saturating_sub(self.startup_bytes())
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
        // Read the threshold first: a restore records its final size before it lowers the threshold.
        self.is_above_threshold()
            && (self.counted() > self.restored_bytes.load(Relaxed)
                || self.limit() != Some(self.restored_under.load(Relaxed)))
    }

    /// Records that an eviction begins. The keys of the last restore are ordinary keys from here on.
    #[inline]
    pub fn begin_eviction(&self) {
        self.restored_bytes.store(0, Relaxed);
    }

    /// Returns the memory that `incoming` may take, or `None` if there is no limit.
    ///
    /// Incoming data must fit beside the existing keys. Only slots that move into a cache with an `allkeys`
    /// policy must fit alone: such a cache is always full, and evicts its own keys for them. A backup evicts
    /// nothing, because it may be refused.
    #[must_use]
    pub fn room_for(&self, incoming: Incoming) -> Option<Headroom> {
        let limit = self.limit()?;
        let evicts_any_key = policy(&self.config).is_some_and(|policy| policy.scope == Scope::AllKeys);
        let (total, kept_bytes) = match incoming {
            Incoming::Slots { .. } if evicts_any_key => (limit, 0),
            Incoming::Slots { staged_bytes } => (limit, self.lanes.memory().saturating_sub(staged_bytes)),
            // A node with this limit may have held this much data when the backup was taken.
            Incoming::Backup { largest_write_bytes } => {
                let excess = self.excess_max().saturating_add(largest_write_bytes.min(limit));
                (limit.saturating_add(excess), self.counted())
            }
        };
        Some(Headroom { free_bytes: total.saturating_sub(kept_bytes), kept_bytes })
    }

    /// Raises the eviction threshold for an admitted backup of `backup_bytes`, until the result is dropped.
    pub(crate) fn begin_placing(self: &Arc<Self>, backup_bytes: usize) -> Placing {
        self.placing_bytes.store(backup_bytes.max(1), Release);
        Placing(Arc::clone(self))
    }
}

/// A guard for the phase of a restore in which keys are moved into their slots. A node runs one restore at a
/// time.
pub(crate) struct Placing(Arc<MemoryBudget>);

impl Drop for Placing {
    fn drop(&mut self) {
        let (budget, limit) = (&self.0, self.0.limit().unwrap_or(0));
        budget.restored_bytes.store(budget.counted() + limit / SETTLING_DIVISOR, Relaxed);
        budget.restored_under.store(limit, Relaxed);
        budget.placing_bytes.store(0, Release);
    }
}

#[cfg(test)]
mod tests;
