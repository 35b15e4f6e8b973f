//! Tests of two real clusters, of which one is the standby of the other, through `capstan standby`.
//!
//! A failing test prints the standby status, the findings and the history of both clusters, and their logs.

mod aborts;
mod following;
mod interruptions;
mod losses;
mod lost_writes;
mod other_features;
pub(crate) mod pair;
mod plain;
mod pushes;
mod refusals;
mod resharding;
mod rollbacks;

use capstan_tests::ports::local;
use capstan_tests::wire::{Wire, tell};

/// Sends an inline command on a new connection, and returns the reply as [`Wire::tell`] does.
#[track_caller]
fn reply(port: u16, line: &str) -> String {
    tell(local(port), line).unwrap_or_else(|why| panic!("node {port}: {line:.80}: {why}"))
}

/// Sends commands, split at spaces, on one new connection. Each must succeed.
#[track_caller]
fn run_all<Line: AsRef<str>>(port: u16, lines: impl IntoIterator<Item = Line>) {
    let mut wire = Wire::connect(local(port)).expect("the node listens");
    for line in lines {
        let line = line.as_ref();
        let answer = wire.call(&Vec::from_iter(line.split(' '))).expect("a reply");
        assert_eq!(answer.error(), None, "node {port}: {line:.80}");
    }
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in:\n{text}");
}
