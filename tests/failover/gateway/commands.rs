//! Commands through the gateway of an undisturbed cluster. `node` is the client port of the gateway's node.

use super::{
    NO_REPLY, WITHOUT_REPLICAS, connect, expect, expect_error, expect_pipelined, set_everywhere, start,
};
use capstan_tests::ports::local;
use capstan_tests::wait::until;
use capstan_tests::wire::{Value, encode};

/// Larger than the limits of one request and of one response on a link.
const LARGE_VALUE_BYTES: usize = 3 << 20;

pub(super) fn assert_handshake_is_standalone(node: u16) {
    let mut client = connect(node);
    let info = client.ask("INFO");
    for field in ["redis_mode:standalone", "cluster_enabled:0", "role:master", "capstan_gateway:1"] {
        assert!(info.contains(field), "no {field} in {info}");
    }
    let role = client.ask("ROLE");
    assert!(role.starts_with("*3 master "), "{role}");
    expect_error(&mut client, "CLUSTER SLOTS", &["cluster support disabled"]);
    for protocol in [2, 3] {
        let hello = client.ask(&format!("HELLO {protocol}"));
        assert!(hello.contains("mode standalone role master"), "{hello}");
    }
}

pub(super) fn assert_keys_are_split_by_slot(node: u16) {
    for (protocol, null) in [(2, "$-1"), (3, "_")] {
        let mut client = connect(node);
        client.ask(&format!("HELLO {protocol}"));
        expect(&mut client, &[("MSET a 0 b 2 c 3 a 1", "+OK"), ("EXISTS a b missing a", ":3")]);
        let values = client.0.ask(&["MGET", "c", "a", "missing", "b", "a"]).expect("a reply");
        let expected = format!("*5\r\n$1\r\n3\r\n$1\r\n1\r\n{null}\r\n$1\r\n2\r\n$1\r\n1\r\n");
        assert_eq!(String::from_utf8_lossy(&values), expected);
        expect(&mut client, &[("DEL a b missing a", ":2"), ("UNLINK a c", ":1"), ("TOUCH a b c", ":0")]);
    }
}

pub(super) fn assert_refusals_name_a_remedy(node: u16) {
    let (mut client, cross_slot) = (connect(node), ["CROSSSLOT", "hash tag", "/1"]);
    // The slots of `b` and `c` are in one shard, which must not make a difference.
    for line in ["RENAME a b", "RENAME b c", "MSETNX a 1 b 2", "SUNIONSTORE a b", "BLPOP a b 0"] {
        expect_error(&mut client, line, &cross_slot);
    }
    expect(&mut client, &[("MULTI", "+OK"), ("SET a 1", "+QUEUED"), ("SET b 2", "+QUEUED")]);
    expect_error(&mut client, "EXEC", &cross_slot);
    expect(&mut client, &[("EXISTS a b", ":0")]);
    expect(&mut client, &[("MULTI", "+OK"), ("WAIT 1 0", "+QUEUED")]);
    assert!(client.ask("EXEC").contains("after the transaction"));
    expect_error(&mut client, "MONITOR", &["client port"]);
    expect_error(&mut client, "SWAPDB 0 1", &["DUMP"]);
}

