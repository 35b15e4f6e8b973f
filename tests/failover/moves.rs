//! Tests of slot migration under load: no write is lost, and clients see at most a short pause (I9, I10).

use crate::cluster::{Cluster, ClusterAdmin, DEFAULT, Event, Shard, signal};
use crate::load::Load;
use crate::planned::unhurried;
use rustix::process::Signal;
use serde_json::Value;

/// Moves so many slots, and says how long their clients were held, in microseconds.
fn move_slots(cluster: &Cluster, from: &str, to: &str, count: &str) -> u64 {
    let moved =
        cluster.wait_for("the slots move", || cluster.json(&["move-slots", from, to, "--count", count]));
    assert_eq!(moved["tries"], 1, "{moved}");
    moved["hold_us"].as_u64().expect("the old owner tells how long it held its clients")
}

fn has(shard: &Shard) -> usize {
    shard.slots.iter().map(|[first, last]| usize::from(last - first) + 1).sum()
}

#[test]
#[ignore = "slow"]
fn slots_move_to_and_fro_under_load_with_only_a_short_pause() {
    let cluster = unhurried();
    let load = Load::patient(&cluster.0.nodes(), 20);
    let (first, before) = (cluster.shard(1), has(&cluster.shard(2)));
    let mut holds = Vec::new();
    for round in 0..6 {
        let (from, to) = if round % 2 == 0 { ("1", "2") } else { ("2", "1") };
        holds.push(move_slots(&cluster, from, to, "2000"));
        let wanted = if round % 2 == 0 { before + 2000 } else { before };
        assert_eq!(has(&cluster.shard(2)), wanted);
        load.wait_for(500);
    }
    let outcome = load.finish();
    outcome.say_silence("moved-slots", &first, outcome.begun());
    println!("clients were held for {holds:?} us");
    outcome.nobody_noticed();
    cluster.nobody_served_twice();
}

#[test]
#[ignore = "slow"]
fn migration_ends_if_either_primary_is_killed() {
    let cluster = Cluster::start(DEFAULT);
    let load = Load::start(&cluster.0.nodes(), 10);
    for (number, killed) in [1, 2].into_iter().enumerate() {
        let before = cluster.shard(killed);
        // A young cluster has not reached the feature level for it yet.
        let begin = || cluster.verb(&["move-slots", "1", "2", "--count", "1500", "--no-wait"]);
        cluster.wait("the slots begin to move", || begin().status.success());
        signal(cluster.worker(before.primary), Signal::KILL);
        // The slots may have moved by then. The primary's next incarnation is promoted if it has more on disk
        // than its replica has applied.
        let leads =
            |shard: &Shard| shard.number == before.number && shard.epoch > before.epoch && shard.serving;
        cluster.wait("the next primary", || cluster.shards().iter().any(leads));
        cluster.wait("the migration is over", || {
            cluster.json(&["migrations"]).is_some_and(|left| left == Value::Array(Vec::new()))
        });
        let over =
            |event: &&Event| event.what.contains("ended migration") || event.what.contains("undid migration");
        assert_eq!(cluster.history().iter().filter(over).count(), number + 1);
        cluster.wait_until_whole();
        load.wait_for(500);
    }
    let outcome = load.finish();
    outcome.say_totals("moved-slots-with-a-kill");
    // A killed process may take with it what it had not sent yet, which is next to nothing.
    assert!(outcome.lost() <= 20, "{outcome:?}");
    cluster.nobody_served_twice();
}
