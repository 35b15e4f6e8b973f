//! Tests of hash field expiry, with a clock that the test controls. The expected replies are those of Redis
//! 8.8.

use crate::commands::test_harness::{TestNode, check};
use capstan_node_store::{Access, Entry, rebuild};
use capstan_proto::level::Level;

/// Returns a node on which field `a` of key `h`, and the only field of key `o`, have just expired.
fn with_expired() -> TestNode {
    let mut node = TestNode::new();
    check(
        &mut node,
        &["HSET h b 2 => 1", "HSETEX h PX 5 FIELDS 1 a 1 => 1", "HSETEX o PX 5 FIELDS 1 a 1 => 1"],
    );
    node.now.0 += 5;
    node
}

#[test]
fn deadlines_are_set_compared_kept_and_cleared() {
    let lines = [
        "HSET h a 1 b 2 c 3 => 3",
        "HEXPIRE h 10 FIELDS 2 a x => 1 -2",
        "HEXPIRE h 20 NX FIELDS 2 a b => 0 1",
        "HEXPIRE h 15 FIELDS 3 a b c GT => 1 0 0",
        "HPEXPIRE h 15001 LT FIELDS 3 a b c => 0 1 1",
        "HTTL h FIELDS 3 a b x => 15 16 -2",
        "HPERSIST h FIELDS 3 c c x => 1 -1 -2",
        "HEXPIRE h 0 XX FIELDS 1 c => 0",
        "HINCRBY h a 99 => 100",
        "HINCRBYFLOAT h a 0.5 => 100.5",
        "HSETEX h KEEPTTL FIELDS 1 a 7 => 1",
        "HSET h b 4 => 0",
        "COPY h {h}copy => 1",
        "RENAME {h}copy {h}moved => +OK",
        "HPEXPIRETIME {h}moved FIELDS 2 a b => 1700000015000 -1",
        "OBJECT ENCODING h => listpackex",
        "HSETEX h FNX FIELDS 2 n 1 a 1 => 0",
        "HSETEX h FXX EXAT 1800000000 FIELDS 1 b 5 => 1",
        "HEXPIRETIME h FIELDS 2 b n => 1800000000 -2",
        "HGETEX h PERSIST FIELDS 2 b x => 5 nil",
        "HGETEX h PX 70 FIELDS 1 a => 7",
        "HPTTL h FIELDS 2 a b => 70 -1",
        "HGETEX h EX 0 FIELDS 2 a a => 7 nil",
        "HPEXPIREAT h 1 FIELDS 2 b b => 2 -2",
        "HGETDEL h FIELDS 2 c c => 3 nil",
        "HSETEX h PXAT 1 FIELDS 1 a 1 => 1",
        "EXISTS h => 0",
    ];
    let (mut node, copy) = (TestNode::new(), TestNode::new());
    for line in lines {
        check(&mut node, &[line]);
        copy.replay(&node.take_effects());
        assert_eq!(node.content(), copy.content(), "{line}");
    }
}

#[test]
fn wrong_arguments_get_the_errors_of_redis() {
    let lines = [
        "SET s 1 => +OK",
        "HEXPIRE s x FIELDS 1 a => -WRONGTYPE Operation against a key holding the wrong kind of value",
        "HEXPIRE h -1 FIELDS 1 a => -ERR invalid expire time, must be >= 0",
        "HEXPIRE h 9 FIELDS 0 a => -ERR Parameter `numFields` should be greater than 0",
        "HEXPIRE h 9 FIELDS 9223372036854775807 a => -ERR wrong number of arguments",
        "HEXPIRE h 9 FIELDS 1 a b => -ERR unknown argument: b",
        "HEXPIRE h 9 NX XX FIELDS 1 a => -ERR Multiple condition flags specified",
        "HEXPIRE h 9 NX NX NX => -ERR missing FIELDS argument",
        "HTTL h FIELDS 2 a => -ERR The `numfields` parameter must match the number of arguments",
        "HGETEX h FIELDS 1 a EX => -ERR missing expire time",
        "HGETEX h EX 1 PERSIST FIELDS 1 a => -ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified",
        "HSETEX h FNX FXX FIELDS 1 a 1 => -ERR Only one of FXX or FNX arguments can be specified",
        "HPEXPIREAT h 70368744177663 FIELDS 1 a => -2",
    ];
    let mut node = TestNode::new();
    check(&mut node, &lines);
    assert!(
        node.run_line("HPEXPIREAT h 70368744177664 FIELDS 1 a").starts_with("-ERR invalid expire time in")
    );
}

