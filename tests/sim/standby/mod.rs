//! The standby scenario: two clusters, each with three meta servers and two shards on four nodes without WALs.
//! They are paired, and then go through a few episodes (`plan.rs`). An episode moves slots, switches over, or
//! promotes the standby by force, while faults strike either cluster and the network between them.
//!
//! Clients push unique numbers onto two lists of a slot in one transaction, and read them on every node.
//!
//! * `state`: every pair of lists that is read is one that a source had (`book.rs`).
//! * `partial`: a slot that answers has at least what it had before the pairing.
//! * `copied`: no slot is copied again unless it has moved, in the episodes whose faults allow that claim.
//! * `cut off`: the source acknowledges writes to every slot while it cannot reach the standby.
//! * `lost`: in strict mode, no acknowledged write is lost, except by a forced promotion.
//! * `two sources`: the clusters never both accept writes, except after a forced promotion.
//! * `liveness`: every move and switchover completes, and in the end all nodes have the same lists.

mod book;
mod listener;
mod plan;
mod rare;
mod run;
mod users;
mod world;

use crate::histogram;
use crate::seeds::{self, Scenario};
use capstan_proto::rules::Rule;
use plan::{Episode, Kind, Plan, plan};

const STANDBY: Scenario = Scenario("standby::one_seed");

/// Default number of seeds. `CAPSTAN_SIM_STANDBY` overrides it.
const SEEDS: u64 = 5;
/// The number of seeds that are tried to find the violation which a rule prevents.
const BUDGET: usize = 30;

/// Runs the seed that is set in the environment.
#[test]
#[ignore = "the entry point of a child process"]
fn one_seed() {
    seeds::run_wanted(run::run);
}

#[test]
#[ignore = "slow"]
fn every_seed_keeps_the_promises_of_a_standby() {
    let count = seeds::number("CAPSTAN_SIM_STANDBY").unwrap_or(SEEDS);
    let outcomes = STANDBY.sweep(count, None);
    for outcome in outcomes.chunks(1) {
        histogram::assert_covered(outcome, ["switchovers", "moves", "replies", "reads at the standby"]);
    }
    if count >= SEEDS {
        let episodes = [
            "forced promotions",
            "cut off",
            "losses at the source",
            "cuts at a decision",
            "outdated replicas promoted",
        ];
        histogram::assert_covered(&outcomes, episodes);
    }
    if outcomes.len() >= crate::ENOUGH_SEEDS {
        let actions = ["moves at the source", "moves at the standby", "fault: Strand"];
        let faults =
            ["fault: Kill", "fault: Isolate", "fault: Failover", "fault: KillMeta", "fault: Separate"];
        histogram::assert_covered(&outcomes, actions.into_iter().chain(faults));
        histogram::assert_covered(&outcomes, ["promotions", "episodes with faults and no copy"]);
    }
}

/// Asserts that some seed finds a violation with one of `signs` while `rule` is off. It tries only the seeds in
/// strict mode whose first episode passes `could_show_it`.
fn finds(rule: Rule, signs: &[&str], could_show_it: impl Fn(&Episode) -> bool + Send) {
    let fits = move |plan: Plan| plan.is_strict && could_show_it(&plan.episodes[0]);
    STANDBY.finds(rule, (1..).filter(move |seed| fits(plan(*seed))).take(BUDGET), signs);
}

/// Returns whether nothing happens in `episode` but one long fault of `kind`, to a node of `side` that starts as a
/// primary.
fn strikes_primary(episode: &Episode, kind: Kind, side: usize) -> bool {
    let Episode::Change { moves: None, switches: false, faults } = episode else { return false };
    let is_primary = |index| index < world::LAYOUT.shards();
    matches!(faults[..], [it] if (it.kind, it.side) == (kind, side) && is_primary(it.index) && it.for_ms > 5_000)
}

#[test]
#[ignore = "slow"]
fn without_bookmark_with_data_a_killed_primary_of_the_standby_repeats_a_transaction() {
    finds(Rule::BookmarkWithData, &["state"], |episode| strikes_primary(episode, Kind::Kill, 1));
}

#[test]
#[ignore = "slow"]
fn without_send_below_watermark_a_stranded_primary_causes_a_new_copy() {
    finds(Rule::SendBelowWatermark, &["copied"], |episode| strikes_primary(episode, Kind::Strand, 0));
}

#[test]
#[ignore = "slow"]
fn without_move_ends_following_a_moved_slot_is_empty_at_the_standby() {
    finds(Rule::MoveEndsFollowing, &["partial", "state"], |it| {
        matches!(it, Episode::Change { moves: Some(0), .. })
    });
}

#[test]
#[ignore = "slow"]
fn without_loss_stops_standby_a_lost_shard_is_lost_at_the_standby_too() {
    finds(Rule::LossStopsStandby, &["partial"], |episode| matches!(episode, Episode::Loss));
}

#[test]
#[ignore = "slow"]
fn without_every_primary_stops_the_new_source_lacks_an_acknowledged_write() {
    finds(Rule::EveryPrimaryStops, &["lost"], |episode| {
        matches!(episode, Episode::Change { switches: true, .. })
    });
}

#[test]
#[ignore = "slow"]
fn without_source_decides_a_cut_at_the_decision_leaves_two_sources() {
    finds(Rule::SourceDecides, &["two sources"], |episode| matches!(episode, Episode::CutAtDecision));
}

#[test]
#[ignore = "slow"]
fn without_resume_from_same_data_an_outdated_replica_follows_with_a_gap() {
    finds(Rule::ResumeFromSameData, &["state"], |episode| matches!(episode, Episode::OutdatedReplica));
}
