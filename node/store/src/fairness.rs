//! Fairness between long commands: everyone who waited for one long command on a lane gets a turn before the
//! next starts.
//!
//! Otherwise a lane that always has a long command queued would pass directly from one to the next, and
//! connections, which only use try-lock, would never get it again.

use parking_lot::{Condvar, Mutex};
use std::time::Duration;

/// The longest that the next long command waits for earlier waiters to take their turn.
const YIELD_TIMEOUT: Duration = Duration::from_millis(2);

/// Counts the waiters for the end of a long command.
#[derive(Default)]
pub(super) struct WaiterCount {
    waiting: Mutex<usize>,
    drained: Condvar,
}

impl WaiterCount {
    /// Registers a waiter until the returned guard is dropped.
    pub(super) fn register(&self) -> WaiterGuard<'_> {
        *self.waiting.lock() += 1;
        WaiterGuard(self)
    }

    /// Blocks until all registered waiters have had their turn, or `YIELD_TIMEOUT` has passed.
    pub(super) fn yield_to_waiters(&self) {
        let mut waiting = self.waiting.lock();
        self.drained.wait_while_for(&mut waiting, |waiting| *waiting > 0, YIELD_TIMEOUT);
    }
}

/// The registration of one waiter.
pub(super) struct WaiterGuard<'a>(&'a WaiterCount);

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        let mut waiting = self.0.waiting.lock();
        *waiting -= 1;
        if *waiting == 0 {
            self.0.drained.notify_one();
        }
    }
}
