//! What a standby has and serves, and the switchover.

use super::pair::{Pair, Side, Size};
use super::pushes::Pushes;
use super::{assert_contains, reply, run_all};
use crate::cluster::ClusterAdmin;
use crate::data_types::workload::Workload;
use crate::talk::{Routed, Talk, key_in};
use crate::wired::Links;
use capstan_proto::slot::SLOTS;
use capstan_tests::ports::local;
use capstan_tests::wait::until;
use std::io::ErrorKind::{TimedOut, WouldBlock};

const LIBRARY: &str = "#!lua name=shop\nredis.register_function{function_name='read', flags={'no-writes'}, \
                       callback=function(keys) return redis.call('GET', keys[1]) end}";
const PRODUCTS: usize = 30;
/// A string of this size needs several messages of a link.
const LARGE_STRING_BYTES: usize = 1_500_000;
/// A collection with this many elements of 200 bytes is copied in several pieces.
const LARGE_ELEMENTS: usize = 2000;

#[test]
fn standby_serves_reads_and_takes_over_in_a_switchover() {
    let mut pair = Pair::start(Size::without_replicas(1), Size::without_replicas(1), Links::Direct, &[]);
    let (first, second) = (pair.source.ports[0], pair.standby.ports[0]);
    run_all(first, ["RPUSH list copied"]);
    pair.follow();
    assert_eq!(reply(second, "LINDEX list 0"), "copied");
    assert_contains(&reply(second, "RPUSH list refused"), "-READONLY");

    run_all(first, ["RPUSH list followed"]);
    pair.switch_over();
    assert_eq!(reply(second, "RPUSH list reversed"), ":3");
    pair.assert_resumes("switchover");
    assert_contains(&reply(first, "RPUSH list refused"), "-READONLY");
    assert_eq!(Talk::to(first).ask("LRANGE list 0 -1"), "*3 copied followed reversed");
}

#[test]
#[ignore = "slow"]
fn two_shards_follow_three_with_every_type_and_switch_over_and_back_under_load() {
    let mut pair = Pair::start(Size::without_replicas(3), Size::without_replicas(2), Links::Relayed, &[]);
    let first_primary = pair.source.ports[0];
    let mut registered_types = Workload::create(first_primary);
    write_built_in_types(&pair.source, "copied");
    define(&pair.source);
    pair.follow();
    assert_eq!(pair.copied_slots().values().sum::<u64>(), u64::from(SLOTS));
    pair.assert_equal("first copy");

    registered_types.write_to_all(first_primary);
    write_built_in_types(&pair.source, "followed");
    pair.assert_equal("following");
    assert_has_definitions(&pair.standby);
    assert_refuses_writes(&pair.standby);
    expired_key_is_hidden_before_its_deletion_arrives(&pair);
    flush_of_one_shard_clears_only_its_slots(&pair);
    pair.assert_resumes("following");

    let pushes = Pushes::start(&pair, "switchover");
    for generation in [2, 3] {
        let clients = waiting_clients(&pair.source);
        pair.switch_over();
        clients.into_iter().for_each(assert_is_closed);
        pushes.wait_for_more();
        pair.assert_resumes(&format!("switchover to generation {generation}"));
        for side in [&pair.source, &pair.standby] {
            assert_eq!(side.status()["generation"], generation);
            assert_has_definitions(side);
        }
        assert_refuses_writes(&pair.standby);
        registered_types.write_to_all(pair.source.ports[0]);
    }
    let ledger = pushes.finish();
    ledger.assert_complete(&pair.source);
    pair.assert_equal("switchovers");
    ledger.assert_complete(&pair.standby);

    run_all(pair.source.ports[0], ["FUNCTION DELETE shop", "ACL DELUSER reader", "FT.DROPINDEX products"]);
    for (line, name) in [("FUNCTION LIST", "shop"), ("ACL USERS", "reader"), ("FT._LIST", "products")] {
        until(&format!("{name} is deleted"), || {
            let listed = reply(pair.standby.ports[1], line);
            listed.starts_with('*') && !listed.contains(name)
        });
    }
}

/// Writes a small and a large value of each built-in type, some with deadlines, all over the slots.
fn write_built_in_types(side: &Side, name: &str) {
    let primary_of = side.primaries();
    // `template` has the arguments for one element.
    let elements = |template: &str, count: usize| {
        let element = |n: usize| template.replace("<n>", &n.to_string()).replace("<e>", &format!("{n:0200}"));
        Vec::from_iter((0..count).map(element)).join(" ")
    };
    for (count, string_bytes) in [(3, 10), (LARGE_ELEMENTS, LARGE_STRING_BYTES)] {
        let string = "s".repeat(string_bytes);
        let values = [
            vec![format!("SET <key> {string} EX 3600"), "APPEND <key> tail".to_owned()],
            vec![format!("RPUSH <key> {}", elements("<e>", count)), "LPOP <key>".to_owned()],
            vec![format!("SADD <key> {}", elements("<e>", count)), "SPOP <key>".to_owned()],
            vec![format!("ZADD <key> {}", elements("<n> <e>", count)), "EXPIRE <key> 3600".to_owned()],
            vec![
                format!("HSET <key> {}", elements("<n> <e>", count)),
                "HEXPIRE <key> 3600 FIELDS 1 0".to_owned(),
            ],
            vec![format!("PFADD <key> {}", elements("<n>", count))],
            vec![
                format!("XADD <key> * {}", elements("<n> <e>", count)),
                "XADD <key> * field value".to_owned(),
                "XGROUP CREATE <key> group 0".to_owned(),
                "XREADGROUP GROUP group consumer COUNT 1 STREAMS <key> >".to_owned(),
            ],
        ];
        for (slot, lines) in (1..SLOTS).step_by(2500).zip(values) {
            let key = format!("{}{name}:{count}", key_in(slot));
            run_all(primary_of(&key), lines.iter().map(|line| line.replace("<key>", &key)));
        }
    }
}

