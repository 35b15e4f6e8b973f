//! Data nodes as an operator starts them by hand: real processes that no shard has taken in yet, and `redis-cli --cluster`.

use crate::group::Group;
use capstan_tests::deadline::WaitInTime;
use capstan_tests::fleet::Fleet;
use capstan_tests::ports::{free_port, local};
use capstan_tests::process::capstan;
use capstan_tests::skip;
use capstan_tests::wait::until;
use capstan_tests::wire::tell;
use rustix::process::Signal;
use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Some nodes of one meta group.
pub(crate) struct Nodes {
    pub(crate) at: Vec<SocketAddr>,
    fleet: Fleet,
}

impl Nodes {
    /// So many, each of which knows itself only.
    pub(crate) fn start(group: &Group, count: usize) -> Self {
        let mut nodes = Self { at: Vec::new(), fleet: Fleet::with_secret() };
        Vec::from_iter((0..count).map(|_| nodes.spawn(group))).into_iter().for_each(wait_until_registered);
        nodes
    }

    /// One more.
    pub(crate) fn add(&mut self, group: &Group) -> SocketAddr {
        let at = self.spawn(group);
        wait_until_registered(at);
        at
    }

    fn spawn(&mut self, group: &Group) -> SocketAddr {
        let port = free_port().expect("a free port");
        let mut command = capstan(&["node", "--port", &port.to_string(), "--meta", &group.admin().meta]);
        command.args(["--enable-debug-command", "local"]);
        // After SIGINT a primary does not look for a successor.
        self.fleet.start(&format!("node-{port}"), &mut command).stop_with = Signal::INT;
        self.at.push(local(port));
        local(port)
    }
}

fn wait_until_registered(at: SocketAddr) {
    until("a node joins its meta group", || {
        tell(at, "CLUSTER NODES").is_ok_and(|text| text.contains("myself"))
    });
}

/// What a node answers to one command, a bulk string without its length.
pub(crate) fn ask(at: SocketAddr, line: &str) -> String {
    tell(at, line).expect("it answers")
}

/// The real tool.
pub(crate) struct RedisCli {
    program: PathBuf,
    output: tempfile::TempDir,
}

impl RedisCli {
    /// Returns `None`, and reports the skip, if redis-cli is not installed.
    pub(crate) fn found() -> Option<Self> {
        let program = skip::program("redis-cli")?;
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
        let status = child.wait_in_time();
        let said = std::fs::read_to_string(&path).unwrap_or_default();
        (status.unwrap_or_else(|why| panic!("redis-cli --cluster {args:?}: {why}:\n{said}")).success(), said)
    }

    /// The same, which must end well and say this.
    pub(crate) fn does(&self, args: &[&str], says: &str) {
        let (well, said) = self.cluster(args);
        assert!(well && said.contains(says), "redis-cli --cluster {args:?}, without '{says}':\n{said}");
    }
}
