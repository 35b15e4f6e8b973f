//! The return scenario: the world of the disk scenario, in which directories come back as copies or on other
//! machines. No disk is lost, and the operator gives none up.
//!
//! The shard must be served again after at most `capstan confirm-stopped`, and without it if every node has
//! stopped in order.
//!
//! Two starts in three find their directory somewhere else. Some also get a copy from before an earlier
//! start, with that copy's record of an orderly stop. Once the shard has recovered from its events, all nodes
//! stop at once and come back in the same way. With an even seed every stop is orderly, and with an odd seed
//! nodes crash too.

use super::plan::{Plan, Return, Stop};
use super::run::{self, NOT_SERVED};
use crate::histogram;
use crate::seeds::{self, Scenario};

const RETURNS: Scenario = Scenario("disks::returns::one_seed");

/// Default number of seeds. `CAPSTAN_SIM_RETURNS` overrides it.
const SEEDS: u64 = 16;
/// An injected bug must be found within this many seeds that could show it.
const BUDGET: usize = 10;
/// With at least this many seeds, every event in [`COVERED`] must have occurred.
const ENOUGH_SEEDS: u64 = 100;
const COVERED: [&str; 7] = [
    "return: Copy",
    "return: CopyWithSameInode",
    "return: OtherMachine",
    "return: CopyOnOtherMachine",
    "older copy: accepted",
    "older copy: refused",
    "operator: confirm-stopped: done",
];

/// Runs the seed that is set in the environment.
#[test]
#[ignore = "the entry point of a child process"]
fn one_seed() {
    seeds::run_wanted(|seed, rules, aloud| run::run(seed, Plan::with_returns(seed), rules, aloud));
}

/// Like [`one_seed`], but no node records its orderly stop.
#[test]
#[ignore = "the entry point of a child process"]
fn one_seed_without_records() {
    seeds::run_wanted(|seed, rules, aloud| {
        let mut plan = Plan::with_returns(seed);
        plan.setup.records_stops = false;
        run::run(seed, plan, rules, aloud)
    });
}

/// Like [`one_seed`], but the operator makes no statement.
#[test]
#[ignore = "the entry point of a child process"]
fn one_seed_without_statements() {
    seeds::run_wanted(|seed, rules, aloud| {
        let mut plan = Plan::with_returns(seed);
        plan.setup.confirms_stops = false;
        run::run(seed, plan, rules, aloud)
    });
}

#[test]
#[ignore = "slow"]
fn every_seed_is_served_again_from_copies_and_other_machines_without_giving_up_a_disk() {
    let count = seeds::number("CAPSTAN_SIM_RETURNS").unwrap_or(SEEDS);
    let outcomes = RETURNS.sweep(count, seeds::rule_off());
    histogram::assert_covered(&outcomes, COVERED.into_iter().filter(|_| count >= ENOUGH_SEEDS));
}

/// Asserts that the shard stays down in `planted` when all its nodes stop in this way and return as copies,
/// and that the same seed is sound without the bug.
fn stays_down(planted: Scenario, stop: Stop) {
    let could_show_it = |seed: &u64| Plan::with_returns(*seed).setup.finale == Some((stop, Return::Copy));
    let seed = planted.search(None, (1..).filter(could_show_it).take(BUDGET), &[NOT_SERVED]);
    RETURNS.assert_sound(&[RETURNS.one(seed, None)]);
}

#[test]
#[ignore = "slow"]
fn without_the_record_of_an_orderly_stop_a_shard_does_not_start_from_copies() {
    stays_down(Scenario("disks::returns::one_seed_without_records"), Stop::Unreported);
}

#[test]
#[ignore = "slow"]
fn without_a_statement_a_crashed_shard_does_not_start_from_copies() {
    stays_down(Scenario("disks::returns::one_seed_without_statements"), Stop::PowerCut);
}
