//! Tests of the session state that is kept or reset when a command has to wait, is refused, or is checked
//! again.

use super::*;
use crate::commands::framework::invoke::locks::{self, Refused};
use crate::commands::table;
use capstan_node_resp::key::KeyAt;
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{LaneGuard, Locked};
use capstan_proto::ids::ShardId;
use capstan_proto::migration::MigrationId;

/// Holds the lane of a key as a long command does.
fn occupy<'c>(core: &'c NodeCore, key: &str) -> LaneGuard<'c> {
    core.lanes().lock_long(core.lanes().of(Slot::of_key(key.as_bytes())))
}

#[test]
fn partial_command_behind_a_waiting_one_is_parsed_when_complete() {
    let mut bench = Bench::new();
    let core = bench.core.clone();
    let held = occupy(&core, "foo");
    bench.arrive(b"*3\r\n$3\r\nSET\r\n$3\r\nfoo\r\n$1\r\n1\r\n*2\r\n$3\r\nGET\r\n$3\r\nfo");
    assert!(matches!(bench.run().1, NextStep::Busy(_)));
    drop(held);
    assert_eq!(bench.run().0, "+OK\r\n");
    assert_eq!(bench.say("o\r\n"), "$1\r\n1\r\n");
}

#[test]
fn reply_skip_applies_to_a_command_that_had_to_wait() {
    let mut bench = Bench::new();
    let core = bench.core.clone();
    let held = occupy(&core, "foo");
    bench.arrive(b"CLIENT REPLY SKIP\nSET foo 1\nGET foo\n");
    assert!(matches!(bench.run().1, NextStep::Busy(_)));
    drop(held);
    assert_eq!(bench.run().0, "$1\r\n1\r\n");
}

#[test]
fn asking_applies_to_a_command_that_had_to_wait() {
    let mut bench = Bench::new();
    let core = bench.core.clone();
    let held = occupy(&core, "foo");
    bench.arrive(b"ASKING\nGET foo\n");
    assert!(matches!(bench.run().1, NextStep::Busy(_)) && bench.session.asking);
    drop(held);
    assert_eq!(bench.run().0, "$-1\r\n");
    assert!(!bench.session.asking);
}

#[test]
fn lane_locked_under_an_older_cluster_state_is_locked_again() {
    // The lease may already reflect the newer state, so it must never be checked together with the lane's old
    // state (rule `check-under-lane-lock`).
    let bench = Bench::new();
    let (core, slot) = (&bench.core, Slot::of_key(b"foo"));
    let get = table().command(b"GET").expect("a command").spec;
    let now = Now::read(core);
    let key = KeyAt { arg: 1, slot, hash: 0 };
    let all = core.lanes().lock_all().into_iter().map(Some).collect();
    let locked = Locked::Many(all);
    let lane = locked.lane(core.lanes().of(slot)).expect("held");
    assert!(locks::may_touch(core, &bench.session, get, lane, &key, now).is_ok());
    assert!(locks::may_write_node_wide(core, &locked, now).is_ok());
    core.lanes().put_access_in_force(|_| Access::Elsewhere);
    let again = |judged: Result<(), Refused>| matches!(judged, Err(Refused::Wait(WaitReason::Busy(_))));
    assert!(again(locks::may_touch(core, &bench.session, get, lane, &key, now).map(drop)));
    assert!(again(locks::may_write_node_wide(core, &locked, now)));
}

#[test]
fn transaction_above_the_request_limit_is_refused() {
    let mut bench = Bench::new();
    let changes = bench.core.config().plan(&[(b"client-query-buffer-limit", b"1mb")]).expect("allowed");
    bench.core.config().apply(changes);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$600000\r\n{}\r\n", "x".repeat(600_000));
    assert_eq!(bench.say("MULTI\n"), "+OK\r\n");
    assert_eq!(bench.say(&set), "+QUEUED\r\n");
    assert_eq!(bench.say(&set), "-ERR transaction exceeds client-query-buffer-limit\r\n");
    assert!(bench.say("EXEC\n").starts_with("-EXECABORT"));
}

#[test]
fn refused_exec_discards_the_transaction_and_its_watches() {
    let mut bench = Bench::new();
    assert_eq!(bench.say("WATCH a\nMULTI\nSET a 1\n"), "+OK\r\n+OK\r\n+QUEUED\r\n");
    assert!(bench.say("EXEC now\n").starts_with("-EXECABORT"));
    assert!(bench.session.multi.is_none() && bench.session.watched.is_empty());
    let lane = bench.core.lanes().lock(bench.core.lanes().of(Slot::of_key(b"a")));
    assert!(lane.watchers.keys_of([0, 0]).is_empty());
}

#[test]
fn command_pipelined_after_auth_gets_authenticated_limits() {
    let mut bench = Bench::new();
    let changes = bench.core.config().plan(&[(b"requirepass", b"secret")]).expect("allowed");
    bench.core.config().apply(changes);
    bench.session.authenticated = false;
    let long = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$20000\r\n{}\r\n", "x".repeat(20_000));
    assert_eq!(bench.say(&format!("AUTH secret\n{long}")), "+OK\r\n+OK\r\n");
}

#[test]
fn paused_clients_resume_when_the_slot_returns() {
    let mut bench = Bench::new();
    bench.core.engine.pauses.begin(
        BootInstant(0),
        Duration::from_secs(1),
        PauseUntil::HandedOver(AttemptId(1)),
    );
    bench.core.lanes().set_access(|_| Access::Replica);
    bench.arrive(b"SET foo 1\n");
    assert!(matches!(bench.run().1, NextStep::Paused), "where it went is not ready for clients yet");
    bench.core.lanes().set_access(|_| Access::Mine);
    assert_eq!(bench.run().0, "+OK\r\n");
}

#[test]
fn migration_pressure_delays_only_writes_to_migrating_slots() {
    let (mut bench, mut slots) = (Bench::new(), SlotSet::default());
    slots.add(Slot::of_key(b"moves"));
    let id = MigrationId { source: ShardId([1; 20]), attempt: AttemptId(1) };
    bench.core.migrations.pressure.set(id, &Arc::new(slots), Duration::from_millis(1));
    let lines = ["GET moves\nSET stays 1\n", "SET moves 1\n", "MULTI\nINCR moves\nINCR moves\nEXEC\n"];
    let pauses = lines.map(|lines| {
        bench.arrive(lines.as_bytes());
        bench.run().2.reply_delay.as_millis()
    });
    assert_eq!(pauses, [0, 1, 3], "the clock stands still, so it adds up");
}
