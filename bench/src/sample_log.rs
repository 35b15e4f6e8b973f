//! Stores the samples of an open loop without stalling it.
//!
//! A stall of the client counts as the server's latency. A vector of millions of samples that doubles stops
//! the client for tens of milliseconds, and the first touch of a huge page for several.

use crate::paced::Sample;

/// Number of samples in each part that is added during a run.
const PART_SAMPLES: usize = 4096;
/// Maximum number of samples for which memory is prepared before a run.
const PREPARED_SAMPLES_MAX: usize = 1 << 24;

/// A list of samples that never moves them while it grows.
pub(crate) struct SampleLog {
    full: Vec<Vec<Sample>>,
    open: Vec<Sample>,
    len: usize,
}

impl SampleLog {
    /// Creates an empty log, and faults in the memory for `expected` samples.
    pub(crate) fn with_room_for(expected: usize) -> Self {
        // Zeros would not touch the pages.
        let filler = Sample { due: 1, took: 1 };
        let mut open = std::hint::black_box(vec![filler; expected.min(PREPARED_SAMPLES_MAX)]);
        open.clear();
        Self { full: Vec::new(), open, len: 0 }
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn push(&mut self, sample: Sample) {
        if self.open.len() == self.open.capacity() {
            self.full.push(std::mem::replace(&mut self.open, Vec::with_capacity(PART_SAMPLES)));
        }
        self.open.push(sample);
        self.len += 1;
    }

    /// Returns all samples, oldest first.
    pub(crate) fn into_vec(mut self) -> Vec<Sample> {
        self.full.push(self.open);
        self.full.concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_keep_their_order_and_their_address_beyond_the_expected_number() {
        for expected in [0, 10, 5 * PART_SAMPLES] {
            let samples = Vec::from_iter((0..3 * PART_SAMPLES as u64).map(|due| Sample { due, took: 7 }));
            let mut log = SampleLog::with_room_for(expected);
            log.push(samples[0]);
            let first = log.open.as_ptr();
            samples[1..].iter().for_each(|sample| log.push(*sample));
            assert!(log.full.iter().chain([&log.open]).any(|part| part.as_ptr() == first));
            assert_eq!(log.len(), samples.len());
            assert_eq!(log.into_vec(), samples);
        }
    }
}
