//! The compact form of a run of samples, in sealed blocks and in the log. It is a stored format: the number
//! of samples as a [`varint`], and unless that is zero, the [`values`] and a [`column`](mod@column) of
//! timestamps. There are at most [`SAMPLES_MAX`] samples, and nothing follows them. The timestamps are in
//! milliseconds, strictly ascending, and at most [`TIME_MAX`].

use super::column::{self, Column};
use super::{Run, Sample, TIME_MAX, values, varint};

/// Maximum number of samples in a run. It bounds what a few bytes can expand to.
pub(crate) const SAMPLES_MAX: usize = 4096;

/// Appends at most [`SAMPLES_MAX`] samples, which are in strictly ascending order.
pub(crate) fn encode(samples: &[Sample], out: &mut Vec<u8>) {
    debug_assert!(samples.len() <= SAMPLES_MAX);
    varint::write(samples.len() as u64, out);
    if !samples.is_empty() {
        values::encode(samples, out);
        column::encode_ascending(&Vec::from_iter(samples.iter().map(|sample| sample.time)), out);
    }
}

/// Decodes all of `bytes`, which need not be trusted. The timestamps of the result are strictly ascending and
/// at most [`TIME_MAX`].
pub(crate) fn decode(bytes: &[u8]) -> Option<Vec<Sample>> {
    let count = usize::try_from(varint::read(&mut &*bytes)?).ok().filter(|count| *count <= SAMPLES_MAX)?;
    let (mut times, mut values) = (vec![0; count], vec![0.0; count]);
    let run = decode_into(bytes, &mut times, &mut values)?;
    let is_valid = run.times.is_sorted_by(|a, b| a < b) && run.times.last().is_none_or(|t| *t <= TIME_MAX);
    is_valid.then(|| run.samples().collect())
}

/// Decodes all of `bytes` into the beginning of the two buffers, without checking the timestamps.
pub(super) fn decode_into<'a>(
    mut bytes: &[u8],
    times: &'a mut [u64],
    values: &'a mut [f64],
) -> Option<Run<'a>> {
    let count = usize::try_from(varint::read(&mut bytes)?).ok()?;
    let (times, values) = (times.get_mut(..count)?, values.get_mut(..count)?);
    if count > 0 {
        values::decode(&mut bytes, times, values)?;
        Column::parse(&mut bytes, count)?.decode(times)?;
    }
    bytes.is_empty().then_some(Run { times, values })
}
