//! Tests that commands on open slots are served or redirected as in Redis.

use super::*;
use capstan_node_engine::log::in_sync::StrictParams;
use capstan_node_engine::view::samples::{cluster, incarnation, node, seen_by, set, shard};
use capstan_proto::migration::{Mark, MigrationId};
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::Row;

/// Returns node 1 of a cluster. It is migrating the slot of `{bar}` to node 2 and importing the slot of
/// `{foo}` from node 2. It still has `{bar}1`, and has already received `{foo}1`.
fn open() -> Bench {
    let mut bench = Bench::new();
    assert_eq!(bench.say("SET {bar}1 a\nSET {foo}1 b\n"), "+OK\r\n+OK\r\n");
    let mut topology = cluster();
    let [here, there] = [1, 2].map(|byte| topology.led_by(node(byte)).expect("leads").id);
    for (key, mark) in [("bar", Mark::Migrating { to: there }), ("foo", Mark::Importing { from: there })] {
        topology.set(Row::Open { slot: Slot::of_key(key.as_bytes()), shard: here, mark: Some(mark) });
    }
    let view = seen_by(1, topology);
    bench.core.lanes().set_access(|slot| view.access(slot));
    bench.core.engine.replace_view(Arc::new(view));
    bench
}

const ASK: &str = "-ASK 5061 10.0.0.1:7002\r\n";
const MOVED: &str = "-MOVED 12182 10.0.0.1:7002\r\n";
const SPLIT: &str = "-TRYAGAIN Multiple keys request during rehashing of slot\r\n";

#[test]
fn source_serves_present_keys_and_redirects_missing_ones() {
    let mut bench = open();
    assert_eq!(bench.say("GET {bar}1\nAPPEND {bar}1 a\n"), "$1\r\na\r\n:2\r\n");
    assert_eq!(bench.say("GET {bar}2\nSET {bar}2 x\nMGET {bar}2 {bar}3\n"), ASK.repeat(3));
    assert_eq!(bench.say("MGET {bar}1 {bar}2\n"), SPLIT);
    assert_eq!(bench.say("DEL {bar}1\nGET {bar}1\n"), format!(":1\r\n{ASK}"));
}

#[tokio::test]
async fn strict_refusal_depends_on_the_lease_only_if_it_reveals_a_key() {
    let (mut bench, mut topology) = (open(), cluster());
    set(&mut topology, "write-safety", "strict");
    bench.core.engine.log.follow_in_sync(StrictParams::of(&topology, node(1), incarnation(1)));
    let ask = |bench: &mut Bench, line: &str| {
        bench.arrive(line.as_bytes());
        let (reply, _, ran) = bench.run();
        (reply, ran.under_lease)
    };
    assert_eq!(ask(&mut bench, "GET {bar}2\n"), (ASK.into(), true));
    assert_eq!(ask(&mut bench, "MGET {bar}1 {bar}2\n"), (SPLIT.into(), true));

    // The node was partitioned during a pause and has lost its lease, so it must not count as serving.
    bench.core.lanes().set_access(|_| Access::Paused);
    bench.core.engine.serving.set_until(BootInstant(0));
    let (slot, attempt) = (Slot::of_key(b"bar"), AttemptId(1));
    let migration = MigrationId { source: shard(1), attempt };
    for until in [PauseUntil::Migrated(migration), PauseUntil::Gathered(1), PauseUntil::HandedOver(attempt)] {
        bench.core.engine.pauses.begin_slots(
            BootInstant(0),
            Duration::ZERO,
            until,
            [SlotRange { first: slot, last: slot }].into(),
        );
        assert_eq!(ask(&mut bench, "GET {bar}1\n"), (SPLIT.into(), false), "{until:?}");
        bench.core.engine.pauses.end(until);
    }
}

#[test]
fn expired_key_counts_as_missing() {
    let mut bench = open();
    assert_eq!(bench.say("PEXPIRE {bar}1 5\nGET {bar}1\n"), ":1\r\n$1\r\na\r\n");
    bench.clock.0.store(6_000_000, Ordering::Relaxed);
    assert_eq!(bench.say("GET {bar}1\n"), ASK);
}

#[test]
fn target_serves_one_command_after_asking() {
    let mut bench = open();
    assert_eq!(bench.say("GET {foo}1\nSET {foo}2 x\n"), MOVED.repeat(2));
    assert_eq!(bench.say("ASKING\nGET {foo}1\nGET {foo}1\n"), format!("+OK\r\n$1\r\nb\r\n{MOVED}"));
    assert_eq!(bench.say("ASKING\nASKING\nSET {foo}2 c\n"), "+OK\r\n".repeat(3));
    assert_eq!(bench.say("ASKING\nMGET {foo}1 {foo}2\n"), "+OK\r\n*2\r\n$1\r\nb\r\n$1\r\nc\r\n");
    assert_eq!(bench.say("ASKING\nMGET {foo}1 {foo}3\n"), format!("+OK\r\n{SPLIT}"));
    assert_eq!(bench.say("ASKING\nGET {foo}3\n"), "+OK\r\n$-1\r\n", "a single one may be missing");
    // Commands that move keys need no ASKING.
    let read = "-ERR DUMP payload version or checksum are wrong\r\n";
    assert_eq!(bench.say("RESTORE {foo}3 0 x\nRESTORE-ASKING {foo}3 0 x\n"), format!("{MOVED}{read}"));
}

#[test]
fn a_transaction_is_judged_by_all_its_keys() {
    let mut bench = open();
    assert_eq!(
        bench.say("MULTI\nGET {bar}1\nGET {bar}2\nEXEC\n"),
        format!("+OK\r\n+QUEUED\r\n{ASK}-EXECABORT Transaction discarded because of previous errors.\r\n")
    );
    assert_eq!(bench.say("MULTI\nGET {bar}1\n"), "+OK\r\n+QUEUED\r\n");
    let (slot, change) = (Slot::of_key(b"bar"), Change::DELETE);
    let lane = bench.core.lanes().of(slot);
    bench.core.lanes().lock(lane).apply(&Effect { slot, db: 0, key: b"{bar}1", change });
    assert_eq!(bench.say("EXEC\n"), ASK, "it has left since it was queued");
    assert_eq!(
        bench.say("ASKING\nMULTI\nGET {foo}1\nGET {foo}1\nEXEC\nGET {foo}1\n"),
        format!("+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n$1\r\nb\r\n$1\r\nb\r\n{MOVED}")
    );
}

#[test]
fn a_primary_without_a_lease_serves_no_open_slot() {
    let mut bench = open();
    bench.core.engine.serving.set_until(BootInstant(0));
    assert_eq!(bench.say("GET {bar}1\n"), "-CLUSTERDOWN The cluster is down\r\n");
    assert_eq!(bench.say("ASKING\nGET {foo}1\n"), format!("+OK\r\n{MOVED}"));
}

#[test]
fn condition_on_a_key_that_may_have_migrated_is_not_evaluated() {
    let mut bench = open();
    assert_eq!(bench.say("MULTI\nEXEC NX {bar}2\n"), format!("+OK\r\n{ASK}"));
    assert_eq!(bench.say("MULTI\nGET {bar}1\nEXEC NX {bar}2\n"), format!("+OK\r\n+QUEUED\r\n{SPLIT}"));
    assert_eq!(bench.say("MULTI\nEXEC XX {bar}1\n"), "+OK\r\n*0\r\n");
}
