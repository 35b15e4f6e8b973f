//! Runs the child servers of the keeper (the `capstan dev` or `capstan machine` process): starts them,
//! restarts them with backoff, and stops them in order.
//!
//! Each child has its own session, so Ctrl-C at the terminal reaches only the keeper, which then stops the
//! children in order. The kernel kills a child when the keeper exits for any reason. The child sets up both
//! at startup, in `servers::die_with`.
//!
//! A data node's child process is its supervisor, which prints the PID of each worker to stdout. Workers exit
//! with their supervisor. A meta server prints a line when it starts and each time it re-executes.

use super::process::{self, Process};
use crate::output::{self, Code};
use crate::{notify, servers};
use capstan_node::config::Key;
use capstan_proto::env::Env;
use rustix::process::{Pid, Signal, kill_process};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::unix::pipe;
use tokio::sync::{Notify, watch};

/// Initial delay before a child is restarted. It doubles up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Maximum restart delay for a data node that refuses to load its data. It is long because each restart adds
/// an entry to the history.
const REFUSED_BACKOFF_MAX: Duration = Duration::from_secs(60);
/// A child that has run this long counts as healthy, which resets its backoff.
const HEALTHY_UPTIME: Duration = Duration::from_secs(10);
/// A child that has not exited this long after the stop signal is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a data node may take to stop, before it is killed, if it first fails over to its replica. It may
/// wait a minute for the replica to sync, and then pause its clients.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(80);
/// Startup fails if a child exits this many times in a row without ever having been healthy.
const FAILURES_MAX: u32 = 5;

/// The kind of server that a child runs. Data nodes are stopped before meta servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Node,
    Meta,
}

impl Kind {
    pub(super) const fn subcommand(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Meta => "meta",
        }
    }
}

/// The keeper's lifecycle phase, which determines the servers that should be running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// The cluster is still starting. A child that repeatedly fails to start is a fatal error, whereas in
    /// later phases it is restarted indefinitely.
    Forming,
    Running,
    /// Data nodes exit after handing over to their replicas.
    HandOver,
    /// Data nodes exit without handing over, because the whole cluster is stopping.
    StopNodes,
    StopAll,
    /// Children that are still running are killed.
    KillAll,
}

impl Phase {
    fn stops(self, kind: Kind) -> bool {
        match kind {
            Kind::Node => self >= Self::HandOver,
            Kind::Meta => self >= Self::StopAll,
        }
    }
}

/// A server to run.
#[derive(Debug, Clone)]
pub(crate) struct Server {
    pub(crate) kind: Kind,
    /// The name used in messages and for the log file.
    pub(crate) name: String,
    pub(crate) port: u16,
    /// The server's metrics port, or `None` if metrics are off or have their own bind address.
    pub(crate) metrics_port: Option<u16>,
    pub(crate) args: Vec<String>,
    /// Extra environment variables. Unlike arguments, they are not visible to other users of the host.
    pub(crate) variables: Vec<(String, String)>,
    pub(crate) log: PathBuf,
    /// Whether the server has run before. If such a server refuses to start, the keeper retries
    /// it and keeps the other servers running, instead of failing.
    pub(crate) has_data: bool,
}

/// Name of the file that lists the data nodes' supervisors.
const SUPERVISORS_FILE: &str = "supervisors";

/// Returns whether `dir` lists a supervisor that is a child of this process, as it does after a re-execution.
pub(super) fn has_running_nodes(dir: &Path) -> bool {
    let text = std::fs::read_to_string(dir.join(SUPERVISORS_FILE)).unwrap_or_default();
    text.lines().filter_map(|line| process::parse_pid(line.split_once(' ')?.1)).any(process::is_child)
}

