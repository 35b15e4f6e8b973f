//! How compressed data is judged against `maxmemory`.
//!
//! No dictionary is stored or sent, so the same keys take a little more or less memory in each copy. Data that fitted
//! elsewhere must not be evicted for that. So a node *tolerates* the excess with which its data has arrived: it evicts
//! or refuses only for further growth, and the tolerance shrinks as the excess does.

use super::MemoryBudget;
use crate::config::Key;
use capstan_proto::level::Level;
use std::sync::atomic::Ordering::Relaxed;

/// The excess that is granted in advance is at most `maxmemory` divided by this number, and at most what compression saves.
const TOLERANCE_DIVISOR: usize = 4;
/// Data that has arrived keeps room for this fraction of its size, because edited values are expanded for a while.
const EDITING_DIVISOR: usize = 64;
/// The node also tolerates what its first dictionary has yet to save, up to half of `maxmemory` and this many bytes.
const UNCOMPRESSED_BYTES_MAX: usize = 64 << 20;
/// Expanding values without a reservation stops this many bytes below `maxmemory`, which is more than one step adds.
const EXPANSION_MARGIN_BYTES: usize = 256 << 10;

impl MemoryBudget {
    /// Passes `value-compression` and the node's capacity on to the store. `level` is the cluster's, as far as it is known.
    pub fn follow_compression_setting(&self, level: Level) {
        let threshold = self.limit().map(|limit| self.usual_threshold(limit));
        let capacity_bytes = threshold.or_else(|| self.capacity_bytes().map(|bytes| bytes as usize));
        self.lanes.compression().set_capacity(capacity_bytes.unwrap_or(usize::MAX));
        // The first level is also that of a new cluster, and of a node that has never seen its cluster.
        let may_be_rolled_back = level > Level::FIRST && level < Level::VALUE_COMPRESSION;
        let is_wanted = self.config.number(Key::ValueCompression) != 0;
        self.lanes.compression().set_on(is_wanted && !may_be_rolled_back);
        self.is_expanding.store(!is_wanted && self.lanes.compression().stats().dictionaries > 0, Relaxed);
    }

    /// Returns the size at which the data will fill `limit` once its values are expanded and the dictionaries are freed.
    /// If writers took that room, the keys would no longer fit after a restart, or into a replica that has expanded them.
    /// Unless compression has just been turned off, that is `limit` itself.
    #[inline]
    #[must_use]
    pub fn usable(&self, limit: usize) -> usize {
        if !self.is_expanding() {
            return limit;
        }
        let stats = self.lanes.compression().stats();
        limit.saturating_add(stats.dictionary_bytes).saturating_sub(stats.saved_bytes)
    }

    #[inline]
    fn is_expanding(&self) -> bool {
        // The flag follows the setting with a delay.
        self.is_expanding.load(Relaxed) && self.config.number(Key::ValueCompression) == 0
    }

    /// Returns the bytes by which the data may exceed `limit` because of compression.
    #[inline]
    #[must_use]
    pub fn tolerance(&self, limit: usize) -> usize {
        let uncompressed =
            self.lanes.compression().first_saving_bytes().min(UNCOMPRESSED_BYTES_MAX.min(limit / 2));
        self.tolerated_bytes.load(Relaxed) + uncompressed + self.lanes.compression().conversion_bytes()
    }

    /// Returns the bytes by which the data is above the usual eviction threshold, and is tolerated there.
    #[must_use]
    pub fn tolerated_excess(&self) -> usize {
        self.limit().map_or(0, |limit| self.tolerance(limit).min(self.excess_over(limit)))
    }

    /// Returns the bytes above the threshold, including the loaded keys of a node without a role.
    fn excess_over(&self, limit: usize) -> usize {
        self.lanes.memory().saturating_sub(self.usual_threshold(limit))
    }

    /// Returns the excess that the node grants in advance with the keys that it has now, including those of shadows.
    pub(super) fn tolerance_max(&self) -> usize {
        let compression = self.lanes.compression();
        let saved_bytes = if compression.is_on() { compression.stats().saved_bytes } else { 0 };
        saved_bytes.min(self.limit().unwrap_or(0) / TOLERANCE_DIVISOR)
    }

    /// Tolerates the data that has come from a file or from another node, and some more.
    pub fn tolerate_copied_data(&self) {
        // The origin may have compressed values for which this node has found no dictionary.
        let limit = self.limit().filter(|_| self.lanes.compression().is_on());
        let arrived_bytes = limit.map_or(0, |limit| self.excess_over(limit));
        self.least_excess_bytes.store(usize::MAX, Relaxed);
        self.tolerated_bytes.store(arrived_bytes + self.tolerance_max(), Relaxed);
    }

