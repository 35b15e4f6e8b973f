//! The explorations: all rules on, and each rule off in each part of the product that implements it.

use super::committed::Node::{A, B};
use super::step::Witnesses;
use super::world::{Bounds, Budget, Fault, Replacement};
use crate::explore;
use capstan_proto::rules::{Rule, Rules};

const FAULTS: &[Fault] =
    &[Fault::Exit, Fault::Restart, Fault::Copied, Fault::Cloned, Fault::CopyPoweredOff, Fault::Lost];

/// One fence, and the time for one promise to expire.
fn one_fence() -> Bounds {
    Bounds { budget: Budget { ticks: 1, fences: 1, ..Budget::default() }, ..Bounds::default() }
}

/// The primary changes its witnesses while it is being replaced.
fn changes() -> Bounds {
    Bounds {
        listed: Some(&[A]),
        lists: &[None, Some(&[A]), Some(&[B]), Some(&[A, B])],
        budget: Budget { grants: 1, proposals: 2, delays: 1, ..one_fence().budget },
        skips_versions: true,
        ..one_fence()
    }
}

/// A fence is lifted and committed again, under two leaders.
fn lifts() -> Bounds {
    Bounds {
        listed: Some(&[A]),
        witnesses: &[A],
        budget: Budget { ticks: 2, fences: 2, lifts: 1, delays: 1, elections: 1, ..Budget::default() },
        ..Bounds::default()
    }
}

/// A witness fails. A tick is slightly shorter than a promise on the primary's clock and longer on
/// the others, so that the margin for clock rates matters.
fn failures() -> Bounds {
    Bounds {
        faults: FAULTS,
        replacements: &[Replacement::Promotion(B), Replacement::Registration, Replacement::Lost],
        budget: Budget { ticks: 2, faults: 1, ..one_fence().budget },
        tick_ms: 995,
        skips_versions: true,
        ..one_fence()
    }
}

fn holds(name: &str, bounds: Bounds) {
    explore::holds(name, &bounds, Witnesses::new(bounds));
}

fn breaks(name: &str, bounds: Bounds) {
    explore::breaks(name, "I4", Witnesses::new(bounds));
}

fn without(rule: Rule) -> Rules {
    Rules::ALL.without(rule)
}

#[test]
#[ignore = "slow"]
fn one_server_at_a_time_while_the_primary_gets_its_first_witnesses() {
    holds("first witnesses", Bounds { listed: None, ..changes() });
}

#[test]
#[ignore = "slow"]
fn one_server_at_a_time_while_the_primary_changes_its_witnesses() {
    holds("changes of witnesses", changes());
}

#[test]
#[ignore = "slow"]
fn one_server_at_a_time_while_fences_are_lifted_and_the_leader_changes() {
    holds("lifts", Bounds { budget: Budget { grants: 1, ..lifts().budget }, ..lifts() });
}

#[test]
#[ignore = "slow"]
fn one_server_at_a_time_while_a_witness_exits_or_is_copied() {
    holds("failures of a witness", failures());
}

#[test]
fn without_promises_from_all_one_witness_keeps_a_replaced_primary_serving() {
    breaks("promises-from-all off", Bounds { node: without(Rule::PromisesFromAll), ..one_fence() });
}

#[test]
#[ignore = "slow"]
fn without_ask_before_proposing_a_new_witness_stops_nothing() {
    let node = without(Rule::AskBeforeProposing);
    breaks("ask-before-proposing off", Bounds { lists: &[Some(&[B])], node, ..changes() });
}

#[test]
fn without_ask_before_proposing_promises_outlast_an_absent_list() {
    let node = without(Rule::AskBeforeProposing);
    breaks("ask-before-proposing off for an absent list", Bounds { lists: &[None], node, ..changes() });
}

#[test]
fn without_report_after_promise_a_witness_reports_while_its_promise_lasts() {
    let node = without(Rule::ReportAfterPromise);
    breaks("report-after-promise off at the witness", Bounds { node, ..one_fence() });
}

#[test]
#[ignore = "slow"]
fn without_report_after_promise_a_promise_outlasts_its_witness() {
    let planner = without(Rule::ReportAfterPromise);
    breaks("report-after-promise off at the leader", Bounds { planner, ..failures() });
}

#[test]
fn without_evidence_from_witness_a_copied_or_lost_witness_confirms_the_fence() {
    let planner = without(Rule::EvidenceFromWitness);
    for faults in [&[Fault::Copied], &[Fault::Lost]] {
        breaks("evidence-from-witness off for a silent witness", Bounds { faults, planner, ..failures() });
    }
}

#[test]
fn without_evidence_from_witness_an_old_report_confirms_a_new_fence() {
    let planner = without(Rule::EvidenceFromWitness);
    breaks("evidence-from-witness off in the planner", Bounds { planner, ..lifts() });
}

#[test]
#[ignore = "slow"]
fn without_evidence_from_witness_a_late_confirmation_confirms_a_new_fence() {
    let apply = without(Rule::EvidenceFromWitness);
    breaks("evidence-from-witness off in apply", Bounds { apply, ..lifts() });
}

#[test]
fn without_fence_ends_promises_an_expired_grant_replaces_a_serving_primary() {
    let rules = without(Rule::FenceEndsPromises);
    for replacements in [&[Replacement::Promotion(B)], &[Replacement::Registration], &[Replacement::Lost]] {
        breaks(
            "fence-ends-promises off",
            Bounds { replacements, planner: rules, apply: rules, ..one_fence() },
        );
    }
}

#[test]
#[ignore = "slow"]
fn without_fence_ends_promises_a_promotion_commits_after_a_lift() {
    breaks("fence-ends-promises off in apply", Bounds { apply: without(Rule::FenceEndsPromises), ..lifts() });
}
