//! Tests of the expiry of set members, with a clock that the test controls.

use crate::commands::test_harness::{TestNode, check};
use capstan_proto::level::Level;

/// Returns a node on which member `gone` of `{t}s` has just expired, beside `kept` and `filler_count` others.
fn with_expired(filler_count: usize) -> TestNode {
    let mut node = TestNode::new();
    check(
        &mut node,
        &["SADD {t}s kept => 1", "SADDEX {t}s PX 5 MEMBERS 1 gone => 1", "SADD {t}other gone => 1"],
    );
    for number in 0..filler_count {
        node.run_line(&format!("SADDEX {{t}}s PX 5 MEMBERS 1 filler{number}"));
    }
    node.now.0 += 5;
    node
}

#[test]
fn expired_member_is_missing_for_every_command() {
    for line in [
        "SCARD {t}s => 1",
        "SISMEMBER {t}s gone => 0",
        "SMISMEMBER {t}s gone kept => 0 1",
        "SMEMBERS {t}s => kept",
        "SSCAN {t}s 0 COUNT 5000 => 0 kept",
        "SRANDMEMBER {t}s => kept",
        "SRANDMEMBER {t}s -3 => kept kept kept",
        "SRANDMEMBER {t}s 5 => kept",
        "SPOP {t}s => kept",
        "SPOP {t}s 5 => kept",
        "SINTER {t}s {t}other =>",
        "SINTERCARD 2 {t}s {t}other => 0",
        "SDIFF {t}other {t}s => gone",
        "SUNIONSTORE {t}new {t}s => 1",
        "ZUNION 1 {t}s => kept",
        "SORT {t}s ALPHA => kept",
        "SMOVE {t}s {t}new gone => 0",
        "SREM {t}s gone => 0",
        "SADD {t}s gone => 1",
        "SADDEX {t}s MXX MEMBERS 1 gone => 0",
        "SEXPIRE {t}s 9 MEMBERS 2 gone kept => -2 1",
        "STTL {t}s MEMBERS 2 gone kept => -2 -1",
        "SPERSIST {t}s MEMBERS 2 gone kept => -2 -1",
    ] {
        for filler_count in [0, 300] {
            check(&mut with_expired(filler_count), &[line]);
        }
    }
}

#[test]
fn deadline_is_kept_by_sadd_and_copies_moved_by_smove_and_dropped_by_stores() {
    check(
        &mut TestNode::new(),
        &[
            "SADD {t}s 1 2 3 => 3",
            "SEXPIRE {t}s 100 MEMBERS 3 1 2 9 => 1 1 -2",
            "OBJECT ENCODING {t}s => listpackex",
            "SPEXPIRE {t}s 5 GT MEMBERS 2 1 3 => 0 0",
            "SADD {t}s 1 => 0",
            "COPY {t}s {t}copy => 1",
            "STTL {t}copy MEMBERS 3 1 2 3 => 100 100 -1",
            "SUNIONSTORE {t}union {t}s => 3",
            "SMOVE {t}s {t}union 1 => 1",
            "SPTTL {t}union MEMBERS 2 1 2 => 100000 -1",
            "SMOVE {t}union {t}copy 2 => 1",
            "STTL {t}copy MEMBERS 1 2 => -1",
        ],
    );
}

#[test]
fn saddex_replies_whether_it_has_changed_a_member() {
    check(
        &mut TestNode::new(),
        &[
            "SADDEX s MXX MEMBERS 1 a => 0",
            "SADDEX s PXAT 1 MEMBERS 1 a => 0",
            "EXISTS s => 0",
            "SADDEX s MNX EX 10 MEMBERS 2 a b => 1",
            "SADDEX s MNX MEMBERS 2 a c => 0",
            "SADDEX s KEEPTTL MEMBERS 1 a => 0",
            "SADDEX s MEMBERS 1 b => 1",
            "SADDEX s MEMBERS 1 b => 0",
            "STTL s MEMBERS 3 a b c => 10 -1 -2",
            "SADDEX s PXAT 1 MEMBERS 3 a b c => 1",
            "EXISTS s => 0",
            "SADDEX s MNX MXX MEMBERS 1 a => -ERR Only one of MXX or MNX arguments can be specified",
            "SADDEX s NX MEMBERS 1 a => -ERR unknown argument: NX",
            "STTL s FIELDS 1 a => -ERR Mandatory argument MEMBERS is missing or not at the right position",
        ],
    );
}

#[test]
fn deadlines_need_their_feature_level() {
    let mut node = TestNode::at_level(Level::TENTH);
    check(&mut node, &["SADDEX s MEMBERS 2 a b => 1", "SEXPIRE s 0 MEMBERS 1 b => 2"]);
    for command in ["SEXPIRE s 9 MEMBERS 1 a", "SADDEX s EX 9 MEMBERS 1 c"] {
        assert!(node.run_line(command).contains("expiring set members need feature level 11"));
    }
    check(&mut node, &["SMEMBERS s => a"]);
}
