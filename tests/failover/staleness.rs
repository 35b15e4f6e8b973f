//! Tests of what asynchronous replication reports: `replica-max-lag` bounds stale reads, and a failover
//! reports what it may have lost.

use crate::cluster::{ClusterAdmin, now, pause, signal};
use crate::talk::{Talk, ask};
use crate::wired::{Links, Wired};
use capstan_proto::env::{Clock, RealClock};
use capstan_tests::proxy::Link;
use rustix::process::Signal;
use serde_json::Value;

/// The `replica-max-lag` under test. It is below an idle replica's lag at the normal echo interval.
const BOUND_MS: u64 = 400;

fn wait_out_the_bound(cluster: &Wired) {
    let since = now();
    cluster.wait("the bound has passed", || now() - since > (BOUND_MS + 1) * 1_000_000);
}

#[test]
#[ignore = "slow"]
fn replica_serves_reads_only_within_replica_max_lag() {
    let cluster = Wired::start(1, 1, Links::Relayed);
    cluster.long_lease();
    let shard = cluster.shard(1);
    let (primary, replica) = (shard.primary, shard.replicas[0]);
    let mut reader = Talk::to(replica);
    assert_eq!(reader.ask("READONLY"), "+OK");
    let moved = format!("-MOVED 12539 127.0.0.1:{primary}");
    let bound = |ms: u64| assert_eq!(ask(replica, &format!("CONFIG SET replica-max-lag {ms}")), "+OK");
    assert_eq!(ask(primary, "SET key old"), "+OK");
    bound(BOUND_MS);
    wait_out_the_bound(&cluster);
    cluster.wait("an idle shard's replica serves", || reader.ask("GET key") == "old");

    cluster.cuts.cut(Link::Peers(replica));
    assert_eq!(ask(primary, "SET key new"), "+OK");
    wait_out_the_bound(&cluster);
    assert_eq!(reader.ask("GET key"), moved);
    let info = ask(replica, "INFO replication");
    let lag = info.split(' ').find_map(|field| field.strip_prefix("replica_lag_ms:")?.parse::<u64>().ok());
    assert!(lag > Some(BOUND_MS) && info.contains("replica_too_stale:1"), "{info}");
    bound(0);
    assert!(["old", "new"].contains(&reader.ask("GET key").as_str()), "without a bound it answers");
    bound(BOUND_MS);
    cluster.cuts.mend();
    let served =
        cluster.wait_for("it serves again", || Some(reader.ask("GET key")).filter(|it| *it != moved));
    assert_eq!(served, "new");

    let worker = cluster.worker(primary);
    pause(worker);
    wait_out_the_bound(&cluster);
    assert_eq!(reader.ask("GET key"), moved);
    signal(worker, Signal::CONT);
    cluster.wait("it serves again", || reader.ask("GET key") == "new");
}

/// What `why` says of the last promotion, which `history` must say too.
fn loss(cluster: &Wired) -> Value {
    let why = cluster.wait_for("why answers", || cluster.json(&["why", "1"]));
    let loss = why["because"][0]["loss"].clone();
    let history = cluster.rows("history");
    assert_eq!(history.iter().rev().find_map(|event| event.get("loss")), Some(&loss));
    assert_eq!(why["because"][0]["writes"], loss["summary"]);
    loss
}

#[test]
#[ignore = "slow"]
fn reported_loss_range_covers_the_lost_write_but_no_earlier_one() {
    let mut cluster = Wired::start(1, 1, Links::Relayed);
    let first = cluster.shard(1);
    cluster.long_hold_limit();
    cluster.done(&["failover", "1"]);
    let shard = cluster.wait_for_another_primary(&first);
    assert_eq!(loss(&cluster)["verdict"], "none");
    assert!(cluster.printed(&["why", "1"]).contains("no acknowledged write was lost"));

    let (primary, replica) = (shard.primary, shard.replicas[0]);
    cluster.wait("the new primary serves", || ask(primary, "SET kept 1") == "+OK");
    let kept = RealClock.wall().0;
    wait_out_the_bound(&cluster);
    assert_eq!(ask(replica, &format!("CONFIG SET replica-max-lag {}", BOUND_MS / 2)), "+OK");
    cluster.wait("the replica knows it", || ask(replica, "INFO replication").contains("replica_too_stale:0"));
    cluster.cuts.stop_before(b"never-arrives");
    let sent = RealClock.wall().0;
    assert_eq!(ask(primary, "SET lost never-arrives"), "+OK");
    let acknowledged = RealClock.wall().0;
    cluster.wait("the write is held back", || cluster.cuts.has_stopped());
    cluster.kill_node(primary);
    cluster.wait_for_another_primary(&shard);
    cluster.wait("it serves", || ask(replica, "EXISTS kept") == ":1");
    assert_eq!(ask(replica, "EXISTS lost"), ":0");

    let loss = loss(&cluster);
    let (from, until) = (loss["from_ms"].as_u64(), loss["until_ms"].as_u64());
    assert!(Some(kept) < from && from <= Some(acknowledged) && Some(sent) <= until, "{kept} {sent}: {loss}");
    assert!(loss["verdict"] == "possible" && loss["after_position"].is_string(), "{loss}");
    println!("{}", cluster.printed(&["why", "1"]));
}
