//! Fairness for a lane that runs long commands: all connections that waited for one long command get to lock
//! the lane before the next long command does.
//!
//! Otherwise a lane that always has a long command queued would pass directly from one to the next, and
//! connections, which only use try-lock, would never get it again.

use parking_lot::{Condvar, Mutex};
use std::time::Duration;

/// The longest that a long command holds back, so that connections that waited for the previous one can lock
/// the lane first.
const YIELD_TIMEOUT: Duration = Duration::from_millis(2);

/// Counts the connections and tasks that wait for a long command to unlock a lane.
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

    /// Blocks until all registered waiters have resumed, or `YIELD_TIMEOUT` has passed.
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
