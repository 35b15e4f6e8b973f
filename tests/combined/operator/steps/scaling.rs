//! Slot migrations, and nodes and shards that come and go.

use crate::operator::checks::assert_ready_replica;
use crate::operator::cluster::{Cluster, Outcome, Shard, items};
use crate::operator::faults::Fault;
use crate::operator::run::Run;
use capstan_tests::ports::local;
use rand::RngExt;
use rustix::process::Signal;
use std::collections::BTreeSet;

/// Bytes per second at which a migration of a few dozen keys lasts long enough to be interrupted.
const SLOW_RATE: &str = "64kb";

/// Runs a subcommand that migrates slots, and interrupts its first migration.
fn interrupt_migration(run: &mut Run, shards: &[Shard], line: &str) -> Outcome {
    run.cluster.run(&format!("settings set migration-rate {SLOW_RATE}"));
    let is_migrating = |cluster: &Cluster| !items(&cluster.json("migrations")).is_empty();
    let outcome = Fault::draw(run, shards).interrupt(run, |it| it.spawn(line), |it, _| is_migrating(it));
    run.cluster.insist("settings set migration-rate 0");
    run.churn();
    outcome
}

/// Checks that a migration moves all of its slots or none, and that the exit code tells which.
pub(super) fn interrupted_move(run: &mut Run) {
    let mut shards = run.draw_shards();
    shards.sort_by_key(|shard| shard.slots.len());
    let [target, source] = &shards;
    let count = run.random.random_range(1000..4000);
    let slots = BTreeSet::from_iter(source.slots.iter().rev().copied().take(count));
    let line = format!("move-slots {} {} --count {count}", source.number, target.number);
    let outcome = interrupt_migration(run, &shards, &line);
    run.settle();
    let moved = run.cluster.shard(target.number).slots.intersection(&slots).count();
    let possible = match outcome.code {
        Some(0) => vec![count],
        Some(1) => vec![0],
        _ => vec![0, count],
    };
    assert!(possible.contains(&moved), "{moved} of {count} slots have moved after {outcome:?}");
}

pub(super) fn interrupted_rebalance(run: &mut Run) {
    let mut shards = run.draw_shards();
    shards.sort_by_key(|shard| shard.slots.len());
    let measure = run.choose(&["slots", "keys", "bytes"]);
    let line = format!("rebalance --yes --by {measure} --weight {}=2", shards[0].number);
    if !interrupt_migration(run, &shards, &line).is_success() {
        run.under_writes(|cluster| cluster.insist(&line));
    }
    if measure == "slots" {
        assert_share(&run.cluster.shard(shards[0].number), 2.0 / 3.0);
    }
}

/// Asserts that a shard has `share` of all slots, within the default threshold of `rebalance`.
fn assert_share(shard: &Shard, share: f64) {
    let ratio = shard.slots.len() as f64 / (share * 16384.0);
    assert!((0.98..=1.02).contains(&ratio), "shard {} has {} slots", shard.number, shard.slots.len());
}

/// Stops nodes that `remove-node` has removed, and deletes them from the list of nodes.
pub(super) fn retire(cluster: &mut Cluster, ports: &[u16]) {
    let members = Vec::from_iter(cluster.shards().iter().flat_map(Shard::nodes));
    for port in ports {
        assert!(!members.contains(port), "`remove-node` has succeeded, but {port} is in a shard");
        cluster.stop_node(*port, Signal::TERM);
        cluster.discard_directory(*port);
        if cluster.node(*port).is_some() {
            cluster.insist(&format!("remove-node --yes {}", local(*port)));
        }
    }
}

/// Adds a third shard, and then removes any of the three, with an interruption.
pub(super) fn add_and_remove_shard(run: &mut Run) {
    add_shard(run);
    let shards = run.cluster.shards();
    let leaving = shards[run.random.random_range(0..shards.len())].nodes();
    let line = format!("remove-node --yes {} {}", local(leaving[0]), local(leaving[1]));
    if !interrupt_migration(run, &shards, &line).is_success() {
        run.under_writes(|cluster| cluster.insist(&line));
    }
    retire(&mut run.cluster, &leaving);
}

/// Gives a shard a new replica, and removes its primary or its old replica.
pub(super) fn replace_node(run: &mut Run) {
    let [shard, _] = run.draw_shards();
    run.cluster.insist(&format!(
        "settings set slowlog-max-len {} --shard {}",
        run.random.random_range(5..60),
        shard.number
    ));
    let (leaving, new) = (run.choose(&shard.nodes()), run.cluster.start_empty_node());
    let line = format!("add-node {} --shard {}", local(new), shard.number);
    let outcome = Fault::draw(run, std::slice::from_ref(&shard)).interrupt(
        run,
        |cluster| cluster.spawn(&line),
        |cluster, _| cluster.node(new).is_some_and(|node| node["shard"] == shard.number),
    );
    if !outcome.is_success() {
        run.cluster.insist(&line);
    }
    run.settle();
    run.under_writes(|cluster| cluster.insist(&format!("remove-node --yes {}", local(leaving))));
    retire(&mut run.cluster, &[leaving]);
}

/// Adds a third shard, and gives it a third of the slots.
pub(super) fn add_shard(run: &mut Run) {
    let [primary, replica] = [(); 2].map(|()| run.cluster.start_empty_node());
    run.under_writes(|cluster| {
        cluster.run(&format!("add-node {} --new-shard", local(primary)));
        let number = cluster.node(primary).and_then(|node| node["shard"].as_u64()).expect("a shard");
        cluster.run(&format!("add-node {}", local(replica)));
        assert_ready_replica(cluster, replica, number);
        cluster.run("rebalance --yes");
        cluster.shards().iter().for_each(|shard| assert_share(shard, 1.0 / 3.0));
    });
    run.settle();
}