    /// Like [`Self::tolerate_copied_data`], but tolerates no more of what has arrived since, because a standby can wait.
    pub fn tolerate_followed_data(&self) {
        self.least_excess_bytes.store(usize::MAX, Relaxed);
        let granted_bytes = self.tolerance_max();
        let excess_bytes = self.limit().map_or(0, |limit| self.excess_over(limit));
        let tolerated_bytes =
            self.tolerated_bytes.load(Relaxed).clamp(granted_bytes, granted_bytes + excess_bytes);
        self.tolerated_bytes.store(if granted_bytes > 0 { tolerated_bytes } else { 0 }, Relaxed);
    }

    /// Lowers the tolerance to little more than the present excess, once all data has arrived.
    pub fn reduce_tolerance(&self) {
        if self.placing_bytes.load(Relaxed) != 0 {
            return;
        }
        let limit = self.limit().filter(|_| self.lanes.compression().is_on());
        let with_room_for_edits = |limit: usize| {
            let bytes = self.lanes.memory();
            (bytes + bytes / EDITING_DIVISOR).saturating_sub(self.usual_threshold(limit))
        };
        self.tolerated_bytes.fetch_min(limit.map_or(0, with_room_for_edits), Relaxed);
        self.least_excess_bytes.fetch_min(limit.map_or(0, |limit| self.excess_over(limit)), Relaxed);
    }

    /// Lowers the excess that an evicting cache keeps by the `bytes` that a better dictionary has saved. Measuring the excess
    /// would miss that saving, because writers fill the room at once.
    pub fn note_conversion(&self, bytes: usize) {
        let _ =
            self.least_excess_bytes.try_update(Relaxed, Relaxed, |least| Some(least.saturating_sub(bytes)));
    }

    /// Takes the room for edits back from a cache that has filled it with keys. Otherwise each restart and each failover
    /// would let the cache grow by that much.
    #[inline]
    pub fn withdraw_room_for_edits(&self) {
        let arrived_bytes = self.least_excess_bytes.load(Relaxed);
        if arrived_bytes < self.tolerated_bytes.load(Relaxed) {
            self.tolerated_bytes.fetch_min(arrived_bytes, Relaxed);
        }
    }

    /// Returns the part of [`Self::tolerated_excess`] that a worse dictionary usually explains. A node with more has too low
    /// a limit, so it must not be chosen to serve the data.
    #[must_use]
    pub fn acceptable_excess(&self) -> usize {
        self.tolerated_excess().min(self.limit().unwrap_or(0) / TOLERANCE_DIVISOR)
    }

    /// Returns whether data should arrive more slowly, because it cannot be compressed yet and may fill the node.
    #[inline]
    #[must_use]
    pub fn awaits_compression(&self) -> bool {
        self.lanes.compression().awaits_first_dictionary()
            && self.limit().is_some_and(|limit| self.lanes.memory() > limit / 2)
    }

    /// Returns whether a few values can be expanded without an eviction or a refused write.
    #[must_use]
    pub fn has_room_to_expand(&self) -> bool {
        self.limit().is_none_or(|limit| {
            let bytes = self.lanes.memory();
            // Values whose room is reserved can be expanded on a full node too.
            bytes + EXPANSION_MARGIN_BYTES + self.startup_bytes() <= limit
                || self.is_expanding() && bytes <= self.usable(limit).saturating_add(self.excess_max())
        })
    }

    /// Returns the share of its uncompressed size that the data takes.
    pub(crate) fn stored_share(&self) -> f64 {
        let stored_bytes = self.lanes.memory().max(1);
        stored_bytes as f64 / (stored_bytes + self.lanes.compression().stats().saved_bytes) as f64
    }

    /// Returns the bytes by which the data would grow without compression.
    #[must_use]
    pub fn growth_without_compression(&self) -> usize {
        let stats = self.lanes.compression().stats();
        stats.saved_bytes.saturating_sub(stats.dictionary_bytes)
    }

    /// Returns the `maxmemory` that the data needs without compression, or `None` if compression makes no room for it.
    #[must_use]
    pub fn limit_without_compression(&self) -> Option<usize> {
        let growth = self.growth_without_compression();
        if growth == 0 && self.tolerated_excess() == 0 {
            return None;
        }
        // The dictionaries are freed only after the last value has been expanded.
        Some(
            self.lanes.memory()
                + growth
                + self.startup_bytes()
                + EXPANSION_MARGIN_BYTES
                + self.lanes.compression().stats().dictionary_bytes,
        )
    }
}
