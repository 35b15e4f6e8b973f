//! Combines features at random, and compares the nodes with a model after every step. The tests in this file use
//! nearly full nodes. The module `operator` has a small cluster, on which operations are also interrupted.
//!
//! A seed determines the eviction policy, the write mode, the data and the order of the steps. The model's
//! data always fits below `maxmemory`, so no step should evict a key or refuse a write: every key must match
//! the model exactly. `CAPSTAN_SEED=N` replays one seed, and `CAPSTAN_COMBINED_SEEDS=N` runs the first N.
//!
//! The data has every registered type, and search indexes. Searches must match the model too, also during a
//! failover, a migration or a rolling restart.

#![allow(clippy::print_stdout)] // the seed and the steps are shown when a run fails

mod compression;
mod documents;
mod full_cache;
mod index_memory;
mod model;
mod operator;
mod registered;
mod rules;
mod search_memory;
mod searches;
mod site;
mod steps;
mod wanted_limit;

use capstan_tests::needs;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use site::Site;
use std::ops::RangeInclusive;
use steps::{Run, Step};

/// Consecutive seeds take consecutive policies, so that a few seeds cover each family.
const POLICIES: [&str; 8] = [
    "noeviction",
    "volatile-lru",
    "allkeys-lru",
    "volatile-ttl",
    "allkeys-lfu",
    "volatile-random",
    "allkeys-random",
    "volatile-lfu",
];

fn seeds() -> RangeInclusive<u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    match number("CAPSTAN_SEED") {
        Some(seed) => seed..=seed,
        None => 1..=number("CAPSTAN_COMBINED_SEEDS").unwrap_or(2),
    }
}

/// Runs each of `steps` once for every seed, in a random order and with random writes between them.
fn run_seeds(steps: &[Step], start: impl Fn(&str, u64) -> Site) {
    let redis = needs::program("redis-server");
    for seed in seeds() {
        let policy = POLICIES[seed as usize % POLICIES.len()];
        println!("seed {seed} ({policy}); replay with CAPSTAN_SEED={seed}");
        let mut random = SmallRng::seed_from_u64(seed);
        let mut steps = steps.to_vec();
        // A rolling restart is the slowest step, so every third seed leaves it out.
        steps.retain(|step| seed % 3 != 2 || !matches!(step, Step::RollingRestart));
        steps.shuffle(&mut random);
        let mut run = Run::filled(start(policy, seed), random, redis.clone());
        for step in steps {
            println!("{step:?}");
            run.take(step);
            run.assert_equals_model();
            run.take(Step::Write);
        }
        run.assert_equals_model();
    }
}

#[test]
#[ignore = "needs Redis"]
fn nearly_full_cluster_keeps_every_key_through_all_steps() {
    let steps = [
        Step::RestoreOverData,
        Step::RestoreAfterFlush,
        Step::Import,
        Step::FullSyncAndFailover,
        Step::RollingRestart,
        Step::MigrateSlots,
        Step::MigrateSlots,
    ];
    // Seeds 1 and 2 differ in the mode, and so do two seeds with the same policy in turn.
    let mode = |seed: u64| if (seed + seed / 8).is_multiple_of(2) { "strict" } else { "async" };
    run_seeds(&steps, |policy, seed| Site::cluster(policy, mode(seed)));
}

#[test]
#[ignore = "needs Redis"]
fn nearly_full_standalone_node_keeps_every_database_through_all_steps() {
    let steps = [Step::Import, Step::Import, Step::Import, Step::Restart, Step::SwapDatabases];
    let appendonly = |seed: u64| if (seed + seed / 8).is_multiple_of(2) { "yes" } else { "no" };
    run_seeds(&steps, |policy, seed| Site::standalone(policy, appendonly(seed)));
}
