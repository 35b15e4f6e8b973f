//! Redis' uncompressed chunk: the first timestamp, the count, the size, and a string of samples.

use super::{Chunk, INCONSISTENT};
use crate::samples::Sample;
use capstan_node_datatype::rdb::FormatError;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::module::{read_text, read_unsigned, write_text, write_unsigned};

/// A timestamp and a value, both little-endian.
pub(super) const SAMPLE_BYTES: usize = 16;

#[derive(Default)]
pub(super) struct Encoder {
    first_time: u64,
    bytes: Vec<u8>,
}

impl Chunk for Encoder {
    fn push(&mut self, sample: Sample, capacity: usize) -> bool {
        if self.bytes.is_empty() {
            self.first_time = sample.time;
        } else if self.bytes.len() + SAMPLE_BYTES > capacity {
            return false;
        }
        self.bytes.extend_from_slice(&sample.time.to_le_bytes());
        self.bytes.extend_from_slice(&sample.value.to_le_bytes());
        true
    }

    fn used_bytes(&self) -> usize {
        self.bytes.len()
    }

    fn write(mut self, size: usize, out: &mut Vec<u8>) {
        for number in [self.first_time, (self.bytes.len() / SAMPLE_BYTES) as u64, size as u64] {
            write_unsigned(out, number);
        }
        self.bytes.resize(size, 0);
        write_text(out, &self.bytes);
    }
}

/// Reads a chunk, and calls `each` with its samples.
pub(super) fn read(
    input: &mut Input<'_>,
    mut each: impl FnMut(Sample) -> Result<(), FormatError>,
) -> Result<(), FormatError> {
    let (_first_time, count, _size) = (read_unsigned(input)?, read_unsigned(input)?, read_unsigned(input)?);
    let bytes = read_text(input)?;
    let (stored, _) = bytes.as_chunks::<8>().0.as_chunks::<2>();
    let used = usize::try_from(count).ok().and_then(|count| stored.get(..count)).ok_or(INCONSISTENT)?;
    used.iter().try_for_each(|[time, value]| {
        each(Sample { time: u64::from_le_bytes(*time), value: f64::from_le_bytes(*value) })
    })
}
