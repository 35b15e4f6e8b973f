//! The outage scenario: the world of the failover scenario, with one long outage of the meta group in every
//! run. Other faults come before it, during it and after it.
//!
//! A step is 10 ms, because most of a run is waiting and every step costs the same.

use crate::plan::{self, Cut, Fault, Kill, Layout, NodeSelector, Outage, Plan, SHARDS, Setup, Swarm};
use crate::seeds::{self, Scenario};
use crate::undisturbed::SERVED_THROUGHOUT;
use crate::{histogram, run};
use capstan_proto::rules::Rule;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

const OUTAGES: Scenario = Scenario("outages::one_seed");

/// Default number of seeds. `CAPSTAN_SIM_OUTAGES` overrides it.
const SEEDS: u64 = 8;
const STEP_MS: u64 = 10;
/// The earliest time of a fault. The cluster forms before it.
const FIRST_MS: u64 = 6_000;
/// One in this many seeds has an outage of ten minutes. The others last 12 to 40 s.
const TEN_MINUTES_ONE_IN: u64 = 100;
/// One in this many seeds has no fault before the outage, so that all its shards begin undisturbed.
const CALM_ONE_IN: u64 = 3;
/// The maximum number of other faults during the outage, so that some shard is usually spared.
const FAULTS_IN_OUTAGE_MAX: usize = 2;
/// With at least this many seeds, every event in [`COVERED`] must have occurred.
const ENOUGH_SEEDS: u64 = 200;
const COVERED: [&str; 6] = [
    "cut: between two witnesses",
    "cut: a primary with its witnesses",
    "cut: a node's directory is copied",
    "operator: lost: done",
    "operator: lost --powered-off: done",
    "promotion: the lease was over",
];
/// An injected bug must be found within this many seeds that could show it.
const BUDGET: usize = 40;

fn plan(seed: u64) -> Plan {
    let rng = &mut SmallRng::seed_from_u64(!seed);
    let (setup, swarm) = (Setup { step_ms: STEP_MS, ..Setup::draw(rng) }, Swarm::new(rng));
    let begin_ms = FIRST_MS + rng.random_range(0..8_000);
    let for_ms =
        if seed.is_multiple_of(TEN_MINUTES_ONE_IN) { 600_000 } else { rng.random_range(12_000..40_000) };
    let end_ms = begin_ms + for_ms;
    let heal_ms = end_ms + rng.random_range(6_000..14_000);

    let mut faults = swarm.faults(FIRST_MS..begin_ms, rng);
    if seed.is_multiple_of(CALM_ONE_IN) {
        faults.clear();
    }
    faults.push((begin_ms, Fault::Outage { how: Outage::draw(rng), for_ms }));
    let count = rng.random_range(0..=FAULTS_IN_OUTAGE_MAX);
    faults.extend(swarm.faults(begin_ms..end_ms, rng).into_iter().sample(rng, count));
    // The meta group must be able to replace a primary again.
    let (at_ms, shard) = (rng.random_range(end_ms..heal_ms - 4_000), rng.random_range(0..SHARDS));
    let for_ms = heal_ms - at_ms;
    let failure = match rng.random_bool(0.5) {
        true => Fault::Kill(Kill::Machine { who: NodeSelector::Primary(shard), down_ms: for_ms }),
        false => Fault::Cut(Cut::BetweenWitnesses { shard, pick: rng.random_range(0..2), for_ms }),
    };
    faults.push((at_ms, failure));
    faults.extend(swarm.faults(at_ms..heal_ms, rng));
    faults.sort_by_key(|(at_ms, _)| *at_ms);
    Plan { setup, heal_ms, faults, drifts_ppm: plan::drifts_ppm(rng) }
}

/// Runs the seed that is set in the environment.
#[test]
#[ignore = "the entry point of a child process"]
fn one_seed() {
    seeds::run_wanted(|seed, rules, aloud| run::run(seed, &plan(seed), rules, aloud));
}

#[test]
#[ignore = "slow"]
fn every_seed_serves_undisturbed_shards_through_an_outage_and_keeps_one_server() {
    let count = seeds::number("CAPSTAN_SIM_OUTAGES").unwrap_or(SEEDS);
    let outcomes = OUTAGES.sweep(count, seeds::rule_off());
    let served = histogram::sum(&outcomes, |name| name == SERVED_THROUGHOUT);
    assert!(served >= count / 4, "only {served} shards were undisturbed in {count} seeds");
    histogram::assert_covered(&outcomes, COVERED.into_iter().filter(|_| count >= ENOUGH_SEEDS));
}

#[test]
#[ignore = "slow"]
fn without_promises_from_all_a_partition_between_witnesses_makes_two_primaries() {
    let could_show_it = |seed: &u64| {
        let Plan { setup, faults, .. } = plan(*seed);
        let splits =
            |(_, fault): &(u64, Fault)| matches!(fault, Fault::Cut(Cut::BetweenWitnesses { shard: 0, .. }));
        setup.layout == Layout::Uneven && faults.iter().any(splits)
    };
    let seeds = std::iter::once(15).chain((1..).filter(could_show_it).take(BUDGET));
    OUTAGES.finds(Rule::PromisesFromAll, seeds, &["I4"]);
}
