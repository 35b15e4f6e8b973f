//! A signal to stop is not lost while a process goes over to the program that now lies at its path.
//!
//! The handlers of a runtime only take a note, which the next program would never read; and they stay until it begins. So a second
//! handler stands beside them, which ends the process at once from the last look on: it serves nothing by then. Of a signal and the
//! last look each first says that it is there and then looks for the other, so one of the two ends the process.

use signal_hook::flag;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use tokio::signal::unix::{Signal, SignalKind, signal};

static TOLD: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);
static LEAVING: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Listens for a signal that stops this process.
pub(crate) fn listen(kind: SignalKind) -> io::Result<Signal> {
    let heard = signal(kind)?;
    flag::register(kind.as_raw_value(), Arc::clone(&TOLD))?;
    flag::register_conditional_shutdown(kind.as_raw_value(), 0, Arc::clone(&LEAVING))?;
    Ok(heard)
}

/// The last look: whether the process was ever told to stop. If it is told later it ends on the spot, with code 0.
pub(crate) fn came_before_leaving() -> bool {
    LEAVING.store(true, Ordering::SeqCst);
    TOLD.load(Ordering::SeqCst)
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_testkit::deadline::OutputInTime;
    use std::process::Command;

    /// Set for the process of its own that each case needs.
    const WHEN: &str = "CAPSTAN_TEST_STOP";
    const TEST: &str = "a_stop_that_no_runtime_reads_any_more_is_obeyed_before_and_after_the_last_look";

    #[test]
    fn a_stop_that_no_runtime_reads_any_more_is_obeyed_before_and_after_the_last_look() {
        let Ok(when) = std::env::var(WHEN) else {
            let ends = |when| {
                let mut itself = Command::new(std::env::current_exe().expect("this program"));
                itself.arg(TEST).env(WHEN, when).output_in_time().expect("it runs").status.code()
            };
            return assert_eq!(["before", "after", "never"].map(ends), [Some(0), Some(0), Some(7)]);
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        drop(runtime.block_on(async { listen(SignalKind::terminate()) }).expect("a handler"));
        drop(runtime);
        let stop = |now| (when == now).then(|| signal_hook::low_level::raise(signal_hook::consts::SIGTERM));
        stop("before");
        if !came_before_leaving() {
            stop("after");
            // Here the next program would begin.
            std::process::exit(7);
        }
    }
}
