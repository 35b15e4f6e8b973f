//! Lets a read leave expired keys in place, for a primary whose writes are paused.
//!
//! The choice holds for one command on one thread, and is looked at only when a key has expired. A command that writes must
//! never run under it: the write would build on the expired value.

use std::cell::Cell;
use std::marker::PhantomData;

thread_local! {
    static KEEPS: Cell<bool> = const { Cell::new(false) };
}

/// While this lives, lookups on this thread report an expired key as missing and do not delete it.
#[derive(Debug)]
pub struct KeepExpired {
    before: bool,
    /// It must be dropped on the thread that made it.
    _not_send: PhantomData<*const ()>,
}

impl KeepExpired {
    /// Takes effect until the value is dropped.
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

/// Whether a [`KeepExpired`] lives on this thread.
#[cold]
pub(crate) fn is_on() -> bool {
    KEEPS.get()
}
