//! Compresses strings and packed collections in memory (`value-compression`).
//!
//! A value is compressed when it is written, with the newest dictionary. A read expands a copy, and leaves the stored
//! entry as it is. An edit expands the entry in place until it is no longer among the lane's latest edits (`lane.rs`).
//!
//! Some of the written values form a sample. Whenever that is full, a thread that may block judges the dictionary by it,
//! and extends it if the data has changed or grown (`content.rs`). A [`Converter`] then applies the new dictionary to the
//! stored keys. An older dictionary stays only while it saves more memory than it takes (`goal.rs`).
//!
//! # Invariants
//!
//! * Compressing or expanding an entry changes its size and nothing else. It keeps its bucket and its access stamp, and
//!   nothing is logged. So scans, copies, WATCH and replicas cannot notice it.
//! * The converter makes an entry larger only while the node has room, or within [`Compression::conversion_bytes`].

mod candidate;
mod content;
mod converter;
mod dictionary;
mod estimate;
mod goal;
mod lane;
mod sample;

pub use converter::Converter;
pub(crate) use dictionary::Dictionary;
pub(crate) use lane::LaneCompression;
pub(crate) use sample::VALUE_BYTES_MIN;

use crate::lanes::memory::MemorySum;
use crate::raw::{Entry, StoredEntry};
use candidate::Candidate;
use dictionary::Compressor;
use parking_lot::{Mutex, RwLock};
use sample::Sample;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use tokio::sync::Notify;

/// The maximum number of dictionaries that have entries.
const DICTIONARIES_MAX: usize = 16;
/// The sampling interval grows by one for each of this many bytes that the node stores, so that a sample fills whenever
/// about a quarter of the data has been written.
const BYTES_PER_SAMPLING_STEP: usize = 4 << 20;
const SAMPLING_INTERVAL_MAX: usize = 64;
/// Training is repeated if the sample's ratio differs from the last one by this fraction, or the data has grown by
/// `GROWTH_FACTOR`.
const RATIO_CHANGE_MIN: f64 = 0.1;
const GROWTH_FACTOR: usize = 4;
/// After an extension, this many samples in a row must yield no other. A single one may fail by chance.
const EXTENSION_ATTEMPTS: usize = 3;

/// The state of compression that all lanes of a node share, including those of its shadows.
pub struct Compression {
    is_on: AtomicBool,
    compressor: RwLock<Option<Compressor>>,
    dictionaries: Mutex<Vec<Weak<Dictionary>>>,
    sample: Mutex<Sample>,
    /// A lane adds one value in this many to the sample.
    sampling_interval: AtomicUsize,
    /// Set from the moment at which the sample is full until it has been used.
    is_sample_full: AtomicBool,
    /// Set while the first dictionary is trained, and until the stored keys are converted to it.
    awaits_first_conversion: AtomicBool,
    /// See [`Self::first_saving_bytes`].
    first_saving_bytes: AtomicUsize,
    /// Held while a dictionary is trained.
    last_training: Mutex<Option<Training>>,
    /// Whether the setting has been turned off, and the sample and the compressor are still there.
    must_forget_training: AtomicBool,
    /// Whether a conversion has left unused blocks all over the heap.
    needs_compaction: AtomicBool,
    /// Whether a dictionary must lose its entries to make way for a better one.
    must_retire_dictionary: AtomicBool,
    /// Whether the stored keys are to be converted, because the setting, the dictionary or all keys have changed.
    needs_conversion: AtomicBool,
    /// Whether a walk is due after the present one, because an edit has left a long value expanded, or a dictionary must
    /// be retired.
    wants_another_walk: AtomicBool,
    /// The bytes that the node can hold.
    capacity_bytes: AtomicUsize,
    /// See [`Self::conversion_bytes`].
    conversion_bytes: AtomicUsize,
    memory: Arc<MemorySum>,
    /// Notified when a [`Converter`] has new work.
    pub work_available: Notify,
}

