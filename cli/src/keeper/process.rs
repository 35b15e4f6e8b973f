//! A child process, started by this process either before or after it re-executed.
//!
//! A child is therefore identified only by its PID. This is safe because a PID is not reused until the child
//! has been reaped.

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, waitpid};
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};

/// The PIDs of the children that a `Process` waits for. If this process is PID 1, any other child is an
/// orphan that the kernel has reparented, and `reap_orphans` reaps it.
static MANAGED_PIDS: Mutex<Vec<Pid>> = Mutex::new(Vec::new());

/// A child process that has not been reaped yet.
pub(super) struct Process {
    pub(super) pid: Pid,
    /// The child's stdout, if it could be opened.
    pub(super) stdout: Option<pipe::Receiver>,
}

impl Process {
    pub(super) fn start(command: &mut Command) -> io::Result<Self> {
        let mut ours = MANAGED_PIDS.lock();
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        ours.push(Pid::from_child(&child));
        let said = child.stdout.take().and_then(|said| pipe::Receiver::from_owned_fd(said.into()).ok());
        Ok(Self { pid: Pid::from_child(&child), stdout: said })
    }

    /// Takes over the process `pid` after the keeper has re-executed, if it is the keeper's child. The
    /// keeper's end of its stdout pipe was closed on exec, so the pipe is reopened through `/proc`.
    pub(super) fn inherit(pid: Pid) -> Option<Self> {
        let said = || pipe::OpenOptions::new().open_receiver(format!("/proc/{pid}/fd/1")).ok();
        is_child(pid).then(|| {
            MANAGED_PIDS.lock().push(pid);
            Self { pid, stdout: said() }
        })
    }

    /// Returns a child of the process `self.pid`. For a supervisor, that is its worker.
    pub(super) fn child(&self) -> Option<Pid> {
        children_of(self.pid).next()
    }

    pub(super) fn signal(&self, signal: Signal) {
        // The process may have just exited, in which case the error does not matter.
        let _ = kill_process(self.pid, signal);
    }

    /// Waits for the process to exit, and reaps it. Cancel safe.
    pub(super) async fn wait(&self) -> io::Result<ExitStatus> {
        let mut some_child = signal(SignalKind::child())?;
        loop {
            if let Some((_, status)) = waitpid(Some(self.pid), WaitOptions::NOHANG)? {
                MANAGED_PIDS.lock().retain(|pid| *pid != self.pid);
                return Ok(ExitStatus::from_raw(status.as_raw()));
            }
            reap_orphans();
            some_child.recv().await;
        }
    }
}

/// Returns whether the process `pid` is a child of this process.
pub(super) fn is_child(pid: Pid) -> bool {
    parent_of(pid) == Some(getpid())
}

/// Reaps orphans when running as PID 1. In a container, no other process would reap the worker of a killed
/// supervisor.
fn reap_orphans() {
    if getpid().is_init() {
        let ours = MANAGED_PIDS.lock();
        for orphan in children_of(getpid()).filter(|pid| !ours.contains(pid)) {
            // An orphan that is still running is reaped by a later call.
            let _ = waitpid(Some(orphan), WaitOptions::NOHANG);
        }
    }
}

fn children_of(parent: Pid) -> impl Iterator<Item = Pid> {
    let names = std::fs::read_dir("/proc").into_iter().flatten().filter_map(Result::ok);
    let all = names.filter_map(|entry| parse_pid(entry.file_name().to_str()?));
    all.filter(move |pid| parent_of(*pid) == Some(parent))
}

/// Parses a positive PID.
pub(super) fn parse_pid(text: &str) -> Option<Pid> {
    text.trim().parse().ok().filter(|pid| *pid > 0).and_then(Pid::from_raw)
}

fn parent_of(pid: Pid) -> Option<Pid> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:")).and_then(parse_pid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_child_can_be_inherited_and_waited_for() {
        let pid = Process::start(Command::new("sleep").arg("60").env("PATH", "/usr/bin:/bin"))
            .expect("it starts")
            .pid;
        assert!(Process::inherit(getpid()).is_none());
        let inherited = Process::inherit(pid).expect("a child");
        inherited.signal(Signal::KILL);
        assert_eq!(inherited.wait().await.expect("it ends").signal(), Some(9));
        assert!(Process::inherit(pid).is_none());
    }
}
