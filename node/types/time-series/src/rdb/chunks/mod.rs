//! The list of chunks in which Redis stores the samples of a series. Capstan has no such chunks in memory. It
//! divides the samples as Redis would if they arrived in order.

mod gorilla;
mod plain;
#[cfg(test)]
mod tests;

use crate::samples::{Direction, Sample, Samples, TIME_MAX};
use capstan_node_datatype::rdb::FormatError;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::module::{read_unsigned, write_unsigned};
use std::ops::ControlFlow;

/// The range of Redis' CHUNK_SIZE, which is also a multiple of eight.
pub(crate) const CHUNK_BYTES_MIN: u64 = 48;
pub(crate) const CHUNK_BYTES_MAX: u64 = 1 << 20;
/// A chunk is padded to at most this size, so that a short series with a huge CHUNK_SIZE is quick to write.
/// Redis accepts a chunk of any size, and starts the next one when it is full.
const PADDED_BYTES_MAX: usize = 4096;
/// Number of samples from which [`count_estimate`] extrapolates.
const ESTIMATE_SAMPLES: usize = 2048;
/// Number of decoded samples that are stored at once.
const BATCH_SAMPLES: usize = 4096;

const INCONSISTENT: FormatError = FormatError::Corrupt("inconsistent chunk in a time series");
const UNORDERED: FormatError =
    FormatError::Corrupt("timestamps of a time series are out of order or out of range");

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Encoding {
    #[default]
    Compressed,
    Uncompressed,
}

/// A chunk as TS.INFO DEBUG shows it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct ChunkInfo {
    /// The first and the last timestamp, or -1 in the one chunk of an empty series.
    pub(crate) start_timestamp: i64,
    pub(crate) end_timestamp: i64,
    pub(crate) samples: u64,
    /// The capacity in bytes.
    pub(crate) size: u64,
    pub(crate) bytes_per_sample: f64,
}

/// A chunk that is being filled.
trait Chunk: Default {
    /// Appends `sample`, unless the chunk would then exceed `capacity` bytes. Returns whether it did. An
    /// empty chunk always has room.
    fn push(&mut self, sample: Sample, capacity: usize) -> bool;

    fn used_bytes(&self) -> usize;

    /// Writes the chunk with a capacity of `size` bytes, which is at least [`Self::used_bytes`].
    fn write(self, size: usize, out: &mut Vec<u8>);
}

/// Appends the counted list of chunks. An empty series has one empty chunk.
pub(crate) fn write(samples: &Samples, encoding: Encoding, chunk_bytes: u64, out: &mut Vec<u8>) {
    match encoding {
        Encoding::Compressed => write_as::<gorilla::Encoder>(samples, capacity(chunk_bytes), out),
        Encoding::Uncompressed => write_as::<plain::Encoder>(samples, capacity(chunk_bytes), out),
    }
}

fn write_as<C: Chunk>(samples: &Samples, capacity: usize, out: &mut Vec<u8>) {
    let (start, mut count) = (out.len(), 0);
    divide(samples, capacity, usize::MAX, |chunk: C, _| {
        let size = chunk.used_bytes().max(capacity.min(PADDED_BYTES_MAX));
        chunk.write(size, out);
        count += 1;
    });
    let mut prefix = Vec::new();
    write_unsigned(&mut prefix, count);
    out.splice(start..start, prefix);
}

/// Reads the counted list of chunks.
pub(crate) fn read(input: &mut Input<'_>, encoding: Encoding) -> Result<Samples, FormatError> {
    let (mut samples, mut batch, mut time_min) = (Samples::new(encoding), Vec::new(), 0);
    let mut store = |sample: Sample| {
        if !(time_min..=TIME_MAX).contains(&sample.time) {
            return Err(UNORDERED);
        }
        time_min = sample.time + 1;
        batch.push(sample);
        if batch.len() == BATCH_SAMPLES {
            samples.put_all(&batch);
            batch.clear();
        }
        Ok(())
    };
    // Every chunk consumes input, which bounds this loop.
    for _ in 0..read_unsigned(input)? {
        match encoding {
            Encoding::Compressed => gorilla::read(input, &mut store)?,
            Encoding::Uncompressed => plain::read(input, &mut store)?,
        }
    }
    samples.put_all(&batch);
    Ok(samples)
}

/// Calls `each` for every chunk. Takes time in proportion to the number of samples.
pub(crate) fn describe(
    samples: &Samples,
    encoding: Encoding,
    chunk_bytes: u64,
    each: &mut dyn FnMut(ChunkInfo),
) {
    let capacity = capacity(chunk_bytes);
    match encoding {
        Encoding::Compressed => divide(samples, capacity, usize::MAX, |_: gorilla::Encoder, info| each(info)),
        Encoding::Uncompressed => divide(samples, capacity, usize::MAX, |_: plain::Encoder, info| each(info)),
    }
}

/// Returns the number of chunks in constant time. It is an estimate only for a compressed series of more than
/// [`ESTIMATE_SAMPLES`] samples.
pub(crate) fn count_estimate(samples: &Samples, encoding: Encoding, chunk_bytes: u64) -> u64 {
    let capacity = capacity(chunk_bytes);
    if encoding == Encoding::Uncompressed {
        return samples.len().div_ceil(capacity / plain::SAMPLE_BYTES).max(1) as u64;
    }
    let (mut count, mut last_bytes) = (0, 0);
    divide(samples, capacity, ESTIMATE_SAMPLES, |chunk: gorilla::Encoder, _| {
        count += 1;
        last_bytes = chunk.used_bytes();
    });
    if samples.len() <= ESTIMATE_SAMPLES {
        return count;
    }
    let filled = (count - 1) as f64 + last_bytes as f64 / capacity as f64;
    (filled * samples.len() as f64 / ESTIMATE_SAMPLES as f64).ceil() as u64
}

/// Rounds `chunk_bytes` to a valid CHUNK_SIZE.
pub(super) fn capacity(chunk_bytes: u64) -> usize {
    (chunk_bytes.clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX) as usize).next_multiple_of(8)
}

/// Divides the first `limit` samples into chunks of `capacity` bytes, and calls `each` at least once.
fn divide<C: Chunk>(samples: &Samples, capacity: usize, limit: usize, mut each: impl FnMut(C, ChunkInfo)) {
    let size = capacity as u64;
    let empty = ChunkInfo { start_timestamp: -1, end_timestamp: -1, samples: 0, size, bytes_per_sample: 0.0 };
    let mut finish = |chunk, info: ChunkInfo| {
        // Redis divides in single precision.
        let bytes = if info.samples == 0 { 0.0 } else { size as f32 / info.samples as f32 };
        each(chunk, ChunkInfo { bytes_per_sample: bytes.into(), ..info });
    };
    let (mut chunk, mut info, mut left) = (C::default(), empty, limit);
    samples.scan(0..=TIME_MAX, Direction::Forward, &mut |run| {
        for sample in run.samples().take(left) {
            while !chunk.push(sample, capacity) {
                finish(std::mem::take(&mut chunk), std::mem::replace(&mut info, empty));
            }
            info.end_timestamp = sample.time.cast_signed();
            if info.samples == 0 {
                info.start_timestamp = info.end_timestamp;
            }
            info.samples += 1;
        }
        left = left.saturating_sub(run.times.len());
        if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    finish(chunk, info);
}
