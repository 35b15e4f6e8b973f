//! Containment of panics that must not abort the process.
//!
//! A server that panics is in an unforeseen state, so its panic hook logs the panic and aborts, and the
//! supervisor starts a new incarnation (I12). The exception is third-party code that panics on damaged files.
//! It runs inside [`contain`], which turns the panic into an error. The hook checks [`is_contained`].

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

thread_local! {
    /// Is read by the panic hook, which gets no argument from the code that panics.
    static CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// The code inside [`contain`] panicked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Panicked(pub String);

/// Returns whether a panic on this thread would currently be caught by [`contain`].
#[must_use]
pub fn is_contained() -> bool {
    CONTAINED.get()
}

/// Calls `run` and turns a panic into an error. After a panic, any state that `run` touched must not be used.
pub fn contain<T>(run: impl FnOnce() -> T) -> Result<T, Panicked> {
    let outer = CONTAINED.replace(true);
    let result = catch_unwind(AssertUnwindSafe(run));
    CONTAINED.set(outer);
    result.map_err(|payload| {
        let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
        Panicked(text.or_else(|| payload.downcast_ref::<String>().cloned()).unwrap_or_default())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_contained_panic_is_an_error_and_the_next_one_is_not_contained() {
        assert_eq!(contain(|| 7), Ok(7));
        let inside = contain(|| {
            assert!(is_contained());
            panic!("damaged at {}", 3)
        });
        assert_eq!(inside, Err::<(), _>(Panicked("damaged at 3".into())));
        assert!(!is_contained());
    }
}
