//! Simulates failover in virtual time. The real meta servers and the nodes' control path, log and replication
//! run on simulated machines, as three shards on six nodes. Faults include kills, restarts, cut and slow
//! links, outages of the meta group, clock drift, requested failovers, and directories that are copied while
//! their process keeps running.
//!
//! A seed determines the whole run. Each seed runs in its own process (this test binary, executed again),
//! because state left by one run would affect the next. A failure prints its seed and how to replay it:
//! `CAPSTAN_SIM_SEED=N cargo test --profile optimised --test sim -- --ignored --exact one_seed --nocapture`.
//!
//! In the failover scenario a step is 1 ms. Faults come for 40 s (`plan.rs`), and then everything heals. Each
//! seed draws a lease of 1, 3 or 5 s and a layout, and a fifth of the seeds have no witnesses. The nodes have
//! no WALs. The outage, lag and plain scenarios share its checks:
//!
//! * Every version of the cluster state keeps I1 to I3, and every batch of every log keeps I6.
//! * Every command keeps I4, and a read sees the last write.
//! * No reply leaves while a newer epoch is being served (rule `reply-under-lease`).
//! * A new primary has the writes that it held as a replica (`ledger.rs`), and lacks no more than is
//!   guaranteed (`losses.rs`). Without consent, only a node that has held a complete copy is promoted.
//! * Within 30 s after the faults, every shard is served, unfenced, and has its witnesses. Its replicas have
//!   the same keys, values and expiries (`healed.rs`).

#![forbid(unsafe_code)]
#![allow(clippy::print_stdout)] // prints counts, and the trace of a failed seed

mod autopilot;
mod checks;
mod clients;
mod contents;
#[path = "../../cli/src/supervisor/deaths.rs"]
#[allow(dead_code)] // the supervisor itself uses the rest
mod deaths;
mod disks;
mod faults;
mod full_sockets;
mod healed;
mod histogram;
mod key_moves;
mod lags;
mod ledger;
mod logs;
mod losses;
mod matrix;
mod node;
mod operator;
mod outages;
mod plain;
mod plan;
mod process;
mod run;
mod seeds;
mod sim_env;
mod stage;
mod standby;
mod undisturbed;
mod world;

use capstan_proto::rules::{Rule, Rules};
use plan::{Fault, Plan, SHARDS};
use seeds::Scenario;

const FAILOVERS: Scenario = Scenario("one_seed");

/// Default number of seeds. `CAPSTAN_SIM_SEEDS` overrides it, as `.ci/soak` does.
const SEEDS: u64 = 4;

/// With at least this many seeds, the event counts must reach their floors.
const ENOUGH_SEEDS: usize = 100;
/// The minimum total count of events with each name prefix.
const FLOORS: [(&str, u64); 8] = [
    ("promotion: planned", 20),
    ("promotion: forced", 5),
    ("promotion: the end was proved", 20),
    ("promotion: the lease was over", 20),
    ("kill: a primary", 20),
    ("kill: a replica", 20),
    ("kill: the meta leader", 20),
    ("cut: ", 20),
];
/// The minimum number of executed commands.
const EXECUTED_FLOOR: u64 = 10_000;
/// An injected bug must be found within this many seeds.
const BUDGET: u64 = 100;

/// The rules that the simulation can switch off.
const SWITCHABLE: [Rule; 30] = [
    Rule::DecisionsNameTheirLeader,
    Rule::PromotionIsJudged,
    Rule::LeaderCountsLonger,
    Rule::NewLeaderWaits,
    Rule::StopGrantingFirst,
    Rule::GrantWaitsForVersion,
    Rule::CheckUnderLaneLock,
    Rule::CheckBeforeReply,
    Rule::EpochOpensWithBatch,
    Rule::DeathNeedsProof,
    Rule::AttemptEndsByCommit,
    Rule::MarkerBeginsCopy,
    Rule::TargetIsWhole,
    Rule::HoldersAreAwaited,
    Rule::PromisesFromAll,
    Rule::AskBeforeProposing,
    Rule::ReportAfterPromise,
    Rule::EvidenceFromWitness,
    Rule::FenceEndsPromises,
    Rule::DroppedReplicaIsOutdated,
    Rule::RecordLagFirst,
    Rule::RepliesWaitForInSync,
    Rule::ReadsWaitForInSync,
    Rule::BookmarkWithData,
    Rule::SendBelowWatermark,
    Rule::MoveEndsFollowing,
    Rule::LossStopsStandby,
    Rule::EveryPrimaryStops,
    Rule::SourceDecides,
    Rule::ResumeFromSameData,
];

fn rules(without: Option<Rule>) -> Rules {
    without.map_or(Rules::ALL, |rule| Rules::ALL.without(rule))
}

