//! Runs the comparisons in a pinned database of a sharded cluster, through a gateway.

use crate::pair::{Pair, Protocol};
use crate::{SCRIPTS, random, script};

/// The scripts about several databases, or about the state of one node.
const LEFT_OUT_SCRIPTS: [&str; 3] = ["databases.txt", "eviction.txt", "monitoring.txt"];
/// The commands that the gateway refuses, and those that leave the database.
const LEFT_OUT_COMMANDS: [&str; 4] = ["MOVE", "SWAPDB", "SELECT", "RESET"];

/// Returns whether the comparison through a gateway leaves a command out.
pub(crate) fn leaves_out<A: AsRef<[u8]>>(args: &[A]) -> bool {
    let words = Vec::from_iter(args.iter().map(|arg| String::from_utf8_lossy(arg.as_ref()).to_uppercase()));
    let begins_with = |name: &&str| words.iter().take(name.split(' ').count()).eq(name.split(' '));
    LEFT_OUT_COMMANDS.iter().any(begins_with) || begins_with(&"COPY") && words.iter().any(|word| word == "DB")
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
