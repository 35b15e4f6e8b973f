//! Tests of planned changes. No acknowledged write is lost (I10), and an operation that began before the
//! change does not execute after it.

use crate::cluster::{Cluster, ClusterAdmin, DEFAULT, Event, signal};
use crate::load::Load;
use crate::pauses::{ended_or, key_of};
use crate::talk::{Talk, ask};
use rustix::process::Signal;

/// Number of clients during a rolling restart.
const CLIENTS: u64 = 20;

/// A cluster in which a planned change neither waits for a lease nor is given up because the machine is slow.
pub(crate) fn unhurried() -> Cluster {
    let cluster = Cluster::with_long_lease(DEFAULT);
    cluster.long_hold_limit();
    cluster
}

#[test]
#[ignore = "slow"]
fn a_failover_by_command_under_load_loses_nothing_and_no_client_notices() {
    let cluster = unhurried();
    let load = Load::patient(&cluster.0.nodes(), 20);
    let first = cluster.shard(1);
    let mut before = first.clone();
    for round in 0..4 {
        if round % 2 == 0 {
            cluster.done(&["failover", "1"]);
        } else {
            assert_eq!(ask(before.replicas[0], "CLUSTER FAILOVER"), "+OK");
        }
        let after = cluster.wait_for_another_primary(&before);
        cluster.wait_until_whole();
        load.wait_for(500);
        before = after;
    }
    let outcome = load.finish();
    outcome.say_silence("failover-by-command", &first, outcome.begun());
    outcome.nobody_noticed();
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn a_rolling_restart_by_sigterm_loses_nothing() {
    let cluster = unhurried();
    let load = Load::patient(&cluster.0.nodes(), CLIENTS);
    let shards = cluster.shards();
    for at in cluster.0.nodes() {
        let port = at.port();
        let (before, worker) = (cluster.node(port), cluster.worker(port));
        signal(worker, Signal::TERM);
        cluster.wait_for_restart(port, before.incarnation);
        cluster.wait_until_whole();
        load.wait_for(200);
    }
    let outcome = load.finish();
    let silences = shards.iter().map(|shard| outcome.longest_silence(shard, outcome.begun()));
    let silence = silences.max().unwrap_or_default();
    outcome.say("rolling-restart", silence);
    assert_eq!(outcome.lost(), 0, "I10: {outcome:?}");
    // A command can be on its way while the server closes the connection: this client does not send it again,
    // as real ones do (`tests/real-clients/rolling`). At most one for each connection that a restart closes.
    let closed = CLIENTS * cluster.0.nodes().len() as u64;
    assert!(outcome.unknown <= closed, "{} of {closed}: {outcome:?}", outcome.unknown);
    let lost = |event: &Event| event.what.contains("data lost");
    assert!(!cluster.history().iter().any(lost), "a shard came back empty");
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn a_transaction_that_was_begun_before_a_failover_is_not_executed_after_it() {
    let cluster = unhurried();
    let before = cluster.shard(1);
    let key = key_of(&before, "half");
    let mut client = Talk::to(before.primary);
    let begun =
        [&format!("SET {key} first"), "MULTI", &format!("SET {key} second")].map(|line| client.ask(line));
    assert_eq!(begun, ["+OK", "+OK", "+QUEUED"]);
    cluster.done(&["failover", "1"]);
    let after = cluster.wait_for_another_primary(&before);
    let reply = client.0.tell("EXEC").unwrap_or_default();
    assert!(!reply.starts_with('*'), "it was executed: {reply}");
    assert_eq!(ask(after.primary, &format!("GET {key}")), "first");
    // Nor with its reply withheld (rule `reply-under-lease`): the old primary follows the new one, and has
    // what that has.
    cluster.wait_until_whole();
    let mut old = Talk::to(before.primary);
    assert_eq!([old.ask("READONLY"), old.ask(&format!("GET {key}"))], ["+OK", "first"]);
}

#[test]
#[ignore = "slow"]
fn watch_is_dirty_after_a_failover_and_failback() {
    let cluster = unhurried();
    let before = cluster.shard(1);
    let key = key_of(&before, "watched");
    let mut client = Talk::to(before.primary);
    assert_eq!([client.ask(&format!("SET {key} first")), client.ask(&format!("WATCH {key}"))], ["+OK"; 2]);
    cluster.done(&["failover", "1"]);
    let away = cluster.wait_for_another_primary(&before);
    assert_eq!(ask(away.primary, &format!("SET {key} other")), "+OK");
    cluster.wait_until_whole();
    cluster.done(&["failover", "1"]);
    let back = cluster.wait_for_another_primary(&away);
    assert_eq!(back.primary, before.primary);
    // The connection may have been closed by the change of roles; if not, the transaction aborts.
    let lines = ["MULTI", &format!("SET {key} second"), "EXEC"];
    let [.., exec] = lines.map(|line| client.0.tell(line).unwrap_or_default());
    assert!(!exec.starts_with("*1"), "it was executed: {exec}");
    assert_eq!(ask(back.primary, &format!("GET {key}")), "other");
}

#[test]
#[ignore = "slow"]
fn a_client_blocked_on_a_list_is_told_when_its_primary_hands_over() {
    let cluster = unhurried();
    let before = cluster.shard(1);
    let key = key_of(&before, "list");
    let mut client = Talk::to(before.primary);
    client.say(&format!("BLPOP {key} 0"));
    cluster.wait("it is blocked", || ask(before.primary, "INFO clients").contains("blocked_clients:1"));
    cluster.done(&["failover", "1"]);
    let after = cluster.wait_for_another_primary(&before);
    let told = ended_or(client.0.reply());
    assert!(told.is_none_or(|reply| reply.starts_with(b"-")), "it got an element");
    assert_eq!(ask(after.primary, &format!("RPUSH {key} x")), ":1");
    assert_eq!(ask(after.primary, &format!("LLEN {key}")), ":1", "the old client took it");
}