/// What the last training has found.
#[derive(Debug, Clone, Copy)]
struct Training {
    ratio: f64,
    stored_bytes: usize,
    /// The number of further samples on which an extension is tried, whatever their ratio.
    attempts_left: usize,
    /// Whether the next sample is tried too, but at the usual interval. After a change of the ratio, the test values may
    /// be the first of a new kind. A dictionary may also have been rejected at `DICTIONARIES_MAX`.
    is_inconclusive: bool,
}

/// Why training is requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrainingReason {
    Routine,
    /// Arriving data does not fit, so an incomplete sample will do.
    OutOfMemory,
}

/// The effect of compression on a node's memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    pub compressed_values: usize,
    /// The bytes by which their entries are smaller.
    pub saved_bytes: usize,
    pub dictionaries: usize,
    pub dictionary_bytes: usize,
}

impl std::fmt::Debug for Compression {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Compression(on: {})", self.is_on())
    }
}

impl Compression {
    pub(crate) fn new(memory: Arc<MemorySum>) -> Self {
        Self {
            is_on: AtomicBool::new(false),
            compressor: RwLock::default(),
            dictionaries: Mutex::default(),
            sample: Mutex::default(),
            sampling_interval: AtomicUsize::new(1),
            is_sample_full: AtomicBool::new(false),
            awaits_first_conversion: AtomicBool::new(false),
            first_saving_bytes: AtomicUsize::new(0),
            last_training: Mutex::default(),
            must_forget_training: AtomicBool::new(false),
            needs_compaction: AtomicBool::new(false),
            must_retire_dictionary: AtomicBool::new(false),
            needs_conversion: AtomicBool::new(false),
            wants_another_walk: AtomicBool::new(false),
            capacity_bytes: AtomicUsize::new(0),
            conversion_bytes: AtomicUsize::new(0),
            memory,
            work_available: Notify::new(),
        }
    }

    #[inline(always)]
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Turns compression on or off for new values. A [`Converter`] then converts the stored ones.
    pub fn set_on(&self, is_on: bool) {
        if self.is_on.swap(is_on, Relaxed) != is_on {
            self.must_forget_training.store(!is_on, Relaxed);
            self.request_conversion();
        }
    }

    /// Sets the bytes that the node can hold. While it uses less than half of them, some work is deferred.
    pub fn set_capacity(&self, bytes: usize) {
        self.capacity_bytes.store(bytes, Relaxed);
    }

    #[must_use]
    pub fn has_plenty_of_memory(&self) -> bool {
        self.memory.total() < self.capacity_bytes.load(Relaxed) / 2
    }

    /// Returns the bytes that the present conversion needs before it has saved them: those of new dictionaries, and those
    /// by which entries grow before a wasteful dictionary is freed. No key may be evicted for them.
    #[inline]
    #[must_use]
    pub fn conversion_bytes(&self) -> usize {
        self.conversion_bytes.load(Relaxed)
    }

    pub(crate) fn request_conversion(&self) {
        self.needs_conversion.store(true, Relaxed);
        self.work_available.notify_one();
    }

    /// Returns whether some values are not compressed only because the first dictionary has come later.
    #[inline]
    #[must_use]
    pub fn awaits_first_conversion(&self) -> bool {
        self.awaits_first_conversion.load(Relaxed)
    }

    /// Returns the bytes that the first conversion is still expected to save, or `usize::MAX` until its dictionary is trained.
    #[inline]
    #[must_use]
    pub fn first_saving_bytes(&self) -> usize {
        if self.awaits_first_conversion() { self.first_saving_bytes.load(Relaxed) } else { 0 }
    }

    /// Estimates [`Self::first_saving_bytes`] from the `ratio` of the first dictionary. The sample may compress worse than
    /// the other values, so the estimate covers at least the excess that the node has already admitted.
    fn expect_first_saving(&self, ratio: f64) {
        let stored_bytes = self.memory.total();
        let excess_bytes = stored_bytes.saturating_sub(self.capacity_bytes.load(Relaxed));
        let estimated_bytes = (stored_bytes as f64 * (1.0 - ratio)) as usize;
        self.first_saving_bytes.store(estimated_bytes.max(excess_bytes), Relaxed);
    }

