//! How long a search may work and wait on its thread, and why it may have no result.

use capstan_search_engine::Error;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::time::Duration;

/// The steps of work that a worker thread does for one search, which take about a millisecond.
const WORKER_STEPS_MAX: usize = 200_000;
const BYTES_PER_STEP: usize = 4;
const WORKER_LOCK_WAIT: Duration = Duration::from_micros(100);
/// How often a thread that waits for a lock checks the timeout.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failure {
    /// The error for the client, with its code.
    Refused(String),
    /// The reason for which there is no answer yet. The caller may ask again.
    Unavailable(String),
    /// The work is too long for a worker thread, or on another thread has exceeded its timeout or must wait for its turn.
    Stopped,
}

impl Failure {
    pub fn slots_moving() -> Self {
        Self::Unavailable("slots were changing their primary".into())
    }

    pub fn other_definition() -> Self {
        Self::Unavailable("a node had another definition of the index".into())
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        if error == Error::Timeout { Self::Stopped } else { Self::Refused(format!("ERR {error}")) }
    }
}

impl From<Failure> for capstan_node_resp::Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(text) => Self::Custom(text.into()),
            Failure::Unavailable(why) => {
                Self::err(format!("Timeout limit was reached while {why}: try again later"))
            }
            Failure::Stopped => Self::err(Error::Timeout.to_string()),
        }
    }
}

/// Decides how much work and memory a search gets beside the others.
pub trait Meter {
    /// Counts `steps` of work. Once it has returned true, it always does.
    fn should_stop(&self, steps: usize) -> bool;

    /// Returns whether the present piece of work may hold `bytes` in all. If not, the search must stop.
    fn may_hold(&self, bytes: usize) -> bool;
}

pub enum Pace<'a> {
    /// On a worker thread, with the steps of work so far.
    Worker(Cell<usize>),
    /// On a thread that may block, until the function returns true.
    Until(&'a dyn Fn() -> bool),
    /// On a thread that may block, until the meter stops it.
    Metered(&'a dyn Meter),
}

impl Pace<'_> {
    pub const fn on_worker() -> Self {
        Self::Worker(Cell::new(0))
    }

    pub fn should_stop(&self, steps: usize) -> bool {
        match self {
            Self::Worker(sum) => {
                // Work that is announced in one piece is partly counted again, and should not be given up near its end.
                sum.set(if steps > WORKER_STEPS_MAX / 2 {
                    usize::MAX
                } else {
                    sum.get().saturating_add(steps)
                });
                sum.get() > WORKER_STEPS_MAX
            }
            Self::Until(is_overdue) => is_overdue(),
            Self::Metered(meter) => meter.should_stop(steps),
        }
    }

    /// See [`Meter::may_hold`].
    pub fn may_hold(&self, bytes: usize) -> bool {
        if let Self::Metered(meter) = self { meter.may_hold(bytes) } else { true }
    }

    /// Fails unless the present piece of work may hold `bytes`.
    pub fn hold(&self, bytes: usize) -> Result<(), Failure> {
        if self.may_hold(bytes) { Ok(()) } else { Err(Failure::Stopped) }
    }

    /// Like [`Self::count_bytes`], for work that does not make the search itself a long one.
    pub(crate) fn count_on_worker(&self, bytes: usize) -> Result<(), Failure> {
        self.count_bytes(if matches!(self, Self::Worker(_)) { bytes } else { 0 })
    }

    /// Counts the work of copying or encoding `bytes`, which is about to be done.
    pub fn count_bytes(&self, bytes: usize) -> Result<(), Failure> {
        if self.should_stop(bytes / BYTES_PER_STEP) { Err(Failure::Stopped) } else { Ok(()) }
    }

    /// Fails on a worker thread, and after the timeout.
    pub fn require_thread(&self) -> Result<(), Failure> {
        self.count_on_worker(usize::MAX)
    }

    pub(crate) fn check_timeout(&self) -> Result<(), Failure> {
        self.count_bytes(0)
    }

    /// Takes a lock with `try_lock_for`, which waits for at most the given time.
    pub fn lock<T>(&self, try_lock_for: impl Fn(Duration) -> Option<T>) -> Result<T, Failure> {
        if matches!(self, Self::Worker(_)) {
            return try_lock_for(WORKER_LOCK_WAIT).ok_or(Failure::Stopped);
        }
        loop {
            match try_lock_for(LOCK_POLL_INTERVAL) {
                None if !self.should_stop(0) => {}
                guard => return guard.ok_or(Failure::Stopped),
            }
        }
    }
}
