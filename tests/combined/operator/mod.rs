//! A random operator of a small cluster. It runs the subcommands that move data or change roles, interrupts
//! them, and then follows the advice in the messages. After every step, all nodes must match the model.
//!
//! To add a feature, write a function in its family's file in `steps/`, and add a row to a table in
//! `steps/mod.rs`. A step starts with healthy shards of two nodes each, and must leave that shape or one that the advice
//! of `capstan check` restores. A step that ends in a documented loss changes the model by exactly that loss.
//!
//! A seed determines the setup, the steps and their choices, but not the timing of the servers.
//! `CAPSTAN_COMBINED_STEPS=A,B` runs only the steps whose names contain `A` or `B`.

mod advice;
mod checks;
mod client;
mod cluster;
mod faults;
mod keys;
mod run;
mod standby;
mod steps;

use capstan_proto::env::{Clock, RealClock};
use cluster::{Setup, WriteSafety};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use run::Run;
use steps::{STEPS, Step, pair_steps};

/// Returns the setup of a cluster without a standby. Even seeds are strict. Seeds 2, 3, 6, 7 and so on are compressed.
fn basic_setup(seed: u64) -> Setup {
    let safety = if seed.is_multiple_of(2) { WriteSafety::Strict } else { WriteSafety::Async };
    Setup { safety, is_plain: false, has_wal: true, is_nearly_full: false, is_compressed: seed % 4 >= 2 }
}

/// Returns the setup of both clusters of a pair. Seeds 1 to 16 have each mix once, and seeds 1 and 2 are basic.
fn pair_setup(seed: u64) -> Setup {
    let has_bit = |bit: u64| (seed.saturating_sub(1) / 2) & bit != 0;
    let (basic, is_nearly_full) = (basic_setup(seed), has_bit(4));
    let is_compressed = basic.is_compressed && !is_nearly_full;
    Setup { is_plain: has_bit(1), has_wal: !has_bit(2), is_nearly_full, is_compressed, ..basic }
}

/// Returns the steps of a seed. Seeds 1 and 2 share out all `steps` between them, as do 3 and 4, and so on.
fn draw_steps(mut steps: Vec<&'static Step>, seed: u64) -> Vec<&'static Step> {
    steps.shuffle(&mut SmallRng::seed_from_u64(seed.div_ceil(2)));
    steps.into_iter().skip(seed as usize % 2).step_by(2).collect()
}

/// Returns the `steps` whose names contain one of the comma-separated `parts`, in a random order.
fn select_steps(mut steps: Vec<&'static Step>, seed: u64, parts: &str) -> Vec<&'static Step> {
    let is_named = |step: &&Step| parts.split(',').any(|part| step.name.contains(part));
    let mut all = STEPS.iter().chain(pair_steps(basic_setup(seed)));
    assert!(all.any(|step| is_named(&step)), "CAPSTAN_COMBINED_STEPS={parts} names no step");
    steps.retain(is_named);
    steps.shuffle(&mut SmallRng::seed_from_u64(seed));
    steps
}

fn run_seed(seed: u64, setup: Setup, steps: Vec<&'static Step>, start: fn(u64, Setup) -> Run) {
    println!("seed {seed} ({setup:?}); replay with CAPSTAN_SEED={seed}");
    let steps = match std::env::var("CAPSTAN_COMBINED_STEPS") {
        Ok(parts) => select_steps(steps, seed, &parts),
        Err(_) => draw_steps(steps, seed),
    };
    let mut run = start(seed, setup);
    for step in steps {
        println!("{}", step.name);
        let start = RealClock.boot();
        run.take(step);
        println!("  took {:.1?}", RealClock.boot().since(start));
    }
}

#[test]
#[ignore = "needs Redis"]
fn cluster_keeps_every_acknowledged_write_through_interrupted_operations() {
    crate::seeds().for_each(|seed| run_seed(seed, basic_setup(seed), Vec::from_iter(STEPS), Run::start));
}

#[test]
#[ignore = "needs Redis"]
fn standby_has_what_it_reports_through_interrupted_operations() {
    for seed in crate::seeds() {
        let setup = pair_setup(seed);
        run_seed(seed, setup, pair_steps(setup), Run::start_with_standby);
    }
}

#[test]
fn each_pair_of_seeds_takes_every_step_once() {
    let mut all = Vec::from_iter(STEPS.iter().map(|step| step.name));
    all.sort_unstable();
    for first in [1, 3, 5] {
        let mut drawn = Vec::from_iter(
            (first..=first + 1)
                .flat_map(|seed| draw_steps(Vec::from_iter(STEPS), seed))
                .map(|step| step.name),
        );
        drawn.sort_unstable();
        assert_eq!(drawn, all);
    }
}
