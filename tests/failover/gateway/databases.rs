//! Commands on the whole of database 0. Their answer is complete, or it is an error.

use super::{
    WITHOUT_REPLICAS, await_blocked, connect, connect_to_database, expect, expect_error, expect_pipelined,
    retry_patiently, set_everywhere, start,
};
use crate::talk::{Talk, ask, key_in};
use capstan_proto::slot::Slot;
use capstan_tests::wait::until;
use capstan_tests::wire::Value;
use rustix::process::Signal;

/// Writes `keys`, each with the value 1.
fn write(client: &mut Talk, keys: &[String]) {
    assert_eq!(client.ask(&format!("MSET {} 1", keys.join(" 1 "))), "+OK");
}

fn spread_keys() -> Vec<String> {
    (0..40).map(|number| format!("key:{number}")).collect()
}

fn texts(list: &Value) -> Vec<String> {
    let items = list.items().unwrap_or_else(|| panic!("not a list: {list:?}"));
    items.iter().filter_map(Value::text).collect()
}

/// Returns all keys that `command` finds. Its word `CURSOR` stands for the cursor.
fn scan(client: &mut Talk, command: &str) -> Vec<String> {
    let (mut keys, mut cursor) = (Vec::new(), "0".to_owned());
    loop {
        let line = command.replace("CURSOR", &cursor);
        let reply = client.0.call(&Vec::from_iter(line.split(' '))).expect("a reply");
        let Some([next, found]) = reply.items() else { panic!("{line}: {reply:?}") };
        keys.extend(texts(found));
        cursor = next.text().expect("a cursor");
        if cursor == "0" {
            return keys;
        }
    }
}

/// Asserts that each command finds each of `keys` once, and no other key.
#[track_caller]
fn assert_has_exactly(client: &mut Talk, keys: &[String]) {
    let sorted = |mut keys: Vec<String>| {
        keys.sort();
        keys
    };
    assert_eq!(client.ask("DBSIZE"), format!(":{}", keys.len()));
    let listed = texts(&client.0.call(&["KEYS", "*"]).expect("a reply"));
    assert_eq!(sorted(listed), sorted(keys.to_vec()), "KEYS");
    assert_eq!(sorted(scan(client, "SCAN CURSOR COUNT 25")), sorted(keys.to_vec()), "SCAN");
    let random = client.ask("RANDOMKEY");
    assert!(keys.contains(&random) || keys.is_empty() && random.is_empty(), "RANDOMKEY: {random}");
}

pub(super) fn assert_bless_scan_covers_all_shards(node: u16) {
    let (mut client, mut pinned, keys) = (connect(node), connect_to_database(node, 1), spread_keys());
    write(&mut client, &keys);
    expect(&mut pinned, &[("SET pinned 1", "+OK"), ("BLESS SET pinned NO-EVICT", ":1")]);
    let mut protected = Vec::from_iter(keys.into_iter().step_by(2));
    protected.iter().for_each(|key| assert_eq!(client.ask(&format!("BLESS SET {key} NO-EVICT")), ":1"));
    let mut found = scan(&mut client, "BLESS SCAN CURSOR NO-EVICT COUNT 5");
    found.sort();
    protected.sort();
    assert_eq!(found, protected);
    assert_eq!(scan(&mut pinned, "BLESS SCAN CURSOR NO-EVICT"), ["pinned"]);
    expect_error(&mut client, "BLESS SCAN 0 FOREVER", &["syntax error"]);
    expect(&mut client, &[("FLUSHALL", "+OK")]);
}

pub(super) fn assert_whole_database_commands_cover_all_shards(node: u16) {
    let (mut client, mut pinned, keys) = (connect(node), connect_to_database(node, 1), spread_keys());
    expect(&mut client, &[("FLUSHALL", "+OK")]);
    expect(&mut pinned, &[("SET pinned 1", "+OK")]);
    write(&mut client, &keys);
    assert_has_exactly(&mut client, &keys);
    assert_has_exactly(&mut pinned, &["pinned".to_owned()]);
    let keyspace = client.ask("INFO keyspace");
    assert!(keyspace.contains("db0:keys=40,") && keyspace.contains("db1:keys=1,"), "{keyspace}");

    expect(&mut client, &[("FLUSHDB", "+OK")]);
    assert_has_exactly(&mut client, &[]);
    expect(&mut pinned, &[("DBSIZE", ":1")]);
    write(&mut client, &keys);
    expect(&mut pinned, &[("FLUSHALL", "+OK"), ("DBSIZE", ":0")]);
    assert_has_exactly(&mut client, &[]);
}

