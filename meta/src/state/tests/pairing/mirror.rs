//! Function libraries, search indexes and ACL users on a standby.

use super::switchover::{caught_up, demoting};
use super::{abort, end, last_kind, present, refuses, source, standby, take};
use crate::state::{Operation, PairingStep};
use capstan_proto::event::Kind;
use capstan_proto::level::Level;
use capstan_proto::library::{CLUSTER_BYTES_MAX, Function, Library, LibraryChange};
use capstan_proto::search_index::{IndexChange, IndexRow, ROW_BYTES_MAX};
use capstan_proto::topology::Row;
use capstan_proto::users::{self, RuleText, Stage, StoredUser, UserChange, UserRow, Users};
use std::sync::Arc;

fn library(name: &str, function: &str, bytes: usize) -> Row {
    let functions = vec![Function { name: function.into(), description: None, flags: Vec::new() }];
    Row::Library(Arc::new(Library { name: name.into(), code: vec![b'-'; bytes], functions }))
}

fn index(name: &str, alias: &str) -> Row {
    Row::SearchIndex(Arc::new(IndexRow {
        name: name.into(),
        aliases: [alias.to_owned()].into(),
        ..IndexRow::default()
    }))
}

fn user(name: &str, rules: &str, serial: u64) -> Row {
    let rules = RuleText(rules.as_bytes().into());
    Row::User(UserRow::User(name.into(), Some(StoredUser { rules, serial })))
}

/// Returns the step that mirrors `rows` on a standby that has never begun a switchover.
fn mirror<const N: usize>(rows: [Row; N]) -> PairingStep {
    PairingStep::Mirror { rows: rows.into(), switchover_progress: present(&standby()).switchover_progress() }
}

#[test]
fn only_an_active_cluster_takes_direct_changes_of_definitions() {
    let edits = vec![Users::default().edit("a", Some(RuleText(b"on"[..].into())))];
    let changes = [
        Operation::Libraries(LibraryChange::Delete { name: "a".into() }),
        Operation::SearchIndex(IndexChange::Create(Arc::new(IndexRow {
            name: "a".into(),
            ..IndexRow::default()
        }))),
        Operation::Users(UserChange { edits, is_first: true, password: None }),
    ];
    let (mut active, mut fenced) = (source(), source());
    take(&mut fenced, PairingStep::Fence { generation: 2 });
    for mut bench in [standby(), demoting(), fenced] {
        for change in &changes {
            let text = bench.refused(change.clone()).redis_text().expect("a text for clients");
            assert!(text.starts_with("READONLY "), "{text}");
        }
    }
    for change in changes {
        active.done(change);
    }
    refuses(&mut active, mirror([user("b", "on", 1)]), "only a standby");
}

#[test]
fn standby_writes_and_deletes_mirrored_definitions() {
    let mut bench = standby();
    take(&mut bench, mirror([library("a", "f", 1), index("i", "x"), user("u", "on", 77)]));
    let topology = bench.state.topology();
    assert!(topology.libraries.function(b"f").is_some() && topology.search_indexes.get("i").is_some());
    assert_eq!(topology.users.get("u").map(|user| user.serial), Some(77));
    assert_eq!((topology.users.stage(), last_kind(&bench)), (Stage::InUse, Kind::DefinitionsMirrored));
    let no_user = Row::User(UserRow::User("u".into(), None));
    take(&mut bench, mirror([Row::LibraryGone("a".into()), Row::SearchIndexGone("i".into()), no_user]));
    let topology = bench.state.topology();
    assert!(
        topology.libraries.is_empty() && topology.search_indexes.is_empty() && topology.users.bytes() == 0
    );
}

#[test]
fn stage_of_a_standby_is_announced_by_itself_and_never_goes_back() {
    let mut bench = standby();
    bench.done(Operation::Users(UserChange::default()));
    let steps =
        [(Stage::Unused, Stage::Announced), (Stage::InUse, Stage::InUse), (Stage::Announced, Stage::InUse)];
    for (mirrored, expected) in steps {
        take(&mut bench, mirror([Row::User(UserRow::Stage(mirrored))]));
        assert_eq!(bench.state.topology().users.stage(), expected);
    }
}

#[test]
fn function_and_alias_move_to_their_new_owners() {
    let mut bench = standby();
    take(&mut bench, mirror([library("a", "f", 1), index("i", "x")]));
    take(&mut bench, mirror([library("b", "f", 1), library("a", "g", 1), index("j", "x")]));
    let topology = bench.state.topology();
    assert_eq!(topology.libraries.function(b"f").map(|(library, _)| library.name.as_str()), Some("b"));
    assert_eq!(topology.search_indexes.aliased("x").map(|index| index.name.as_str()), Some("j"));
}

#[test]
fn mirrored_rows_keep_the_rules_and_limits_of_direct_changes() {
    let mut bench = standby();
    take(&mut bench, mirror([library("a", "f", 1), index("i", "x")]));
    let large =
        IndexRow { name: "j".into(), parts: vec![vec![vec![0; ROW_BYTES_MAX]]], ..IndexRow::default() };
    for (row, words) in [
        (Row::Level(Level::FIRST), "only function libraries"),
        (Row::Pairing(None), "only function libraries"),
        (library("b", "f", 1), "Function f already exists"),
        (library("b", "g", CLUSTER_BYTES_MAX), "the limit is"),
        (index("j", "i"), "name or alias i"),
        (Row::SearchIndex(Arc::new(large)), "would exceed"),
        (user("u", &"x".repeat(users::BYTES_MAX), 1), "the limit is"),
        (user("u", "on", 0), "no serial"),
        (Row::User(UserRow::User(users::DEFAULT_USER.into(), None)), "cannot be removed"),
    ] {
        refuses(&mut bench, mirror([row]), words);
    }
    refuses(&mut bench, mirror([user("u", "on", 1), user("u", "off", 1)]), "each once");
}

#[test]
fn definitions_that_were_fetched_before_a_switchover_advanced_are_refused() {
    let mut bench = standby();
    for step in [PairingStep::BeginSwitchover, caught_up(1, 1, vec![end(7, 20, Vec::new())]), abort(1)] {
        let switchover_progress = present(&bench).switchover_progress();
        let mirror = |rules| PairingStep::Mirror { rows: vec![user("u", rules, 1)], switchover_progress };
        take(&mut bench, mirror("on"));
        take(&mut bench, step);
        refuses(&mut bench, mirror("off"), "a switchover has advanced");
    }
}
