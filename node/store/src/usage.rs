//! How recently or how often each key is used: the access stamp in its entry, which eviction ranks keys by.
//!
//! ```text
//! recency     0 | minute 18 | 256ths of the minute 8
//! frequency   1 | minute 18 | logarithmic counter 8
//! ```
//!
//! A stamp records which format it has, so keys keep a sensible rank when the policy changes. The clock
//! counts from the start of the node and wraps after 182 days. Stamps are local to a node: they are neither
//! logged nor stored.

use super::Data;
use super::effect::Change;
use super::effect::places::KeyLocation;
use super::lane::Lane;
use super::raw::{ACCESS_BITS, StoredEntry};
use capstan_base::slot::Slot;
use capstan_node_resp::key::Key;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

/// The bit that is set in a key's access stamp if it holds an LFU counter, and clear if it holds an LRU time.
const FREQUENCY: u32 = 1 << (ACCESS_BITS - 1);
/// The mask of the bits of an access stamp that can hold the time.
const CLOCK: u32 = FREQUENCY - 1;
const MINUTE_SHIFT: u32 = 8;
const TICKS_PER_MINUTE: u32 = 1 << MINUTE_SHIFT;
/// The mask of the clock bits that count minutes.
const MINUTES: u32 = CLOCK & !(TICKS_PER_MINUTE - 1);
/// The LFU counter of a new key: above 0, so that it is not evicted before it has had a chance to be read.
const COUNTER_NEW: u8 = 5;

/// The quantity that access stamps record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    /// The time of the last access.
    Recency,
    /// The time of the last change.
    Modification,
    /// A logarithmic count of accesses that decays.
    Frequency {
        /// `lfu-log-factor`: the higher, the more accesses it takes to raise the counter.
        log_factor: u32,
        /// `lfu-decay-time`: the minutes after which the counter falls by one; 0 means never.
        decay_minutes: u32,
    },
}

/// The clock and the settings from which all lanes of a node compute their entries' LRU or LFU access stamps.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct Usage {
    /// The access stamp for a key that is created now.
    fresh: AtomicU32,
    /// Whether the measure is [`Measure::Modification`].
    only_changes: AtomicBool,
    log_factor: AtomicU32,
    decay_minutes: AtomicU32,
}

impl Usage {
    /// The interval at which `set` should be called.
    pub const TICK: Duration = Duration::from_millis(100);

    /// Sets the clock, and the measure that stamps record from now on.
    pub fn set(&self, uptime: Duration, measure: Measure) {
        // The clock runs one minute ahead, so that no stamp is 0 at startup: 0 means that an entry has no
        // stamp yet.
        let clock = (ticks(uptime) as u32).wrapping_add(TICKS_PER_MINUTE) & CLOCK;
        let fresh = match measure {
            Measure::Recency | Measure::Modification => clock,
            Measure::Frequency { log_factor, decay_minutes } => {
                self.log_factor.store(log_factor, Relaxed);
                self.decay_minutes.store(decay_minutes, Relaxed);
                frequency_stamp(clock, COUNTER_NEW)
            }
        };
        self.fresh.store(fresh, Relaxed);
        self.only_changes.store(measure == Measure::Modification, Relaxed);
    }

    /// Returns a snapshot of the clock and the settings.
    #[inline]
    #[must_use]
    pub fn now(&self) -> UsageSnapshot {
        UsageSnapshot { fresh: self.fresh.load(Relaxed), decay_minutes: self.decay_minutes.load(Relaxed) }
    }
}

const fn ticks(time: Duration) -> u128 {
    time.as_millis() * TICKS_PER_MINUTE as u128 / 60_000
}

/// Returns a frequency stamp with `counter` and the minute of `clock`.
const fn frequency_stamp(clock: u32, counter: u8) -> u32 {
    FREQUENCY | clock & MINUTES | counter as u32
}

/// Returns the time in an access stamp. An LFU stamp records only the minute.
const fn time_of(stamp: u32) -> u32 {
    if stamp & FREQUENCY == 0 { stamp } else { stamp & MINUTES }
}

/// Returns the time from `then` to `now`, in 256ths of a minute. Returns 0 if `then` is slightly ahead, which
/// happens when a thread with a newer clock reading wrote that access stamp.
const fn ticks_between(then: u32, now: u32) -> u32 {
    let ticks = now.wrapping_sub(then) & CLOCK;
    if ticks > CLOCK - 2 * TICKS_PER_MINUTE { 0 } else { ticks }
}

/// A snapshot of [`Usage`], used to interpret stamps.
#[derive(Debug, Clone, Copy)]
pub struct UsageSnapshot {
    fresh: u32,
    decay_minutes: u32,
}

impl UsageSnapshot {
    /// Returns the time since `entry` was last used, in 256ths of a minute. It is below 2^26.
    #[inline]
    pub(crate) fn idle_ticks(self, entry: &StoredEntry) -> u32 {
        ticks_between(time_of(entry.access()), time_of(self.fresh))
    }