/// State shared by the tasks that run the children. `DIR/pids` lists workers and meta servers, and
/// `DIR/supervisors` lists the data nodes' supervisors.
pub(super) struct ChildProcesses {
    env: Env,
    serving: PidFile,
    supervisors: PidFile,
    /// Notified when a meta server has re-executed, which shows that the installed binary can run.
    pub(super) meta_reexecuted: Notify,
    /// Notified when a data node reports that it is loading its data.
    pub(super) loading: Notify,
    /// One report for each data node that did not stop cleanly.
    pub(super) failed_stops: RefCell<Vec<String>>,
    /// The ports of the meta servers that keep refusing to start.
    refusing_metas: RefCell<BTreeSet<u16>>,
    /// The size of the meta group, if all its servers are children.
    group_size: Option<usize>,
}

impl ChildProcesses {
    pub(super) fn new(env: &Env, dir: &Path, group_size: Option<usize>) -> Rc<Self> {
        let [serving, supervisors] = ["pids", SUPERVISORS_FILE].map(|name| PidFile::new(env, dir.join(name)));
        Rc::new(Self {
            env: env.clone(),
            serving,
            supervisors,
            meta_reexecuted: Notify::new(),
            loading: Notify::new(),
            failed_stops: RefCell::default(),
            refusing_metas: RefCell::default(),
            group_size,
        })
    }

    /// Records that `server` keeps refusing to start. Returns whether the cluster can form without all such
    /// servers.
    fn can_form_without(&self, server: &Server) -> bool {
        let mut refusing = self.refusing_metas.borrow_mut();
        refusing.extend((server.kind == Kind::Meta).then_some(server.port));
        self.group_size.is_none_or(|size| 2 * refusing.len() < size)
    }

    /// Returns the server's running process if the keeper started it before the keeper re-executed itself.
    /// Must be called before the PID files are rewritten.
    pub(super) fn inherit(&self, server: &Server) -> Option<Process> {
        let list = self.pid_file(server.kind);
        let process = Process::inherit(list.recorded_pid(server.port)?)?;
        list.running.borrow_mut().insert(server.port, process.pid);
        self.serving.running.borrow_mut().extend(process.child().map(|worker| (server.port, worker)));
        Some(process)
    }

    /// Returns the PID file that lists direct children of this kind.
    fn pid_file(&self, kind: Kind) -> &PidFile {
        match kind {
            Kind::Node => &self.supervisors,
            Kind::Meta => &self.serving,
        }
    }
}

/// A file with one `PORT PID` line per process, replaced atomically on each change.
struct PidFile {
    env: Env,
    path: PathBuf,
    running: RefCell<BTreeMap<u16, Pid>>,
}

impl PidFile {
    fn new(env: &Env, path: PathBuf) -> Self {
        Self { env: env.clone(), path, running: RefCell::default() }
    }

    /// Reads the PID recorded for `port` from the file.
    fn recorded_pid(&self, port: u16) -> Option<Pid> {
        let text = std::fs::read_to_string(&self.path).ok()?;
        text.lines().find_map(|line| line.strip_prefix(&format!("{port} "))).and_then(process::parse_pid)
    }

    fn set(&self, port: u16, pid: Option<Pid>) {
        let mut running = self.running.borrow_mut();
        match pid {
            Some(pid) => drop(running.insert(port, pid)),
            None => drop(running.remove(&port)),
        }
        let text: String = running.iter().map(|(port, pid)| format!("{port} {pid}\n")).collect();
        if let Err(why) = self.env.disk.replace(&self.path, text.as_bytes()) {
            tracing::warn!(path = %self.path.display(), %why, "the list of processes cannot be written");
        }
    }
}

