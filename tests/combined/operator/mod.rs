//! A random operator of a small cluster. It runs the subcommands that move data or change roles, interrupts
//! them, and then follows the advice in the messages. After every step, all nodes must match the model.
//!
//! To add a feature, write a function in its family's file in `steps/`, and add a row to [`steps::STEPS`] or
//! [`steps::PAIR_STEPS`]. A step starts with two healthy shards of two nodes each, and must leave that shape or one that the advice of
//! `capstan check` restores. A step that ends in a documented loss changes the model by exactly that loss.
//!
//! A seed determines the write mode, the steps and their choices, but not the timing of the servers.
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
use cluster::WriteSafety;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use run::Run;
use steps::{PAIR_STEPS, STEPS, Step};

/// Returns the steps of a seed. Seeds 1 and 2 share out all steps between them, as do 3 and 4, and so on.
fn draw_steps(table: &'static [Step], seed: u64) -> Vec<&'static Step> {
    let mut steps = Vec::from_iter(table);
    steps.shuffle(&mut SmallRng::seed_from_u64(seed.div_ceil(2)));
    steps.into_iter().skip(seed as usize % 2).step_by(2).collect()
}

/// Returns the steps whose names contain one of the comma-separated `parts`, in a random order.
fn select_steps(table: &'static [Step], seed: u64, parts: &str) -> Vec<&'static Step> {
    let is_named = |step: &&Step| parts.split(',').any(|part| step.name.contains(part));
    let mut steps = Vec::from_iter(table.iter().filter(is_named));
    assert!(
        STEPS.iter().chain(PAIR_STEPS).any(|step| is_named(&step)),
        "CAPSTAN_COMBINED_STEPS={parts} names no step"
    );
    steps.shuffle(&mut SmallRng::seed_from_u64(seed));
    steps
}

fn run_seeds(table: &'static [Step], start: fn(u64, WriteSafety) -> Run) {
    let selection = std::env::var("CAPSTAN_COMBINED_STEPS").ok();
    for seed in crate::seeds() {
        let safety = if seed.is_multiple_of(2) { WriteSafety::Strict } else { WriteSafety::Async };
        println!("seed {seed} ({safety:?}); replay with CAPSTAN_SEED={seed}");
        let mut run = start(seed, safety);
        for step in selection
            .as_ref()
            .map_or_else(|| draw_steps(table, seed), |parts| select_steps(table, seed, parts))
        {
            println!("{}", step.name);
            let start = RealClock.boot();
            run.take(step);
            println!("  took {:.1?}", RealClock.boot().since(start));
        }
    }
}

#[test]
#[ignore = "needs Redis"]
fn cluster_keeps_every_acknowledged_write_through_interrupted_operations() {
    run_seeds(STEPS, Run::start);
}

#[test]
#[ignore = "needs Redis"]
fn standby_has_what_it_reports_through_interrupted_operations() {
    run_seeds(PAIR_STEPS, Run::start_with_standby);
}

#[test]
fn each_pair_of_seeds_takes_every_step_once() {
    let mut all = Vec::from_iter(STEPS.iter().map(|step| step.name));
    all.sort_unstable();
    for first in [1, 3, 5] {
        let mut drawn = Vec::from_iter(
            (first..=first + 1).flat_map(|seed| draw_steps(STEPS, seed)).map(|step| step.name),
        );
        drawn.sort_unstable();
        assert_eq!(drawn, all);
    }
}
