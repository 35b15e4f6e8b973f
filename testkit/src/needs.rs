//! Finds the programs that a test of the second tier needs, and fails the test if one is missing.
//!
//! Rust's test harness cannot skip at run time, so a test that returned early would count as passed. A test that
//! needs more than Rust and a C compiler is marked as ignored instead, with what it needs as the reason.

use crate::process::on_path;
use std::path::PathBuf;

/// Fails the current test, because this machine lacks `requirement`.
#[track_caller]
pub fn missing(requirement: &str) -> ! {
    panic!("this test needs {requirement}; see \"The second tier\" in docs/internals/testing.md")
}

/// Returns the path of a program on the PATH, or fails the test.
#[must_use]
#[track_caller]
pub fn program(name: &str) -> PathBuf {
    let Some(path) = on_path(name) else { missing(&format!("{name} on the PATH")) };
    path
}

/// Fails the test unless all these programs are on the PATH.
#[track_caller]
pub fn programs(names: &[&str]) {
    for name in names {
        let _ = program(name);
    }
}
