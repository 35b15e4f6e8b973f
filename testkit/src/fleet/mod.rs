//! Servers that a test starts one by one in a temporary directory. Unlike `capstan dev`, nothing restarts
//! them.

mod cluster;

pub use cluster::{meta_name, node_name};

use crate::admin::Admin;
use crate::process::{Process, capstan_binary};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Servers by name, such as `meta-ID` and `node-PORT`. Each has the directory `NAME` and the log `NAME.log`.
pub struct Fleet {
    /// The servers that were started and not removed.
    pub running: BTreeMap<String, Process>,
    /// Environment variables for the servers that are started from now on.
    pub env: Vec<(&'static str, &'static str)>,
    /// The meta servers, in the order in which they were added.
    metas: Vec<cluster::MetaServer>,
    secret: Option<PathBuf>,
    root: tempfile::TempDir,
}

impl Default for Fleet {
    fn default() -> Self {
        Self {
            running: BTreeMap::new(),
            env: Vec::new(),
            metas: Vec::new(),
            secret: None,
            root: tempfile::tempdir().expect("a directory"),
        }
    }
}

impl Fleet {
    /// Creates a fleet whose servers use the cluster secret in the file `secret`. All fleets use the same
    /// secret.
    #[must_use]
    pub fn with_secret() -> Self {
        let mut fleet = Self::default();
        std::fs::write(fleet.path("secret"), "a secret of the tests\n").expect("a file");
        fleet.secret = Some(fleet.path("secret"));
        fleet
    }

    /// Returns the directory that contains the files of all servers.
    #[must_use]
    pub fn root(&self) -> &Path {
        self.root.path()
    }

    /// Returns the path of an entry in the fleet's directory.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.root().join(name)
    }

    /// Starts a server with `--dir` and `--secret-file` added. It replaces an earlier process of that name.
    pub fn start(&mut self, name: &str, command: &mut Command) -> &mut Process {
        command.arg("--dir").arg(self.path(name)).envs(self.env.iter().copied());
        if let Some(secret) = &self.secret {
            command.arg("--secret-file").arg(secret);
        }
        self.running.remove(name);
        let process = Process::logged(command, self.path(&format!("{name}.log"))).expect("the server starts");
        self.running.entry(name.to_owned()).or_insert(process)
    }

    /// Removes a server from the fleet and returns its process, for the caller to stop or wait for.
    #[track_caller]
    pub fn take(&mut self, name: &str) -> Process {
        self.running.remove(name).expect("the server was started")
    }

    /// Returns an [`Admin`] that runs subcommands against the given meta servers.
    #[must_use]
    pub fn admin(&self, meta: String) -> Admin {
        Admin { binary: capstan_binary().expect("the capstan binary"), meta, secret: self.secret.clone() }
    }

    /// Returns the combined log of all processes that have run under this name.
    #[must_use]
    pub fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(&format!("{name}.log"))).unwrap_or_default()
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        show_logs_on_failure(self.root());
        // Graceful stops run concurrently. They must finish before the meta servers are dropped, which come
        // first in the map.
        for process in self.running.values_mut().filter(|process| process.stop_with != Signal::KILL) {
            process.signal(process.stop_with);
        }
        while self.running.pop_last().is_some() {}
    }
}

/// Returns the files in `dir` that have `extension`, sorted by name.
#[must_use]
pub fn files_in(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let all = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|file| file.path());
    let mut files: Vec<PathBuf> =
        all.filter(|path| path.extension().is_some_and(|it| it == extension)).collect();
    files.sort();
    files
}

/// Returns the last lines of each log in `dir`.
#[must_use]
pub fn log_tails(dir: &Path) -> String {
    let tail = |path: PathBuf| {
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        format!("--- {}\n{}\n", path.display(), lines[lines.len().saturating_sub(25)..].join("\n"))
    };
    files_in(dir, "log").into_iter().map(tail).collect()
}

/// Prints the last lines of each log in `dir` if the test is failing.
#[allow(clippy::print_stderr)]
pub(crate) fn show_logs_on_failure(dir: &Path) {
    if std::thread::panicking() {
        eprintln!("{}", log_tails(dir));
    }
}
