//! Waiting for a condition, with a deadline.

use capstan_proto::env::{Clock, RealClock};
use std::io;
use std::time::Duration;

/// Timeout for a condition that is expected to become true, even on a busy machine.
pub const LIMIT: Duration = Duration::from_secs(60);

/// Calls `poll` until it returns a value. Returns `None` if `limit` elapses first.
pub fn wait_for<T>(limit: Duration, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
    let start = RealClock.boot();
    loop {
        let asked = RealClock.boot();
        let found = poll();
        let (waited, cost) = (RealClock.boot().since(start), RealClock.boot().since(asked));
        if found.is_some() || waited > limit {
            return found;
        }
        // The pause grows to 5 ms. It is longer after a costly poll, because a poll that starts a process
        // would otherwise take a core from the servers. A long wait polls less often still.
        let shortest = waited.min(Duration::from_millis(5));
        let relaxed = (waited / 8).min(10 * cost).min(Duration::from_millis(400)).min(limit - waited);
        std::thread::park_timeout((2 * cost).clamp(shortest, Duration::from_millis(100)).max(relaxed));
    }
}

/// Polls until a condition holds or `limit` elapses, and returns whether the condition held.
pub fn wait_until(limit: Duration, mut holds: impl FnMut() -> bool) -> bool {
    wait_for(limit, || holds().then_some(())).is_some()
}

/// Retries until an attempt succeeds. If `limit` elapses first, the error contains `what` and the last
/// failure.
pub fn try_until<T>(
    limit: Duration,
    what: &str,
    mut attempt: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let mut last = String::new();
    wait_for(limit, || attempt().map_err(|why| last = why.to_string()).ok())
        .ok_or_else(|| io::Error::other(format!("{what} within {limit:?}: {last}")))
}

/// Calls `poll` until it returns a value. The test fails if there is none within [`LIMIT`].
#[track_caller]
pub fn eventually<T>(what: &str, poll: impl FnMut() -> Option<T>) -> T {
    let Some(found) = wait_for(LIMIT, poll) else { panic!("never: {what}") };
    found
}

/// Polls until a condition holds. The test fails if it does not within [`LIMIT`].
#[track_caller]
pub fn until(what: &str, holds: impl FnMut() -> bool) {
    assert!(wait_until(LIMIT, holds), "never: {what}");
}
