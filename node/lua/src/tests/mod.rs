//! Fixtures that run scripts against a mock host. Each submodule tests one subject.

use crate::interpreter::Interpreter;
use crate::threads::reply_on_error;
use crate::{Command, Host, LogLevel, Outcome, Script, Tick};
use capstan_node_resp::{Reply, Resp};

/// Small, so that the tests reach it quickly.
const MEMORY_MAX: usize = 8 << 20;

/// A host that supports `ECHO`, `RAW` (whose argument is the reply) and `RESP`, and records the requests.
#[derive(Default)]
struct Recorder {
    commands: Vec<String>,
    logged: Vec<(LogLevel, String)>,
    /// How many more ticks the script may take.
    ticks_left: Option<usize>,
}

impl Host for Recorder {
    fn call(&mut self, command: &Command, reply: &mut Reply) {
        let args = command.args();
        self.commands.push(args.from(0).map(String::from_utf8_lossy).collect::<Vec<_>>().join(" "));
        match args.at(0) {
            b"echo" => reply.bulk(args.at(1)),
            b"raw" => reply.raw(args.at(1)),
            b"resp" => reply.int(if reply.resp() == Resp::Two { 2 } else { 3 }),
            _ => reply.raw(b"-ERR Unknown Redis command called from script\r\n"),
        }
    }

    fn tick(&mut self) -> Tick {
        if self.ticks_left == Some(0) {
            return Tick::Kill;
        }
        self.ticks_left = self.ticks_left.map(|left| left - 1);
        Tick::Continue
    }

    fn acl_check(&mut self, command: &Command) -> Option<bool> {
        command.args().is(0, "echo").then(|| command.args().len() == 2)
    }

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        self.logged.push((level, String::from_utf8_lossy(message).into()));
    }
}

/// One interpreter and its host.
struct Harness {
    interpreter: Interpreter,
    host: Recorder,
    resp: Resp,
}

/// Builds an EVAL or FCALL command with these keys and arguments.
fn command(arguments: &[&[u8]]) -> Command {
    let mut command = Command::default();
    [b"eval".as_slice(), b"", b""].iter().chain(arguments).for_each(|argument| command.push(argument));
    command
}

impl Harness {
    fn new() -> Self {
        Self {
            interpreter: Interpreter::new(MEMORY_MAX).unwrap(),
            host: Recorder::default(),
            resp: Resp::Two,
        }
    }

    fn run(&mut self, source: &str, keys: usize, arguments: &[&[u8]]) -> (Outcome, Vec<u8>) {
        let (script, command) = (Script::new(source.as_bytes()).unwrap(), command(arguments));
        let mut reply = Reply::over(Vec::new(), self.resp);
        let result = self.interpreter.eval(&script, (command.args(), keys), &mut self.host, &mut reply);
        if self.interpreter.collect_after_run().is_none() {
            self.interpreter = Interpreter::new(MEMORY_MAX).unwrap();
        }
        (reply_on_error(result, &mut reply), reply.into_bytes())
    }

    /// Runs `source` and returns the reply on one line, with `SHA` in place of the script's digest.
    fn eval(&mut self, source: &str) -> String {
        shown(&self.run(source, 0, &[]).1).replace(&crate::Sha::of(source.as_bytes()).to_string(), "SHA")
    }

    fn check(&mut self, cases: &[(&str, &str)]) {
        let wrong: Vec<String> = cases
            .iter()
            .map(|(source, wanted)| (source, wanted, self.eval(source)))
            .filter(|(_, wanted, got)| got != *wanted)
            .map(|(source, wanted, got)| format!("{source}\n  wanted {wanted}\n  got    {got}"))
            .collect();
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }

    fn check_errors(&mut self, cases: &[(&str, &str)]) {
        for (source, part) in cases {
            let got = self.eval(source);
            assert!(got.starts_with('-') && got.contains(part), "{source}\n  wanted {part}\n  got    {got}");
        }
    }
}

fn shown(reply: &[u8]) -> String {
    String::from_utf8_lossy(reply).trim_end_matches("\r\n").replace("\r\n", " ")
}

mod functions;
mod fuzz;
mod libraries;
mod limits;
mod sandbox;
mod scripts;