pub(super) fn assert_pipelines_keep_their_order(node: u16) {
    let exchanges = [
        ("INCR a", ":1"),
        ("PING", "+PONG"),
        ("INCR b", ":1"),
        ("INCR a", ":2"),
        ("MGET a b", "*2 2 1"),
        ("LPUSH a x", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("MULTI", "+OK"),
        ("INCR b", "+QUEUED"),
        ("ECHO queued", "+QUEUED"),
        ("GET b", "+QUEUED"),
        ("EXEC", "*3 :2 queued 2"),
        ("SELECT 1", "+OK"),
        ("EXISTS a", ":0"),
        ("SELECT 0", "+OK"),
        ("MULTI", "+OK"),
        ("INCR a", "+QUEUED"),
        ("DISCARD", "+OK"),
        ("GET a", "2"),
        ("DEL a b", ":2"),
        ("DBSIZE", ":0"),
    ];
    // The repetitions fill several turns, which end at different commands.
    expect_pipelined(&mut connect(node), &exchanges.repeat(8));
}

pub(super) fn assert_client_reply_silences_forwarded_commands(node: u16) {
    let exchanges = [
        ("CLIENT REPLY OFF", NO_REPLY),
        ("MSET a 1 b 1", NO_REPLY),
        ("INCR a", NO_REPLY),
        ("DBSIZE", NO_REPLY),
        ("CLIENT REPLY ON", "+OK"),
        ("CLIENT REPLY SKIP", NO_REPLY),
        ("INCR b", NO_REPLY),
        ("MGET a b", "*2 2 2"),
        ("DEL a b", ":2"),
    ];
    expect_pipelined(&mut connect(node), &exchanges);
}

pub(super) fn assert_watch_guards_a_transaction(node: u16, other_node: u16) {
    let mut client = connect(node);
    let increment = |reply| [("MULTI", "+OK"), ("INCR a", "+QUEUED"), ("EXEC", reply)];
    expect(&mut client, &[("WATCH a", "+OK"), ("EXISTS a", ":0")]);
    expect(&mut client, &increment("*1 :1"));
    for (before_multi, reply) in [(("GET a", "5"), "*-1"), (("UNWATCH", "+OK"), "*1 :6")] {
        expect(&mut client, &[("WATCH a", "+OK"), ("WATCH {a}other", "+OK")]);
        expect(&mut connect(other_node), &[("SET a 5", "+OK")]);
        expect(&mut client, &[before_multi]);
        expect(&mut client, &increment(reply));
    }
    expect(&mut client, &[("GETDEL a", "6")]);
}

pub(super) fn assert_scripts_are_confined_and_shared(node: u16) {
    let (mut client, script) = (connect(node), "return(redis.call('incr',KEYS[1]))");
    expect_error(&mut client, "EVAL return(redis.call('get','c')) 1 b", &["outside the slot", "/1"]);
    expect_error(&mut client, "EVAL return(redis.call('dbsize')) 0", &["needs all shards"]);
    let sha = client.ask(&format!("EVAL return(redis.sha1hex(ARGV[1])) 0 {script}"));
    expect_error(&mut client, &format!("EVALSHA {sha} 1 b"), &["NOSCRIPT"]);
    expect(&mut client, &[(&format!("EVAL {script} 1 a"), ":1")]);
    // The gateway gives up fetching a script after a short time.
    until("the other shard runs the script", || {
        let reply = client.ask(&format!("EVALSHA {sha} 1 b"));
        assert!(reply == ":1" || reply.starts_with("-NOSCRIPT"), "{reply}");
        reply == ":1"
    });
    expect(&mut client, &[("SCRIPT FLUSH", "+OK"), (&format!("SCRIPT EXISTS {sha}"), "*1 :0")]);
    expect(&mut client, &[(&format!("SCRIPT LOAD {script}"), &sha)]);
    for key in ["a", "b"] {
        expect(&mut client, &[(&format!("EVALSHA {sha} 1 {key}"), ":2"), (&format!("DEL {key}"), ":1")]);
    }
}

pub(super) fn assert_forged_redirect_is_not_followed(node: u16, other_primary: u16) {
    let (mut client, script) = (connect(node), "redis.call('incr', KEYS[1]) return {err = ARGV[1]}");
    let redirects = ["MOVED", "ASK"].map(|code| format!("{code} 15495 {}", local(other_primary)));
    for error in redirects.iter().map(String::as_str).chain(["TRYAGAIN later", "CLUSTERDOWN now"]) {
        let reply = client.0.call(&["EVAL", script, "1", "a", error]).expect("a reply");
        assert!(reply.error().is_some_and(|text| text.starts_with(error)), "{error}: {reply:?}");
        expect(&mut client, &[("GETDEL a", "1")]);
    }
}

pub(super) fn assert_sets_combine_across_slots(node: u16) {
    let mut client = connect(node);
    let exchanges = [
        ("SADD a 1 2 3", ":3"),
        ("SADD b 2 3 4", ":3"),
        ("SINTER a b", "*2 2 3"),
        ("SUNION a b missing", "*4 1 2 3 4"),
        ("SDIFF a b", "*1 1"),
        ("SINTERCARD 2 a b", ":2"),
        ("SUNIONCARD 2 a b APPROX", ":4"),
        ("SDIFFCARD 2 a b", ":1"),
        ("ZADD {a}scores 1 x 5 y", ":2"),
        ("ZADD {b}scores 2 x", ":1"),
        ("ZUNION 2 {a}scores {b}scores WITHSCORES", "*4 x 3 y 5"),
        ("PFADD {a}visitors x y", ":1"),
        ("PFADD {b}visitors y z", ":1"),
        ("PFCOUNT {a}visitors {b}visitors", ":3"),
    ];
    expect(&mut client, &exchanges);
    expect_error(&mut client, "SINTER a {b}scores", &["WRONGTYPE"]);
    expect(&mut client, &[("DEL a b {a}scores {b}scores {a}visitors {b}visitors", ":6")]);
}

#[test]
#[ignore = "slow"]
fn pipeline_carries_values_of_several_mebibytes() {
    let cluster = start(WITHOUT_REPLICAS, &[]);
    let mut client = connect(cluster.ports[0]);
    let [first, second] = ["x", "y"].map(|letter| letter.repeat(LARGE_VALUE_BYTES));
    let commands: [&[&str]; 7] = [
        &["SET", "a", &first],
        &["MSET", "b", &second, "{a}copy", &first],
        &["GET", "a"],
        &["GET", "{a}copy"],
        &["APPEND", "a", "z"],
        &["MGET", "b", "{a}copy"],
        &["PING"],
    ];
    client.0.send(&commands.map(encode).concat()).expect("connected");
    let (ok, bulk) = (Value::Simple("OK".into()), |text: &str| Value::Bulk(text.to_owned().into()));
    let replies = [
        ok.clone(),
        ok,
        bulk(&first),
        bulk(&first),
        Value::Integer(LARGE_VALUE_BYTES as i64 + 1),
        Value::Array(vec![bulk(&second), bulk(&first)]),
        Value::Simple("PONG".into()),
    ];
    for reply in replies {
        assert_eq!(client.0.value().expect("a reply"), reply);
    }
}

#[test]
#[ignore = "slow"]
fn cross_slot_refuse_restores_the_error() {
    let cluster = start(WITHOUT_REPLICAS, &[]);
    set_everywhere(&cluster, "gateway-cross-slot", "refuse");
    let mut client = connect(cluster.ports[0]);
    for line in ["MGET a b", "MSET a 1 b 2", "DEL a b", "SINTER a b"] {
        expect_error(&mut client, line, &["CROSSSLOT"]);
    }
    expect_pipelined(&mut client, &[("INCR a", ":1"), ("INCR b", ":1"), ("INCR a", ":2"), ("DBSIZE", ":2")]);
}
