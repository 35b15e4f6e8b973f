//! Tests that a node keeps working when its log cannot be written. Only log lines are lost.

use capstan_testkit::deadline::Deadline;
use capstan_testkit::process::{Process, capstan};
use capstan_testkit::talk::Talk;
use std::io::{BufRead, BufReader, Read};
use std::process::{ChildStderr, Stdio};

/// A standalone node and one client.
struct Node {
    process: Process,
    client: Talk,
    /// Kills the process on timeout, so that reading its log or waiting for it cannot hang.
    _deadline: Deadline,
}

impl Node {
    fn start() -> (Self, BufReader<ChildStderr>) {
        let mut command = capstan(&["node", "--port", "0", "--bind", "127.0.0.1"]);
        let mut process = Process::spawn(command.stderr(Stdio::piped())).expect("the binary runs");
        let deadline = Deadline::of(&process.child);
        let mut log = BufReader::new(process.child.stderr.take().expect("a pipe"));
        let said = line_with(&mut log, "listening for clients");
        let address = said.split("127.0.0.1:").nth(1).expect("an address");
        let port = address.trim().trim_end_matches('"').parse().expect("a port");
        line_with(&mut log, "ready");
        (Self { process, client: Talk::to(port), _deadline: deadline }, log)
    }

    /// Changes a setting `times` times, and expects a reply each time. Each change logs a line of 2 KB.
    fn changes_a_setting(&mut self, times: usize) {
        for number in 0..times {
            let reply = self.client.ask(&format!("CONFIG SET cluster-announce-ip {number:02000}"));
            assert_eq!(reply, "+OK", "change {number}");
        }
    }
}

/// Returns the next line that contains `text`.
fn line_with(log: &mut impl BufRead, text: &str) -> String {
    let found = log.lines().map_while(Result::ok).find(|line| line.contains(text));
    found.unwrap_or_else(|| panic!("the log ended without {text:?}"))
}

#[test]
fn a_node_goes_on_when_the_reader_of_its_log_has_gone() {
    let (mut node, log) = Node::start();
    drop(log);
    node.changes_a_setting(10);
    assert!(!node.process.has_ended(), "the node has ended");
}

#[test]
#[ignore = "slow"]
fn node_survives_an_unread_log_and_reports_the_lost_lines() {
    let (mut node, mut log) = Node::start();
    // More lines than the pipe and the node's queue can hold.
    node.changes_a_setting(1500);
    let said = line_with(&mut log, "lines are missing here");
    let lost = said.split("lost=").nth(1).and_then(|text| text.trim().parse().ok());
    assert!(lost.is_some_and(|lost: u32| (1..1500).contains(&lost)), "{said}");
    node.changes_a_setting(1);
    line_with(&mut log, "setting changed");

    // The node can also exit while its log is not being read.
    node.changes_a_setting(1500);
    node.client.say("SHUTDOWN");
    assert_eq!(node.client.0.stream.read_to_end(&mut Vec::new()).expect("closed"), 0);
    assert!(node.process.wait().success());
}
