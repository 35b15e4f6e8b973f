//! Checks the error replies against those observed from Redis 8.8 and Valkey 9.1.

use super::super::change::tests::on;
use super::{redis, valkey};
use crate::commands::test_harness::TestNode;
use capstan_node_engine::view::samples::{moving, node, seen_by, unassign};

const ARITY: &str = "wrong number of arguments for 'cluster|migration' command";

/// Returns the error with which node `byte` refuses `line`, while slot 200 is migrating and slot 300 has no
/// owner. `#2` in `line` stands for the id of node 2.
fn refused(byte: u8, line: &str) -> String {
    let mut topology = moving(1);
    unassign(&mut topology, 300);
    let line = (1..5).fold(line.to_owned(), |line, n| line.replace(&format!("#{n}"), &node(n).to_string()));
    let error = on(&TestNode::new().core, &seen_by(byte, topology), &line, |asked| {
        match asked.args.is(1, "MIGRATION") {
            true => redis::import(asked.view, asked.args).err(),
            false => valkey::exports(asked.view, asked.args).err(),
        }
    });
    error.expect(&line).to_string()
}

#[test]
fn import_errors_match_redis() {
    for (byte, slots, text) in [
        (2, "1 2 3", ARITY),
        (2, "1 16384", "Invalid or out of range slot"),
        (2, "5 1", "start slot number 5 is greater than end slot number 1"),
        (2, "1 5 3 7", "Slot 3 specified multiple times"),
        (2, "1 5", "this node is already the owner of the slot range"),
        (2, "99 100", "slots belong to different source nodes"),
        (2, "299 301", "slot has no owner: 300"),
        (2, "199 201", "overlapping import exists for slot range: 199-201"),
        (4, "1 5", "slot migration not allowed on replica."),
        (5, "1 5", "slot has no owner: 1"),
    ] {
        assert_eq!(refused(byte, &format!("MIGRATION IMPORT {slots}")), format!("ERR {text}"));
    }
}

#[test]
fn export_errors_match_valkey() {
    for (byte, rest, text) in [
        (2, "1 2", "syntax error"),
        (2, "1 2 NODE", "syntax error"),
        (2, "1 2 NODE #1 x", "syntax error"),
        (2, "1", "Invalid or out of range slot"),
        (2, "NODE #1", "No slot ranges specified"),
        (2, "5 1 NODE #1", "Start slot number 5 is greater than end slot number 1."),
        (2, "1 5 3 7 NODE #1", "Slot range 3-7 overlaps with previous range 1-5."),
        (2, "100 101 NODE #1", "Slots are not served by this node."),
        (2, "99 100 NODE #1", "Requested slots span multiple shards"),
        (2, "1 2 NODE x", "Invalid node name: x"),
        (2, "1 2 NODE #2", "Target node can not be this node."),
        (2, "1 2 NODE #1 SLOTSRANGE 2 3 NODE #1", "Slot ranges in migrations overlap"),
        (1, "199 201 NODE #2", "I am already migrating slot 200."),
        (4, "100 101 NODE #2", "Slot migration can only be used on primary nodes."),
        // Valkey accepts this command.
        (2, "1 2 NODE #4", "Target node is not a primary."),
    ] {
        for word in ["SLOTSRANGE", "SLOTSRANGE\0"] {
            assert_eq!(refused(byte, &format!("MIGRATESLOTS {word} {rest}")), format!("ERR {text}"));
        }
    }
}

#[test]
fn status_and_cancel_find_nothing_when_no_migration_exists() {
    let mut node = TestNode::new();
    for (words, told) in [
        ("migration status all", "*0"),
        ("migration status id x", "*0"),
        ("migration cancel all", ":0"),
        ("migration cancel x", "-ERR unknown argument"),
        ("migration x all", "-ERR unknown argument"),
        ("migration status id", "-ERR wrong number of arguments"),
        ("getslotmigrations", "*0"),
        ("cancelslotmigrations", "-ERR No migrations ongoing"),
    ] {
        assert!(node.run_line(&format!("cluster {words}")).starts_with(told), "{words}");
    }
}
