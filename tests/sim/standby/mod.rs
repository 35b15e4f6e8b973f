//! The standby scenario: two clusters, each with three meta servers and two shards on four nodes without WALs.
//! They are paired, and then go through a few episodes (`plan.rs`). An episode moves slots, switches over, or
//! promotes the standby by force, while faults strike either cluster and the network between them.
//!
//! Clients push unique numbers onto two lists of a slot in one transaction, and read them on every node.
//!
//! * `state`: every pair of lists that is read is one that a source had (`book.rs`).
//! * `partial`: a slot that answers has at least what it had before the pairing.
//! * `copied`: no slot is copied again unless it has moved, in the episodes whose faults allow that claim.
//! * `cut off`: the source acknowledges writes to every slot while it cannot reach the standby.
//! * `lost`: in strict mode, no acknowledged write is lost, except by a forced promotion.
//! * `two sources`: the clusters never both accept writes, except after a forced promotion.
//! * `liveness`: every move and switchover completes, and in the end all nodes have the same lists.

mod book;
mod listener;
mod plan;
mod run;
mod users;
mod world;

use crate::histogram;
use crate::seeds::{self, Scenario};

const STANDBY: Scenario = Scenario("standby::one_seed");

/// Default number of seeds. `CAPSTAN_SIM_STANDBY` overrides it.
const SEEDS: u64 = 3;

/// Runs the seed that is set in the environment.
#[test]
#[ignore = "the entry point of a child process"]
fn one_seed() {
    seeds::run_wanted(run::run);
}

#[test]
#[ignore = "slow"]
fn every_seed_keeps_the_promises_of_a_standby() {
    let count = seeds::number("CAPSTAN_SIM_STANDBY").unwrap_or(SEEDS);
    let outcomes = STANDBY.sweep(count, None);
    for outcome in outcomes.chunks(1) {
        histogram::assert_covered(outcome, ["switchovers", "moves", "replies", "reads at the standby"]);
    }
    if outcomes.len() >= crate::ENOUGH_SEEDS {
        let actions = ["forced promotions", "moves at the source", "moves at the standby", "cut off"];
        let faults =
            ["fault: Kill", "fault: Isolate", "fault: Failover", "fault: KillMeta", "fault: Separate"];
        histogram::assert_covered(&outcomes, actions.into_iter().chain(faults));
        histogram::assert_covered(&outcomes, ["promotions", "episodes with faults and no copy"]);
    }
}
