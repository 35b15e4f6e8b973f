//! A sealed block: consecutive samples with their bounds. They are in their [`packed`] form, unless the series is
//! uncompressed.

use super::{Run, Sample, packed};
use crate::rdb::chunks::Encoding;
use capstan_node_datatype::memory::{Relocator, allocation_size};
use std::ops::RangeInclusive;

/// Maximum number of samples in a block. Larger blocks save little memory, and slow down a late insert.
pub(super) const BLOCK_MAX: usize = 512;
/// A block with at least this many samples is not merged with newer samples.
pub(super) const FULL_MIN: usize = BLOCK_MAX * 3 / 4;
/// A full block may leave this many bytes of its allocation unused.
const UNUSED_BYTES_MAX: usize = 48;
/// Allowance for the part of a block that does not shrink with the number of its samples.
const FIT_MARGIN_BYTES: usize = 16;

const _: () = assert!(BLOCK_MAX <= packed::SAMPLES_MAX);

/// Room for the samples of one block.
pub(super) struct Buffer {
    times: [u64; BLOCK_MAX],
    values: [f64; BLOCK_MAX],
}

impl Buffer {
    pub(super) fn new() -> Self {
        Self { times: [0; BLOCK_MAX], values: [0.0; BLOCK_MAX] }
    }

    /// Takes at most [`BLOCK_MAX`] uncompressed samples.
    fn fill(&mut self, samples: &[[[u8; 8]; 2]]) -> Run<'_> {
        for (index, [time, value]) in samples.iter().enumerate() {
            (self.times[index], self.values[index]) = (u64::from_ne_bytes(*time), f64::from_ne_bytes(*value));
        }
        Run { times: &self.times[..samples.len()], values: &self.values[..samples.len()] }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Block {
    pub(super) first: Sample,
    pub(super) last_time: u64,
    /// Number of samples. `bytes` can have further ones before them, which have been removed.
    len: u32,
    /// Whether a value was not NaN when the block was sealed.
    pub(super) may_have_non_nan: bool,
    encoding: Encoding,
    bytes: Box<[u8]>,
}

impl Block {
    /// Seals from one to [`BLOCK_MAX`] samples.
    pub(super) fn new(samples: &[Sample], encoding: Encoding) -> Self {
        let mut bytes = Vec::with_capacity(size_of_val(samples));
        match encoding {
            Encoding::Compressed => packed::encode(samples, &mut bytes),
            Encoding::Uncompressed => {
                let words = samples.iter().flat_map(|sample| [sample.time, sample.value.to_bits()]);
                words.for_each(|word| bytes.extend_from_slice(&word.to_ne_bytes()));
            }
        }
        let (first, last_time) = (samples[0], samples[samples.len() - 1].time);
        let may_have_non_nan = samples.iter().any(|sample| !sample.value.is_nan());
        // Copied, because an allocation that shrinks in place keeps its size class.
        Self {
            first,
            last_time,
            len: samples.len() as u32,
            may_have_non_nan,
            encoding,
            bytes: bytes.as_slice().into(),
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.len as usize
    }

    /// Removes the samples before `first`, after which `len` remain.
    pub(super) const fn start_at(&mut self, first: Sample, len: usize) {
        (self.first, self.len) = (first, len as u32);
    }

    /// Seals the first of `samples`: as many as fill a size class of the allocator, which would otherwise
    /// waste up to a fifth of the block.
    pub(super) fn fitted(samples: &[Sample; BLOCK_MAX], encoding: Encoding) -> Self {
        let whole = Self::new(samples, encoding);
        let (used, allocated) = (whole.bytes.len(), whole.memory());
        if allocated - used <= UNUSED_BYTES_MAX {
            return whole;
        }
        let smaller_class = allocated - (1 << ((allocated - 1).ilog2() - 2));
        let len = BLOCK_MAX * (smaller_class - FIT_MARGIN_BYTES) / used;
        let shorter = Self::new(&samples[..len.max(FULL_MIN)], encoding);
        if shorter.memory() < allocated { shorter } else { whole }
    }

    pub(super) fn decode<'a>(&self, buffer: &'a mut Buffer) -> Run<'a> {
        let run = match self.encoding {
            Encoding::Compressed => packed::decode_into(&self.bytes, &mut buffer.times, &mut buffer.values),
            Encoding::Uncompressed => Some(buffer.fill(self.bytes.as_chunks().0.as_chunks().0)),
        };
        debug_assert!(run.is_some(), "a sealed block is invalid");
        let run = run.unwrap_or(Run { times: &[], values: &[] });
        run.slice(run.times.len().saturating_sub(self.len())..run.times.len())
    }

    pub(super) fn to_vec(&self) -> Vec<Sample> {
        self.decode(&mut Buffer::new()).samples().collect()
    }

    pub(super) fn is_within(&self, times: &RangeInclusive<u64>) -> bool {
        times.contains(&self.first.time) && times.contains(&self.last_time)
    }

    pub(super) fn memory(&self) -> usize {
        allocation_size(self.bytes.len())
    }

    pub(super) fn relocate(&mut self, relocator: &mut dyn Relocator) {
        let mut bytes = std::mem::take(&mut self.bytes).into_vec();
        relocator.visit_vec(&mut bytes);
        self.bytes = bytes.into_boxed_slice();
    }
}
