//! Eviction and the memory reports, as clients see them.

use super::wire::{Client, Node, Parts, Value, wait_until};
use capstan_proto::slot::Slot;

const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";
const LIMIT: i64 = 512 * 1024;

fn number(client: &mut Client, field: &str) -> i64 {
    client.info_field(field).parse().expect("a number")
}

fn int(client: &mut Client, command: &str) -> i64 {
    match client.ask(command) {
        Value::Integer(number) => number,
        other => panic!("{command}: {other:?}"),
    }
}

/// Writes keys with values of 4 KB, and counts the writes that were refused.
fn fill(client: &mut Client, prefix: &str, keys: usize, options: &str) -> usize {
    let value = "v".repeat(4000);
    (0..keys).for_each(|n| client.send(&format!("SET {prefix}{n} {value} {options}")));
    let replies = (0..keys).map(|_| client.read().expect("a reply"));
    replies.filter(|reply| reply.string() != "OK").inspect(|reply| assert_eq!(reply.string(), OOM)).count()
}

fn left(client: &mut Client, prefix: &str) -> usize {
    client.ask(&format!("KEYS {prefix}*")).list().len()
}

fn within_limit(client: &mut Client) {
    wait_until("the data fits", || {
        number(client, "used_memory") - number(client, "mem_not_counted_for_evict") <= LIMIT
    });
}

#[test]
fn every_policy_keeps_the_limit_and_evicts_only_its_keys() {
    let node = Node::start(&[("maxmemory", "512kb")]);
    let mut client = node.client();
    for policy in [
        "allkeys-lru",
        "allkeys-lfu",
        "allkeys-random",
        "volatile-lru",
        "volatile-lfu",
        "volatile-random",
        "volatile-ttl",
        "allkeys-lrm",
        "volatile-lrm",
    ] {
        for command in ["FLUSHALL", "CONFIG RESETSTAT", &format!("CONFIG SET maxmemory-policy {policy}")] {
            client.ok(command);
        }
        assert_eq!(
            fill(&mut client, "plain", 40, "") + fill(&mut client, "{one}", 400, "EX 9000"),
            0,
            "{policy}"
        );
        within_limit(&mut client);
        wait_until("each missing key is counted", || {
            number(&mut client, "evicted_keys") + int(&mut client, "DBSIZE") == 440
        });
        if policy.starts_with("volatile") {
            assert_eq!(left(&mut client, "plain"), 40, "{policy}");
            wait_until("nothing is left to evict", || fill(&mut client, "more", 200, "") > 0);
            assert_eq!(left(&mut client, "{one}"), 0, "{policy}: OOM comes only after the last eviction");
        } else {
            assert!(left(&mut client, "plain") < 40, "{policy}: keys of other lanes go too");
        }
    }
}

#[test]
fn lowering_maxmemory_evicts_except_in_a_pause_and_aborts_watchers() {
    let node = Node::start(&[("maxmemory-policy", "allkeys-random")]);
    let (mut client, mut watcher) = (node.client(), node.client());
    client.ok("SELECT 3");
    watcher.ok("SELECT 3");
    fill(&mut client, "key", 300, "");
    watcher.ok("WATCH key7");
    client.ok("CLIENT PAUSE 600000 WRITE");
    client.ok("CONFIG SET maxmemory 1");
    // The background task runs every 100 ms, and starts this timer after its first chance to evict.
    wait_until("eviction has had its turns", || number(&mut client, "current_eviction_exceeded_time") > 250);
    assert_eq!(int(&mut client, "DBSIZE"), 300);
    client.ok("CLIENT UNPAUSE");
    wait_until("everything is evicted", || int(&mut client, "DBSIZE") == 0);
    client.ok("CONFIG SET maxmemory 0");
    watcher.ok("MULTI");
    watcher.ask("SET key7 new");
    watcher.ask("EXEC");
    assert_eq!(int(&mut client, "DBSIZE"), 0, "the transaction was aborted");
}

