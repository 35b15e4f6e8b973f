//! Data nodes as an operator starts them by hand: real processes that no shard has taken in yet, and `redis-cli --cluster`.

use crate::group::{Group, LIMIT, send};
use capstan_tests::process::{free_port, on_path, wait_until};
use capstan_tests::wire::Wire;
use rustix::process::Signal;
use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

/// Some nodes of one meta group.
pub(crate) struct Nodes {
    pub(crate) at: Vec<SocketAddr>,
    processes: Vec<Child>,
    root: tempfile::TempDir,
}

impl Nodes {
    /// So many, each of which knows itself only.
    pub(crate) fn start(group: &Group, count: usize) -> Self {
        let root = tempfile::tempdir().expect("a temporary folder");
        let mut nodes = Self { at: Vec::new(), processes: Vec::new(), root };
        (0..count).for_each(|_| nodes.spawn(group));
        nodes.at.iter().for_each(|at| nodes.wait_until_registered(*at));
        nodes
    }

    /// One more.
    pub(crate) fn add(&mut self, group: &Group) -> SocketAddr {
        self.spawn(group);
        let at = self.at[self.at.len() - 1];
        self.wait_until_registered(at);
        at
    }

    fn spawn(&mut self, group: &Group) {
        let port = free_port().expect("a free port");
        let folder = self.root.path().join(port.to_string());
        let log = File::create(folder.with_extension("log")).expect("room for a log");
        self.processes.push(group.data_node(port, &folder, log));
        self.at.push(SocketAddr::from(([127, 0, 0, 1], port)));
    }

    fn wait_until_registered(&self, at: SocketAddr) {
        let registered = || {
            let asked = Wire::connect(at).and_then(|mut wire| wire.ask(&["CLUSTER", "NODES"]));
            asked.is_ok_and(|text| String::from_utf8_lossy(&text).contains("myself"))
        };
        assert!(wait_until(LIMIT, registered), "{at} does not join its meta group:\n{}", self.log(at));
    }

    fn log(&self, at: SocketAddr) -> String {
        let path = self.root.path().join(at.port().to_string()).with_extension("log");
        std::fs::read_to_string(path).unwrap_or_default()
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        // The supervisor ends once its worker has; SIGINT has nobody look for a successor.
        self.processes.iter().for_each(|process| send(process.id(), Signal::INT));
        for process in &mut self.processes {
            if !wait_until(LIMIT, || !matches!(process.try_wait(), Ok(None))) {
                let _ = process.kill();
                let _ = process.wait();
            }
        }
    }
}

/// What a node answers to one command, without the marks of the protocol.
pub(crate) fn ask(at: SocketAddr, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let reply = Wire::connect(at).and_then(|mut wire| wire.ask(&words)).expect("it answers");
    let text = String::from_utf8_lossy(&reply).into_owned();
    match text.strip_prefix('$').and_then(|rest| rest.split_once("\r\n")) {
        Some((_, bulk)) => bulk.trim_end().to_owned(),
        None => text.trim_end().to_owned(),
    }
}

/// The real tool.
pub(crate) struct RedisCli {
    program: PathBuf,
    output: tempfile::TempDir,
}

impl RedisCli {
    /// `None`, said aloud, where it is not installed.
    pub(crate) fn found() -> Option<Self> {
        let Some(program) = on_path("redis-cli") else {
            println!("SKIPPED: redis-cli is not installed (Debian package redis-tools)");
            return None;
        };
        Some(Self::at(program))
    }

    /// This build of it, or of valkey-cli.
    pub(crate) fn at(program: PathBuf) -> Self {
        Self { program, output: tempfile::tempdir().expect("a temporary folder") }
    }

    /// Runs `redis-cli --cluster`, types `yes` whenever it asks, and returns whether it ended well, and what it printed.
    pub(crate) fn cluster(&self, args: &[&str]) -> (bool, String) {
        let path = self.output.path().join("output");
        let output = File::create(&path).expect("room");
        let mut child = Command::new(&self.program)
            .arg("--cluster")
            .args(args)
            .stdin(Stdio::piped())
            .stdout(output.try_clone().expect("a descriptor"))
            .stderr(output)
            .spawn()
            .expect("redis-cli starts");
        // It may end before it has read all of it.
        let _ = child.stdin.take().map(|mut stdin| stdin.write_all(&b"yes\n".repeat(16)));
        let mut status = None;
        let ended = wait_until(LIMIT, || {
            status = child.try_wait().expect("a child of ours");
            status.is_some()
        });
        if !ended {
            let _ = child.kill();
            let _ = child.wait();
        }
        let said = std::fs::read_to_string(&path).unwrap_or_default();
        assert!(ended, "redis-cli --cluster {args:?} does not end:\n{said}");
        (status.is_some_and(|status| status.success()), said)
    }

    /// The same, which must end well and say this.
    pub(crate) fn does(&self, args: &[&str], says: &str) {
        let (well, said) = self.cluster(args);
        assert!(well && said.contains(says), "redis-cli --cluster {args:?}, without '{says}':\n{said}");
    }
}
