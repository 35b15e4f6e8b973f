//! Child processes that are stopped on drop, commands that run to their end, and servers in temporary
//! directories.

use crate::deadline::WaitInTime;
use crate::ports::local;
use crate::wait::{LIMIT, try_until, until};
use crate::wire::Wire;
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

pub use crate::binary::capstan_binary;
pub use crate::ports::{free_port, free_ports};
pub use crate::wait::wait_until;

/// Environment variables that keep a disk stall on the test machine from causing a failover.
pub const IGNORE_DISK_STALLS: [(&str, &str); 1] = [("CAPSTAN_DISK_PATIENCE", "0")];
/// How long a dropped process may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// How much of the end of a failed command's standard output its error shows.
const SHOWN_OUTPUT_BYTES: usize = 1000;

/// A child process.
#[derive(Debug)]
pub struct Process {
    /// The underlying child, exposed for access to its pipes.
    pub child: Child,
    /// The signal sent on drop. Defaults to SIGKILL.
    pub stop_with: Signal,
    /// The log file, and its length when the process started.
    log: (PathBuf, usize),
}

impl Process {
    /// Starts `command` unchanged.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        Ok(Self { child: command.spawn()?, stop_with: Signal::KILL, log: Default::default() })
    }

    /// Starts `command` without input, and appends its output to the file `log`.
    pub fn logged(command: &mut Command, log: PathBuf) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(&log)?;
        let log = (log, file.metadata()?.len() as usize);
        let child = command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).spawn()?;
        Ok(Self { child, stop_with: Signal::KILL, log })
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the output that this process has written to its log.
    #[must_use]
    pub fn output(&self) -> String {
        let all = std::fs::read(&self.log.0).unwrap_or_default();
        String::from_utf8_lossy(all.get(self.log.1..).unwrap_or_default()).into_owned()
    }

    /// Returns whether the process has exited.
    pub fn has_ended(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Sends a signal to the process, unless it has exited.
    pub fn signal(&mut self, which: Signal) {
        if !self.has_ended() {
            signal(self.pid(), which);
        }
    }

    /// Waits until the process exits. The test fails if it does not exit before the deadline.
    pub fn wait(&mut self) -> ExitStatus {
        self.child.wait_in_time().expect("the process exits")
    }

    /// Sends a signal to the process, and waits until it exits.
    pub fn stop(&mut self, with: Signal) -> ExitStatus {
        self.signal(with);
        self.wait()
    }

    /// Retries until an attempt succeeds. Fails with the process' output if it exits or `limit` elapses.
    pub fn await_ready<T>(
        &mut self,
        limit: Duration,
        mut attempt: impl FnMut(&Self) -> io::Result<T>,
    ) -> io::Result<T> {
        let poll = || if self.has_ended() { Ok(None) } else { attempt(self).map(Some) };
        try_until(limit, "not ready", poll)
            .and_then(|ready| ready.ok_or_else(|| io::Error::other("the process has exited")))
            .map_err(|why| io::Error::other(format!("{why}; its output:\n{}", self.output())))
    }

    /// Waits until the output of the process contains `text`.
    pub fn await_output(&mut self, text: &str) -> io::Result<()> {
        self.await_ready(LIMIT, |process| match process.output().contains(text) {
            true => Ok(()),
            false => Err(io::Error::other(format!("it has not printed {text:?}"))),
        })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal(self.stop_with);
        if !wait_until(STOP_TIMEOUT, || self.has_ended()) {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}

/// Runs a command to its end, without a deadline. A failure carries what the command printed.
pub fn run(command: &mut Command) -> io::Result<()> {
    let output = command.output();
    stdout_of(command.get_program().display(), output).map(drop)
}

/// Returns the standard output of the command `name` if it has succeeded, or else an error with what it printed.
pub fn stdout_of(name: impl Display, output: io::Result<Output>) -> io::Result<String> {
    let Output { status, stdout, stderr } =
        output.map_err(|why| io::Error::new(why.kind(), format!("cannot run {name}: {why}")))?;
    if status.success() {
        return Ok(String::from_utf8_lossy(&stdout).into_owned());
    }
    let printed = [&stdout[stdout.len().saturating_sub(SHOWN_OUTPUT_BYTES)..], &stderr].concat();
    Err(io::Error::other(format!("{name} failed ({status}): {}", String::from_utf8_lossy(&printed).trim())))
}

/// Sends a signal to a process.
pub fn try_signal(pid: u32, signal: Signal) -> io::Result<()> {
    let process = i32::try_from(pid).ok().and_then(Pid::from_raw);
    Ok(kill_process(process.ok_or_else(|| io::Error::other(format!("{pid} is not a process id")))?, signal)?)
}

/// Sends a signal to a process that must exist.
#[track_caller]
pub fn signal(pid: u32, signal: Signal) {
    try_signal(pid, signal).expect("a process of this test");
}

/// Sends SIGTERM, and waits until the process has exited or `limit` elapses.
pub fn terminate(pid: u32, limit: Duration) -> io::Result<()> {
    try_signal(pid, Signal::TERM)?;
    match wait_until(limit, || !alive(pid)) {
        true => Ok(()),
        false => Err(io::Error::other(format!("process {pid} did not stop within {limit:?}"))),
    }
}

/// Sends SIGSTOP, and waits until all threads of the process have stopped. The process keeps running for a
/// moment after the signal is sent.
pub fn pause(pid: u32) {
    signal(pid, Signal::STOP);
    until("the process is stopped", || is_stopped(pid));
}

/// Returns the state letter in a `stat` file of `/proc`.
fn state(stat: impl AsRef<Path>) -> Option<char> {
    std::fs::read_to_string(stat).ok()?.rsplit_once(") ")?.1.chars().next()
}

/// Returns whether every thread of a process is stopped.
#[must_use]
pub fn is_stopped(pid: u32) -> bool {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{pid}/task")) else { return false };
    threads.filter_map(|thread| state(thread.ok()?.path().join("stat"))).all(|state| state == 'T')
}

/// Returns whether a process exists and is not a zombie.
#[must_use]
pub fn alive(pid: u32) -> bool {
    state(format!("/proc/{pid}/stat")).is_some_and(|state| !matches!(state, 'Z' | 'X'))
}

/// Returns the ids of the children of a process.
#[must_use]
pub fn children(pid: u32) -> Vec<u32> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let children: String =
        threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok()).collect();
    children.split_ascii_whitespace().filter_map(|child| child.parse().ok()).collect()
}

