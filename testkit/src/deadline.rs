//! Deadlines for child processes. A test that waits for a child, or reads its pipes, fails instead of
//! hanging: the child is killed when the deadline passes.

use rustix::process::{Pid, Signal, kill_process};
use std::io;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

/// Default deadline. No command in a test should run longer, even on an overloaded machine.
const LIMIT: Duration = Duration::from_secs(180);

/// Kills a child process unless this guard is dropped before the deadline.
pub struct Deadline {
    cancel: mpsc::Sender<()>,
    watchdog: JoinHandle<bool>,
}

impl Deadline {
    /// Starts the default deadline for a child.
    #[must_use]
    pub fn of(child: &Child) -> Self {
        Self::after(LIMIT, child)
    }

    fn after(limit: Duration, child: &Child) -> Self {
        let (pid, (cancel, cancelled)) = (Pid::from_child(child), mpsc::channel());
        let watchdog = std::thread::spawn(move || {
            cancelled.recv_timeout(limit) == Err(RecvTimeoutError::Timeout)
                && kill_process(pid, Signal::KILL).is_ok()
        });
        Self { cancel, watchdog }
    }

    /// Returns `waited`, or an error if the child was killed at the deadline.
    fn check<T>(self, waited: io::Result<T>) -> io::Result<T> {
        drop(self.cancel);
        match self.watchdog.join() {
            Ok(false) => waited,
            _ => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the process did not end in time, and was killed",
            )),
        }
    }
}

/// [`Command::output`] with a deadline.
pub trait OutputInTime {
    /// Runs the command without input and collects its output.
    fn output_in_time(&mut self) -> io::Result<Output>;
}

impl OutputInTime for Command {
    fn output_in_time(&mut self) -> io::Result<Output> {
        let child = self.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        Deadline::of(&child).check(child.wait_with_output())
    }
}

/// [`Child::wait`] with a deadline.
pub trait WaitInTime {
    /// Waits for the process to exit.
    fn wait_in_time(&mut self) -> io::Result<ExitStatus>;
}

impl WaitInTime for Child {
    fn wait_in_time(&mut self) -> io::Result<ExitStatus> {
        Deadline::of(self).check(self.wait())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::utility;

    #[test]
    fn a_child_that_never_ends_is_killed_and_the_wait_fails() {
        let mut child = utility("sleep").arg("600").spawn().expect("sleep starts");
        let waited = Deadline::after(Duration::from_millis(10), &child).check(child.wait());
        assert_eq!(waited.expect_err("it was killed").kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn a_child_that_ends_gives_its_output_and_exit_code() {
        let output = utility("sh").args(["-c", "echo out; echo err >&2; exit 3"]).output_in_time();
        let output = output.expect("sh starts");
        assert_eq!(output.status.code(), Some(3));
        assert_eq!([output.stdout, output.stderr], [b"out\n", b"err\n"]);
    }
}