    /// Returns the idle time for OBJECT IDLETIME, rounded to the nearest second.
    #[must_use]
    pub fn idle_seconds(self, entry: &StoredEntry) -> u32 {
        ((u64::from(self.idle_ticks(entry)) * 60 + u64::from(TICKS_PER_MINUTE / 2)) >> MINUTE_SHIFT) as u32
    }

    /// Returns the LFU counter after decay, for OBJECT FREQ. A key that was last used under another eviction
    /// policy counts as created at that time.
    #[inline]
    #[must_use]
    pub fn frequency(self, entry: &StoredEntry) -> u8 {
        let stamp = entry.access();
        let counter = if stamp & FREQUENCY == 0 { COUNTER_NEW } else { stamp as u8 };
        let minutes = ticks_between(stamp & MINUTES, self.fresh & MINUTES) >> MINUTE_SHIFT;
        if minutes == 0 {
            return counter;
        }
        let periods = minutes.checked_div(self.decay_minutes).unwrap_or(0);
        counter.saturating_sub(u8::try_from(periods).unwrap_or(u8::MAX))
    }

    /// Sets the idle time, for RESTORE IDLETIME. Does nothing while frequency is recorded.
    pub fn set_idle(self, entry: &mut crate::Entry, idle: Duration) {
        if self.fresh & FREQUENCY == 0 {
            // At most half the clock's range, so that the key can age further without wrapping.
            let ticks = ticks(idle).min(u128::from(CLOCK / 2)) as u32;
            entry.set_access((self.fresh.wrapping_sub(ticks) & CLOCK).max(1));
        }
    }

    /// Sets the counter, for RESTORE FREQ. Does nothing unless frequency is recorded.
    pub fn set_frequency(self, entry: &mut crate::Entry, counter: u8) {
        if self.fresh & FREQUENCY != 0 {
            entry.set_access(frequency_stamp(self.fresh, counter));
        }
    }
}

/// A small pseudo-random generator. Its seed must come from `Env`.
#[derive(Debug)]
pub struct SplitMix64(pub u64);

impl SplitMix64 {
    #[inline]
    pub const fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    /// Returns a random number below `end`, or 0 if `end` is 0.
    #[inline]
    pub const fn below(&mut self, end: u64) -> u64 {
        ((self.next_u64() as u128 * end as u128) >> 64) as u64
    }
}

/// Sets the LRU or LFU access stamps of one lane's entries.
#[derive(Debug)]
pub(crate) struct Stamper {
    usage: Arc<Usage>,
    rng: SplitMix64,
}

impl Stamper {
    pub(crate) const fn new(usage: Arc<Usage>, seed: u64) -> Self {
        Self { usage, rng: SplitMix64(seed) }
    }

    /// Stamps an entry that is being inserted, unless it already has a stamp, as a renamed or restored entry
    /// may.
    #[inline]
    pub(crate) fn create(&self, entry: &mut StoredEntry) {
        if entry.access() == 0 {
            entry.set_access(self.usage.fresh.load(Relaxed));
        }
    }

    /// Returns whether access stamps record only writes to a key, and not reads.
    #[inline(always)]
    fn only_changes(&self) -> bool {
        self.usage.only_changes.load(Relaxed)
    }

    /// Records one access.
    #[inline(always)]
    pub(crate) fn touch(&mut self, entry: &mut StoredEntry) {
        let fresh = self.usage.fresh.load(Relaxed);
        if fresh & FREQUENCY == 0 { entry.set_access(fresh) } else { self.count(entry, fresh) }
    }

    /// Updates Redis' logarithmic counter, which rises with probability 1 / ((counter - 5) * factor + 1).
    #[inline(never)]
    fn count(&mut self, entry: &mut StoredEntry, fresh: u32) {
        let counter = UsageSnapshot { fresh, ..self.usage.now() }.frequency(entry);
        let odds =
            u64::from(counter.saturating_sub(COUNTER_NEW)) * u64::from(self.usage.log_factor.load(Relaxed));
        let rises = self.rng.below(odds + 1) == 0;
        entry.set_access(frequency_stamp(fresh, counter.saturating_add(rises.into())));
    }
}

impl Lane {
    /// Returns the entry in bucket `at`, and records an access if `touches` is set.
    #[inline(always)]
    pub(crate) fn use_entry(&mut self, slot: Slot, at: usize, touches: bool) -> Option<&mut StoredEntry> {
        let entry = self.slots[slot.index() >> self.shift].entries.get_bucket_mut(at)?;
        if touches && !self.stamper.only_changes() {
            self.stamper.touch(entry);
        }
        Some(entry)
    }

    /// Like [`Self::use_entry`], but returns an entry whose value can be read.
    #[inline(always)]
    pub(crate) fn use_value(&mut self, slot: Slot, at: usize, touches: bool) -> Option<&crate::Entry> {
        let entry = self.slots[slot.index() >> self.shift].entries.get_bucket_mut(at)?;
        if touches && !self.stamper.only_changes() {
            self.stamper.touch(entry);
        }
        Some(entry.expanded_in(&mut self.compression.read_buffer))
    }

