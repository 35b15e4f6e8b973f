//! Function libraries in the cluster state: their rows, their feature level, snapshots, past versions and
//! restores.

use super::builders::Fixture;
use super::restores::loses_its_group;
use crate::state::{Operation, State};
use capstan_proto::level::Level;
use capstan_proto::library::{CLUSTER_BYTES_MAX, Library, LibraryChange, Policy};
use capstan_proto::topology::Row;
use std::sync::Arc;

fn library(name: &str, bytes: usize) -> Arc<Library> {
    Arc::new(Library { name: name.into(), code: vec![b'-'; bytes], functions: Vec::new() })
}

fn load(library: &Arc<Library>, policy: Policy) -> Operation {
    Operation::Libraries(LibraryChange::Load { libraries: vec![Arc::clone(library)], policy })
}

fn raise(bench: &mut Fixture) {
    bench.done(Operation::Raise { level: Level::SIXTH, evidence: String::new() });
}

/// Applies `operation` in its Raft log form and returns the changed rows.
fn rows(bench: &mut Fixture, operation: Operation) -> Vec<Row> {
    let command = bench.command(None, operation).for_log(Level::SIXTH).expect("its level");
    bench.apply(&command).rows
}

#[test]
fn only_the_libraries_that_change_become_rows_and_none_below_the_sixth_level() {
    let (mut bench, [a, b]) = (Fixture::cluster(), [library("a", 1), library("b", 1)]);
    let early = bench.command(None, load(&a, Policy::Append)).for_log(Level::FIFTH);
    assert_eq!(early.expect_err("too early").code(), "LEVELTOOLOW");
    raise(&mut bench);
    assert_eq!(rows(&mut bench, load(&a, Policy::Append)), [Row::Library(Arc::clone(&a))]);
    assert_eq!(rows(&mut bench, load(&b, Policy::Append)), [Row::Library(Arc::clone(&b))]);
    assert_eq!(rows(&mut bench, load(&b, Policy::Append)), []);
    assert_eq!(rows(&mut bench, load(&b, Policy::Flush)), [Row::LibraryGone("a".into())]);
    assert_eq!(bench.refused(load(&library("b", 2), Policy::Append)).code(), "LIBRARYEXISTS");
    assert_eq!(bench.refused(load(&library("c", CLUSTER_BYTES_MAX), Policy::Append)).code(), "FULL");
}

#[test]
fn large_libraries_survive_a_snapshot_and_a_restore_and_do_not_displace_the_past() {
    let mut bench = Fixture::cluster();
    raise(&mut bench);
    let before = bench.state.topology().clone();
    for more in 0..12 {
        bench.done(load(&library("a", CLUSTER_BYTES_MAX / 2 + more), Policy::Replace));
    }
    let libraries = bench.state.topology().libraries.clone();
    let read = State::decode(&bench.state.encode().expect("plain data")).expect("whole");
    assert_eq!((&read.topology().libraries, libraries.len()), (&libraries, 1));
    assert_eq!(read.topology_at(before.version), Ok(before));
    let restore = loses_its_group(&mut bench);
    raise(&mut bench);
    rows(&mut bench, restore);
    assert_eq!(bench.state.topology().libraries, libraries);
}
