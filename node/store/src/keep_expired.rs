//! Lets a read leave expired keys in place, for a primary whose writes are paused.
//!
//! The flag applies to one command on one thread, and is checked only when a key has expired. A write command
//! must never run with it set, because the write would build on the expired value.

use std::cell::Cell;
use std::marker::PhantomData;

thread_local! {
    static KEEPS: Cell<bool> = const { Cell::new(false) };
}

/// While this guard exists, lookups on this thread report an expired key as missing but do not delete it.
#[derive(Debug)]
pub struct KeepExpired {
    before: bool,
    /// It must be dropped on the thread that made it.
    _not_send: PhantomData<*const ()>,
}

impl KeepExpired {
    /// Makes lookups on this thread leave expired keys in place, until the returned guard is dropped.
    #[must_use]
    pub fn begin() -> Self {
        Self { before: KEEPS.replace(true), _not_send: PhantomData }
    }
}

impl Drop for KeepExpired {
    fn drop(&mut self) {
        KEEPS.set(self.before);
    }
}

/// Returns whether a [`KeepExpired`] guard exists on this thread.
#[cold]
pub(crate) fn is_on() -> bool {
    KEEPS.get()
}
