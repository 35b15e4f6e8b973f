//! Commands of Redis 8.10, Redis 8.12 and Valkey 9.2 through the gateway. `node` is the client port of the gateway's
//! node.

use super::{await_blocked, connect, expect, expect_error, expect_pipelined};
use capstan_tests::wire::encode;

pub(super) fn assert_fieldsets_belong_to_their_client(node: u16) {
    let mut client = connect(node);
    let exchanges = [
        ("HIMPORT PREPARE pair f g", "+OK"),
        ("HIMPORT SET a pair 1 2", "+OK"),
        ("HIMPORT PREPARE pair g f", "+OK"),
        ("HIMPORT SET b pair 1 2", "+OK"),
        ("HMGET a f g", "*2 1 2"),
        ("HMGET b f g", "*2 2 1"),
        ("MULTI", "+OK"),
        ("HIMPORT SET a pair 3 4", "+QUEUED"),
        ("HGET a f", "+QUEUED"),
        ("EXEC", "*2 +OK 4"),
    ];
    expect_pipelined(&mut client, &exchanges);
    expect_error(&mut client, "HIMPORT SET a pair 1", &["value count"]);
    expect_error(&mut connect(node), "HIMPORT SET a pair 1 2", &["no such fieldset"]);
    expect(&mut client, &[("RESET", "+RESET"), ("DEL a b", ":2")]);
    expect_error(&mut client, "HIMPORT SET a pair 1 2", &["no such fieldset"]);
}

pub(super) fn assert_conditions_guard_a_transaction(node: u16) {
    let mut client = connect(node);
    for (exec, reply) in [("EXEC NX a", "*1 :1"), ("EXEC NX a", "*-1"), ("EXEC IFEQ a 1 NX {a}lock", "*1 :2")]
    {
        expect(&mut client, &[("MULTI", "+OK"), ("INCR a", "+QUEUED"), (exec, reply)]);
    }
    for (exec, error) in [("EXEC NX b", "CROSSSLOT"), ("EXEC IFEQ a", "EXECABORT")] {
        expect(&mut client, &[("MULTI", "+OK"), ("INCR a", "+QUEUED")]);
        expect_error(&mut client, exec, &[error]);
    }
    expect(&mut client, &[("WATCH a", "+OK"), ("MULTI", "+OK"), ("INCR a", "+QUEUED"), ("EXEC NX a", "*-1")]);
    // Only the condition says which shard runs this transaction.
    expect(&mut client, &[("MULTI", "+OK"), ("PING", "+QUEUED"), ("EXEC IFEQ a 2", "*1 +PONG")]);
    expect(&mut client, &[("GETDEL a", "2")]);
}

/// `primary` is the client port of the primary that has the key `b`.
pub(super) fn assert_blocked_moves_are_served(node: u16, primary: u16) {
    let (mut blocked, mut client) = (connect(node), connect(node));
    for (line, write, reply) in [
        ("BLMOVEM b {b}list LEFT LEFT 0 EXACTLY 2 OBO", "RPUSH b x y", "*2 y x"),
        ("BZMOVE b {b}scores MAX 0 COUNT 2", "ZADD b 1 x 2 y", "*2 *2 y 2 *2 x 1"),
    ] {
        blocked.0.send(&encode(&Vec::from_iter(line.split(' ')))).expect("connected");
        await_blocked(primary, 1);
        expect(&mut client, &[(write, ":2")]);
        assert_eq!(blocked.hear(), reply);
    }
    expect_error(&mut client, "ZMOVE {b}scores a MIN", &["CROSSSLOT"]);
    expect(&mut client, &[("DEL b {b}list {b}scores", ":2")]);
}
