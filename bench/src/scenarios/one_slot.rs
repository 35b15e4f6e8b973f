//! The longest command while one slot of a cluster grows to millions of keys, and while it is emptied again.
//!
//! The bound is on the server's CPU time per command, which other processes disturb less than the client's
//! wait. The wait is shown too. Each run has a new server, so that no table or memory is left from an earlier
//! one.

use crate::engine::now;
use crate::launch::say;
use crate::page::count;
use crate::proc::Cpu;
use crate::report::{Better, Row, Topic, short};
use crate::servers::{Configuration, Kind, Server};
use capstan_testkit::wire::encode;
use std::io;
use std::ops::Range;

const KEYS_PER_COMMAND: u64 = 2000;
const GROWTH_BOUND: f64 = 1.0;

const CPU: Topic = ("cpu", "Server CPU of the longest command with 2,000 keys of one slot, in ms");
const WAIT: Topic = ("wait", "Longest wait for a command with 2,000 keys of one slot, in ms");

/// The options of the `one-slot` scenario.
#[derive(clap::Args, Clone, Copy)]
pub(crate) struct Plan {
    /// Number of keys in the full slot.
    #[arg(long, default_value_t = Plan::FULL.keys, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) keys: u64,
    /// Give the keys expiry times, with MSETEX.
    #[arg(long)]
    pub(crate) expiry: bool,
}

/// A command that is sent for all keys of the slot.
#[derive(Debug, Clone, Copy)]
enum Verb {
    Mset,
    Msetex,
    Del,
}

impl Verb {
    /// Returns the command for the keys with these numbers.
    fn words(self, keys: Range<u64>) -> Vec<String> {
        let length = keys.end - keys.start;
        let names = keys.map(|number| format!("{{jobs}}:{number}"));
        let with_value = |name: String| [name, "v".to_owned()];
        match self {
            Self::Mset => ["MSET".to_owned()].into_iter().chain(names.flat_map(with_value)).collect(),
            Self::Msetex => ["MSETEX".to_owned(), length.to_string()]
                .into_iter()
                .chain(names.flat_map(with_value))
                .chain(["EX", "86400"].map(String::from))
                .collect(),
            Self::Del => ["DEL".to_owned()].into_iter().chain(names).collect(),
        }
    }
}

/// The maxima over the commands of one phase.
#[derive(Clone, Copy, Default)]
struct Longest {
    cpu_ms: f64,
    wait_ms: f64,
}

impl Plan {
    pub(crate) const FULL: Self = Self { keys: 5_000_000, expiry: false };

    /// Measures. `kinds` are Capstan and then the peers.
    pub(crate) fn run(self, kinds: &[Kind], rounds: usize) -> io::Result<(Vec<Configuration>, Vec<Row>)> {
        let (filling, what) =
            if self.expiry { (Verb::Msetex, "expiring keys") } else { (Verb::Mset, "keys") };
        let (mut growth, mut emptying) = (vec![Vec::new(); kinds.len()], vec![Vec::new(); kinds.len()]);
        let mut configurations = Vec::new();
        for round in 1..=rounds {
            for (index, kind) in kinds.iter().enumerate() {
                let running = kind.start()?;
                let server = &running.server;
                if round == 1 {
                    configurations.push(server.configuration()?);
                }
                let (grown, emptied) =
                    (self.longest(server, filling, self.keys)?, self.longest(server, Verb::Del, 0)?);
                say(format!(
                    "round {round}: {:<8} longest command: {} ms of CPU while growing, {} while emptying",
                    server.name,
                    short(grown.cpu_ms),
                    short(emptied.cpu_ms)
                ));
                growth[index].push(grown);
                emptying[index].push(emptied);
            }
        }
        let keys = count(self.keys);
        let rows = [
            rows(&format!("Growth to {keys} {what}"), kinds, &growth, Some(GROWTH_BOUND)),
            rows(&format!("Deletion of {keys} {what}"), kinds, &emptying, None),
        ];
        Ok((configurations, rows.concat()))
    }

    /// Sends `verb` for all keys, one command at a time, and checks that the server then has `keys_after`
    /// keys.
    fn longest(self, server: &Server, verb: Verb, keys_after: u64) -> io::Result<Longest> {
        let (mut admin, mut longest) = (server.admin()?, Longest::default());
        let mut before = Cpu::of(server.pid)?;
        for first in (0..self.keys).step_by(KEYS_PER_COMMAND as usize) {
            let command = encode(&verb.words(first..self.keys.min(first + KEYS_PER_COMMAND)));
            let sent = now();
            admin.0.send(&command)?;
            let reply = admin.0.value()?;
            longest.wait_ms = longest.wait_ms.max((now() - sent) as f64 / 1e6);
            if reply.error().is_some() {
                return Err(io::Error::other(format!("{} answered {verb:?} with {reply:?}", server.name)));
            }
            // The kernel books a running thread's time late. Each reading also starts the next interval, so
            // that such time counts for the next command and is not lost.
            let after = Cpu::of(server.pid)?;
            longest.cpu_ms = longest.cpu_ms.max(after.since(&before) as f64 / 1e6);
            before = after;
        }
        match admin.keys()? {
            keys if keys == keys_after => Ok(longest),
            keys => Err(io::Error::other(format!("{} holds {keys} keys, not {keys_after}", server.name))),
        }
    }
}

/// Returns the rows of one phase. `runs` has each server's rounds, and `bound` applies to the CPU time.
fn rows(label: &str, kinds: &[Kind], runs: &[Vec<Longest>], bound: Option<f64>) -> [Row; 2] {
    let row = |what: &str, topic: Topic, figure: fn(&Longest) -> f64| {
        let figures: Vec<Vec<f64>> = runs.iter().map(|runs| runs.iter().map(figure).collect()).collect();
        Row::compared(format!("{label}: {what}"), "ms", Better::Lower, kinds, &figures)
            .captioned(topic, label)
    };
    let cpu = row("most CPU", CPU, |longest| longest.cpu_ms);
    [Row { bound, ..cpu }, row("longest wait", WAIT, |longest| longest.wait_ms)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_name_the_same_keys_of_one_hash_tag() {
        let lines = [Verb::Mset, Verb::Msetex, Verb::Del].map(|verb| verb.words(9..11).join(" "));
        let expected = [
            "MSET {jobs}:9 v {jobs}:10 v",
            "MSETEX 2 {jobs}:9 v {jobs}:10 v EX 86400",
            "DEL {jobs}:9 {jobs}:10",
        ];
        assert_eq!(lines, expected);
    }
}
