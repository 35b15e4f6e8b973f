//! The conformance tests of the registered data types, with real servers.
//!
//! The tests walk the registry, and take every command from a descriptor's samples and examples, so a new type
//! is covered without an edit. `SEED` repeats the random commands of a run.

mod acl;
mod feeds;
mod lifecycle;
mod plan;
mod snapshot;
pub(crate) mod workload;

use capstan_node_datatype::Samples;
use capstan_tests::wire::{Value, Wire, encode};

/// The value of `<n>` with which every example succeeds.
const EXAMPLE_NUMBER: u64 = 1000;

/// Returns the words of `line`.
fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// Sends `commands` in one pipeline, and returns their replies.
fn pipeline(wire: &mut Wire, commands: &[Vec<String>]) -> std::io::Result<Vec<Value>> {
    wire.send(&commands.iter().map(|command| encode(command)).collect::<Vec<_>>().concat())?;
    commands.iter().map(|_| wire.value()).collect()
}

/// Runs a command that must succeed, and returns its reply.
#[track_caller]
fn run(wire: &mut Wire, line: &str) -> Value {
    let reply = wire.call(&words(line)).expect("a reply");
    assert_eq!(reply.error(), None, "{line}");
    reply
}

/// Runs the sample commands `lines` on `key`. They must succeed.
#[track_caller]
fn run_samples(wire: &mut Wire, lines: &[&str], key: &str) {
    for (number, line) in (0..).zip(lines) {
        run(wire, &Samples::words(line, key, number).join(" "));
    }
}

/// Returns the different keys in `command`, which is a sample or an example for `key`.
fn keys_in(command: &[String], key: &str) -> Vec<String> {
    let mut keys = Vec::from_iter(command.iter().filter(|word| word.starts_with(key)).cloned());
    keys.sort();
    keys.dedup();
    keys
}
