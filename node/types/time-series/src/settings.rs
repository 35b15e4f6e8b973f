//! The settings of a series, and what they decide about a new sample.

use crate::rdb::chunks::{CHUNK_BYTES_MAX, CHUNK_BYTES_MIN, Encoding};
use crate::samples::Sample;

/// What happens to a sample whose timestamp exists. The numbers are those of the RDB form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Policy {
    Block = 1,
    Last = 2,
    First = 3,
    Min = 4,
    Max = 5,
    Sum = 6,
}

impl Policy {
    const ALL: [Self; 6] = [Self::Block, Self::Last, Self::First, Self::Min, Self::Max, Self::Sum];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Block => "block",
            Self::Last => "last",
            Self::First => "first",
            Self::Min => "min",
            Self::Max => "max",
            Self::Sum => "sum",
        }
    }

    pub(crate) fn from_name(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|policy| name.eq_ignore_ascii_case(policy.name().as_bytes()))
    }

    pub(crate) fn from_number(number: u64) -> Option<Self> {
        Self::ALL.into_iter().find(|policy| *policy as u64 == number)
    }

    /// Returns the value to store, or `None` if the policy refuses `new`. NaN never replaces a number, and cannot be
    /// compared with one or added to one.
    pub(crate) fn merge(self, old: f64, new: f64) -> Option<f64> {
        match self {
            Self::Block => None,
            Self::Last => Some(if new.is_nan() { old } else { new }),
            Self::First => Some(if old.is_nan() { new } else { old }),
            Self::Min | Self::Max | Self::Sum if old.is_nan() != new.is_nan() => None,
            Self::Min => Some(if old < new { old } else { new }),
            Self::Max => Some(if old > new { old } else { new }),
            Self::Sum => Some(old + new),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Settings {
    /// How much older than the newest sample another may be, or 0 for no limit.
    pub(crate) retention_ms: u64,
    pub(crate) ignore_ms: u64,
    pub(crate) ignore_difference: f64,
    /// The size of a chunk in the RDB form. It has no effect in memory.
    pub(crate) chunk_bytes: u32,
    /// Whether the samples are compressed, both in memory and in the RDB form.
    pub(crate) encoding: Encoding,
    pub(crate) policy: Policy,
}

impl Settings {
    pub(crate) const DEFAULT: Self = Self {
        retention_ms: 0,
        ignore_ms: 0,
        ignore_difference: 0.0,
        chunk_bytes: 4096,
        encoding: Encoding::Compressed,
        policy: Policy::Block,
    };

    pub(crate) const fn is_chunk_size(bytes: u32) -> bool {
        bytes.is_multiple_of(8) && CHUNK_BYTES_MIN <= bytes as u64 && bytes as u64 <= CHUNK_BYTES_MAX
    }

    pub(crate) const fn encoding_name(&self) -> &'static str {
        match self.encoding {
            Encoding::Compressed => "compressed",
            Encoding::Uncompressed => "uncompressed",
        }
    }

    /// Returns the oldest timestamp that is kept while the newest is `last_time`.
    pub(crate) const fn oldest_kept(&self, last_time: u64) -> u64 {
        if self.retention_ms == 0 { 0 } else { last_time.saturating_sub(self.retention_ms) }
    }

    /// Returns whether `new` is so close to the newest sample that IGNORE drops it under [`Policy::Last`].
    pub(crate) fn ignores(&self, last: Sample, new: Sample) -> bool {
        new.time.checked_sub(last.time).is_some_and(|elapsed| elapsed <= self.ignore_ms)
            && (new.value - last.value).abs() <= self.ignore_difference
    }
}
