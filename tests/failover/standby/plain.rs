//! A plain group follows another: databases, transactions over all slots, and a new copy of everything at once.

use super::interruptions::SMALL_BACKLOG;
use super::pair::{NEW_COPY, Pair, Size};
use super::pushes::Pushes;
use super::{assert_contains, reply, run_all};
use crate::cluster::{ClusterAdmin, pause, signal};
use crate::talk::{Talk, key_in};
use crate::wired::Links;
use capstan_proto::slot::SLOTS;
use capstan_tests::wait::until;
use rustix::process::Signal;

/// The number of keys that change while the standby is away, and the size of their new values.
const CHANGED_KEYS: usize = 200;
const CHANGED_BYTES: usize = 10_000;
/// The test stops the new copy just before this value.
const STOP_MARK: &str = "the-copy-stops-here";

#[test]
#[ignore = "slow"]
fn plain_group_follows_all_databases_and_serves_old_data_until_a_new_copy_is_complete() {
    let flags = ["--plain", "--appendonly=no", SMALL_BACKLOG];
    let mut pair =
        Pair::start(Size::without_replicas(1), Size { shards: 1, replicas: 1 }, Links::Relayed, &flags);
    let (source, standby) = (pair.source.shard(1).primary, pair.standby.shard(1).primary);
    for db in [0, 1, 2, 15] {
        run_all(source, [format!("SELECT {db}"), format!("MSET name db{db} only{db} value")]);
    }
    pair.follow();
    assert_eq!(names(standby, [0, 1, 2, 15]), ["db0", "db1", "db2", "db15"]);
    for line in ["SET name changed", "SWAPDB 0 1", "FLUSHDB", "MOVE name 3"] {
        assert_contains(&reply(standby, line), "-READONLY");
    }

    run_all(source, ["SWAPDB 0 1", "SWAPDB 15 3", "SELECT 2", "FLUSHDB", "SELECT 3", "MOVE name 4"]);
    run_all(source, ["MULTI", "SET first 1", "SELECT 5", "SET name db5", "SWAPDB 5 6", "EXEC"]);
    pair.assert_equal("databases");
    assert_eq!(names(standby, [0, 1, 2, 3, 4, 5, 6, 15]), ["db1", "db0", "", "", "db15", "", "db5", ""]);

    transactions_over_several_slots_arrive_whole(&pair, source, standby);
    pair.assert_resumes("following");
    old_data_is_served_during_a_new_copy(&pair, source, standby);
    pair.standby.retry("verify");

    pair.standby.wait_until_ready();
    let pushes = Pushes::start(&pair, "switchover");
    pair.switch_over();
    let ledger = pushes.finish();
    ledger.assert_complete(&pair.source);
    pair.assert_equal("switchover");
}

/// Returns the value of the key `name` in each database, or an empty string.
fn names<const COUNT: usize>(port: u16, databases: [u8; COUNT]) -> [String; COUNT] {
    let mut client = Talk::to(port);
    databases.map(|db| {
        assert_eq!(client.ask(&format!("SELECT {db}")), "+OK");
        client.ask("GET name")
    })
}

fn transactions_over_several_slots_arrive_whole(pair: &Pair, source: u16, standby: u16) {
    let keys = [0, 5001, 10002, SLOTS - 1].map(key_in);
    let increments = keys.iter().map(|key| format!("INCR {key}"));
    let transaction =
        Vec::from_iter(["MULTI".to_owned()].into_iter().chain(increments).chain(["EXEC".to_owned()]));
    let (mut reader, read_all) = (Talk::to(standby).0, format!("MGET {}", keys.join(" ")));
    let mut read_counter = || {
        let answer = reader.call(&Vec::from_iter(read_all.split(' '))).expect("a reply");
        let counters = answer.items().unwrap_or_else(|| panic!("{answer:?}"));
        assert!(counters.iter().all(|it| *it == counters[0]), "a transaction is torn: {counters:?}");
        counters[0].integer()
    };
    std::thread::scope(|scope| {
        scope.spawn(|| (0..300).for_each(|_| run_all(source, &transaction)));
        until("the last transaction arrives", || read_counter() == Some(300));
    });
    pair.assert_equal("transactions");
}

fn old_data_is_served_during_a_new_copy(pair: &Pair, source: u16, standby: u16) {
    let keys = Vec::from_iter((0..CHANGED_KEYS).map(|number| format!("key:{number}")));
    let set_all = |value: &str| run_all(source, keys.iter().map(|key| format!("SET {key} {value}")));
    set_all("old");
    run_all(source, ["SET deleted old"]);
    pair.catch_up();

    pair.cut_until_links_end();
    set_all(&"n".repeat(CHANGED_BYTES));
    // One of the repeated marks is whole, wherever the stream is divided.
    run_all(source, ["DEL deleted".to_owned(), format!("SET {} {}", key_in(SLOTS - 1), STOP_MARK.repeat(3))]);
    // Mending clears the stop, so the source must send nothing between the two calls.
    let worker = pair.source.worker(source);
    pause(worker);
    pair.cuts.mend();
    pair.cuts.stop_before(STOP_MARK.as_bytes());
    signal(worker, Signal::CONT);
    until("the copy is under way", || pair.cuts.has_stopped() && pair.source.has_logged(NEW_COPY));
    let mut reader = Talk::to(standby);
    for key in keys.iter().map(String::as_str).chain(["deleted"]) {
        let value = reader.ask(&format!("GET {key}"));
        assert!(value == "old", "{key} is {value:.80}");
    }

    pair.cuts.mend();
    pair.assert_equal("new copy");
    assert_eq!(reply(standby, "EXISTS deleted"), ":0");
    assert_eq!(reply(standby, "STRLEN key:0"), format!(":{CHANGED_BYTES}"));
}