#[test]
fn writes_go_on_for_a_while_when_a_long_command_holds_all_evictable_keys() {
    let node = Node::start(&[("maxmemory", "512kb"), ("maxmemory-policy", "volatile-lru")]);
    let mut client = node.client();
    assert_eq!(fill(&mut client, "{a}", 200, "EX 9000"), 0);
    within_limit(&mut client);
    let held = node.core.engine.lanes.lock_long(node.core.engine.lanes.of(Slot::of_key(b"a")));
    assert_eq!(fill(&mut client, "{b}", 8, ""), 0);
    wait_until("the excess is bounded", || fill(&mut client, "{b}", 50, "") > 0);
    wait_until("the time is counted", || number(&mut client, "current_eviction_exceeded_time") > 0);
    drop(held);
    within_limit(&mut client);
    assert_eq!(fill(&mut client, "{b}", 50, ""), 0);
}

#[test]
fn scripts_and_transactions_make_room_before_they_run() {
    let node = Node::start(&[("maxmemory-policy", "allkeys-lru")]);
    let mut client = node.client();
    let (value, script) = (
        vec![b'v'; 600_000],
        b"redis.call('SET', KEYS[1], ARGV[1]) return redis.call('APPEND', KEYS[1], '+')",
    );
    client.ok("CONFIG SET maxmemory 512kb");
    for key in ["first", "second"] {
        assert_eq!(
            client.ask_args(&[b"EVAL", script, b"1", key.as_bytes(), &value]),
            Value::Integer(600_001)
        );
    }
    client.ok("MULTI");
    client.ask_args(&[b"SET", b"third", &value]);
    client.ask("APPEND third +");
    assert_eq!(client.ask("EXEC").texts(), ["OK", "600001"]);
    wait_until("each key is evicted", || number(&mut client, "evicted_keys") == 3);
}

#[test]
fn evictions_are_in_the_wal_and_the_unread_log_stays_small() {
    let home = tempfile::tempdir().expect("a directory");
    let start = |more: &[(&str, &str)]| {
        let disk =
            [("dir", home.path().to_str().expect("text")), ("appendonly", "yes"), ("disk-timeout", "60000")];
        let node = Node::start(&[&disk, more].concat());
        let mut client = node.client();
        wait_until("it has loaded", || client.info_field("loading") == "0");
        (node, client)
    };
    let keys = |client: &mut Client| {
        let mut keys = client.ask("KEYS *").texts();
        keys.sort();
        keys
    };
    let (node, mut client) = start(&[("maxmemory", "512kb"), ("maxmemory-policy", "allkeys-lru")]);
    assert_eq!(fill(&mut client, "key", 1000, ""), 0);
    within_limit(&mut client);
    wait_until("the log is trimmed", || node.core.engine.log.backlog().1 < 3 << 20);
    // No reply waits for an eviction to reach the WAL, so end them, and then wait for a later write.
    client.ok("CONFIG SET maxmemory 0");
    client.ok("SET last 1");
    assert_eq!(client.ask("DEL last"), Value::Integer(1));
    client.ask("WAITAOF 1 0 0");
    let before = keys(&mut client);
    assert!((50..=128).contains(&before.len()), "{} keys", before.len());
    drop((client, node));
    let (_node, mut client) = start(&[]);
    assert_eq!(keys(&mut client), before);
}

