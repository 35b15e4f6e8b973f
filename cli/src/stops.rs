//! Ensures that a stop signal is not lost while the process re-executes.
//!
//! The runtime's handlers only record a signal, which the new binary would never see, and they stay installed
//! until the exec. So additional handlers set `STOP_REQUESTED`, and exit the process immediately once
//! `REEXECUTING` is set. Nothing is being served by then. The signal handler and the final check each set
//! their own flag before reading the other's, so one of them always ends the process.

use signal_hook::flag;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use tokio::signal::unix::{Signal, SignalKind, signal};

static STOP_REQUESTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);
static REEXECUTING: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Listens for a signal that stops this process.
pub(crate) fn listen(kind: SignalKind) -> io::Result<Signal> {
    let heard = signal(kind)?;
    flag::register(kind.as_raw_value(), Arc::clone(&STOP_REQUESTED))?;
    flag::register_conditional_shutdown(kind.as_raw_value(), 0, Arc::clone(&REEXECUTING))?;
    Ok(heard)
}

/// Makes the final check before a re-exec, and returns whether a stop signal has ever arrived. A later signal
/// exits the process immediately with code 0.
pub(crate) fn requested_before_reexec() -> bool {
    REEXECUTING.store(true, Ordering::SeqCst);
    STOP_REQUESTED.load(Ordering::SeqCst)
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_testkit::deadline::OutputInTime;
    use std::process::Command;

    /// Environment variable that selects the case in a child process. Each case needs its own process.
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
        if !requested_before_reexec() {
            stop("after");
            // The new binary would start here.
            std::process::exit(7);
        }
    }
}
