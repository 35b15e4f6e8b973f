//! The crash matrix of slot migration. Each seed injects one fault into one phase of a migration, and ends
//! when the cluster has recovered.
//!
//! `run.rs` migrates, injects the fault and checks the result. `users.rs` writes to the slots meanwhile, and
//! `book.rs` decides which of those writes must survive.

mod book;
mod run;
mod users;

use crate::seeds::{self, Scenario};
use capstan_proto::rules::Rule;
use capstan_tests::matrix::{CELLS, Cell, Hit, MigrationFault, Phase, Side, table};

/// Default number of seeds. They cover every fault, every phase, and a source that dies before it has freed
/// any keys. `CAPSTAN_SIM_MOVES` overrides it.
const SEEDS: u64 = 8;
const MOVES: Scenario = Scenario("matrix::one_seed");

/// Runs the seed that is set in the environment.
#[test]
#[ignore = "the entry point of a child process"]
fn one_seed() {
    seeds::run_wanted(run::run);
}

#[test]
#[ignore = "slow"]
fn every_seed_completes_or_undoes_the_migration_for_any_fault_and_phase() {
    let count = seeds::number("CAPSTAN_SIM_MOVES").unwrap_or(SEEDS);
    let outcomes = MOVES.many(0..count, None, |_| false);
    let hits: Vec<Hit> = outcomes.iter().filter_map(|outcome| outcome.hit).collect();
    println!("{}\n{}", crate::histogram::of(&outcomes), table(&hits));
    MOVES.assert_sound(&outcomes);
    assert_eq!(hits.len() as u64, count);
}

#[test]
#[ignore = "slow"]
fn target_not_waiting_for_its_replica_is_found_and_replays() {
    let tells = |seed: &u64| {
        let Cell { blow, phase } = Cell::of(*seed);
        blow == MigrationFault::Kill(Side::Target)
            && phase >= Phase::Committed
            && run::may_outrun_an_heir(*seed)
    };
    // The floor keeps that replica from leading, so nobody does; or it is read from before it has the keys.
    MOVES.finds(Rule::TargetIsWhole, (0..400 * CELLS).filter(tells), &["stuck", "missing"]);
}

#[test]
#[ignore = "slow"]
fn slots_whose_markers_come_too_late_are_found_and_replay_from_their_seed() {
    MOVES.finds(Rule::MarkerBeginsCopy, 0..CELLS, &["I9"]);
}
