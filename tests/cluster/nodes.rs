//! Manually started data nodes that are in no shard yet, and a wrapper for `redis-cli --cluster`.

use capstan_tests::deadline::WaitInTime;
use capstan_tests::fleet::Fleet;
use capstan_tests::needs;
use capstan_tests::wire::tell;
use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// Starts `count` data nodes that accept DEBUG and are in no shard, and waits until they have registered.
pub(crate) fn add_nodes(fleet: &mut Fleet, count: usize) -> Vec<SocketAddr> {
    fleet.add_cluster_nodes(count, &["--enable-debug-command", "local"])
}

/// What a node answers to one command, a bulk string without its length.
pub(crate) fn ask(at: SocketAddr, line: &str) -> String {
    tell(at, line).expect("it answers")
}

/// Runs the real `redis-cli`.
pub(crate) struct RedisCli {
    program: PathBuf,
    output: tempfile::TempDir,
}

impl RedisCli {
    /// Returns the redis-cli on the PATH.
    pub(crate) fn found() -> Self {
        Self::at(needs::program("redis-cli"))
    }

    /// This build of it, or of valkey-cli.
    pub(crate) fn at(program: PathBuf) -> Self {
        Self { program, output: tempfile::tempdir().expect("a temporary directory") }
    }

    /// Runs `redis-cli --cluster`, types `yes` whenever it asks, and returns whether it ended well, and what
    /// it printed.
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