/// Creates a function, a user, and an index with its documents.
fn define(side: &Side) {
    let port = side.ports[0];
    let loaded = Talk::to(port).0.call(&["FUNCTION", "LOAD", LIBRARY]).expect("a reply");
    assert_eq!(loaded.text().as_deref(), Some("shop"));
    run_all(port, ["ACL SETUSER reader on >reading ~* +@read"]);
    run_all(port, ["FT.CREATE products PREFIX 1 product: SCHEMA name TEXT"]);
    run_all(port, [format!("SET {}greeting hello", key_in(0))]);
    write_products(side);
}

fn write_products(side: &Side) {
    let mut client = Routed::of(&local(side.ports[0]).to_string());
    (0..PRODUCTS).for_each(|number| _ = client.ask(&format!("HSET product:{number} name lamp")));
}

/// Asserts that the results of [`define`] work on `side`, whose first node must own slot 0.
fn assert_has_definitions(side: &Side) {
    let (port, key) = (side.ports[0], key_in(0) + "greeting");
    until("the function runs", || reply(port, &format!("FCALL_RO read 1 {key}")) == "hello");
    let mut reader = Talk::to(port);
    until("the user logs in", || reader.ask("AUTH reader reading") == "+OK");
    assert_eq!(reader.ask(&format!("GET {key}")), "hello");
    assert_contains(&reader.ask("ACL LIST"), "-NOPERM");
    until("the search finds every document", || {
        Talk::to(port).ask("FT.SEARCH products lamp LIMIT 0 0") == format!("*1 :{PRODUCTS}")
    });
}

fn assert_refuses_writes(standby: &Side) {
    let (port, key) = (standby.ports[0], key_in(0) + "greeting");
    for line in [
        format!("SET {key} changed"),
        format!("EXPIRE {key} 1"),
        format!("BLPOP {key}:list 0"),
        format!("EVAL \"return redis.call('DEL', KEYS[1])\" 1 {key}"),
        "FLUSHALL".to_owned(),
    ] {
        let answer = reply(port, &line);
        assert!(answer.starts_with('-') && answer.contains("READONLY"), "{line}: {answer}");
    }
    let mut client = Talk::to(port);
    let transaction = ["MULTI", &format!("DEL {key}"), "EXEC"].map(|line| client.ask(line));
    assert_contains(&transaction.join(" "), "READONLY");
    for line in ["FUNCTION FLUSH", "ACL SETUSER local on", "FT.DROPINDEX products"] {
        let answer = reply(port, line);
        assert!(answer.starts_with('-'), "{line}: {answer}");
    }
    assert_eq!(reply(port, &format!("EVAL \"return redis.call('GET', KEYS[1])\" 1 {key}")), "hello");
    assert_eq!(reply(port, &format!("TTL {key}")), ":-1");
}

fn expired_key_is_hidden_before_its_deletion_arrives(pair: &Pair) {
    let (source, standby, key) = (pair.source.ports[0], pair.standby.ports[0], key_in(0) + "expiring");
    run_all(source, [format!("SET {key} value")]);
    pair.catch_up();
    assert_eq!(reply(standby, &format!("GET {key}")), "value");
    run_all(source, [format!("EXPIRE {key} 3")]);
    until("the deadline arrives", || reply(standby, &format!("TTL {key}")) != ":-1");
    pair.cut();
    until("the key is hidden", || reply(standby, &format!("GET {key}")) == "$-1");
    pair.cuts.mend();
    pair.assert_equal("expiry");
}

/// The source's second shard has slots of both shards of the standby.
fn flush_of_one_shard_clears_only_its_slots(pair: &Pair) {
    let (flushed, source_of, standby_of) =
        (pair.source.shard(2), pair.source.primaries(), pair.standby.primaries());
    let keys = [5000, 6000, 10000, 11000].map(key_in);
    keys.iter().for_each(|key| run_all(source_of(key), [format!("SET {key} value")]));
    let found = || {
        pair.catch_up();
        keys.each_ref().map(|key| reply(standby_of(key), &format!("EXISTS {key}")))
    };
    assert_eq!(found(), [":1"; 4]);
    run_all(flushed.primary, ["FLUSHALL"]);
    assert_eq!(found(), [":1", ":0", ":0", ":1"]);
    pair.assert_equal("FLUSHALL");
    write_products(&pair.source);
}

/// Returns an idle, a subscribed and a blocked client of `side`.
fn waiting_clients(side: &Side) -> [Talk; 3] {
    let port = side.ports[0];
    let [mut idle, mut subscribed, mut blocked] = [port; 3].map(Talk::to);
    assert_eq!(idle.ask("PING"), "+PONG");
    assert_contains(&subscribed.ask("SUBSCRIBE news"), "subscribe");
    blocked.say(&format!("BLPOP {}empty 0", key_in(0)));
    until("the client is blocked", || reply(port, "CLIENT LIST").contains("cmd=blpop"));
    [idle, subscribed, blocked]
}

/// Asserts that the server closes the connection, at most after one error.
fn assert_is_closed(Talk(mut wire): Talk) {
    let mut ending = wire.value();
    if ending.as_ref().is_ok_and(|value| value.error().is_some()) {
        ending = wire.value();
    }
    assert!(ending.as_ref().is_err_and(|why| ![TimedOut, WouldBlock].contains(&why.kind())), "{ending:?}");
}
