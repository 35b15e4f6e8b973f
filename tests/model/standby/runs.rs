//! The explorations: each model with all rules, and then without each rule.

use super::Rule;
use super::following::{self, Following};
use super::generations::Generations;
use super::switchover::{self, Switchover};
use crate::explore;

const FOLLOWING: Following = Following { pushes: 2, faults: 2, without: None };
const SWITCHOVER: Switchover = Switchover { pushes: 2, faults: 1, without: None };

#[test]
fn standby_has_a_state_of_its_source_through_failovers_moves_and_losses() {
    explore::small_model_holds("standby: following", &FOLLOWING, FOLLOWING);
}

#[test]
fn switchover_keeps_every_write_despite_aborts_late_calls_and_failovers() {
    explore::small_model_holds("standby: switchover", &SWITCHOVER, SWITCHOVER);
}

#[test]
fn generations_order_the_sources_through_switchovers_and_forced_promotions() {
    let model = Generations { generation_max: 5, attempts: 2 };
    explore::small_model_holds("standby: generations", &model, model);
}

fn following_breaks(rule: Rule, property: &'static str) {
    let model = Following { pushes: 1, without: Some(rule), ..FOLLOWING };
    explore::breaks(&format!("without {rule:?}"), property, model);
}

fn switchover_breaks(rule: Rule, property: &'static str) {
    let model = Switchover { pushes: 1, without: Some(rule), ..SWITCHOVER };
    explore::breaks(&format!("without {rule:?}"), property, model);
}

#[test]
fn without_bookmark_with_data_a_failover_of_the_standby_repeats_a_push() {
    following_breaks(Rule::BookmarkWithData, following::STATE_OF_THE_SOURCE);
}

#[test]
fn without_send_below_watermark_an_ordinary_failover_needs_a_new_copy() {
    following_breaks(Rule::SendBelowWatermark, following::NO_NEW_COPY);
}

#[test]
fn without_move_ends_following_a_release_deletes_the_keys_of_the_standby() {
    following_breaks(Rule::MoveEndsFollowing, following::STATE_OF_THE_SOURCE);
}

#[test]
fn without_loss_stops_standby_an_empty_source_empties_the_standby() {
    following_breaks(Rule::LossStopsStandby, following::NOT_EMPTIED);
}

#[test]
fn without_loss_stops_standby_a_switchover_makes_an_emptied_standby_the_source() {
    switchover_breaks(Rule::LossStopsStandby, switchover::WRITES_ARE_KEPT);
}

#[test]
fn without_every_primary_stops_a_switchover_loses_a_write() {
    switchover_breaks(Rule::EveryPrimaryStops, switchover::WRITES_ARE_KEPT);
}

#[test]
fn without_source_decides_both_sides_accept_writes() {
    switchover_breaks(Rule::SourceDecides, switchover::ONE_WRITABLE);
}

#[test]
fn without_resume_from_same_data_the_old_source_lacks_a_write_for_ever() {
    switchover_breaks(Rule::ResumeFromSameData, switchover::SAME_DATA);
}
