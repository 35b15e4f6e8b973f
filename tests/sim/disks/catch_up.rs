//! The catch-up scenario: in a shard of three, one member is away for far more writes than the backlog holds, while
//! the others write checkpoints. `run/absence.rs` has the script, and the checks of the disk scenario apply.
//!
//! The seed chooses what else happens. A run also fails if the member gets a full sync that it does not need, loads
//! a copy that the primary is sure to replace, or ends up different, or if the kept segments outlast its return.

use super::plan::Plan;
use super::run;
use crate::seeds::{self, Scenario};

const CATCH_UP: Scenario = Scenario("disks::catch_up::one_seed");

/// Default number of seeds, which has each kind of absence three times. `CAPSTAN_SIM_CATCH_UP` overrides it.
const SEEDS: u64 = 24;

/// Runs the seed that is set in the environment.
#[test]
#[ignore = "the entry point of a child process"]
fn one_seed() {
    seeds::run_wanted(|seed, rules, aloud| run::run(seed, Plan::with_absence(seed), rules, aloud));
}

#[test]
#[ignore = "slow"]
fn every_seed_makes_the_returning_member_equal_and_needs_a_full_sync_only_without_the_wal() {
    let count = seeds::number("CAPSTAN_SIM_CATCH_UP").unwrap_or(SEEDS);
    CATCH_UP.sweep(count, seeds::rule_off());
}
