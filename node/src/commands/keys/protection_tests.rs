//! Tests of BLESS, and of what other commands do to the mark.

use crate::commands::test_harness::{TestNode, check};
use capstan_proto::level::Level;

/// Returns a node with the protected string `{t}kept`, and the unprotected keys `{t}plain` and `{t}set`.
fn with_protected() -> TestNode {
    let mut node = TestNode::new();
    check(
        &mut node,
        &["MSET {t}kept 1 {t}plain 2 => +OK", "SADD {t}set a => 1", "BLESS SET {t}kept NO-EVICT => 1"],
    );
    node
}

#[test]
fn mark_lasts_as_long_as_its_key_and_follows_a_copy_or_a_rename() {
    for (commands, protected) in [
        (&["SET {t}kept longer-than-it-was-before"][..], &["{t}kept"][..]),
        (&["APPEND {t}kept 7", "INCR {t}kept", "EXPIRE {t}kept 9", "PERSIST {t}kept"], &["{t}kept"]),
        (&["SUNIONSTORE {t}kept {t}set", "SET {t}kept 1"], &["{t}kept"]),
        (&["BITOP NOT {t}kept {t}plain", "SORT {t}set ALPHA STORE {t}kept"], &["{t}kept"]),
        (&["RENAME {t}kept {t}plain"], &["{t}plain"]),
        (&["COPY {t}kept {t}new"], &["{t}kept", "{t}new"]),
        (&["RENAME {t}plain {t}kept"], &[]),
        (&["COPY {t}plain {t}kept REPLACE"], &[]),
        (&["DEL {t}kept", "SET {t}kept 1"], &[]),
        (&["BLESS CLEAR {t}kept NO-EVICT"], &[]),
    ] {
        let mut node = with_protected();
        commands.iter().for_each(|command| assert!(!node.run_line(command).starts_with('-'), "{command}"));
        let scanned = node.run_line("BLESS SCAN 0 NO-EVICT");
        let mut keys = Vec::from_iter(scanned.split("\\r\\n").filter(|word| word.starts_with('{')));
        keys.sort_unstable();
        assert_eq!(keys, protected, "{commands:?}");
        assert_eq!(node.core.lanes().protected_keys(), protected.len() as u64, "{commands:?}");
        let replica = TestNode::new();
        replica.replay(&node.take_effects());
        assert_eq!(replica.content(), node.content(), "{commands:?}");
    }
}

#[test]
fn new_value_does_not_inherit_the_mark_of_an_expired_key() {
    for write in ["SET {t}kept 2 => +OK", "MSET {t}kept 2 => +OK", "INCR {t}kept => 1"] {
        let mut node = with_protected();
        check(&mut node, &["PEXPIRE {t}kept 5 => 1"]);
        node.now.0 += 5;
        check(&mut node, &[write, "BLESS GET {t}kept =>"]);
    }
}

#[test]
fn bless_needs_a_key_and_its_flag() {
    check(
        &mut with_protected(),
        &[
            "BLESS SET {t}kept no-evict => 0",
            "BLESS GET {t}kept => NO-EVICT",
            "BLESS GET {t}plain =>",
            "BLESS CLEAR {t}plain NO-EVICT => 0",
            "BLESS GET missing => -ERR no such key",
            "BLESS SET missing NO-EVICT => -ERR no such key",
            "BLESS SET {t}plain FOREVER => -ERR syntax error",
            "BLESS SCAN 0 NO-EVICT MATCH a => -ERR syntax error",
        ],
    );
}

#[test]
fn mark_needs_its_feature_level() {
    let mut node = TestNode::at_level(Level::TENTH);
    check(&mut node, &["SET key 1 => +OK", "BLESS CLEAR key NO-EVICT => 0"]);
    assert!(node.run_line("BLESS SET key NO-EVICT").contains("protected keys need feature level 11"));
}
