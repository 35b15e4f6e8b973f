//! The machines scenario: three to six hosts like those of `capstan machine`, in up to three zones and with
//! unequal `maxmemory`, and an operator who takes the next step as soon as a signal allows it.
//!
//! The operator reinstalls or restarts one machine after the other, shrinks the cluster, and replaces machines
//! that later return. The signals are the product's own: a machine's `ready`, and autopilot's "may stop" and
//! wanted shape. `fleet.rs` has the machines, `jobs.rs` the operator's work, `signals.rs` the waiting, and
//! `oracle.rs` searches for a safer placement. A run fails when:
//!
//! * The meta group answers no linearizable read for 15 s, or a slot is not served for 25 s.
//! * A signal does not come within 150 s, although the operator follows autopilot's remedies.
//! * In the end the shape is not exact, or a member of a shard lacks an acknowledged key.
//! * In the end a host or a zone would take more shards with it than in another placement that moves and
//!   exchanges of replicas can reach, or a zone the quorum although other voters could avoid that.

mod fleet;
mod jobs;
mod oracle;
mod run;
mod signals;

use crate::histogram;
use crate::seeds::{self, Scenario};
use run::Patience;

const MACHINES: Scenario = Scenario("autopilot::machines::one_seed");
const WITHOUT_SIGNALS: Scenario = Scenario("autopilot::machines::one_seed_without_signals");

/// Default number of seeds. `CAPSTAN_SIM_MACHINES` overrides it.
const SEEDS: u64 = 2;
/// With at least this many seeds, every event in [`COVERED`] must have occurred.
const ENOUGH_SEEDS: u64 = 100;
const COVERED: [&str; 9] = [
    "job: reinstall",
    "job: restart",
    "job: shrink",
    "job: replace",
    "a replaced machine returns",
    "signal: ready",
    "signal: may stop",
    "remedy: consent to exchanges",
    "remedy: more memory",
];

/// Runs the seed that is set in the environment.
#[test]
#[ignore = "the entry point of a child process"]
fn one_seed() {
    seeds::run_wanted(|seed, rules, aloud| run::run(seed, rules, aloud, Patience::UntilSignal));
}

/// Like [`one_seed`], with an operator who does not wait for `ready`.
#[test]
#[ignore = "the entry point of a child process"]
fn one_seed_without_signals() {
    seeds::run_wanted(|seed, rules, aloud| run::run(seed, rules, aloud, Patience::UntilRegistered));
}

#[test]
#[ignore = "slow"]
fn operator_who_ignores_ready_loses_the_quorum_or_a_shard() {
    WITHOUT_SIGNALS.search(None, 5..=24, &["quorum:", "shard:", "lost:"]);
}

#[test]
#[ignore = "slow"]
fn every_seed_survives_an_impatient_operator_and_ends_without_a_weak_spot() {
    let count = seeds::number("CAPSTAN_SIM_MACHINES").unwrap_or(SEEDS);
    let outcomes = MACHINES.sweep(count, None);
    histogram::assert_covered(&outcomes, COVERED.into_iter().filter(|_| count >= ENOUGH_SEEDS));
}
