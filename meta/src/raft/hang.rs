//! Detects a stalled disk. Pure.
//!
//! A stalled disk returns no error. It is recognized by its lack of progress: writes are pending, and none
//! has completed since the previous poll.

use super::journal::Work;
use capstan_proto::env::Boot;
use std::time::Duration;

/// The disk's progress as of the previous poll.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Hang {
    ended: u64,
    since: Option<Boot>,
}

impl Hang {
    /// Records the journal's progress, and returns how long writes have been pending without any completing.
    pub(super) fn look(&mut self, work: Work, now: Boot) -> Duration {
        if work.open == 0 {
            self.since = None;
        } else if self.since.is_none() || work.ended != self.ended {
            self.since = Some(now);
        }
        self.ended = work.ended;
        self.since.map_or(Duration::ZERO, |since| now.since(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_hangs_while_something_waits_and_nothing_is_answered() {
        let mut hang = Hang::default();
        let mut look =
            |open, ended, ms: u64| hang.look(Work { open, ended }, Boot(ms * 1_000_000)).as_millis();
        assert_eq!((look(0, 0, 0), look(0, 0, 900)), (0, 0), "nothing to do");
        assert_eq!((look(2, 0, 1000), look(3, 0, 1700)), (0, 700));
        assert_eq!((look(2, 1, 1800), look(2, 5, 1900)), (0, 0), "it is busy, and moves");
        assert_eq!((look(2, 5, 2900), look(0, 7, 3000), look(1, 7, 4000)), (1000, 0, 0));
    }
}