    /// Records that compressing an expanded entry has saved `bytes`.
    fn note_first_saving(&self, bytes: usize) {
        if self.awaits_first_conversion() {
            let _ =
                self.first_saving_bytes.try_update(Relaxed, Relaxed, |left| Some(left.saturating_sub(bytes)));
        }
    }

    /// Returns whether new values are not compressed only because the first dictionary is being trained.
    #[inline]
    #[must_use]
    pub fn awaits_first_dictionary(&self) -> bool {
        self.awaits_first_conversion()
            && self.is_sample_full.load(Relaxed)
            && self.compressor.read().is_none()
    }

    #[must_use]
    pub fn stats(&self) -> Stats {
        let compressor_bytes = self.compressor.read().as_ref().map(Compressor::bytes);
        let dictionaries = self.dictionaries.lock();
        let references: usize = dictionaries.iter().map(Weak::strong_count).sum();
        let mut stats = Stats {
            compressed_values: references.saturating_sub(compressor_bytes.is_some().into()),
            dictionary_bytes: compressor_bytes.unwrap_or(0),
            ..Stats::default()
        };
        for dictionary in dictionaries.iter().filter_map(Weak::upgrade) {
            stats.dictionaries += 1;
            stats.dictionary_bytes += dictionary.bytes();
            stats.saved_bytes += dictionary.saved_bytes();
        }
        stats
    }

    fn add_to_sample(&self, value: &[u8]) {
        if self.is_sample_full.load(Relaxed) {
            return;
        }
        let mut sample = self.sample.lock();
        sample.add(value);
        if sample.is_full() && !self.is_sample_full.swap(true, Relaxed) {
            if self.last_training.try_lock().is_some_and(|last| last.is_none()) {
                self.first_saving_bytes.store(usize::MAX, Relaxed);
                self.awaits_first_conversion.store(true, Relaxed);
            }
            self.work_available.notify_one();
        }
    }

    /// Returns the compressed form of `entry`, whose value is `value`, if there is a dictionary that shrinks it.
    fn compress(&self, entry: &Entry, value: &[u8]) -> Option<StoredEntry> {
        let compressor = self.compressor.read();
        let compressor = compressor.as_ref()?;
        compressor.compress(value, |frame| StoredEntry::compressed(entry, &compressor.dictionary, frame))
    }

    /// Returns whether the heap should be compacted because keys have been converted, once for each conversion.
    #[must_use]
    pub fn take_compaction_request(&self) -> bool {
        self.needs_compaction.swap(false, Relaxed)
    }

    /// Returns whether [`Self::train`] has routine work.
    #[must_use]
    pub fn is_training_due(&self) -> bool {
        if self.is_on() { &self.is_sample_full } else { &self.must_forget_training }.load(Relaxed)
    }

