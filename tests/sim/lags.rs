//! The lag scenario: the world of the failover scenario, in which the replicas of one shard fall behind and
//! its primary then falls silent. Random faults rarely come in that order, and rarely that close together.
//!
//! A step is 10 ms, and the clients are busy, so that every 300 ms have some writes.

use crate::losses::LOST_TOO_MUCH;
use crate::plan::{self, Cut, Fault, Kill, Lag, Layout, NodeSelector, Plan, Setup};
use crate::seeds::{self, Scenario};
use crate::{histogram, run};
use capstan_proto::rules::Rule;
use capstan_proto::timing::{FAILURE_TIMEOUT_DEFAULT_MS as FAILURE_TIMEOUT_MS, LEASE_TTL_DEFAULT_MS};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const LAGS: Scenario = Scenario("lags::one_seed");

/// Default number of seeds. `CAPSTAN_SIM_LAGS` overrides it.
const SEEDS: u64 = 4;
const STEP_MS: u64 = 10;
/// The earliest time of a fault. The cluster forms before it.
const FIRST_MS: u64 = 6_000;
/// A silence of this length costs a primary its shard, if its replicas keep up.
const SILENCE_MIN_MS: u64 = 2 * LEASE_TTL_DEFAULT_MS;
/// A silence of this length costs a primary its shard in any case.
const SILENCE_MAX_MS: u64 = 2 * FAILURE_TIMEOUT_MS;
/// An injected bug must be found within this many seeds that could show it.
const BUDGET: usize = 10;

/// What happens in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Story {
    /// The replicas have lagged for a while, and the primary is silent for less than the failure timeout.
    /// Nothing may be lost.
    ShortSilence,
    /// The primary falls silent as its replicas begin to lag, or up to 500 ms later.
    SuddenSilence,
    /// The replicas have lagged for a while, and the primary is silent for long, or its worker is killed.
    Failure,
    /// The primary is cut from its replicas until it has borrowed a witness, mostly without writes meanwhile.
    /// It is then cut from the meta group too, and gets writes. Nothing may be lost.
    BorrowedWitness,
}

impl Story {
    const fn of(seed: u64) -> Self {
        [Self::ShortSilence, Self::SuddenSilence, Self::Failure, Self::BorrowedWitness][(seed % 4) as usize]
    }

    /// Returns the faults, with times from the first one, and the time at which all have ended.
    fn faults(self, shard: usize, rng: &mut SmallRng) -> (Vec<(u64, Fault)>, u64) {
        let who = NodeSelector::Primary(shard);
        let (silence_at, silence_ms) = match self {
            Self::ShortSilence => {
                (rng.random_range(1_000..4_000), rng.random_range(SILENCE_MIN_MS..FAILURE_TIMEOUT_MS))
            }
            Self::SuddenSilence => {
                let at = if rng.random_bool(0.4) { 0 } else { rng.random_range(0..500) };
                (at, rng.random_range(SILENCE_MIN_MS..FAILURE_TIMEOUT_MS))
            }
            Self::Failure => (rng.random_range(500..SILENCE_MAX_MS), SILENCE_MAX_MS),
            Self::BorrowedWitness => (FAILURE_TIMEOUT_MS + rng.random_range(3_000..4_000), SILENCE_MAX_MS),
        };
        let for_ms = silence_at + silence_ms + rng.random_range(0..1_000);
        if self == Self::BorrowedWitness {
            let idle_ms = if rng.random_bool(0.75) { silence_at } else { 0 };
            let faults = vec![
                (0, Fault::Idle { shard, for_ms: idle_ms }),
                (200, Fault::Cut(Cut::Peers { shard, for_ms })),
                (silence_at, Fault::Cut(Cut::FromMeta { who, but: None, for_ms: silence_ms })),
            ];
            return (faults, 200 + for_ms);
        }
        // Over a slow link the replicas may still keep up, so that a short silence causes a failover.
        let lag = match rng.random_range(0..if self == Self::ShortSilence { 2 } else { 3 }) {
            0 => Cut::Lag { shard, how: Lag::FullSockets, for_ms },
            1 => Cut::Lag { shard, how: Lag::Undelivered, for_ms },
            _ => Cut::SlowPeers { shard, latency_ms: rng.random_range(100..3_000), for_ms },
        };
        let silence = match self == Self::Failure && rng.random_bool(0.3) {
            true => Fault::Kill(Kill::Worker { who, respawn_ms: 100, leader: false }),
            false => Fault::Cut(Cut::Silence { who, for_ms: silence_ms }),
        };
        (vec![(0, Fault::Cut(lag)), (silence_at, silence)], for_ms)
    }
}

fn plan(seed: u64) -> Plan {
    let rng = &mut SmallRng::seed_from_u64(seed);
    plan_of(Story::of(seed), Setup::draw(rng).layout, rng)
}

/// Returns a plan in which `story` happens to a shard of `layout`.
pub(crate) fn plan_of(story: Story, layout: Layout, rng: &mut SmallRng) -> Plan {
    let is_lossless = matches!(story, Story::ShortSilence | Story::BorrowedWitness);
    let setup = Setup { layout, step_ms: STEP_MS, is_busy: true, is_lossless, ..Setup::default() };
    // The first two shards have replicas in every layout.
    let (begin_ms, shard) =
        (FIRST_MS + rng.random_range(0..1_000), rng.random_range(0..layout.shards().min(2)));
    let (mut faults, end_ms) = story.faults(shard, rng);
    faults.iter_mut().for_each(|(at_ms, _)| *at_ms += begin_ms);
    Plan { setup, heal_ms: begin_ms + end_ms + 100, faults, drifts_ppm: plan::drifts_ppm(rng) }
}

/// Runs the seed that is set in the environment.
#[test]
#[ignore = "the entry point of a child process"]
fn one_seed() {
    seeds::run_wanted(|seed, rules, aloud| run::run(seed, &plan(seed), rules, aloud));
}

#[test]
#[ignore = "slow"]
fn every_seed_loses_no_more_than_is_guaranteed_while_replicas_lag() {
    let count = seeds::number("CAPSTAN_SIM_LAGS").unwrap_or(SEEDS);
    let outcomes = LAGS.sweep(count, seeds::rule_off());
    histogram::assert_covered(
        &outcomes,
        ["promotion: the lease was over", "client: gave up", "client: retried"],
    );
}

#[test]
#[ignore = "slow"]
fn without_record_lag_first_a_failover_loses_writes_that_were_in_no_socket() {
    let could_show_it = |seed: &u64| {
        matches!(
            plan(*seed).faults[..],
            [(lag_ms, Fault::Cut(Cut::Lag { how: Lag::FullSockets, .. })), (silence_ms, _)] if lag_ms == silence_ms
        )
    };
    LAGS.finds(Rule::RecordLagFirst, (1..).filter(could_show_it).take(BUDGET), &[LOST_TOO_MUCH]);
}

#[test]
#[ignore = "slow"]
fn without_dropped_replica_is_outdated_a_serving_primary_is_replaced_and_its_writes_are_lost() {
    let could_show_it = |seed: &u64| matches!(plan(*seed).faults[0], (_, Fault::Idle { for_ms: 1.., .. }));
    LAGS.finds(Rule::DroppedReplicaIsOutdated, (1..).filter(could_show_it).take(BUDGET), &[LOST_TOO_MUCH]);
}
