//! A server process that can be started again with the same command line.

use capstan_testkit::process::{self, try_signal};
use rustix::process::Signal;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// A process; stopped with SIGTERM when dropped, so that `capstan dev` stops its children in order.
pub(crate) struct Process {
    running: process::Process,
    command: Vec<String>,
    /// Its working directory.
    pub(crate) dir: PathBuf,
}

impl Process {
    /// Starts it in a directory that exists.
    pub(crate) fn start(command: Vec<String>, dir: &Path) -> io::Result<Self> {
        let mut program = Command::new(&command[0]);
        // One worker and no WAL, as the Redis beside it, unless the command says otherwise.
        program.envs([("CAPSTAN_WORKER_THREADS", "1"), ("CAPSTAN_APPENDONLY", "no")]);
        let mut running =
            process::Process::logged(program.args(&command[1..]).current_dir(dir), dir.join("output"))?;
        running.stop_with = Signal::TERM;
        Ok(Self { running, command, dir: dir.to_owned() })
    }

    /// Its command line.
    pub(crate) fn line(&self) -> String {
        self.command.join(" ")
    }

    /// Its process id.
    pub(crate) fn pid(&self) -> u32 {
        self.running.pid()
    }

    /// Retries until an attempt succeeds, the time is over, or the process has exited.
    pub(crate) fn await_ready<T>(
        &mut self,
        limit: Duration,
        mut attempt: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let ready = self.running.await_ready(limit, |_| attempt());
        ready.map_err(|why| io::Error::other(format!("`{}`: {why}", self.line())))
    }

    /// Waits for an exit that somebody else caused, and starts it again as it was.
    pub(crate) fn start_again(&mut self) -> io::Result<()> {
        self.running.child.wait()?;
        *self = Self::start(self.command.clone(), &self.dir)?;
        Ok(())
    }
}

/// kill -9.
pub(crate) fn kill_9(pid: u32) -> io::Result<()> {
    try_signal(pid, Signal::KILL)
}
