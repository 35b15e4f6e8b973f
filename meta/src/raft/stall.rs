//! Detects a stalled disk from the journal's write counters. It does no I/O.
//!
//! A stalled disk returns no error. It is recognized by its lack of progress: writes are pending, and none
//! has completed since the previous poll.

use super::journal::WriteProgress;
use capstan_proto::env::BootInstant;
use std::time::Duration;

/// Detects a stalled disk, by remembering its progress as of the previous poll.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct StallDetector {
    completed: u64,
    since: Option<BootInstant>,
}

impl StallDetector {
    /// Records the journal's progress, and returns how long writes have been pending without any completing.
    pub(super) fn poll(&mut self, work: WriteProgress, now: BootInstant) -> Duration {
        if work.pending == 0 {
            self.since = None;
        } else if self.since.is_none() || work.completed != self.completed {
            self.since = Some(now);
        }
        self.completed = work.completed;
        self.since.map_or(Duration::ZERO, |since| now.since(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_is_stalled_while_writes_are_pending_and_none_completes() {
        let mut hang = StallDetector::default();
        let mut look = |open, ended, ms: u64| {
            hang.poll(WriteProgress { pending: open, completed: ended }, BootInstant(ms * 1_000_000))
                .as_millis()
        };
        assert_eq!((look(0, 0, 0), look(0, 0, 900)), (0, 0), "nothing to do");
        assert_eq!((look(2, 0, 1000), look(3, 0, 1700)), (0, 700));
        assert_eq!((look(2, 1, 1800), look(2, 5, 1900)), (0, 0), "it is busy, and moves");
        assert_eq!((look(2, 5, 2900), look(0, 7, 3000), look(1, 7, 4000)), (1000, 0, 0));
    }
}
