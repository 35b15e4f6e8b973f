//! Runs the comparisons in a pinned database of a sharded cluster, through a gateway.

use crate::pair::{Pair, Protocol};
use crate::{SCRIPTS, random, script};

/// The scripts about several databases, about the state of one node, and about function libraries, which the meta
/// group stores.
const LEFT_OUT_SCRIPTS: [&str; 4] = ["databases.txt", "eviction.txt", "monitoring.txt", "libraries.txt"];
/// The commands that the gateway refuses, always or in a transaction, and those that leave the database.
const LEFT_OUT_COMMANDS: [&str; 8] =
    ["MOVE", "SWAPDB", "MIGRATE", "RESTORE-ASKING", "PFDEBUG", "WAIT", "SELECT", "RESET"];

/// Returns the command that both servers get instead of `args`, if the gateway does not offer that one.
pub(crate) fn substitute<A: AsRef<[u8]>>(args: &[A]) -> Option<&'static str> {
    let is = |arg: &A, word: &str| arg.as_ref().eq_ignore_ascii_case(word.as_bytes());
    let name = args.first()?;
    if is(name, "FLUSHALL") {
        // It needs all shards, so a transaction cannot contain it.
        return Some("FLUSHDB");
    }
    let copies_elsewhere = is(name, "COPY") && args.iter().any(|arg| is(arg, "DB"));
    (copies_elsewhere || LEFT_OUT_COMMANDS.iter().any(|left_out| is(name, left_out))).then_some("PING")
}

#[test]
#[ignore = "needs Redis"]
fn scripts_answer_as_in_redis_in_a_pinned_database() {
    let (mut pair, mut differences) = (Pair::with_gateway(), Vec::new());
    for (name, text) in SCRIPTS.iter().filter(|(name, _)| !LEFT_OUT_SCRIPTS.contains(name)) {
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            differences.extend(script::run(&mut pair, name, text, protocol));
        }
    }
    assert!(differences.is_empty(), "{} differences:\n{}", differences.len(), differences.join("\n"));
}

#[test]
#[ignore = "needs Redis"]
fn random_sequences_answer_as_in_redis_in_a_pinned_database() {
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        random::run(&Pair::with_gateway(), protocol);
    }
}