#[test]
#[ignore = "slow"]
fn keys_of_an_open_slot_are_served_and_counted_once() {
    let cluster = start(WITHOUT_REPLICAS, &[]);
    let (source, target) = (cluster.ports[0], cluster.ports[1]);
    let [moved, left, new] = ["moved", "left", "new"].map(|name| key_in(7) + name);
    let mut keys = [spread_keys(), vec![moved.clone(), left.clone()]].concat();
    write(&mut connect(source), &keys);
    for (node, state, other) in [(target, "IMPORTING", source), (source, "MIGRATING", target)] {
        let line = format!("CLUSTER SETSLOT 7 {state} {}", ask(other, "CLUSTER MYID"));
        until("the slot is open", || ask(node, &line) == "+OK");
    }
    assert_eq!(ask(source, &format!("MIGRATE 127.0.0.1 {target} {moved} 0 60000")), "+OK");

    let mut client = connect(source);
    let [at_target, at_source, created] = [&moved, &left, &new].map(|key| format!("INCR {key}"));
    expect_pipelined(
        &mut client,
        &[(&at_target, ":2"), (&at_source, ":2"), (&at_target, ":3"), (&created, ":1"), (&at_source, ":3")],
    );
    keys.push(new);
    for node in [source, target] {
        assert_has_exactly(&mut connect(node), &keys);
    }
    expect(&mut client, &[("FLUSHDB", "+OK")]);
    assert_has_exactly(&mut client, &[]);
    assert_eq!([source, target].map(|node| ask(node, "CLUSTER COUNTKEYSINSLOT 7")), [":0"; 2]);
}

#[test]
#[ignore = "slow"]
fn commands_that_blocked_before_a_slot_opened_get_the_elements_at_its_target() {
    let cluster = start(WITHOUT_REPLICAS, &[]);
    let (source, target) = (cluster.ports[0], cluster.ports[1]);
    let [list, stream] = ["list", "stream"].map(|name| key_in(7) + name);
    let [mut consumer, mut reader] = [target; 2].map(connect);
    consumer.say(&format!("BLPOP {list} 0"));
    reader.say(&format!("XREAD BLOCK 0 STREAMS {stream} 0"));
    await_blocked(source, 2);
    for (node, state, other) in [(target, "IMPORTING", source), (source, "MIGRATING", target)] {
        let line = format!("CLUSTER SETSLOT 7 {state} {}", ask(other, "CLUSTER MYID"));
        until("the slot is open", || ask(node, &line) == "+OK");
    }
    let (push, add) = (format!("RPUSH {list} job"), format!("XADD {stream} 1-1 field entry"));
    expect(&mut connect(source), &[(&push, ":1"), (&add, "1-1")]);
    assert_eq!(consumer.hear(), format!("*2 {list} job"));
    assert!(reader.hear().ends_with("field entry"));
}

#[test]
#[ignore = "slow"]
fn whole_database_commands_fail_while_a_shard_is_down() {
    let mut cluster = start(WITHOUT_REPLICAS, &[]);
    let (survivor, stopped, keys) = (cluster.ports[0], cluster.ports[1], spread_keys());
    let mut client = connect(survivor);
    write(&mut client, &keys);
    set_everywhere(&cluster, "gateway-timeout", "500");
    cluster.fleet.take_node(stopped).stop(Signal::INT);
    for line in ["DBSIZE", "KEYS *", "INFO keyspace", "MGET a b", "EXISTS a b"] {
        expect_error(&mut client, line, &[]);
    }
    assert!(client.ask("INFO").contains("role:master"), "a client library can still connect");

    cluster.start_node(stopped);
    cluster.wait_until_ready();
    retry_patiently(&cluster);
    assert_has_exactly(&mut client, &keys);
}

#[test]
#[ignore = "slow"]
fn info_counts_a_key_once_that_both_shards_of_an_open_slot_have() {
    let cluster = start(WITHOUT_REPLICAS, &[]);
    let (mut source, mut target) = (Talk::to(cluster.ports[0]), Talk::to(cluster.ports[1]));
    let (source_id, target_id, slot) =
        (source.ask("CLUSTER MYID"), target.ask("CLUSTER MYID"), Slot::of_key(b"b"));
    expect(&mut source, &[("SET b 1", "+OK")]);
    expect(&mut target, &[(&format!("CLUSTER SETSLOT {slot} IMPORTING {source_id}"), "+OK")]);
    expect(&mut source, &[(&format!("CLUSTER SETSLOT {slot} MIGRATING {target_id}"), "+OK")]);
    expect(&mut target, &[("ASKING", "+OK"), ("SET b 1", "+OK")]);
    let info = connect(cluster.ports[0]).ask("INFO keyspace");
    assert!(info.contains("db0:keys=1,"), "{info}");
    let mut client = connect(cluster.ports[0]);
    expect(&mut client, &[("MULTI", "+OK"), ("INFO keyspace", "+QUEUED")]);
    assert!(client.ask("EXEC").contains("cannot count the keys"));
}
