//! Skips a test that needs something this machine lacks, in a way that can be seen and counted.
//!
//! Rust's test harness cannot skip at run time, and hides the output of passing tests. These functions write
//! `SKIPPED: TEST: REASON`, bypassing the output capture. If `CI` is set, they fail the test instead.

use crate::process::on_path;
use std::io::Write;
use std::path::PathBuf;

/// Reports that the current test is skipped. The caller then returns.
///
/// # Panics
/// If the variable `CI` is set, because CI must have everything that the tests need.
#[track_caller]
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    let in_ci = std::env::var_os("CI").is_some_and(|value| !value.is_empty() && value != "false");
    assert!(!in_ci, "{test} would be skipped, which is a failure while CI is set: {reason}");
    // One write, on a line of its own, because the harness may be in the middle of a line.
    let line = format!("\nSKIPPED: {test}: {reason}\n");
    let _ = std::io::stderr().write_all(line.as_bytes());
}

/// Returns whether all `programs` are on the PATH. If one is missing, calls [`skip`].
#[must_use]
#[track_caller]
pub fn require(programs: &[&str]) -> bool {
    let missing: Vec<&str> = programs.iter().copied().filter(|program| !is_installed(program)).collect();
    if !missing.is_empty() {
        skip(&format!("needs {} on the PATH (see .ci/setup)", missing.join(" and ")));
    }
    missing.is_empty()
}

/// Returns the path of a program on the PATH. If it is missing, calls [`skip`].
#[must_use]
#[track_caller]
pub fn program(name: &str) -> Option<PathBuf> {
    require(&[name]).then(|| on_path(name)).flatten()
}

/// Returns whether a directory of the PATH has a file named `program`.
#[must_use]
pub fn is_installed(program: &str) -> bool {
    on_path(program).is_some()
}
