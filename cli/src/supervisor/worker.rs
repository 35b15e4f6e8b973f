//! A worker: a child process with a control pipe as its standard input.
//!
//! The worker is never looked up by PID. The kernel reports the exit of exactly this child, and does not
//! reuse the PID until the child has been reaped.

use super::restart_policy::ExitKind;
use crate::notify;
use capstan_node::control::supervised::{LINE_MAX, WorkerMessage};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::SpawnToken;
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsString;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdUnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::process::{Child, Command};

/// Timeout for reading a worker's remaining reports after it has exited.
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// A report from a worker, or its exit.
#[derive(Debug)]
pub(super) enum Event {
    Reported(WorkerMessage),
    Exited(ExitKind),
}

/// A worker process that is running, or has exited and not been reaped yet.
pub(super) struct Worker {
    child: Child,
    pipe: UnixStream,
    open: bool,
    line: Vec<u8>,
}

impl Worker {
    /// Starts this program as a worker with `args`, and sends it `token`, which identifies its incarnation,
    /// and the supervisor's start time. Must be called from the main thread, which lasts as long as the
    /// process.
    pub(super) fn start(args: &[OsString], token: SpawnToken, began: BootInstant) -> io::Result<Self> {
        let (mut ours, theirs) = StdUnixStream::pair()?;
        writeln!(ours, "{token} {}", began.0)?;
        ours.set_nonblocking(true)?;
        let mut command = Command::new(program());
        command.as_std_mut().arg0("capstan").env_remove(notify::SOCKET);
        // The worker must not write to our stdout, which `capstan dev` reads.
        command.args(args).stdin(Stdio::from(OwnedFd::from(theirs))).stdout(Stdio::from(io::stderr()));
        let child = capstan_node::store::huge_pages::while_restored(|| command.spawn())?;
        // Close our copy of the worker's end of the pipe.
        drop(command);
        Ok(Self { child, pipe: UnixStream::from_std(ours)?, open: true, line: Vec::new() })
    }

    pub(super) fn pid(&self) -> Option<u32> {
        self.child.id()
    }

    /// Forwards a signal. Does nothing if the worker has exited.
    pub(super) fn signal(&self, signal: Signal) {
        if let Some(pid) = self.child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?))
            && let Err(why) = kill_process(pid, signal)
        {
            tracing::warn!(%why, signal = signal.as_raw(), "the signal cannot be passed on to the worker");
        }
    }

    /// Waits for the next event. All reports are returned before the exit, even if the exit is noticed first.
    /// Cancel safe.
    pub(super) async fn event(&mut self) -> io::Result<Event> {
        loop {
            if let Some(word) = self.next_report() {
                return Ok(Event::Reported(word));
            }
            let mut part = [0; LINE_MAX];
            tokio::select! {
                biased;
                read = self.pipe.read(&mut part), if self.open => self.handle_read(read, &part),
                ended = self.child.wait() => {
                    let how = exit_kind(ended?);
                    while self.open {
                        match tokio::time::timeout(FINAL_READ_TIMEOUT, self.pipe.read(&mut part)).await {
                            Ok(read) => self.handle_read(read, &part),
                            // Another process holds the worker's end of the pipe, which should not happen.
                            Err(_) => self.open = false,
                        }
                    }
                    // Return any remaining report first. The exit is not lost, because the next `wait`
                    // returns the same status.
                    return Ok(self.next_report().map_or(Event::Exited(how), Event::Reported));
                }
            }
        }
    }

    fn handle_read(&mut self, read: io::Result<usize>, part: &[u8]) {
        match read {
            Ok(count @ 1..) => self.line.extend_from_slice(&part[..count]),
            Ok(0) | Err(_) => self.open = false,
        }
    }

    /// Removes and returns the next complete report in the buffer, skipping unknown lines.
    fn next_report(&mut self) -> Option<WorkerMessage> {
        while let Some(end) = self.line.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = self.line.drain(..=end).collect();
            let text = String::from_utf8_lossy(&line[..end]).into_owned();
            match WorkerMessage::parse(&text) {
                Some(word) => return Some(word),
                None => tracing::debug!(text, "the worker sent an unknown report"),
            }
        }
        if self.line.len() > LINE_MAX {
            self.line.clear();
        }
        None
    }
}

/// Returns the path of this program, or `/proc/self/exe` if the file has been replaced.
fn program() -> PathBuf {
    let here = std::env::current_exe().ok().filter(|path| path.exists());
    here.unwrap_or_else(|| PathBuf::from("/proc/self/exe"))
}

fn exit_kind(status: ExitStatus) -> ExitKind {
    match (status.code(), status.signal()) {
        (Some(code), _) => ExitKind::Code(u8::try_from(code).unwrap_or(u8::MAX)),
        (None, signal) => ExitKind::Signal(signal.unwrap_or_default()),
    }
}
