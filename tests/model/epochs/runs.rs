//! The explorations: with rules `batch-opens-epoch` and `rewind-diverged-log` on, and with each of them off.

use super::step::Epochs;
use super::world::Bounds;
use crate::explore;
use capstan_proto::rules::{Rule, Rules};

fn bounds() -> Bounds {
    Bounds { writes: 3, promotions: 3, losses: 1, rules: Rules::ALL }
}

#[test]
#[ignore = "slow"]
fn the_highest_position_is_that_of_the_latest_history_through_several_primaries() {
    explore::holds("epochs", &bounds(), Epochs(bounds()));
}

fn breaks(rule: Rule, property: &'static str) {
    let bounds = Bounds { rules: Rules::ALL.without(rule), ..bounds() };
    explore::breaks(&format!("without {}", rule.name()), property, Epochs(bounds));
}

#[test]
fn without_batch_opens_epoch_an_old_tail_outranks_the_serving_primary() {
    breaks(Rule::EpochOpensWithBatch, "the primary is highest");
}

#[test]
fn without_batch_opens_epoch_an_old_tail_replaces_a_complete_copy() {
    breaks(Rule::EpochOpensWithBatch, "nothing served is undone");
}

#[test]
fn without_rewind_diverged_log_a_replica_continues_a_diverged_tail() {
    breaks(Rule::TailIsNotContinued, "I6");
}
