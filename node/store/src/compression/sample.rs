//! The values from which a dictionary is trained and judged, and which values are worth compressing at all.

use super::content::{self, Addition};
use super::dictionary::{self, Compressor};
use crate::field_expiry;
use crate::raw::Entry;

/// The shortest value that is compressed.
pub(crate) const VALUE_BYTES_MIN: usize = 64;
/// The longest value that is compressed. It bounds the work of reading or changing a part of a value.
pub(super) const VALUE_BYTES_MAX: usize = u16::MAX as usize;

/// A sample is full at this many bytes, or at `SAMPLE_VALUES` values.
const SAMPLE_BYTES: usize = 1 << 20;
const SAMPLE_VALUES: usize = 4000;
/// A smaller sample trains no useful dictionary.
const SAMPLE_BYTES_MIN: usize = 128 << 10;
/// One value in this many is kept from training, to judge the dictionary.
const VALUES_PER_TEST_VALUE: usize = 8;
/// Random data has about 57 distinct bytes among 64, and text rarely more than 40.
const RANDOM_DISTINCT_BYTES_MIN: u32 = 48;

/// Returns the value of `entry` if compression may shrink it. A value with expiring fields, labels or links stays as it
/// is, because the store itself reads those.
pub(super) fn compressible_value(entry: &Entry) -> Option<&[u8]> {
    let value =
        entry.inline_value().filter(|value| (VALUE_BYTES_MIN..=VALUE_BYTES_MAX).contains(&value.len()))?;
    let is_read_by_store =
        field_expiry::earliest(entry).is_some() || crate::labels::has_labels_or_links(entry);
    (!is_read_by_store && !looks_random(value)).then_some(value)
}

/// Returns whether 64 bytes after the first quarter of `value`, and as many before the last, look encrypted or
/// compressed.
fn looks_random(value: &[u8]) -> bool {
    let last_start = value.len() - VALUE_BYTES_MIN;
    [last_start / 4, last_start - last_start / 4].into_iter().all(|start| {
        let mut seen = [0_u64; 4];
        for byte in &value[start..start + VALUE_BYTES_MIN] {
            seen[usize::from(byte / 64)] |= 1 << (byte % 64);
        }
        seen.iter().map(|word| word.count_ones()).sum::<u32>() >= RANDOM_DISTINCT_BYTES_MIN
    })
}

/// Concatenated values, as Zstandard takes them for training.
#[derive(Debug, Default)]
pub(super) struct Values {
    pub(super) bytes: Vec<u8>,
    pub(super) lengths: Vec<usize>,
}

impl Values {
    pub(super) fn push(&mut self, value: &[u8]) {
        self.bytes.extend_from_slice(value);
        self.lengths.push(value.len());
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.bytes[..];
        self.lengths.iter().filter_map(move |len| rest.split_off(..*len))
    }
}

/// A bounded number of values.
#[derive(Debug, Default)]
pub(super) struct Sample(Values);

impl Sample {
    /// Adds `value`, unless the sample is full.
    pub(super) fn add(&mut self, value: &[u8]) {
        if !self.is_full() {
            if self.0.bytes.is_empty() {
                // Pages that stay unused are not resident, whereas growing would leave freed blocks behind.
                self.0.bytes.reserve(SAMPLE_BYTES + VALUE_BYTES_MAX);
            }
            self.0.push(value);
        }
    }

    pub(super) const fn is_full(&self) -> bool {
        self.0.bytes.len() >= SAMPLE_BYTES || self.0.lengths.len() >= SAMPLE_VALUES
    }

    pub(super) const fn is_usable(&self) -> bool {
        self.0.bytes.len() >= SAMPLE_BYTES_MIN
    }

    /// Keeps the last values for the test. Neighbours resemble each other, so test values from among the others would
    /// favour a dictionary that suits only this sample.
    pub(super) fn split(self) -> SplitSample {
        let Self(mut training) = self;
        let count = training.lengths.len();
        let lengths = training.lengths.split_off(count - count.div_ceil(VALUES_PER_TEST_VALUE));
        let bytes = training.bytes.split_off(training.lengths.iter().sum());
        SplitSample { training, test: Values { bytes, lengths } }
    }
}

/// The values from which a dictionary is trained, and those by which it is judged.
pub(super) struct SplitSample {
    training: Values,
    test: Values,
}

impl SplitSample {
    /// See [`content::text_to_add`].
    pub(super) fn text_to_add(&self, content: &[u8], addition: Addition) -> Option<Vec<u8>> {
        content::text_to_add(content, &self.training, addition)
    }

    /// Returns a compressor with `content`, whose entropy tables suit these values. Blocking.
    pub(super) fn train_tables(&self, content: Vec<u8>) -> Option<Compressor> {
        Compressor::new(content, &self.training)
    }

    /// Returns the share of their bytes that the test values keep with `compressor`.
    pub(super) fn ratio_with(&self, compressor: &Compressor) -> f64 {
        self.ratio_of(self.test.iter().map(|value| compressor.stored_len(value)).sum())
    }

    /// Returns the share of their bytes that the test values keep if they are compressed together.
    pub(super) fn ratio_without_dictionary(&self) -> f64 {
        self.ratio_of(dictionary::len_without_dictionary(&self.test.bytes))
    }

    fn ratio_of(&self, bytes: usize) -> f64 {
        bytes as f64 / self.test.bytes.len().max(1) as f64
    }
}