/// Runs and restarts a server until the phase stops it. Fails if the server never comes up while the cluster
/// is forming.
pub(super) async fn keep_running(
    server: Server,
    mut inherited: Option<Process>,
    family: Rc<ChildProcesses>,
    mut phase: watch::Receiver<Phase>,
) -> Result<(), String> {
    let mut pause = BACKOFF_MIN;
    let (mut failures, mut was_healthy, mut has_shown_log) = (0, false, false);
    while inherited.is_some() || !phase.borrow_and_update().stops(server.kind) {
        let started = family.env.clock.boot();
        let (status, code) = match run_once(&server, inherited.take(), &family, &mut phase).await {
            Ok(None) => return Ok(()),
            Ok(Some(status)) => (status.to_string(), status.code()),
            Err(why) => (why.to_string(), None),
        };
        let is_refusal = code == Some(Code::Refused as i32);
        let refuses = server.has_data && is_refusal;
        // A data node may load for a long time before it refuses. A meta server refuses at once, and also
        // exits with that code when its disk fails later.
        let is_unloadable = refuses && server.kind == Kind::Node;
        let healthy = !is_unloadable && family.env.clock.boot().since(started) >= HEALTHY_UPTIME;
        failures = if healthy { 0 } else { failures + 1 };
        was_healthy |= healthy;
        has_shown_log &= !healthy;
        if is_refusal && (refuses || was_healthy) && !has_shown_log {
            output::line(format!(
                "{} does not start, and is tried again:\n{}",
                server.name,
                tail(&server.log)
            ));
            has_shown_log = true;
        }
        let never_starts = failures >= FAILURES_MAX && !was_healthy && *phase.borrow() == Phase::Forming;
        if never_starts && !(refuses && family.can_form_without(&server)) {
            return Err(format!(
                "{} exited {failures} times while starting ({status}):\n{}",
                server.name,
                tail(&server.log)
            ));
        }
        pause = if healthy { BACKOFF_MIN } else { pause };
        tracing::warn!(server = server.name, %status, "the server exited: restarting it in {} ms", pause.as_millis());
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = stop_requested(&mut phase, server.kind) => return Ok(()),
        }
        pause = (pause * 2).min(if is_unloadable { REFUSED_BACKOFF_MAX } else { BACKOFF_MAX });
    }
    Ok(())
}

/// Runs one process of a server. Returns its exit status, or `None` if the keeper stopped it.
async fn run_once(
    server: &Server,
    inherited: Option<Process>,
    family: &ChildProcesses,
    phase: &mut watch::Receiver<Phase>,
) -> io::Result<Option<ExitStatus>> {
    let programs = u64::from(inherited.is_some());
    let mut process = inherited.map_or_else(|| spawn(server), Ok)?;
    family.pid_file(server.kind).set(server.port, Some(process.pid));
    let listening = read_reports(process.stdout.take(), server.port, programs, family);
    // Only the child holds the write end of the pipe, so reading ends when the child exits.
    let (ended, ()) = tokio::join!(wait_or_stop(server, &process, family, phase), listening);
    family.serving.set(server.port, None);
    family.supervisors.set(server.port, None);
    ended
}

/// Maximum length of a line on a child's stdout.
const LINE_BYTES_MAX: u64 = 64;

/// Handles the reports on a child's stdout until it closes. `programs` is the number of times that the child
/// is already known to have started: 1 if it was inherited, else 0. A second start means that it has
/// re-executed.
async fn read_reports(said: Option<pipe::Receiver>, port: u16, mut programs: u64, family: &ChildProcesses) {
    let Some(mut said) = said.map(BufReader::new) else { return };
    let mut line = String::new();
    while (&mut said).take(LINE_BYTES_MAX).read_line(&mut line).await.is_ok_and(|count| count > 0) {
        if let Some(pid) = line.strip_prefix("worker ").and_then(process::parse_pid) {
            family.serving.set(port, Some(pid));
        } else if line.trim_end() == notify::LOADING {
            family.loading.notify_one();
        } else if line.trim_end() == notify::BEGUN {
            programs += 1;
            if programs > 1 {
                family.meta_reexecuted.notify_one();
            }
        }
        line.clear();
    }
}

/// The settings that name a file of one node. The children do not inherit their variables.
const UNSHARED_FILES: [Key; 3] = [Key::Logfile, Key::Pidfile, Key::Unixsocket];

/// Returns the value of the environment variable `name` that the children inherit.
pub(crate) fn inherited_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|_| UNSHARED_FILES.iter().all(|key| key.row().variable() != name))
}

