//! The explorations: with rule `one-copy-counts`, and without it.

use super::step::KeyMoves;
use super::world::Bounds;
use crate::explore;
use capstan_proto::rules::{Rule, Rules};

const BOUNDS: Bounds = Bounds { writes: 1, migrations: 2, failovers: 2, rules: Rules::ALL };

#[test]
fn key_of_an_open_slot_keeps_its_last_write_through_timeouts_and_failovers() {
    explore::small_model_holds("key moves", &BOUNDS, KeyMoves(BOUNDS));
}

#[test]
#[ignore = "slow"]
fn key_of_an_open_slot_keeps_its_last_write_in_longer_runs() {
    let bounds = Bounds { writes: 2, migrations: 3, failovers: 3, ..BOUNDS };
    explore::holds("key moves", &bounds, KeyMoves(bounds));
}

#[test]
fn without_one_copy_counts_a_failed_migrate_undoes_a_write() {
    let bounds = Bounds { failovers: 0, rules: Rules::ALL.without(Rule::OneCopyCounts), ..BOUNDS };
    explore::breaks("without one-copy-counts", "a read returns the last write", KeyMoves(bounds));
}
