//! Checks that `cargo run` and `cargo test` build each dependency with the same features, so that they share
//! one build, and that a release gets none of the features that only tests need.

use crate::{none, top};
use capstan_tests::admin::run;
use std::collections::BTreeSet;
use std::process::Command;

/// Returns each crate that `cargo tree` lists for `selection`, with its version and features.
fn crates_with_features(selection: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(top()).args(["tree", "--frozen", "--color=never", "--prefix=none", "--format={p} {f}"]);
    let (code, listing, errors) = run(cargo.args(selection));
    assert_eq!(code, 0, "{errors}");
    listing.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn tests_change_no_feature_of_a_dependency() {
    let without_tests = crates_with_features(&["--workspace", "--edges=no-dev"]);
    let with_tests = crates_with_features(&["--workspace"]);
    none(
        "these crates would be compiled twice: add the new dev-dependency to tests/features/Cargo.toml",
        without_tests.difference(&with_tests).cloned(),
    );
}

#[test]
fn release_has_no_test_clock_in_tokio() {
    let release = crates_with_features(&["--package=capstan", "--edges=no-dev"]);
    let tokio = release.iter().find(|line| line.starts_with("tokio ")).expect("the servers use tokio");
    assert!(!tokio.contains("test-util"), "{tokio}");
}