const READS: [&str; 13] = [
    "HGET h a => nil",
    "HMGET h a b => nil 2",
    "HEXISTS h a => 0",
    "HSTRLEN h a => 0",
    "HTTL h FIELDS 2 a b => -2 -1",
    "HGETALL h => b 2",
    "HKEYS h => b",
    "HVALS h => 2",
    "HSCAN h 0 => 0 b 2",
    "HRANDFIELD h -3 => b b b",
    "HRANDFIELD o => nil",
    "HRANDFIELD o -3 =>",
    "HGET o a => nil",
];

#[test]
fn no_command_sees_an_expired_field_and_a_copy_follows_its_removal() {
    let writes = [
        "HSET h a 1 => 1",
        "HSETNX o a 1 => 1",
        "HDEL h a => 0",
        "HINCRBY o a 5 => 5",
        "HINCRBYFLOAT h a 5 => 5",
        "HEXPIRE h 9 FIELDS 1 a => -2",
        "HPERSIST h FIELDS 1 a => -2",
        "HGETDEL o FIELDS 1 a => nil",
        "HSETEX h FXX FIELDS 1 a 1 => 0",
        "HSETEX h NX FIELDS 1 n 1 => 0",
        "HSETEX h XX FIELDS 1 n 1 => 1",
        "HSETEX o NX FIELDS 1 n 1 => 1",
        "HSETEX o XX FIELDS 1 n 1 => 0",
    ];
    for line in READS.into_iter().chain(writes) {
        let (mut node, copy) = (with_expired(), TestNode::new());
        check(&mut node, &[line]);
        copy.replay(&node.take_effects());
        assert_eq!(node.content(), copy.content(), "{line}");
    }
    let mut node = with_expired();
    check(&mut node, &["HLEN h => 2", "HGET h a => nil", "HLEN h => 1", "HGET o a => nil", "EXISTS o => 0"]);
    assert_eq!(node.core.lanes().stats().expired_fields, 2);
}

#[test]
fn random_fields_of_a_packed_hash_leave_out_the_expired_ones() {
    let mut node = with_expired();
    check(&mut node, &["HSET h c 3 => 1", "HRANDFIELD h 5 => b c"]);
    assert!(node.run_line("HRANDFIELD h 5").starts_with("*2"));
    for _ in 0..30 {
        assert!(node.run_line("HRANDFIELD h 1").contains(['b', 'c']));
    }
}

#[test]
fn a_replica_and_a_paused_primary_hide_expired_fields_and_keep_them() {
    for is_paused in [false, true] {
        let mut node = with_expired();
        let before = node.content();
        node.keeps_expired = is_paused;
        if !is_paused {
            node.core.lanes().set_access(|_| Access::Replica);
        }
        check(&mut node, &READS);
        assert_eq!(node.content(), before);
    }
}

#[test]
fn a_hash_of_several_pieces_keeps_its_deadlines_through_copy_dump_and_restore() {
    let (mut node, copy) = (TestNode::new(), TestNode::new());
    for i in 0..600 {
        let expiry = if i % 3 == 0 { String::new() } else { format!("EX {i}") };
        node.run_line(&format!("HSETEX h {expiry} FIELDS 1 f{i} {}", "v".repeat(1000)));
    }
    node.run_line("COPY h {h}copy");
    let reply = node.run(&[b"DUMP", b"h"]);
    let payload = &reply[reply.iter().position(|byte| *byte == b'\n').unwrap() + 1..reply.len() - 2];
    assert_eq!(node.run(&[b"RESTORE", b"{h}restored", b"0", payload]), b"+OK\r\n");
    copy.replay(&node.take_effects());
    let content = copy.content();
    assert!(content == node.content() && content.len() == 3);
    assert!(content.values().all(|it| *it == content[&(0, b"h".to_vec())]));

    let level = |entry: &Entry| {
        let mut most = Level::FIRST;
        rebuild::all(entry, |change| most = most.max(change.level()));
        (most, rebuild::level(entry))
    };
    let slot = capstan_proto::slot::Slot::of_key(b"h");
    let lane = node.core.lanes().lock(node.core.lanes().of(slot));
    assert!(lane.slot(slot).entries().all(|entry| level(&entry.expanded()) == (Level::SIXTH, Level::SIXTH)));
}