    /// Updates the access stamp of a changed key under [`Measure::Modification`]. Under other measures this
    /// does nothing, because looking the key up has already updated the stamp.
    #[inline(always)]
    pub(crate) fn stamp_change(&mut self, location: KeyLocation<'_>) {
        if self.stamper.only_changes() {
            self.use_key(location);
        }
    }

    /// Returns the entry that an effect changes, and records an access.
    #[inline]
    pub(crate) fn use_key(&mut self, location: KeyLocation<'_>) -> Option<&mut StoredEntry> {
        let entries = &mut self.slots[location.slot.index() >> self.shift].entries;
        let entry = entries.find_mut(location.hash, |entry| entry.is(location.db, location.key))?;
        self.stamper.touch(entry);
        Some(entry)
    }

    /// Gives `replacement` the access stamp of the entry in bucket `at`, and records one more access. Does
    /// nothing if `replacement` already has a stamp.
    pub(crate) fn inherit_stamp(&mut self, slot: Slot, at: usize, replacement: &mut StoredEntry) {
        if replacement.access() == 0
            && let Some(old) = self.slot(slot).entries.get_bucket(at)
        {
            replacement.set_access(old.access());
            self.stamper.touch(replacement);
        }
    }
}

impl Data<'_> {
    /// Sets whether the following commands record their accesses. CLIENT NO-TOUCH turns this off.
    #[inline]
    pub const fn set_touching(&mut self, touches: bool) {
        self.touches = touches;
    }

    /// Like [`Self::apply`], but for CLIENT NO-TOUCH: an existing key keeps its access stamp, except under
    /// [`Measure::Modification`].
    #[cold]
    pub(crate) fn apply_untouched(&mut self, key: Key<'_>, change: Change<'_>) {
        let db = self.db;
        let lane = self.lane(key.slot);
        let stamp = lane.find(db, key).map(StoredEntry::access).filter(|_| !lane.stamper.only_changes());
        self.touches = true;
        self.apply(key, change);
        self.touches = false;
        let entries = &mut self.lane(key.slot).slot_mut(key.slot).entries;
        if let (Some(stamp), Some(entry)) = (stamp, entries.find_mut(key.hash, |it| it.is(db, key.bytes))) {
            entry.set_access(stamp);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LFU: Measure = Measure::Frequency { log_factor: 10, decay_minutes: 2 };

    fn created(measure: Measure, seconds: u64) -> (Arc<Usage>, Stamper, StoredEntry) {
        let usage = Arc::new(Usage::default());
        usage.set(Duration::from_secs(seconds), measure);
        let (stamper, mut entry) =
            (Stamper::new(usage.clone(), 1), crate::Entry::new(0, b"k", b"v", None).into());
        stamper.create(&mut entry);
        (usage, stamper, entry)
    }

    #[test]
    fn idle_time_is_right_across_the_wrap_of_the_clock() {
        let wrap = u64::from(CLOCK >> MINUTE_SHIFT) * 60;
        for start in [0, wrap - 50] {
            let (usage, mut stamper, mut entry) = created(Measure::Recency, start);
            usage.set(Duration::from_secs(start + 100), Measure::Recency);
            assert_eq!(usage.now().idle_seconds(&entry), 100);
            stamper.touch(&mut entry);
            usage.set(Duration::from_secs(start + 99), Measure::Recency);
            assert_eq!(usage.now().idle_seconds(&entry), 0, "a stamp ahead of the reading is new");
            usage.now().set_idle(entry.plain_mut().unwrap(), Duration::from_secs(1_000_000));
            assert_eq!(usage.now().idle_seconds(&entry), 1_000_000);
        }
    }

    #[test]
    fn the_counter_grows_logarithmically_and_decays() {
        let (usage, mut stamper, mut entry) = created(LFU, 0);
        assert_eq!(usage.now().frequency(&entry), 5);
        (0..1000).for_each(|_| stamper.touch(&mut entry));
        let counter = usage.now().frequency(&entry);
        assert!((14..=25).contains(&counter), "{counter} after 1000 accesses");
        usage.set(Duration::from_secs(7 * 60), LFU);
        assert_eq!(usage.now().frequency(&entry), counter - 3);
        usage.set(Duration::from_secs(7 * 60), Measure::Frequency { log_factor: 0, decay_minutes: 0 });
        assert_eq!(usage.now().frequency(&entry), counter);
        (0..300).for_each(|_| stamper.touch(&mut entry));
        assert_eq!(usage.now().frequency(&entry), 255);
    }

    #[test]
    fn a_stamp_keeps_its_age_when_the_policy_changes() {
        let (usage, mut stamper, mut entry) = created(Measure::Recency, 30);
        usage.set(Duration::from_secs(4 * 60), LFU);
        assert_eq!(usage.now().frequency(&entry), 3);
        stamper.touch(&mut entry);
        usage.set(Duration::from_secs(5 * 60), Measure::Recency);
        assert_eq!(usage.now().idle_seconds(&entry), 60);
    }
}
