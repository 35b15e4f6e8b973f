//! A replica's readers see all or nothing of a command, a transaction or a script.
//!
//! Each write gives the same new version to keys in many slots, and creates or deletes a pair of keys.

use super::{Kind, reader, shard};
use capstan_jepsen::resp::Value;
use capstan_tests::wait::until;
use capstan_tests::wire::{Wire, tell};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

const KEYS: usize = 40;
/// How many different versions each kind of read must see.
const VERSIONS: usize = 40;
/// Sets the version `ARGV[1]`. Every sixteenth batch is too large to be applied on a worker thread.
const WRITE: &str = "for n = 1, ARGV[2] do redis.call('SET', 'key' .. n, ARGV[1]) end
    for _, key in ipairs({'left', 'right'}) do
        if ARGV[1] % 2 == 0 then redis.call('DEL', key)
        else redis.call('SET', key, string.rep('x', ARGV[1] % 16 == 1 and 100000 or 1)) end
    end";
const READ: &str =
    "local all = {} for n = ARGV[1], 1, -1 do all[n] = redis.call('GET', 'key' .. n) end return all";

fn keys() -> impl DoubleEndedIterator<Item = String> {
    (1..=KEYS).map(|n| format!("key{n}"))
}

fn call(wire: &mut Wire, words: &[&str]) -> Value {
    let reply = wire.call(words).expect("a reply");
    assert_eq!(reply.error(), None, "{words:?}");
    reply
}

fn with_keys(wire: &mut Wire, command: &str, after_each: &[&str]) -> Value {
    let keys = Vec::from_iter(keys());
    let words = keys.iter().flat_map(|key| [key.as_str()].into_iter().chain(after_each.iter().copied()));
    call(wire, &Vec::from_iter([command].into_iter().chain(words)))
}

fn transaction(wire: &mut Wire, command: &str, after_key: &[&str]) -> Value {
    call(wire, &["MULTI"]);
    keys().for_each(|key| _ = call(wire, &[&[command, &key], after_key].concat()));
    call(wire, &["EXEC"])
}

fn write(kind: Kind, wire: &mut Wire, version: u64) {
    let text = version.to_string();
    match (kind, version % 5) {
        (Kind::Plain, 3) => with_keys(wire, "MSET", &[&text]),
        (Kind::Plain, 4) => transaction(wire, "SET", &[&text]),
        _ => call(wire, &["EVAL", WRITE, "0", &text, &KEYS.to_string()]),
    };
}

fn assert_one_version(reply: &Value) {
    let versions = reply.items().expect("an array");
    assert!(versions.len() == KEYS && versions.iter().all(|it| *it == versions[0]), "{versions:?}");
}

/// Reads the keys one by one. A key that is older than the one before it shows half of a write.
fn assert_never_older(wire: &mut Wire, keys: impl Iterator<Item = String>) {
    let versions = Vec::from_iter(keys.map(|key| call(wire, &["GET", &key]).integer()));
    assert!(versions.is_sorted(), "{versions:?}");
}

/// A way to read several keys, which asserts that it saw no half of a write.
type Read = fn(&mut Wire);

const EVERYWHERE: [Read; 5] = [
    |wire| assert_one_version(&call(wire, &["EVAL", READ, "0", &KEYS.to_string()])),
    |wire| assert_never_older(wire, keys()),
    |wire| assert_never_older(wire, keys().rev()),
    |wire| assert_eq!(call(wire, &["DBSIZE"]).integer().map(|count| count % 2), Some(0)),
    |wire| assert_eq!(call(wire, &["KEYS", "*"]).items().map(|keys| keys.len() % 2), Some(0)),
];
const ACROSS_SLOTS: [Read; 2] = [
    |wire| assert_one_version(&with_keys(wire, "MGET", &[])),
    |wire| assert_one_version(&transaction(wire, "GET", &[])),
];

fn read_during_writes(kind: Kind, replica: SocketAddr, reads: &[Read]) {
    // The replica has had no reader so far, so the first read is likely to arrive in the middle of a batch.
    until("writes arrive", || tell(replica, "INFO keyspace").is_ok_and(|info| info.contains("keys=42")));
    let mut wire = reader(kind, replica);
    for read in reads {
        let mut seen = std::collections::BTreeSet::new();
        until("the replica keeps applying writes", || {
            (0..10).for_each(|_| {
                read(&mut wire);
                seen.insert(call(&mut wire, &["GET", "key1"]).integer());
            });
            seen.len() >= VERSIONS
        });
    }
}

fn readers_see_whole_writes(kind: Kind, reads: &[Read]) {
    let (_fleet, [primary, replica]) = shard(kind);
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut wire = Wire::connect(primary).expect("it listens");
            (0..).take_while(|_| !is_done.load(SeqCst)).for_each(|version| write(kind, &mut wire, version));
        });
        let outcome = scope.spawn(|| read_during_writes(kind, replica, reads)).join();
        is_done.store(true, SeqCst);
        outcome.expect("no reader sees half of a write");
    });
}

#[test]
#[ignore = "slow"]
fn plain_replica_shows_no_half_of_a_command_transaction_or_script() {
    readers_see_whole_writes(Kind::Plain, &[&ACROSS_SLOTS[..], &EVERYWHERE].concat());
}

#[test]
#[ignore = "slow"]
fn cluster_replica_shows_no_half_of_a_script_over_several_slots() {
    readers_see_whole_writes(Kind::Cluster, &EVERYWHERE);
}