/// Returns the ids of a process and its descendants, parents first.
#[must_use]
pub fn process_tree(pid: u32) -> Vec<u32> {
    std::iter::once(pid).chain(children(pid).into_iter().flat_map(process_tree)).collect()
}

/// Returns a command that runs `capstan` with `args` and [`IGNORE_DISK_STALLS`].
#[must_use]
pub fn capstan(args: &[&str]) -> Command {
    let mut command = Command::new(capstan_binary().expect("the capstan binary"));
    command.args(args).envs(IGNORE_DISK_STALLS);
    command
}

/// Finds `program` on the PATH.
#[must_use]
pub fn on_path(program: impl AsRef<OsStr>) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(program.as_ref())).find(|file| file.is_file())
}

/// Returns a command for a utility that every Linux has, such as `sh` or `tar`. The system's directories are
/// appended to its PATH, so that it and the utilities that it starts are found even if the test's PATH has
/// only a compiler.
#[must_use]
pub fn utility(name: &str) -> Command {
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    path.push(":/usr/bin:/bin");
    let mut command = Command::new(name);
    command.env("PATH", path);
    command
}

/// A server on loopback, in a temporary directory.
pub struct Server {
    /// Declared before `dir`, so that the process stops before its directory is removed.
    pub process: Process,
    command: Command,
    address: SocketAddr,
    dir: tempfile::TempDir,
}

