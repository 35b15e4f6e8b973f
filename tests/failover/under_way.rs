//! Tests of migrations that stay in progress for as long as the test needs: what operators and clients see
//! and can do.
//!
//! At a rate of one byte per second, only the first piece is copied.

use crate::cluster::{Cluster, ClusterAdmin};
use crate::talk::Talk;
use capstan_tests::deadline::WaitInTime;
use capstan_tests::dev::Shape;
use serde_json::Value;

/// Number of keys, few enough to fit in one piece. Their tag `{afps}` maps to slot 0.
const KEYS: usize = 100;

fn primary(cluster: &Cluster, shard: u64) -> Talk {
    Talk::to(cluster.shard(shard).primary)
}

fn throttled() -> (Cluster, Talk, Talk) {
    let cluster = Cluster::start(Shape { shards: 3, replicas: 0, meta: 1 });
    cluster.long_hold_limit();
    cluster.wait("the feature level", || cluster.succeeds(&["settings", "set", "migration-rate", "1"]));
    let (mut source, target) = (primary(&cluster, 1), primary(&cluster, 2));
    (0..KEYS).for_each(|n| assert_eq!(source.ask(&format!("SET {{afps}}{n} value")), "+OK"));
    (cluster, source, target)
}

fn wait_for_migrations(cluster: &Cluster, what: &str, are: impl Fn(&[Value]) -> bool) {
    cluster.wait(what, || {
        cluster.json(&["migrations"]).is_some_and(|all| all.as_array().is_some_and(|all| are(all)))
    });
}

fn is_copied(all: &[Value]) -> bool {
    all.first().is_some_and(|it| it["keys"].as_u64() >= Some(KEYS as u64) && it["slots_begun"] == 1)
}

/// One call of SCAN: the next cursor, and the keys.
fn scan(node: &mut Talk, cursor: &str) -> (String, Vec<String>) {
    let reply = node.ask(&format!("SCAN {cursor} COUNT 20"));
    let mut texts = reply.split(' ').filter(|word| !word.starts_with('*')).map(str::to_owned);
    (texts.next().expect("a cursor"), texts.collect())
}

fn scan_to_the_end(node: &mut Talk, cursor: &str) -> Vec<String> {
    let (mut cursor, mut all) = scan(node, cursor);
    while cursor != "0" {
        let (next, keys) = scan(node, &cursor);
        all.extend(keys);
        cursor = next;
    }
    all
}

#[test]
#[ignore = "slow"]
fn expiry_moves_with_its_key_and_clients_learn_that_the_slot_left() {
    let (cluster, mut source, mut target) = throttled();
    for line in ["SET {afps}late v PXAT 9000000000000", "SET {afps}soon v", "SET b stays"] {
        assert_eq!(source.ask(line), "+OK");
    }
    let [mut served, mut blocked, mut watching] = [1; 3].map(|shard| primary(&cluster, shard));
    served.say("BLPOP {afps}first 0");
    blocked.say("BLPOP {afps}second 0");
    cluster.wait("both wait", || source.ask("INFO clients").contains("blocked_clients:2"));
    assert_eq!(watching.ask("WATCH {afps}1"), "+OK");
    cluster.done(&["move-slots", "1", "2", "0", "--no-wait"]);
    wait_for_migrations(&cluster, "the slot is copied", is_copied);

    assert_eq!(source.ask("RPUSH {afps}first element"), ":1");
    assert!(served.hear().ends_with("element"));
    assert_eq!(source.ask("PEXPIRE {afps}soon 1"), ":1");
    assert_eq!(scan_to_the_end(&mut target, "0").len(), 0, "nobody sees the copy");
    let (cursor, _) = scan(&mut source, "0");
    cluster.done(&["settings", "set", "migration-rate", "0"]);

    assert!(blocked.hear().starts_with("-MOVED 0 "));
    assert_eq!(target.ask("PEXPIRETIME {afps}late"), ":9000000000000");
    assert_eq!(target.ask("EXISTS {afps}soon {afps}first"), ":0");
    assert_eq!(scan_to_the_end(&mut source, &cursor), ["b"]);
    assert_eq!(scan_to_the_end(&mut target, "0").len(), KEYS + 1);
    cluster.wait("the slot is freed", || source.ask("DBSIZE") == ":1");
    cluster.done(&["move-slots", "2", "1", "0"]);
    let replies = ["MULTI", "SET {afps}1 other", "EXEC"].map(|line| watching.ask(line));
    assert_eq!(replies, ["+OK", "+QUEUED", "*-1"], "it was elsewhere meanwhile");
}

#[test]
#[ignore = "slow"]
fn migrations_wait_for_memory_and_their_turn_and_stay_cancelled() {
    let (cluster, _, mut target) = throttled();
    cluster.done(&["settings", "set", "migrations-per-node", "1"]);
    assert_eq!(target.ask("CONFIG SET maxmemory 1000"), "+OK");
    let mut mover = cluster.0.verb_command(&["move-slots", "1", "2", "0"]).spawn().expect("it starts");
    let lacks_room = |it: &Value| it["trouble"].as_str().is_some_and(|why| why.contains("maxmemory"));
    wait_for_migrations(&cluster, "there is no room", |all| all.iter().any(lacks_room));
    assert_eq!(target.ask("CONFIG SET maxmemory 100mb"), "+OK");
    wait_for_migrations(&cluster, "the slot is copied", is_copied);

    // One waits for its source, one for its target.
    cluster.done(&["move-slots", "1", "3", "1", "--no-wait"]);
    cluster.done(&["move-slots", "3", "2", "16383", "--no-wait"]);
    let two_wait = |all: &[Value]| all.iter().filter(|it| it["phase"] == "waits for its turn").count() == 2;
    wait_for_migrations(&cluster, "the others wait", two_wait);
    cluster.done(&["migrations", "--cancel", "1.1"]);
    cluster.done(&["settings", "set", "migration-rate", "0"]);
    assert_eq!(mover.wait_in_time().expect("it ends").code(), Some(1));
    wait_for_migrations(&cluster, "the others have had their turn", <[Value]>::is_empty);
    assert!(cluster.shard(1).owns(0) && cluster.shard(3).owns(1) && cluster.shard(2).owns(16383));
    cluster.wait("the copy is freed", || target.ask("DBSIZE") == ":0");

    cluster.done(&["move-slots", "1", "2", "0"]);
    let counted = format!("1 slots, {KEYS} keys, ");
    assert!(cluster.history().iter().any(|event| event.evidence.contains(&counted)));
    cluster.wait("the hold is told", || {
        cluster.history().iter().any(|event| event.what.ends_with("us in attempt 3"))
    });
}
