//! The disk scenario: one shard whose members stop, lose power or their disks, stay down for any time, and
//! return in any order.
//!
//! `plan.rs` generates the schedule, `world.rs` has the machines, `run/` drives them, `operator.rs` sends
//! the operator's commands, and `judge.rs` decides which of the writes in `history.rs` may be missing.
//!
//! A run has 6 to 16 random events, under about 6 writes a second. Each seed draws `restart-wait`, and
//! `appendfsync` for its nodes, some of which may keep no WAL. A kill may lose what a node received in the
//! last 300 ms and did not acknowledge to a client. A power failure may lose the same with `always`, the last
//! 1.3 s with `everysec`, and everything with `no`. A run fails when:
//!
//! * A new primary lacks an acknowledged write, or has a key that such a write deleted, and the judge has no
//!   excuse for it.
//! * A member drops an acknowledged write that it must have, by its recovery or by a sync.
//! * CLUSTER FORGET is accepted for the last copy.
//! * The shard is not served within 60 s after every machine is back, or its members end with different keys.
//!   In this phase the operator acts only if a disk was lost.

mod catch_up;
mod copies;
mod history;
mod judge;
mod operator;
mod plan;
mod returns;
mod run;
mod world;

use crate::histogram;
use crate::seeds::{self, Scenario};
use capstan_proto::rules::Rule;
use std::iter::once;

const DISKS: Scenario = Scenario("disks::one_seed");

/// Default number of seeds. `CAPSTAN_SIM_DISKS` overrides it.
const SEEDS: u64 = 40;
/// With a rule switched off, the violation must be found within this many seeds. The seed that last found it
/// is tried first.
const BUDGET: u64 = 400;
/// With at least this many seeds, every event in [`COVERED`] must have occurred.
const ENOUGH_SEEDS: u64 = 400;
const COVERED: [&str; 10] = [
    "stop: Worker",
    "stop: PowerCut",
    "stop: Sigterm",
    "stop: DiskLost",
    "restart of the meta server",
    "operator: lost: done",
    "operator: forget: done",
    "operator: promote an empty node: done",
    "promoted: a restarted member",
    "excused: no copy was left",
];

/// Runs the seed that is set in the environment.
#[test]
#[ignore = "the entry point of a child process"]
fn one_seed() {
    seeds::run_wanted(|seed, rules, aloud| run::run(seed, plan::Plan::new(seed), rules, aloud));
}

#[test]
fn a_few_seeds_keep_acknowledged_writes_through_restarts() {
    DISKS.assert_sound(&DISKS.many(1..=4, None, |_| false));
}

#[test]
#[ignore = "slow"]
fn every_seed_keeps_acknowledged_writes_through_restarts_in_any_order() {
    let count = seeds::number("CAPSTAN_SIM_DISKS").unwrap_or(SEEDS);
    let outcomes = DISKS.sweep(count, seeds::rule_off());
    histogram::assert_covered(&outcomes, COVERED.into_iter().filter(|_| count >= ENOUGH_SEEDS));
}

/// In these seeds a replica is forgotten and added again between two of its heartbeats.
#[test]
#[ignore = "slow"]
fn re_added_replica_is_not_in_sync_by_its_old_report() {
    DISKS.assert_sound(&DISKS.many([473, 1025].into_iter(), None, |_| false));
}

#[test]
fn without_wait_for_holders_a_late_primary_is_wiped_on_return() {
    DISKS.finds(Rule::HoldersAreAwaited, once(86).chain(1..=BUDGET), &[judge::WIPED_ON_RETURN]);
}

#[test]
fn without_wait_for_holders_repair_gives_up_a_copy_that_nobody_declared_lost() {
    DISKS.finds(Rule::HoldersAreAwaited, once(29).chain(1..=BUDGET), &[judge::GIVEN_UP_BY_REPAIR]);
}