impl Server {
    /// Starts a server that will listen on `port`, and does not wait for it. `command` receives the new
    /// directory in which the server runs.
    pub fn spawn(port: u16, command: impl FnOnce(&Path) -> Command) -> io::Result<Self> {
        let dir = tempfile::tempdir()?;
        let mut command = command(dir.path());
        let process = Process::logged(command.current_dir(&dir), dir.path().join("output"))?;
        Ok(Self { process, command, address: local(port), dir })
    }

    /// Starts `program` with arguments made from the port and the directory, and waits until it answers PING.
    pub fn start(program: &Path, args: impl Fn(u16, &Path) -> Vec<String>) -> io::Result<Self> {
        let port = free_port()?;
        let mut server = Self::spawn(port, |dir| {
            let mut command = Command::new(program);
            command.args(args(port, dir)).envs(IGNORE_DISK_STALLS);
            command
        })?;
        let is_ready = |reply: Vec<u8>| reply == b"+PONG\r\n" || reply.starts_with(b"-NOAUTH");
        let address = server.address;
        server.process.await_ready(LIMIT, |_| match is_ready(Wire::connect(address)?.ask(&["PING"])?) {
            true => Ok(()),
            false => Err(io::Error::other(format!("no PONG from {address}"))),
        })?;
        Ok(server)
    }

    /// Like [`Process::await_ready`], with the command line in the error.
    pub fn await_ready<T>(
        &mut self,
        limit: Duration,
        mut attempt: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let ready = self.process.await_ready(limit, |_| attempt());
        ready.map_err(|why| io::Error::other(format!("`{}`: {why}", self.line())))
    }

    /// Waits for an exit that the caller has caused, and starts the same command in the same directory.
    pub fn start_again(&mut self) -> io::Result<()> {
        self.process.child.wait()?;
        self.process.child = self.command.spawn()?;
        Ok(())
    }

    /// Returns the command line.
    #[must_use]
    pub fn line(&self) -> String {
        let words = std::iter::once(self.command.get_program()).chain(self.command.get_args());
        Vec::from_iter(words.map(OsStr::to_string_lossy)).join(" ")
    }

    /// Returns the address on which the server listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Returns the directory of the server's log and data.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Opens a new connection to the server.
    pub fn connect(&self) -> io::Result<Wire> {
        Wire::connect(self.address)
    }

    /// Returns the server's output so far.
    #[must_use]
    pub fn output(&self) -> String {
        self.process.output()
    }

    /// Waits until the server exits, and returns whether the exit code is 0.
    pub fn ends_well(&mut self) -> bool {
        self.process.wait().success()
    }
}

/// Starts a standalone node without automatic dumps. `settings` are additional flags.
pub fn capstan_node(settings: &[&str]) -> io::Result<Server> {
    capstan_node_in(Path::new("data"), &[&["--save", ""], settings].concat())
}

/// Starts a standalone node with the default `save` setting, in a data directory that may outlive it. If the
/// node refuses to start, the error contains its output.
pub fn capstan_node_in(dir: &Path, settings: &[&str]) -> io::Result<Server> {
    Server::start(&capstan_binary()?, |port, own| {
        let (port, dir) = (port.to_string(), own.join(dir).display().to_string());
        let fixed = ["node", "--port", &port, "--dir", &dir];
        fixed.iter().chain(settings).map(|s| (*s).to_owned()).collect()
    })
}

/// Starts Redis without persistence. `settings` are additional flags.
pub fn redis_server(program: &Path, settings: &[&str]) -> io::Result<Server> {
    Server::start(program, |port, dir| {
        let (port, dir) = (port.to_string(), dir.display().to_string());
        let fixed =
            ["--port", &port, "--bind", "127.0.0.1", "--dir", &dir, "--save", "", "--appendonly", "no"];
        fixed.iter().chain(settings).map(|s| (*s).to_owned()).collect()
    })
}
