//! Tests of a real node's resident memory: huge pages, compaction, and `maxmemory` as a percentage.

use capstan_testkit::process::{Server, capstan_binary, capstan_node};
use capstan_testkit::talk::ask;
use capstan_testkit::wait::until;
use std::path::Path;

const MIB: u64 = 1 << 20;
/// With values of about 1 KiB, this many keys take 100 MiB.
const KEYS: u64 = 100_000;
const FILL: &str = "redis.call('set', 'key:' .. i, i .. string.rep('x', 990))";
const THIN_OUT: &str = "if i % 10 ~= 0 then redis.call('del', 'key:' .. i) end";

fn tell(node: &Server, line: &str) -> String {
    ask(node.address().port(), line)
}

/// Runs the Lua `statement` for each key number `i`.
fn for_each_key(node: &Server, statement: &str) {
    let mut wire = node.connect().expect("a connection");
    for first in (0..KEYS).step_by(1000) {
        let script = format!("for i = {first}, {first} + 999 do {statement} end return 1");
        let reply = wire.ask(&["EVAL", &script, "0"]).expect("a reply");
        assert_eq!(String::from_utf8_lossy(&reply), ":1\r\n");
    }
}

/// Returns the number that follows `name` in `text`.
fn number_after(text: &str, name: &str) -> u64 {
    let value = text.split_once(name).and_then(|(_, rest)| rest.split_whitespace().next());
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name} in {text}"))
}

fn info(node: &Server, field: &str) -> u64 {
    let reply = node.connect().and_then(|mut wire| wire.ask(&["INFO"])).expect("a reply");
    number_after(&String::from_utf8_lossy(&reply), &format!("\n{field}:"))
}

fn status(pid: u32, field: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("a running process");
    number_after(&text, &format!("\n{field}:"))
}

fn heap_bytes(node: &Server) -> u64 {
    status(node.pid(), "RssAnon") * 1024
}

#[test]
#[ignore = "needs transparent huge pages"]
fn only_a_large_heap_gets_huge_pages() {
    if status(std::process::id(), "THP_enabled") == 0 {
        capstan_testkit::needs::missing("transparent huge pages");
    }
    let node = capstan_node(&[]).expect("a node");
    assert_eq!(status(node.pid(), "THP_enabled"), 0);
    assert!(heap_bytes(&node) < 10 * MIB, "an empty node has a heap of {} bytes", heap_bytes(&node));
    for_each_key(&node, FILL);
    until("huge pages are on", || status(node.pid(), "THP_enabled") == 1);
    assert_eq!(tell(&node, "FLUSHALL"), "+OK");
    until("huge pages are off again", || {
        assert_eq!(tell(&node, "MEMORY PURGE"), "+OK");
        status(node.pid(), "THP_enabled") == 0
    });
}

#[test]
#[ignore = "needs transparent huge pages"]
fn large_heap_gets_no_huge_pages_if_the_environment_forbids_them() {
    if status(std::process::id(), "THP_enabled") == 0 {
        capstan_testkit::needs::missing("transparent huge pages");
    }
    let binary = capstan_binary().expect("the capstan binary").display().to_string();
    let forbidden = Server::start(Path::new("/usr/bin/env"), |port, _| {
        let words = ["MIMALLOC_ALLOW_THP=0", &binary, "node", "--save", "", "--port", &port.to_string()];
        words.map(str::to_owned).to_vec()
    });
    let (forbidden, allowed) = (forbidden.expect("a node"), capstan_node(&[]).expect("a node"));
    for_each_key(&forbidden, FILL);
    for_each_key(&allowed, FILL);
    until("the node that was filled later has huge pages", || status(allowed.pid(), "THP_enabled") == 1);
    assert_eq!(status(forbidden.pid(), "THP_enabled"), 0);
}

#[test]
#[ignore = "slow"]
fn memory_comes_back_after_most_keys_are_deleted_once_activedefrag_is_on() {
    let node = capstan_node(&["--activedefrag", "no"]).expect("a node");
    for_each_key(&node, FILL);
    for_each_key(&node, "if i % 100 == 0 then redis.call('hset', 'hash', i, string.rep('y', 100)) end");
    for_each_key(&node, THIN_OUT);
    let mut watcher = node.connect().expect("a connection");
    watcher.tell("WATCH key:0 key:10 key:20 key:30 hash").expect("a reply");
    let fragmented = heap_bytes(&node);
    assert!(fragmented > 90 * MIB && info(&node, "active_defrag_hits") == 0);

    assert_eq!(tell(&node, "CONFIG SET activedefrag yes"), "+OK");
    // Beside the data, about 30 MiB stay resident in the pages that hold the buffers of threads.
    until("the heap has halved", || heap_bytes(&node) < fragmented / 2);
    assert!(info(&node, "active_defrag_key_hits") > 0);
    for_each_key(
        &node,
        "assert(redis.call('get', 'key:' .. i) == (i % 10 == 0 and i .. string.rep('x', 990)))",
    );
    watcher.tell("MULTI").and_then(|_| watcher.tell("HLEN hash")).expect("replies");
    assert_eq!(watcher.ask(&["EXEC"]).expect("a reply"), b"*1\r\n:1000\r\n");
}

#[test]
fn maxmemory_as_a_percentage_is_reported_in_bytes_and_rewritten_as_a_percentage() {
    let node = capstan_node(&["--maxmemory", "100%"]).expect("a node");
    let available = info(&node, "maxmemory");
    assert!((1..=info(&node, "total_system_memory")).contains(&available));
    assert_eq!(tell(&node, "CONFIG SET maxmemory 50%"), "+OK");
    assert_eq!(tell(&node, "CONFIG GET maxmemory"), format!("*2 maxmemory {}", available / 2));
    assert_eq!(tell(&node, "CONFIG REWRITE"), "+OK");
    let file = std::fs::read_to_string(node.dir().join("data/capstan.toml")).expect("the rewritten file");
    assert!(file.contains("maxmemory = \"50%\""), "{file}");
}
