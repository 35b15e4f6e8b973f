//! Detects a stalled batcher: a primary whose log makes no progress must stop serving
//! (docs/internals/leases.md). This module does no I/O.
//!
//! It samples the write path once per heartbeat, and adds up how long there has been work without progress.
//! The batcher never waits for a lane, so a long command is not a stall. Neither is a suspension of the
//! process, or a shortage of CPU time.

use capstan_proto::env::BootInstant;
use std::time::Duration;

/// Time in which the process computes or waits for a CPU is divided by this. It still counts, so that an
/// endless loop, or a stall beside other work, is detected in the end.
const BUSY_TIME_DIVISOR: u32 = 10;
/// A sample without progress is ignored this soon after the last. Looking at the threads reads a file for each,
/// which would add to the overload during a burst of heartbeats.
const SAMPLE_GAP_MIN: Duration = Duration::from_millis(50);

/// What the other threads of the process are doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Threads {
    /// At least one runs or waits for a CPU.
    Busy,
    /// All sleep, or wait for a lock or a disk.
    Blocked,
}

/// Detects a stalled batcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct StallDetector {
    /// The progress at the last sample, if there was work.
    progress: Option<u64>,
    sampled_at: BootInstant,
    stalled_for: Duration,
}

impl StallDetector {
    /// Takes a sample, and returns how long the write path counts as stalled. `progress` is `None` if it has
    /// no work. At most `gap_max` of the time since the last sample counts, because the process may have been
    /// suspended. `threads` is called only if there was no progress.
    pub(crate) fn observe(
        &mut self,
        progress: Option<u64>,
        threads: impl FnOnce() -> Threads,
        gap_max: Duration,
        now: BootInstant,
    ) -> Duration {
        if progress.is_some() && progress == self.progress && now.since(self.sampled_at) < SAMPLE_GAP_MIN {
            return self.stalled_for;
        }
        let gap = now.since(std::mem::replace(&mut self.sampled_at, now)).min(gap_max);
        let is_stalled = std::mem::replace(&mut self.progress, progress) == progress && progress.is_some();
        self.stalled_for = match is_stalled.then(threads) {
            None => Duration::ZERO,
            Some(Threads::Busy) => self.stalled_for + gap / BUSY_TIME_DIVISOR,
            Some(Threads::Blocked) => self.stalled_for + gap,
        };
        self.stalled_for
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the stall in milliseconds after each sample, which is a time in seconds and the progress.
    fn stalls<const N: usize>(threads: Threads, samples: [(u64, Option<u64>); N]) -> [u128; N] {
        let mut detector = StallDetector::default();
        samples.map(|(second, progress)| {
            let now = BootInstant(0).after(Duration::from_secs(second));
            detector.observe(progress, || threads, Duration::from_secs(1), now).as_millis()
        })
    }

    #[test]
    fn only_pending_work_without_progress_is_a_stall() {
        let samples =
            [(1, None), (2, Some(5)), (3, Some(6)), (4, Some(6)), (5, Some(6)), (6, None), (7, Some(6))];
        assert_eq!(stalls(Threads::Blocked, samples), [0, 0, 0, 1000, 2000, 0, 0]);
    }

    #[test]
    fn burst_of_samples_rarely_looks_at_the_threads_and_loses_no_time() {
        let (mut detector, mut looks, mut stall) = (StallDetector::default(), 0, Duration::ZERO);
        for ms in 0..=100 {
            let threads = || {
                looks += 1;
                Threads::Blocked
            };
            stall = detector.observe(
                Some(5),
                threads,
                Duration::MAX,
                BootInstant(0).after(Duration::from_millis(ms)),
            );
        }
        assert_eq!((looks, stall.as_millis()), (2, 100));
    }

    #[test]
    fn suspension_counts_as_one_gap_between_samples() {
        assert_eq!(stalls(Threads::Blocked, [(1, Some(5)), (600, Some(5))]), [0, 1000]);
    }

    #[test]
    fn time_with_busy_threads_counts_a_tenth() {
        assert_eq!(stalls(Threads::Busy, [(1, Some(5)), (2, Some(5)), (3, Some(5))]), [0, 100, 200]);
    }
}
