//! The explorations: all rules on, and each rule off once.
//!
//! Bounds are chosen so that all of them together need less than a minute in a debug build.

use super::step::Leases;
use super::world::{Bounds, Scenario};
use crate::explore;
use capstan_proto::rules::{Rule, Rules};

fn promote() -> Bounds {
    Bounds {
        scenario: Scenario::Promote,
        big: 3,
        tiny: 1,
        heartbeats: 1,
        arrivals: 2,
        rounds: 2,
        commits: 2,
        leaders: 2,
        second_incarnation: false,
        slow_lanes: false,
        flag_honoured: true,
        rechecks_flag: true,
        meta: Rules::ALL,
        node: Rules::ALL,
        checked_in_lane: true,
    }
}

fn next_incarnation() -> Bounds {
    Bounds { second_incarnation: true, leaders: 1, commits: 3, big: 2, arrivals: 1, ..promote() }
}

fn one_leader() -> Bounds {
    Bounds { leaders: 1, arrivals: 1, ..promote() }
}

/// For schedules that need no time to pass.
fn at_once(bounds: Bounds) -> Bounds {
    Bounds { big: 0, tiny: 0, arrivals: 1, ..bounds }
}

fn take() -> Bounds {
    Bounds {
        scenario: Scenario::Take,
        heartbeats: 2,
        arrivals: 1,
        big: 2,
        slow_lanes: true,
        leaders: 1,
        ..promote()
    }
}

fn holds(name: &str, bounds: Bounds) {
    explore::holds(name, &bounds.clone(), Leases { bounds });
}

fn breaks(name: &str, bounds: Bounds) {
    explore::breaks(name, "I4", Leases { bounds });
}

#[test]
#[ignore = "slow"]
fn one_server_at_a_time_while_a_shard_is_promoted_away_and_back() {
    holds("promote", promote());
}

#[test]
#[ignore = "slow"]
fn one_server_at_a_time_while_the_next_incarnation_of_the_primary_registers() {
    holds("next incarnation", next_incarnation());
}

#[test]
#[ignore = "slow"]
fn one_server_at_a_time_while_a_slot_is_taken_from_a_living_primary() {
    holds("take", take());
}

#[test]
#[ignore = "slow"]
fn without_leader_counts_longer_on_the_node_its_lease_outlasts_the_leaders() {
    breaks(
        "leader-counts-longer off at the node",
        Bounds { node: Rules::ALL.without(Rule::LeaderCountsLonger), ..one_leader() },
    );
}

#[test]
#[ignore = "slow"]
fn without_leader_counts_longer_at_the_leader_a_slower_clock_makes_two_primaries() {
    breaks(
        "leader-counts-longer off at the leader",
        Bounds { meta: Rules::ALL.without(Rule::LeaderCountsLonger), ..one_leader() },
    );
}

#[test]
fn without_new_leader_waits_a_promotion_overlaps_an_old_lease() {
    breaks(
        "new-leader-waits off",
        Bounds { meta: Rules::ALL.without(Rule::NewLeaderWaits), ..at_once(promote()) },
    );
}

#[test]
fn defect_no_grace_period_makes_two_primaries() {
    let meta = Rules::with_break("no-grace-period").expect("a known defect");
    breaks("no-grace-period", Bounds { meta, ..at_once(promote()) });
}

#[test]
#[ignore = "slow"]
fn without_stop_granting_first_a_grant_follows_the_expiry_check() {
    breaks(
        "stop-granting-first off",
        Bounds { meta: Rules::ALL.without(Rule::StopGrantingFirst), ..one_leader() },
    );
}

#[test]
#[ignore = "slow"]
fn without_grant_waits_for_version_a_stale_primary_serves_a_lost_slot() {
    breaks(
        "grant-waits-for-version off",
        Bounds { node: Rules::ALL.without(Rule::GrantWaitsForVersion), ..take() },
    );
}

#[test]
#[ignore = "slow"]
fn a_stale_lane_that_is_not_noticed_serves_a_slot_that_was_taken_from_its_node() {
    breaks("the flag of a lane is ignored", Bounds { flag_honoured: false, ..take() });
}

#[test]
#[ignore = "slow"]
fn lane_not_rechecked_after_the_lease_serves_a_lost_slot() {
    breaks("the flag of a lane is looked at once", Bounds { rechecks_flag: false, ..take() });
}

#[test]
fn without_check_under_lane_lock_at_confirming_a_lane_serves_a_lost_slot() {
    breaks(
        "check-under-lane-lock off at confirming",
        Bounds { node: Rules::ALL.without(Rule::CheckUnderLaneLock), ..at_once(take()) },
    );
}

#[test]
fn without_check_under_lane_lock_in_the_lane_a_command_executes_too_late() {
    breaks("check-under-lane-lock off in the lane", Bounds { checked_in_lane: false, ..at_once(take()) });
}
