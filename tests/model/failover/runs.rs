//! The explorations: all rules on, and each rule off once.
//!
//! Bounds are chosen so that all models together need less than a minute in a debug build.

use super::step::Failover;
use super::world::{Bounds, Scenario};
use crate::explore;
use capstan_proto::rules::{Rule, Rules};

fn deaths() -> Bounds {
    Bounds {
        scenario: Scenario::Deaths,
        time: 2,
        beats: 2,
        leaders: 1,
        deaths: 1,
        incarnations: 1,
        writes: 0,
        attempts: 0,
        meta: Rules::ALL,
        node: Rules::ALL,
    }
}

fn elections() -> Bounds {
    Bounds { leaders: 2, incarnations: 0, ..deaths() }
}

fn attempts() -> Bounds {
    Bounds { scenario: Scenario::Attempts, time: 2, incarnations: 0, writes: 1, attempts: 1, ..deaths() }
}

fn holds(name: &str, bounds: Bounds) {
    explore::holds(name, &bounds.clone(), Failover::new(bounds));
}

fn breaks(name: &str, property: &'static str, bounds: Bounds) {
    explore::breaks(name, property, Failover::new(bounds));
}

fn without(rule: Rule, bounds: Bounds) -> Bounds {
    Bounds { meta: Rules::ALL.without(rule), ..bounds }
}

#[test]
#[ignore = "slow"]
fn one_server_at_a_time_and_no_unreported_loss_while_processes_restart() {
    // One heartbeat fewer: two would take over ten million transitions, and `elections` covers two.
    holds("deaths", Bounds { beats: 1, ..deaths() });
}

#[test]
#[ignore = "slow"]
fn one_server_at_a_time_while_leaders_change_in_the_middle_of_a_failover() {
    holds("elections", elections());
}

#[test]
#[ignore = "slow"]
fn a_planned_failover_loses_nothing_whenever_it_is_ended() {
    holds("attempts", attempts());
}

#[test]
#[ignore = "slow"]
fn without_validate_promotion_an_empty_restart_is_promoted_on_an_old_report() {
    breaks(
        "validate-promotion off",
        "whole",
        without(Rule::PromotionIsJudged, Bounds { beats: 1, deaths: 2, time: 0, ..deaths() }),
    );
}

#[test]
fn without_new_leader_waits_a_failover_overlaps_an_old_lease() {
    breaks(
        "new-leader-waits off",
        "I4",
        without(Rule::NewLeaderWaits, Bounds { time: 0, deaths: 0, ..elections() }),
    );
}

#[test]
fn without_stop_granting_first_a_grant_follows_the_failover_decision() {
    breaks(
        "stop-granting-first off",
        "I4",
        without(Rule::StopGrantingFirst, Bounds { incarnations: 0, deaths: 0, ..deaths() }),
    );
}

#[test]
#[ignore = "slow"]
fn without_death_needs_proof_a_copied_directory_deposes_a_serving_primary() {
    breaks(
        "death-needs-proof off",
        "I4",
        without(Rule::DeathNeedsProof, Bounds { time: 0, deaths: 0, ..deaths() }),
    );
}

#[test]
#[ignore = "slow"]
fn without_commit_ends_attempt_a_timed_out_pause_gives_two_primaries() {
    let node = Rules::ALL.without(Rule::AttemptEndsByCommit);
    breaks("commit-ends-attempt off at the node", "I4", Bounds { node, time: 1, writes: 0, ..attempts() });
}
