//! Tests of a cluster node whose terminal is closed.

use capstan_testkit::deadline::Deadline;
use capstan_testkit::process::Process;
use capstan_testkit::process::utility;
use rustix::process::{Pid, Signal, kill_process_group};
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::process::{ChildStderr, Stdio};

/// A supervisor and its worker in one process group, as a shell starts them. They never reach a meta server.
struct Node {
    supervisor: Process,
    log: BufReader<ChildStderr>,
    /// Kills the supervisor on timeout, and the worker with it, so that reading the log or waiting cannot
    /// hang.
    _deadline: Deadline,
    _dir: tempfile::TempDir,
}

impl Node {
    /// Starts a node from a shell that runs the commands in `first` beforehand.
    fn start(first: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        // Under `nohup` this test inherits an ignored SIGHUP, which a shell cannot undo.
        let mut command = utility("env");
        command.args(["--default-signal=HUP", "sh"]);
        command.args(["-c", &format!("{first} exec \"$0\" \"$@\""), env!("CARGO_BIN_EXE_capstan")]);
        command.args(["node", "--port", "0", "--bind", "127.0.0.1", "--meta", "127.0.0.1:1", "--dir"]);
        command.arg(dir.path()).env_remove("CAPSTAN_SECRET_FILE").process_group(0);
        let mut supervisor = Process::spawn(command.stderr(Stdio::piped())).expect("the binary runs");
        let log = BufReader::new(supervisor.child.stderr.take().expect("a pipe"));
        let mut node = Self { _deadline: Deadline::of(&supervisor.child), supervisor, log, _dir: dir };
        node.expect_log("listening for peers");
        node
    }

    /// Reads the log until a line contains `text`.
    fn expect_log(&mut self, text: &str) {
        let found = self.log.by_ref().lines().map_while(Result::ok).find(|line| line.contains(text));
        assert!(found.is_some(), "the log ended without {text:?}");
    }

    fn terminal_is_closed(&self) {
        let group = Pid::from_child(&self.supervisor.child);
        kill_process_group(group, Signal::HUP).expect("a group of ours");
    }
}

#[test]
fn closed_terminal_stops_the_worker_cleanly_through_its_supervisor() {
    let mut node = Node::start("");
    node.terminal_is_closed();
    node.expect_log("told to stop (SIGTERM)");
    node.expect_log("worker stopped");
    assert!(node.supervisor.wait().success());
}

#[test]
fn a_node_that_was_started_with_nohup_outlives_its_terminal() {
    let node = Node::start("trap '' HUP;");
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.supervisor.pid())).expect("it runs");
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).expect("a mask");
    let ignored = u64::from_str_radix(ignored.trim(), 16).expect("a mask");
    assert_eq!(ignored & 1, 1, "SIGHUP has a handler again: {status}");
}
