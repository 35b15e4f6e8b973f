//! The autopilot scenario: a strict cluster that autopilot forms, heals and reshapes, while disks are wiped,
//! machines stay down, links are cut and the wanted shape changes.
//!
//! `servers.rs` lists the servers and `world.rs` runs them, `operator.rs` talks to the meta group, `writes.rs`
//! is the client, `run.rs` injects the faults, and `shape.rs` judges. `machines` is a second scenario.
//!
//! A run has 3 to 8 events. An outage or a partition hits one server, a zone, or seven of the twelve
//! machines. Then all faults end. A run fails when:
//!
//! * Two nodes could serve a slot (I4).
//! * The cluster does not settle within 300 s: it must have its shape, and autopilot must have taken no step
//!   for 12 s.
//! * The shape is not exact: in the numbers of shards, replicas and voters, in the slots of each shard to
//!   within one, or because a member is gone or retiring.
//! * A member of a shard lacks an acknowledged key of that shard.

mod machines;
mod operator;
mod run;
mod servers;
mod shape;
mod world;
mod writes;

use crate::histogram;
use crate::seeds::{self, Scenario};

const AUTOPILOT: Scenario = Scenario("autopilot::one_seed");

/// Default number of seeds. `CAPSTAN_SIM_AUTOPILOT` overrides it.
const SEEDS: u64 = 6;
/// With at least this many seeds, every event in [`COVERED`] must have occurred.
const ENOUGH_SEEDS: u64 = 100;
const COVERED: [&str; 9] = [
    "fault: wipe of a node",
    "fault: wipe of a meta server",
    "step: joined shard",
    "step: left shard",
    "step: began migration",
    "step: began planned failover",
    "step: replace meta server",
    "step: add the meta server",
    "step: remove meta server",
];

/// Runs the seed that is set in the environment.
#[test]
#[ignore = "the entry point of a child process"]
fn one_seed() {
    seeds::run_wanted(run::run);
}

/// In this seed a primary is cut off and replaced, and returns after its shard has been drained.
#[test]
#[ignore = "slow"]
fn primary_whose_shard_was_removed_in_its_absence_becomes_a_spare() {
    AUTOPILOT.assert_sound(&AUTOPILOT.many([1313].into_iter(), None, |_| false));
}

#[test]
#[ignore = "slow"]
fn every_seed_keeps_every_acknowledged_write_and_reaches_the_wanted_shape() {
    let count = seeds::number("CAPSTAN_SIM_AUTOPILOT").unwrap_or(SEEDS);
    let outcomes = AUTOPILOT.sweep(count, None);
    histogram::assert_covered(&outcomes, COVERED.into_iter().filter(|_| count >= ENOUGH_SEEDS));
}
