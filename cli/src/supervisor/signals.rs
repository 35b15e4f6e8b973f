//! The signals that a supervisor forwards to its worker.
//!
//! A process started with SIGHUP ignored, as by `nohup`, is meant to outlive its terminal. A handler would
//! override that, so none is installed in that case. With a `logfile`, SIGHUP only reopens that file.

use super::restart_policy::StopRequest;
use crate::{logging, stops};
use rustix::process::Signal;
use std::future::pending;
use std::io;
use tokio::signal::unix::{self, SignalKind};

pub(crate) struct Signals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    /// `None` if SIGHUP does not stop the process.
    hang_up: Option<unix::Signal>,
}

impl Signals {
    pub(crate) fn new() -> io::Result<Self> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        logging::reopen_on_hangup()?;
        let is_stop = !ignored(&status, Signal::HUP) && !logging::has_file();
        let hang_up = is_stop.then(|| stops::listen(SignalKind::hangup()));
        Ok(Self {
            interrupt: stops::listen(SignalKind::interrupt())?,
            terminate: stops::listen(SignalKind::terminate())?,
            hang_up: hang_up.transpose()?,
        })
    }

    pub(crate) async fn next(&mut self) -> StopRequest {
        let Self { interrupt, terminate, hang_up } = self;
        let hung_up = async {
            match hang_up {
                Some(hang_up) => hang_up.recv().await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = interrupt.recv() => StopRequest::Stop,
            _ = terminate.recv() => StopRequest::HandOver,
            // The terminal is gone: stop gracefully, as for SIGTERM.
            _ = hung_up => StopRequest::HandOver,
        }
    }
}

/// Returns whether `signal` is set in the `SigIgn` mask of `status`, the text of `/proc/PID/status`. Bit 0 is
/// signal 1.
fn ignored(status: &str, signal: Signal) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or_default();
    mask >> (signal.as_raw() - 1) & 1 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_is_ignored_if_its_bit_is_set() {
        let status = "Name:\tcapstan\nSigBlk:\t0000000000000001\nSigIgn:\t0000000000001001\n";
        let ignored = |signal| ignored(status, signal);
        assert!(ignored(Signal::HUP) && ignored(Signal::PIPE) && !ignored(Signal::TERM));
        assert!(!super::ignored("", Signal::HUP), "nobody can tell: the handler is the safe way");
    }
}