    /// Uses the sample if it is ready, and trains a better dictionary if the data needs one. If compression has been turned
    /// off, drops what training has left instead. Blocking.
    pub fn train(&self, reason: TrainingReason) {
        if reason == TrainingReason::Routine && self.must_forget_training.swap(false, Relaxed) {
            self.forget_training();
        }
        if !self.is_on() || reason == TrainingReason::Routine && !self.is_sample_full.load(Relaxed) {
            return;
        }
        let mut last_training = self.last_training.lock();
        let sample = {
            let mut sample = self.sample.lock();
            if !(sample.is_full() || reason == TrainingReason::OutOfMemory && sample.is_usable()) {
                return;
            }
            self.is_sample_full.store(true, Relaxed);
            std::mem::take(&mut *sample)
        };
        let sample = sample.split();
        let stored_bytes = self.memory.total();
        let current_ratio = self.compressor.read().as_ref().map(|compressor| sample.ratio_with(compressor));
        let ratio = current_ratio.unwrap_or_else(|| sample.ratio_without_dictionary());
        let has_changed =
            last_training.is_none_or(|last| (ratio / last.ratio - 1.0).abs() >= RATIO_CHANGE_MIN);
        let has_grown = last_training.is_some_and(|last| stored_bytes / GROWTH_FACTOR >= last.stored_bytes);
        let is_continued = last_training.is_some_and(|last| last.attempts_left > 0 || last.is_inconclusive);
        if has_changed || has_grown || is_continued || reason == TrainingReason::OutOfMemory {
            let attempts_left = last_training.map_or(0, |last| last.attempts_left.saturating_sub(1));
            let mut training = Training { ratio, stored_bytes, attempts_left, is_inconclusive: has_changed };
            let content = self.compressor.read().as_ref().map(|compressor| compressor.content.clone());
            if let Some(candidate) = Candidate::find(&sample, content, current_ratio.unwrap_or(1.0)) {
                if current_ratio.is_none() {
                    self.expect_first_saving(candidate.ratio);
                }
                if self.adopt(candidate.compressor) {
                    training.ratio = candidate.ratio;
                    if candidate.has_new_content {
                        training.attempts_left = EXTENSION_ATTEMPTS;
                    }
                } else {
                    training.is_inconclusive = true;
                }
            }
            *last_training = Some(training);
        }
        if self.compressor.read().is_none() {
            self.awaits_first_conversion.store(false, Relaxed);
        }
        let interval = match last_training.is_some_and(|last| last.attempts_left > 0) {
            true => 1,
            false => (stored_bytes / BYTES_PER_SAMPLING_STEP).clamp(1, SAMPLING_INTERVAL_MAX),
        };
        self.sampling_interval.store(interval, Relaxed);
        self.is_sample_full.store(false, Relaxed);
    }

    /// Compresses new values with `compressor` from now on. Returns `false` if there are too many dictionaries.
    fn adopt(&self, compressor: Compressor) -> bool {
        let mut dictionaries = self.dictionaries.lock();
        dictionaries.retain(|dictionary| dictionary.strong_count() > 0);
        let is_at_max = dictionaries.len() >= DICTIONARIES_MAX;
        self.must_retire_dictionary.store(is_at_max, Relaxed);
        if is_at_max {
            self.wants_another_walk.store(true, Relaxed);
            return false;
        }
        let dictionary_bytes: usize =
            dictionaries.iter().filter_map(Weak::upgrade).map(|it| it.bytes()).sum();
        let replaced_bytes = self.compressor.read().as_ref().map_or(0, Compressor::bytes);
        // What is left of the allowance for earlier dictionaries cannot exceed the dictionaries that still exist.
        let carried_over_bytes = self.conversion_bytes().min(dictionary_bytes + replaced_bytes);
        let added_bytes = compressor.bytes() + compressor.dictionary.bytes();
        dictionaries.push(Arc::downgrade(&compressor.dictionary));
        // Both compressors count as used memory until the old one has been dropped.
        self.conversion_bytes.store(carried_over_bytes + added_bytes, Relaxed);
        compressor.count_in(&self.memory);
        let replaced = self.compressor.write().replace(compressor);
        drop(replaced);
        self.conversion_bytes.fetch_sub(replaced_bytes.min(added_bytes), Relaxed);
        self.request_conversion();
        true
    }

    /// Resets [`Self::conversion_bytes`], unless a new dictionary still waits for its conversion.
    fn reset_conversion_bytes(&self) {
        // `adopt` holds this lock until it has requested that conversion.
        if let Some(_dictionaries) = self.dictionaries.try_lock()
            && !self.needs_conversion.load(Relaxed)
        {
            self.conversion_bytes.store(0, Relaxed);
        }
    }

    /// Returns the dictionary with which new values are compressed.
    fn newest_dictionary(&self) -> Option<Weak<Dictionary>> {
        self.compressor.read().as_ref().map(|compressor| Arc::downgrade(&compressor.dictionary))
    }

    /// Drops the sample and the compressor, which hold fragments of values. Blocking.
    fn forget_training(&self) {
        let mut last_training = self.last_training.lock();
        (*last_training, *self.sample.lock()) = (None, Sample::default());
        let _freed_without_the_lock = self.compressor.write().take();
        self.sampling_interval.store(1, Relaxed);
        for flag in [&self.is_sample_full, &self.awaits_first_conversion, &self.must_retire_dictionary] {
            flag.store(false, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests;
