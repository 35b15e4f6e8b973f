//! What becomes of a node when its log cannot be written. Nothing: it is the log that suffers.

use capstan_tests::deadline::Deadline;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, ChildStderr, Command, Stdio};
use std::time::Duration;

/// Nothing here takes long; a node that has stopped answering is noticed after this.
const LIMIT: Duration = Duration::from_secs(30);

/// A node that is alone, one client of it, and what it says.
struct Node {
    child: Child,
    client: BufReader<TcpStream>,
    /// Ends every read of the log, and the wait for the process.
    _deadline: Deadline,
}

impl Node {
    fn start() -> (Self, BufReader<ChildStderr>) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_capstan"));
        command.args(["node", "--port", "0", "--bind", "127.0.0.1"]).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the binary runs");
        let deadline = Deadline::of(&child);
        let mut log = BufReader::new(child.stderr.take().expect("a pipe"));
        let said = line_with(&mut log, "listening for clients");
        let address = said.split("127.0.0.1:").nth(1).expect("an address");
        let port = address.trim().trim_end_matches('"').parse().expect("a port");
        line_with(&mut log, "ready");
        let stream = TcpStream::connect(("127.0.0.1", port)).expect("it listens");
        stream.set_read_timeout(Some(LIMIT)).expect("a limit");
        (Self { child, client: BufReader::new(stream), _deadline: deadline }, log)
    }

    /// Changes a setting so often, which says a line of two kilobytes each time. Every change is answered.
    fn changes_a_setting(&mut self, times: usize) {
        for number in 0..times {
            let value = format!("{number:02000}");
            let command = format!("CONFIG SET cluster-announce-ip {value}\r\n");
            self.client.get_mut().write_all(command.as_bytes()).expect("the node reads");
            let mut answer = String::new();
            self.client.read_line(&mut answer).expect("the node answers");
            assert_eq!(answer, "+OK\r\n", "change {number}");
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Reads on to the first line that holds a text.
fn line_with(log: &mut impl BufRead, text: &str) -> String {
    let found = log.lines().map_while(Result::ok).find(|line| line.contains(text));
    found.unwrap_or_else(|| panic!("the log ended without {text:?}"))
}

#[test]
fn a_node_goes_on_when_the_reader_of_its_log_has_gone() {
    let (mut node, log) = Node::start();
    drop(log);
    node.changes_a_setting(10);
    assert!(node.child.try_wait().expect("a child").is_none(), "the node has ended");
}

#[test]
fn a_node_goes_on_when_nobody_reads_its_log_and_says_later_how_much_is_missing() {
    let (mut node, mut log) = Node::start();
    // More than the pipe and the node keep.
    node.changes_a_setting(1500);
    let said = line_with(&mut log, "lines are missing here");
    let lost = said.split("lost=").nth(1).and_then(|text| text.trim().parse().ok());
    assert!(lost.is_some_and(|lost: u32| (1..1500).contains(&lost)), "{said}");
    node.changes_a_setting(1);
    line_with(&mut log, "setting changed");

    // It ends as well, although nobody reads again.
    node.changes_a_setting(1500);
    node.client.get_mut().write_all(b"SHUTDOWN\r\n").expect("the node reads");
    assert_eq!(node.client.read_to_end(&mut Vec::new()).expect("closed"), 0);
    assert!(node.child.wait().expect("a child").success());
}