/// Runs the seed that is set in the environment.
#[test]
#[ignore = "the entry point of a child process"]
fn one_seed() {
    seeds::run_wanted(|seed, rules, aloud| run::run(seed, &plan::plan(seed), rules, aloud));
}

#[test]
#[ignore = "slow"]
fn every_seed_keeps_one_server_loses_nothing_that_is_held_and_heals() {
    let count = seeds::number("CAPSTAN_SIM_SEEDS").unwrap_or(SEEDS);
    let outcomes = FAILOVERS.sweep(count, None);
    if outcomes.len() < ENOUGH_SEEDS {
        return;
    }
    for (group, floor) in FLOORS {
        let sum = histogram::sum(&outcomes, |name| name.starts_with(group));
        assert!(sum >= floor, "{sum} of '{group}', wanted are {floor}");
    }
    let executed = histogram::sum(&outcomes, |name| name == "executed");
    assert!(executed >= EXECUTED_FLOOR, "{executed} commands executed");
}

#[test]
#[ignore = "slow"]
fn a_seed_replays_to_the_same_trace() {
    for (seed, without) in [(3, None), (41, None), (20, Some(Rule::MarkerBeginsCopy))] {
        let (first, second) = (FAILOVERS.one(seed, without), FAILOVERS.one(seed, without));
        assert_eq!(first, second, "seed {seed} ran differently the second time");
    }
}

/// A rule is switched off: some seed notices by a check that speaks of `signs`, and does so again. The seed
/// that did so last is tried first, to save the search.
fn is_found_and_replays(rule: Rule, likely: u64, signs: &[&str]) {
    FAILOVERS.finds(rule, std::iter::once(likely).chain(1..=BUDGET), signs);
}

#[test]
#[ignore = "slow"]
fn a_new_meta_leader_that_does_not_wait_is_found_and_replays_from_its_seed() {
    // A fence takes longer than a grant lasts, so the bug shows only without witnesses. A copy of a primary
    // must ask a new leader to register while the original still has a long grant.
    let could_show_it = |seed: &u64| {
        let Plan { setup, faults, .. } = plan::plan(*seed);
        let begins_so = matches!(
            faults.first(),
            Some((_, Fault::MoveNode { node: 0..SHARDS, kill_leader_ms: Some(_), .. }))
        );
        begins_so && !setup.has_witnesses && setup.lease_ms >= Some(3_000)
    };
    let seeds = std::iter::once(61).chain((1..).filter(could_show_it).take(BUDGET as usize));
    FAILOVERS.finds(Rule::NewLeaderWaits, seeds, &["I4"]);
}

#[test]
#[ignore = "slow"]
fn a_death_that_nobody_has_proved_is_found_and_replays_from_its_seed() {
    // Either two nodes serve at once, or a running node is recorded as dead forever.
    is_found_and_replays(Rule::DeathNeedsProof, 3, &["I4", "liveness"]);
}

#[test]
#[ignore = "slow"]
fn a_reply_that_leaves_after_its_lease_is_found_and_replays_from_its_seed() {
    is_found_and_replays(Rule::CheckBeforeReply, 1, &["reply-under-lease"]);
}

#[test]
#[ignore = "slow"]
fn a_copy_whose_marker_comes_too_late_is_found_and_replays_from_its_seed() {
    is_found_and_replays(Rule::MarkerBeginsCopy, 13, &["lost", "I6"]);
}

/// Unless it is `biased`, tokio's `select!` uses randomness that the seed does not control.
#[test]
fn every_choice_on_the_control_path_is_biased() {
    let top = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("tests/sim lies in the workspace");
    let dirs = [
        "proto/src",
        "proto/base/src",
        "proto/io/src",
        "meta/src",
        "node/src/control",
        "node/engine/src/view",
        "node/engine/src/engine",
        "node/engine/src/replication",
        "node/engine/src/log",
        "node/engine/src/migration",
    ];
    let mut open: Vec<_> = dirs.map(|dir| top.join(dir)).to_vec();
    let (mut looked_at, mut drawn) = (0, Vec::new());
    while let Some(path) = open.pop() {
        if path.is_dir() {
            open.extend(
                std::fs::read_dir(&path).expect("readable").map(|entry| entry.expect("readable").path()),
            );
            continue;
        }
        let text = std::fs::read_to_string(&path).expect("text");
        for after in text.split("select! {").skip(1) {
            looked_at += 1;
            if !after.trim_start().starts_with("biased;") {
                drawn.push(path.display().to_string());
            }
        }
    }
    assert!(looked_at > 0, "the sources have moved");
    assert_eq!(drawn, Vec::<String>::new());
}
