//! `capstan import` and `capstan compare` with real servers.

mod cluster;
mod comparison;
mod gateway;
mod identity;
mod indexes;
mod losses;
mod manners;
mod memory;
mod renames;
mod series;
mod single;
mod slow_key;
mod users;

use capstan_tests::needs;
use capstan_tests::process::{Process, Server, capstan, redis_server};
use capstan_tests::wait::{LIMIT, wait_for};
use capstan_tests::wire::tell;
use serde_json::Value;
use std::cell::Cell;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

/// Flags for a cutover, with a pause limit long enough for a busy machine.
const CUTOVER: [&str; 3] = ["--cutover", "--max-pause", "30000"];
const ALLOW: &str = "--allow-target-writes";

/// Debian's Redis, which sends its snapshot without delay.
fn redis(settings: &[&str]) -> Server {
    let program = needs::program("redis-server");
    redis_server(&program, &[&["--repl-diskless-sync-delay", "0"], settings].concat()).expect("it starts")
}

/// Runs inline commands, separated by `; `, on one connection. Returns the last reply.
#[track_caller]
fn run(server: &Server, script: &str) -> String {
    let (mut wire, mut last) = (server.connect().expect("it accepts"), String::new());
    for line in script.split("; ") {
        last = wire.tell(line).expect("it answers");
        assert!(!last.starts_with('-'), "{line}: {last}");
    }
    last
}

fn ask(address: SocketAddr, line: &str) -> String {
    tell(address, line).expect("it answers")
}

/// A source, a target, and the working directory of the commands.
struct Job {
    sides: [String; 2],
    dir: tempfile::TempDir,
    runs: Cell<usize>,
    /// Timeout for one command.
    limit: Duration,
}

/// A running command.
struct Running(Process, Duration);

impl Job {
    fn new(source: SocketAddr, target: SocketAddr) -> Self {
        let (sides, dir) =
            ([source, target].map(|it| it.to_string()), tempfile::tempdir().expect("a directory"));
        Self { sides, dir, runs: Cell::new(0), limit: LIMIT }
    }

    fn command(&self, verb: &str, args: &[&str]) -> Command {
        let mut command = capstan(&[verb, &self.sides[0], &self.sides[1], "--json"]);
        command.args(args).current_dir(&self.dir);
        command
    }

    fn spawn(&self, command: &mut Command) -> Running {
        let log = self.dir.path().join(format!("{}.log", self.runs.replace(self.runs.get() + 1)));
        Running(Process::logged(command, log).expect("it starts"), self.limit)
    }

    fn start(&self, args: &[&str]) -> Running {
        self.spawn(&mut self.command("import", args))
    }

    /// Runs an import that succeeds, and returns its last counters.
    #[track_caller]
    fn import(&self, args: &[&str]) -> Value {
        let mut running = self.start(args);
        running.exits_with(0);
        running.event("done", "")["progress"].clone()
    }

    /// Runs an import that fails with this text.
    #[track_caller]
    fn refused(&self, args: &[&str], text: &str) {
        let output = self.start(args).exits_with(1);
        assert!(output.contains(text), "{output}");
    }

    #[track_caller]
    fn compare(&self, args: &[&str], code: i32) -> Value {
        serde_json::from_str(&self.spawn(&mut self.command("compare", args)).exits_with(code)).expect("JSON")
    }
}

impl Running {
    /// Waits for an event whose line contains a text.
    #[track_caller]
    fn event(&mut self, name: &str, text: &str) -> Value {
        let found = wait_for(self.1, || {
            let (has_ended, output) = (self.0.has_ended(), self.0.output());
            let mut events =
                output.lines().filter(|line| line.contains(text)).flat_map(serde_json::from_str::<Value>);
            let event = events.find(|event| event["event"] == name);
            (has_ended || event.is_some()).then_some(event)
        });
        let Some(event) = found.flatten() else { panic!("no {name} with {text:?}:\n{}", self.0.output()) };
        event
    }

    /// Waits until it exits, and returns its output.
    #[track_caller]
    fn exits_with(&mut self, code: i32) -> String {
        assert!(
            wait_for(self.1, || self.0.has_ended().then_some(())).is_some(),
            "it goes on:\n{}",
            self.0.output()
        );
        assert_eq!(self.0.wait().code(), Some(code), "{}", self.0.output());
        self.0.output()
    }
}
