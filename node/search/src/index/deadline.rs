//! Counts the work of a search, so that its timeout is polled regularly but not for every key.

use crate::Error;

/// A step takes some nanoseconds, like the visit of one id.
const STEPS_BETWEEN_POLLS: usize = 4096;
const BYTES_PER_STEP: usize = 32;

pub(super) struct Deadline<'a> {
    has_timed_out: &'a dyn Fn() -> bool,
    steps_since_poll: usize,
}

impl<'a> Deadline<'a> {
    pub(super) fn new(has_timed_out: &'a dyn Fn() -> bool) -> Self {
        Self { has_timed_out, steps_since_poll: 0 }
    }

    #[inline]
    pub(super) fn count_steps(&mut self, steps: usize) -> Result<(), Error> {
        self.steps_since_poll += steps;
        if self.steps_since_poll < STEPS_BETWEEN_POLLS {
            return Ok(());
        }
        self.steps_since_poll = 0;
        if (self.has_timed_out)() { Err(Error::Timeout) } else { Ok(()) }
    }

    /// Counts the work of reading `bytes`.
    #[inline]
    pub(super) fn count_read(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.count_steps(1 + bytes.len() / BYTES_PER_STEP)
    }
}
