//! Between two long commands of a lane everybody passes who has waited for the first.
//!
//! Without it a lane that always has a long command in its line would be handed from one to the next, and connections, which
//! only ever try, would not get it again.

use parking_lot::{Condvar, Mutex};
use std::time::Duration;

/// Whoever has not come by then waits on.
const PASSING_MAX: Duration = Duration::from_millis(2);

/// How many wait for the end of a long command.
#[derive(Default)]
pub(super) struct Passing {
    waiting: Mutex<usize>,
    nobody: Condvar,
}

impl Passing {
    /// Somebody waits until this is dropped.
    pub(super) fn enlist(&self) -> Passer<'_> {
        *self.waiting.lock() += 1;
        Passer(self)
    }

    /// Returns once all have passed, or have been given the time to.
    pub(super) fn let_pass(&self) {
        let mut waiting = self.waiting.lock();
        self.nobody.wait_while_for(&mut waiting, |waiting| *waiting > 0, PASSING_MAX);
    }
}

/// One who waits.
pub(super) struct Passer<'a>(&'a Passing);

impl Drop for Passer<'_> {
    fn drop(&mut self) {
        let mut waiting = self.0.waiting.lock();
        *waiting -= 1;
        if *waiting == 0 {
            self.0.nobody.notify_one();
        }
    }
}