#[test]
fn each_key_access_counts_once_and_introspection_does_not() {
    let node =
        Node::start(&[("maxmemory-policy", "allkeys-lfu"), ("lfu-log-factor", "0"), ("lfu-decay-time", "0")]);
    let mut client = node.client();
    let long = format!("APPEND k {}", "x".repeat(5000));
    let uses =
        ["SET k 1", "GET k", "SET k 2", "INCR k", "SET k 4 XX", &long, "EXPIRE k 9000", "TOUCH k", "MGET k"];
    for (count, command) in (5..).zip(uses) {
        client.ask(command);
        assert_eq!(int(&mut client, "OBJECT FREQ k"), count, "{command:.20}");
    }
    for command in
        ["EXISTS k", "TTL k", "TYPE k", "MEMORY USAGE k", "CLIENT NO-TOUCH ON", "GET k", "SET k 5", "INCR k"]
    {
        client.ask(command);
        assert_eq!(int(&mut client, "OBJECT FREQ k"), 13, "{command}");
    }
    client.ask("TOUCH k");
    assert_eq!(int(&mut client, "OBJECT FREQ k"), 14);
    assert!(client.error("OBJECT IDLETIME k").contains("idle time not tracked"));

    client.ok("CLIENT NO-TOUCH OFF");
    (0..100).for_each(|n| drop(client.ask(&format!("RPUSH list {n:0200}"))));
    client.ok("LTRIM list 0 0");
    assert_eq!(int(&mut client, "OBJECT FREQ list"), 105, "the count survives changes of encoding");
}

#[test]
fn restore_sets_the_idle_time_or_the_frequency() {
    let node = Node::start(&[("lfu-decay-time", "0")]);
    let mut client = node.client();
    client.ok("SET k v");
    wait_until("the key ages", || int(&mut client, "OBJECT IDLETIME k") >= 1);
    let Value::Bulk(payload) = client.ask("DUMP k") else { panic!("no payload") };
    client.ask_args(&[b"RESTORE", b"k", b"0", &payload, b"REPLACE", b"IDLETIME", b"100000"]);
    assert!((100_000..101_000).contains(&int(&mut client, "OBJECT IDLETIME k")));
    client.ask("GET k");
    assert!(int(&mut client, "OBJECT IDLETIME k") < 1000);
    client.ok("CONFIG SET maxmemory-policy volatile-lfu");
    client.ask_args(&[b"RESTORE", b"new", b"0", &payload, b"FREQ", b"200"]);
    assert_eq!(int(&mut client, "OBJECT FREQ new"), 200);
}

#[test]
fn clients_over_maxmemory_clients_are_disconnected_unless_they_are_protected() {
    let node = Node::start(&[("maxmemory-clients", "1mb")]);
    let [mut admin, mut protected, mut greedy] = [(); 3].map(|()| node.client());
    admin.ok("CLIENT NO-EVICT ON");
    protected.ok("CLIENT NO-EVICT ON");
    greedy.ok("MULTI");
    greedy.ask_args(&[b"SET", b"k", &vec![b'x'; 100_000]]);
    protected.ok("MULTI");
    protected.ask_args(&[b"SET", b"k", &vec![b'x'; 2_000_000]]);
    wait_until("a client is evicted", || number(&mut admin, "evicted_clients") == 1);
    assert!(greedy.is_closed());
    assert_eq!(protected.ask("EXEC").texts(), ["OK"]);
}

#[test]
fn subscriptions_count_towards_maxmemory_clients_until_they_end() {
    let node = Node::start(&[]);
    let [mut admin, mut former, mut greedy] = [(); 3].map(|()| node.client());
    admin.ok("CLIENT NO-EVICT ON");
    for client in [&mut former, &mut greedy] {
        // Each request is small, so that no buffer grows.
        (0..500).for_each(|n| _ = client.ask(&format!("SUBSCRIBE {n:04000}")));
    }
    former.ask("RESET");
    admin.ok("CONFIG SET maxmemory-clients 1mb");
    wait_until("a client is evicted", || number(&mut admin, "evicted_clients") == 1);
    assert!(greedy.is_closed());
    assert_eq!(former.ask("PING").string(), "PONG");
}

#[test]
fn the_memory_reports_count_a_single_key() {
    let node = Node::start(&[]);
    let mut client = node.client();
    client.ok("SET k v");
    wait_until("it is counted", || number(&mut client, "used_memory_dataset") > 0);
    let stats = client.ask("MEMORY STATS");
    assert_eq!(stats.get("keys.count"), Value::Integer(1));
    assert_eq!(stats.get("dataset.bytes"), Value::Integer(number(&mut client, "used_memory_dataset")));
    assert!(client.ask("MEMORY DOCTOR").string().contains("too little memory"));
}
