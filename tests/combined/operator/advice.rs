//! Does what the product's messages tell an operator to do. No remedy here may lose an acknowledged write.

use super::checks::assert_no_open_slot;
use super::cluster::{Cluster, Outcome, items};
use capstan_tests::needs;
use capstan_tests::ports::local;
use capstan_tests::process::Process;
use capstan_tests::wait::{LIMIT, try_until};
use serde_json::Value as Json;
use std::io;
use std::process::Command;

/// Waits until `capstan check` passes and no slots migrate. Runs `capstan repair` whenever a finding advises it,
/// and `accept_loss` whenever a standby has stopped.
pub(super) fn follow_until_healthy(cluster: &Cluster, accept_loss: impl Fn()) {
    let attempt = || {
        let errors = cluster.errors();
        if errors.iter().filter_map(|error| error["advice"].as_str()).any(|it| it.contains("capstan repair"))
        {
            repair(cluster);
        }
        if errors.iter().any(|error| error["kind"] == "standby-stopped") {
            accept_loss();
        }
        let pending = [&errors, items(&cluster.json("migrations"))].concat();
        if pending.is_empty() { Ok(()) } else { Err(io::Error::other(Json::from(pending).to_string())) }
    };
    try_until(LIMIT, "`capstan check` does not pass", attempt).expect("the advice works");
}

/// Runs `capstan repair`, and again with the flag that its error suggests.
pub(super) fn repair(cluster: &Cluster) -> Outcome {
    let mut outcome = cluster.try_run("repair --yes");
    if !outcome.is_success() && outcome.text.contains("--drop-duplicates") {
        outcome = cluster.try_run("repair --yes --drop-duplicates");
    }
    if outcome.is_success() {
        assert_no_open_slot(cluster, "`capstan repair`");
    }
    outcome
}

/// Runs `redis-cli --cluster fix`, and again with the flag that its error suggests.
pub(super) fn fix(cluster: &Cluster, port: u16) -> Outcome {
    let mut outcome = Outcome::of(spawn_redis_cli(cluster, port, "fix"));
    if !outcome.is_success() && outcome.text.contains("--cluster-replace") {
        outcome = Outcome::of(spawn_redis_cli(cluster, port, "fix --cluster-replace"));
    }
    if outcome.is_success() {
        assert_no_open_slot(cluster, "`redis-cli --cluster fix`");
    }
    outcome
}

/// Starts `redis-cli --cluster` with the node at `port`. `line` has the subcommand and its flags.
pub(super) fn spawn_redis_cli(cluster: &Cluster, port: u16, line: &str) -> Process {
    println!("  redis-cli --cluster {line}");
    let mut words = Vec::from_iter(line.split(' ').map(str::to_owned));
    words.insert(1, local(port).to_string());
    let mut command = Command::new(needs::program("redis-cli"));
    command.arg("--cluster").args(words).arg("--cluster-yes");
    Process::logged(&mut command, cluster.new_path("output")).expect("redis-cli starts")
}
