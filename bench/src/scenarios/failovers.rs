//! Measures how long failovers, slot migrations and hung disks keep clients waiting.
//!
//! The scenarios are tests, which assert correctness and only print their timings
//! (`capstan_testkit::timing`). This module runs them one at a time through cargo, in the checkout that it
//! was built from, and compares each worst time with its target.

use crate::report::Row;
use capstan_proto::timing::{
    FAILURE_TIMEOUT_DEFAULT_MS, FAILURE_TIMEOUT_FLOOR_MS, LEASE_TTL_FLOOR_MS, PROMISE_MS,
};
use std::io;
use std::path::Path;
use std::process::Command;

/// Target for a failover by expiry of the shortest lease: the lease, 20% for clock drift, and one second.
const REPLACED_MS: u64 = LEASE_TTL_FLOOR_MS + LEASE_TTL_FLOOR_MS / 5 + 1000;
/// Target as seen by clients, which add their own timeout of one second.
const CLIENTS_MS: u64 = REPLACED_MS + 1000;
/// Target for replacing a primary that its witnesses still hear, which first gets the failure timeout and
/// then has one more promise.
const FENCED_MS: u64 = FAILURE_TIMEOUT_DEFAULT_MS + PROMISE_MS + REPLACED_MS;
/// Target for the tests without witnesses, whose lease is at most the default failure timeout.
const LONG_LEASE_MS: u64 = FAILURE_TIMEOUT_DEFAULT_MS + 1000;
/// Target for refusing clients without witnesses: a lease of 3 s, as long a wait in the gap, and one second.
const REFUSED_MS: u64 = 2 * FAILURE_TIMEOUT_FLOOR_MS + 1000;
/// The test that needs a debug build, because only that can inject disk hangs.
const NEEDS_DEBUG_BUILD: &str = "no_client_waits_for_a_disk_that_hangs";

/// The test executable, a part of the test's name, and the figures that it prints with their targets in
/// milliseconds.
type Scenario = (&'static str, &'static str, &'static [(&'static str, u64)]);

const SCENARIOS: &[Scenario] = &[
    ("failover", "a_primary_killed_under_load", &[("worker-killed", 1000)]),
    ("failover", "a_worker_that_loses_its_supervisor", &[("supervisor-killed", 1000)]),
    ("failover", "a_primary_killed_with_its_supervisor", &[("both-killed", 3000)]),
    ("failover", "dies_with_the_meta_leader", &[("meta-leader-and-primary-killed", 4000)]),
    ("failover", "dies_without_a_quorum", &[("no-quorum-then-back", 10_000)]),
    ("failover", "a_failover_by_command_under_load", &[("failover-by-command", 1000)]),
    ("failover", "a_rolling_restart_by_sigterm", &[("rolling-restart", 1000)]),
    ("failover", "slots_move_to_and_fro", &[("moved-slots", 1000)]),
    ("failover", "lost_with_its_supervisor_for_good", &[("lost-for-good", CLIENTS_MS)]),
    ("failover", "paused_beyond_its_lease", &[("paused:replaced", REPLACED_MS), ("paused", CLIENTS_MS)]),
    (
        "failover",
        "cut_from_the_meta_group",
        &[("cut-from-meta:replaced", FENCED_MS), ("cut-from-meta", FENCED_MS + 1000)],
    ),
    (
        "failover",
        "cut_from_everything",
        &[("cut-from-everything:replaced", REPLACED_MS), ("cut-from-everything", CLIENTS_MS)],
    ),
    (
        "failover",
        NEEDS_DEBUG_BUILD,
        &[("hung-disk-of-meta-leader:later", 200), ("hung-disk-of-primary:later", 200)],
    ),
    ("cluster", "clients_notice_nothing_while_the_leader", &[("meta-leader-lost", 1000)]),
    ("cluster", "without_a_quorum_clients_are_served", &[("no-quorum:refused", REFUSED_MS)]),
    ("control", "a_node_gets_its_lease", &[("first-lease", 1000)]),
    ("control", "primary_restarted_in_place_serves", &[("restart-in-place", FAILURE_TIMEOUT_FLOOR_MS)]),
    ("control", "proof_of_death_promotes", &[("grant-after-proof", 1000)]),
    ("control", "failover_waits_for_the_lease_without_a_proof", &[("grant-without-proof", LONG_LEASE_MS)]),
    ("control", "a_forced_failover_waits", &[("grant-after-force", LONG_LEASE_MS)]),
    ("control", "the_meta_leaders_disk_hangs", &[("write-while-meta-disk-hangs", 200)]),
    ("control", "goes_on_writing_while_the_meta_group", &[("write-while-meta-elects", 200)]),
    // A follower waits at least 820 ms before it campaigns by itself.
    ("group", "leaders_that_stop_are_replaced", &[("meta-leader-stopped", 700)]),
];

/// Runs every scenario that has a figure whose name contains `only`, so many times.
pub(crate) fn run(
    binary: &Path,
    rounds: usize,
    only: &str,
    say: &mut dyn FnMut(String),
) -> io::Result<Vec<Row>> {
    let mut rows = Vec::new();
    let wanted =
        SCENARIOS.iter().filter(|(_, _, figures)| figures.iter().any(|(name, _)| name.contains(only)));
    for (executable, test, figures) in wanted {
        let outputs = (0..rounds).map(|_| output_of(binary, executable, test));
        let output = outputs.collect::<io::Result<String>>()?;
        for (name, target_ms) in *figures {
            let row = row(name, *target_ms, &output)?;
            say(format!("{name}: {:?} ms", row.capstan));
            rows.push(row);
        }
    }
    if rows.is_empty() {
        return Err(io::Error::other(format!("no figure has {only:?} in its name")));
    }
    Ok(rows)
}

fn output_of(binary: &Path, executable: &str, test: &str) -> io::Result<String> {
    let mut cargo = Command::new("cargo");
    cargo.current_dir(env!("CARGO_MANIFEST_DIR"));
    cargo.args(["test", "-q", "--workspace", "--locked", "--profile", "optimised", "--test", executable]);
    cargo.args(["--", "--include-ignored", "--nocapture", test]);
    match test {
        NEEDS_DEBUG_BUILD => cargo.env_remove("CAPSTAN_BIN"),
        _ => cargo.env("CAPSTAN_BIN", binary),
    };
    let output = cargo.output()?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("the test {test} failed:\n{printed}{errors}")));
    }
    Ok(printed)
}

fn row(name: &str, target_ms: u64, output: &str) -> io::Result<Row> {
    let prefix = format!("worst {name} ");
    let times: Vec<f64> =
        output.lines().filter_map(|line| line.split_once(&prefix)?.1.parse().ok()).collect();
    let worst = times.iter().copied().reduce(f64::max);
    Ok(Row {
        name: name.to_owned(),
        unit: "ms",
        result: worst.ok_or_else(|| io::Error::other(format!("no test printed the figure {name}")))?,
        bound: Some(target_ms as f64),
        capstan: times,
        redis: Vec::new(),
        notes: Vec::new(),
        ..Row::default()
    }
    .captioned(("wait", "Time that clients wait, in ms"), name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_time_counts_and_a_missing_figure_is_an_error() {
        let output = "worst paused 900\n.worst paused 1200\nworst paused:replaced 5\n";
        let paused = row("paused", 1000, output).expect("it was printed");
        assert_eq!((&paused.capstan[..], paused.holds()), (&[900.0, 1200.0][..], false));
        assert!(row("paused:replaced", 1000, output).expect("it was printed").holds());
        assert!(row("cut", 1000, output).is_err());
    }
}