fn spawn(server: &Server) -> io::Result<Process> {
    let log = std::fs::OpenOptions::new().create(true).append(true).open(&server.log)?;
    let die_with = format!("--die-with={}", std::process::id());
    let variables = server.variables.iter().cloned();
    let mut command = Command::new(servers::program());
    command.env_remove(notify::SOCKET).envs(variables);
    for key in UNSHARED_FILES {
        command.env_remove(key.row().variable());
    }
    Process::start(command.args(&server.args).arg(die_with).stderr(log))
}

async fn wait_or_stop(
    server: &Server,
    process: &Process,
    family: &ChildProcesses,
    phase: &mut watch::Receiver<Phase>,
) -> io::Result<Option<ExitStatus>> {
    tokio::select! {
        ended = process.wait() => return ended.map(Some),
        () = stop_requested(phase, server.kind) => {}
    }
    let (signal, limit) = match server.kind {
        Kind::Node if *phase.borrow() == Phase::HandOver => (Signal::TERM, HAND_OVER_TIMEOUT),
        Kind::Node => (Signal::INT, STOP_TIMEOUT),
        Kind::Meta => (Signal::TERM, STOP_TIMEOUT),
    };
    process.signal(signal);
    let (gone, has_failed) = tokio::select! {
        ended = tokio::time::timeout(limit, process.wait()) => match ended {
            Ok(ended) => (true, ended.is_ok_and(|status| status.code().is_some_and(|code| code != 0))),
            Err(_) => (false, true),
        },
        _ = phase.wait_for(|phase| *phase == Phase::KillAll) => (false, false),
    };
    if has_failed && server.kind == Kind::Node {
        let report = format!("{} did not stop cleanly:\n{}", server.name, tail(&server.log));
        family.failed_stops.borrow_mut().push(report);
    }
    if !gone {
        tracing::warn!(server = server.name, "the server did not stop in time: killing it");
        if let Some(worker) = process.child() {
            // A stuck worker would not notice that its supervisor has exited.
            let _ = kill_process(worker, Signal::KILL);
        }
        process.signal(Signal::KILL);
        process.wait().await?;
    }
    Ok(None)
}

/// Waits until the phase requires servers of this kind to stop.
async fn stop_requested(phase: &mut watch::Receiver<Phase>, kind: Kind) {
    while !phase.borrow_and_update().stops(kind) {
        if phase.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the last lines of a log file, indented.
fn tail(path: &Path) -> String {
    const LINES: usize = 8;
    let text = std::fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text[text.len().saturating_sub(8192)..]).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    let from = lines.len().saturating_sub(LINES);
    lines[from..].iter().map(|line| format!("    {line}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_nodes_end_before_meta_servers() {
        assert!(Phase::StopNodes.stops(Kind::Node) && !Phase::StopNodes.stops(Kind::Meta));
        assert!(Phase::StopAll.stops(Kind::Meta) && Phase::KillAll.stops(Kind::Node));
        assert!(!Phase::Running.stops(Kind::Node));
    }

    #[test]
    fn the_list_of_processes_is_one_line_each() {
        let dir = tempfile::tempdir().expect("a directory");
        let pids = PidFile::new(&Env::real(), dir.path().join("pids"));
        pids.set(7001, Pid::from_raw(11));
        pids.set(7000, Pid::from_raw(12));
        let read = || std::fs::read_to_string(dir.path().join("pids")).expect("written");
        assert_eq!(read(), "7000 12\n7001 11\n");
        pids.set(7001, None);
        assert_eq!(read(), "7000 12\n");
        assert_eq!([7000, 700].map(|port| pids.recorded_pid(port)), [Pid::from_raw(12), None]);
    }

    #[test]
    fn the_tail_of_a_log_is_its_last_lines() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        let text: String = (0..100).map(|n| format!("line {n}\n")).collect();
        std::fs::write(&path, text).expect("written");
        let shown = tail(&path);
        assert!(shown.starts_with("    line 92\n") && shown.ends_with("    line 99\n"), "{shown}");
        assert_eq!(tail(&dir.path().join("none")), "");
    }
}
