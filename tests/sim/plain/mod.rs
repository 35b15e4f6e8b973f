//! The plain scenario: the world of the failover scenario, as a plain group of two or three nodes. Odd seeds
//! are strict. A third of the seeds have a story of the lag scenario, a few only an outage of the meta
//! group, and the others random faults.
//!
//! The clients find the primary with ROLE (`connection.rs`). Their commands, transactions and scripts span
//! slots and databases (`commands.rs`). Besides the checks of the failover scenario:
//!
//! * A new primary has all or nothing of each command, transaction and script, and a replica's readers see
//!   all or nothing.
//! * In strict mode, a new primary has every value that a reply has acknowledged (I7) or shown (I8), unless
//!   the operator forced the failover or no copy was left.
//! * A connection on which ROLE has said `master` is served only under the lease, and gets no redirection.
//! * After the faults, only the primary says `master`, and every node's Sentinel port names it.

pub(crate) mod commands;
pub(crate) mod connection;

use crate::lags::{self, Story};
use crate::plan::{self, Cut, Fault, Layout, Outage, Plan, Setup, Swarm};
use crate::seeds::{self, Scenario};
use crate::undisturbed::SERVED_THROUGHOUT;
use crate::{histogram, run};
use capstan_proto::in_sync::WriteSafety;
use capstan_proto::rules::Rule;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const PLAIN: Scenario = Scenario("plain::one_seed");

/// Default number of seeds. `CAPSTAN_SIM_PLAIN` overrides it.
const SEEDS: u64 = 6;
const STEP_MS: u64 = 10;
/// The earliest time of a random fault. The group forms before it.
const FIRST_MS: u64 = 6_000;
/// The time at which all random faults are healed.
const HEAL_MS: u64 = 46_000;
/// One in this many seeds has a story of the lag scenario.
const STORY_ONE_IN: u64 = 3;
/// One in this many other seeds has only an outage. Random faults hardly ever spare the one shard during it.
const OUTAGE_ONE_IN: u64 = 11;
/// The events that must occur with any number of seeds, besides every command of `commands.rs`.
const ALWAYS_COVERED: [&str; 3] =
    ["promotion: the lease was over", "client: read from a replica", "copy: whole"];
/// With at least this many seeds, every event in [`COVERED`] must have occurred.
const ENOUGH_SEEDS: u64 = 200;
const COVERED: [&str; 7] = [
    "promotion: planned",
    "promotion: forced",
    "promotion: the end was proved",
    "cut: between two witnesses",
    SERVED_THROUGHOUT,
    "refused: READONLY",
    "refused: NOREPLICAS",
];
/// An injected bug must be found within this many seeds that could show it.
const BUDGET: usize = 30;

fn plan(seed: u64) -> Plan {
    let rng = &mut SmallRng::seed_from_u64(seed);
    let safety = if seed.is_multiple_of(2) { WriteSafety::Async } else { WriteSafety::Strict };
    let layout = Layout::Plain { nodes: if rng.random_bool(0.7) { 3 } else { 2 }, safety };
    if seed.is_multiple_of(STORY_ONE_IN) {
        // A plain group has no other shard to borrow a witness from.
        let stories = [Story::ShortSilence, Story::SuddenSilence, Story::Failure];
        return lags::plan_of(stories[rng.random_range(0..stories.len())], layout, rng);
    }
    let faults = match seed.is_multiple_of(OUTAGE_ONE_IN) {
        true => {
            vec![(
                FIRST_MS,
                Fault::Outage { how: Outage::draw(rng), for_ms: rng.random_range(12_000..30_000) },
            )]
        }
        false => Swarm::new(rng).aimed_at(layout).faults(FIRST_MS..HEAL_MS, rng),
    };
    let has_witnesses = rng.random_bool(0.8);
    let setup = Setup { layout, step_ms: STEP_MS, has_witnesses, is_busy: true, ..Setup::draw(rng) };
    Plan { setup, heal_ms: HEAL_MS, faults, drifts_ppm: plan::drifts_ppm(rng) }
}

/// Runs the seed that is set in the environment.
#[test]
#[ignore = "the entry point of a child process"]
fn one_seed() {
    seeds::run_wanted(|seed, rules, aloud| run::run(seed, &plan(seed), rules, aloud));
}

#[test]
#[ignore = "slow"]
fn every_seed_keeps_one_primary_splits_no_transaction_and_ends_with_equal_copies() {
    let count = seeds::number("CAPSTAN_SIM_PLAIN").unwrap_or(SEEDS);
    let outcomes = PLAIN.sweep(count, seeds::rule_off());
    let commands = commands::NAMES.map(|name| format!("executed: {name}"));
    let rare = COVERED.into_iter().filter(|_| count >= ENOUGH_SEEDS);
    histogram::assert_covered(
        &outcomes,
        commands.iter().map(String::as_str).chain(ALWAYS_COVERED).chain(rare),
    );
}

/// Returns strict seeds whose primary falls silent just as its replicas begin to lag, so that it is replaced
/// with writes that they lack.
fn strict_seeds_with_a_lost_tail() -> impl Iterator<Item = u64> + Send {
    let could_show_it = |seed: &u64| {
        let Plan { setup, faults, .. } = plan(*seed);
        let is_sudden = matches!(
            faults[..],
            [(lag_ms, Fault::Cut(Cut::Lag { .. })), (silence_ms, _)] if lag_ms == silence_ms
        );
        setup.layout.is_strict() && is_sudden
    };
    (1..).filter(could_show_it).take(BUDGET)
}

#[test]
#[ignore = "slow"]
fn without_reply_waits_for_in_sync_a_plain_group_loses_an_acknowledged_write() {
    PLAIN.finds(Rule::RepliesWaitForInSync, strict_seeds_with_a_lost_tail(), &["I7"]);
}

#[test]
#[ignore = "slow"]
fn without_primary_expires_keys_a_plain_group_loses_a_value_that_was_read() {
    PLAIN.finds(Rule::ReadsWaitForInSync, strict_seeds_with_a_lost_tail(), &["I8"]);
}

#[test]
#[ignore = "slow"]
fn without_reply_under_lease_a_replaced_primary_of_a_plain_group_answers() {
    let seeds = (1..).filter(|seed| !plan(*seed).setup.layout.is_strict()).take(BUDGET);
    PLAIN.finds(Rule::CheckBeforeReply, std::iter::once(4).chain(seeds), &["reply-under-lease"]);
}
