//! Tests for changing and encoding a set of libraries.

use super::{
    CLUSTER_BYTES_MAX, Conflict, Function, Libraries, Library, LibraryChange, Policy, Scope, decode, encode,
};
use crate::rpc::v1;
use crate::topology::{Row, Topology};
use std::sync::Arc;

fn library(name: &str, functions: &[&str]) -> Arc<Library> {
    let function = |name: &&str| Function {
        name: (*name).to_owned(),
        description: Some(b"\xff".to_vec()),
        flags: vec!["no-writes".to_owned()],
    };
    let code = functions.concat().into_bytes();
    Arc::new(Library { name: name.to_owned(), code, functions: functions.iter().map(function).collect() })
}

fn load(libraries: &[Arc<Library>], policy: Policy) -> LibraryChange {
    LibraryChange::Load { libraries: libraries.to_vec(), policy }
}

fn two() -> Libraries {
    [library("a", &["f", "Get"]), library("b", &["h"])].into_iter().collect()
}

fn owner<'a>(libraries: &'a Libraries, function: &str) -> Option<&'a str> {
    libraries.function(function.as_bytes()).map(|(library, _)| library.name.as_str())
}

#[test]
fn a_function_is_found_in_any_case_and_at_any_length() {
    let (mut all, long) = (two(), "N".repeat(200));
    all.put(library("c", &[&long]));
    assert_eq!(
        ["gET", &long.to_lowercase(), "x"].map(|name| owner(&all, name)),
        [Some("a"), Some("c"), None]
    );
}

#[test]
fn only_a_cluster_accepts_a_change_that_has_been_made_already() {
    let again = load(&[library("b", &["h"])], Policy::Append);
    let gone = LibraryChange::Delete { name: "c".into() };
    assert_eq!(two().after(&again, Scope::Standalone), Err(Conflict::LibraryExists("b".into())));
    assert_eq!(two().after(&gone, Scope::Standalone), Err(Conflict::NotFound));
    assert_eq!([again, gone].map(|change| two().after(&change, Scope::Cluster)), [Ok(two()), Ok(two())]);
    let other = load(&[library("b", &["i"])], Policy::Append);
    assert_eq!(two().after(&other, Scope::Cluster), Err(Conflict::LibraryExists("b".into())));
}

#[test]
fn a_function_belongs_to_one_library_and_may_move_within_one_change() {
    let taken = [library("b", &["F"])];
    let refused = two().after(&load(&taken, Policy::Replace), Scope::Cluster);
    assert_eq!(refused, Err(Conflict::FunctionExists("F".into())));
    let swapped = [library("b", &["f"]), library("a", &["h"])];
    let after = two().after(&load(&swapped, Policy::Replace), Scope::Cluster).expect("no conflict");
    let mut row_by_row = two();
    swapped.into_iter().for_each(|library| _ = row_by_row.put(library));
    for all in [after, row_by_row] {
        assert_eq!(["f", "h", "get"].map(|name| owner(&all, name)), [Some("b"), Some("a"), None]);
    }
    let flushed = two().after(&load(&taken, Policy::Flush), Scope::Cluster).expect("no conflict");
    assert_eq!((flushed.len(), flushed.function_count(), flushed.bytes()), (1, 1, taken[0].bytes()));
}

#[test]
fn the_limit_of_a_cluster_counts_all_libraries() {
    let half = |name: &str| {
        Arc::new(Library {
            name: name.into(),
            code: vec![b'-'; CLUSTER_BYTES_MAX / 2],
            functions: Vec::new(),
        })
    };
    let one: Libraries = [half("a")].into_iter().collect();
    let second = load(&[half("b")], Policy::Append);
    assert!(matches!(one.after(&second, Scope::Cluster), Err(Conflict::TooLarge { .. })));
    assert!(one.after(&second, Scope::Standalone).is_ok());
}

#[test]
fn libraries_survive_their_encodings_and_damage_is_noticed() {
    let bytes = encode(&two());
    assert_eq!(decode(&bytes), Ok(two()));
    assert!((0..bytes.len()).all(|cut| decode(&bytes[..cut]).is_err()));
    for change in [load(&[library("a", &["f"])], Policy::Flush), LibraryChange::Delete { name: "a".into() }] {
        assert_eq!(LibraryChange::try_from(v1::LibraryChange::from(&change)), Ok(change));
    }
    assert!(Arc::<Library>::try_from(v1::Library::from(&library("a\nb", &[]))).is_err());
    let (mut topology, mut copy) = (Topology::default(), Topology::default());
    topology.libraries = two();
    for row in topology.rows().iter().chain([&Row::LibraryGone("c".into())]) {
        copy.set(Row::try_from(v1::Row::from(row)).expect("a valid row"));
    }
    assert_eq!(copy, topology);
}
