//! Changes of a shard's primary: planned, interrupted, and forced with a loss.

use crate::operator::advice;
use crate::operator::cluster::{Shard, items};
use crate::operator::faults::Fault;
use crate::operator::run::Run;
use capstan_tests::ports::local;
use capstan_tests::talk::ask;
use capstan_tests::wait::until;
use rand::RngExt;
use rustix::process::Signal;

/// Fails over with the subcommand, or with CLUSTER FAILOVER.
pub(super) fn planned(run: &mut Run) {
    let shard = run.draw_shard();
    if run.cluster.setup.is_plain || run.random.random_bool(0.5) {
        let line = format!("failover {} --to {}", shard.number, local(shard.replica()));
        run.under_writes(|cluster| cluster.insist(&line));
        assert_eq!(run.cluster.shard(shard.number).primary, shard.replica());
    } else {
        run.under_writes(|cluster| {
            until("CLUSTER FAILOVER is accepted", || ask(shard.replica(), "CLUSTER FAILOVER") == "+OK");
            until("the replica is promoted", || cluster.shard(shard.number).primary == shard.replica());
        });
    }
}

pub(super) fn interrupted(run: &mut Run) {
    let shard = run.draw_shard();
    let epoch = |run: &Run| {
        let shards = run.cluster.json("shards");
        items(&shards).iter().find(|it| it["number"] == shard.number).and_then(|it| it["epoch"].as_u64())
    };
    let before = epoch(run);
    let outcome = Fault::draw(run, std::slice::from_ref(&shard)).interrupt(
        run,
        |cluster| cluster.spawn(&format!("failover {}", shard.number)),
        |cluster, _| items(&cluster.json("shards")).iter().any(|it| it["phase"] != "steady"),
    );
    assert!(!outcome.is_success() || epoch(run) > before, "the failover has succeeded without a promotion");
}

/// Drains a primary, and kills it as soon as the subcommand says that it may stop.
pub(super) fn drain(run: &mut Run) {
    let shard = run.draw_shard();
    let address = local(shard.primary);
    run.under_writes(|cluster| {
        cluster.run(&format!("drain {address}"));
        cluster.kill_node(shard.primary);
        assert_eq!(cluster.shard(shard.number).primary, shard.replica());
    });
    run.churn();
    run.cluster.start_node(shard.primary);
    run.cluster.run(&format!("drain {address} --end"));
}

/// Asks for a failover to a replica that is frozen, and has missed writes.
pub(super) fn slow_replica(run: &mut Run) {
    let shard = run.draw_shard();
    let frozen = run.cluster.freeze(shard.replica());
    run.churn();
    let outcome = run.under_writes(|cluster| cluster.try_run(&format!("failover {}", shard.number)));
    assert_eq!(outcome.code, Some(1), "a failover to a frozen replica: {}", outcome.text);
    assert_eq!(run.cluster.shard(shard.number).primary, shard.primary, "a refused failover changes nothing");
    run.churn();
    drop(frozen);
    run.under_writes(|cluster| cluster.insist(&format!("failover {}", shard.number)));
}

/// Leaves a shard with a dead primary, and a replica that has missed writes. The model gives up those writes.
fn strand_writes_on_dead_primary(run: &mut Run) -> Shard {
    let shard = run.draw_shard();
    let replicated = run.keys.model.clone();
    run.cluster.stop_node(shard.replica(), Signal::TERM);
    run.churn();
    run.cluster.kill_node(shard.primary);
    run.cluster.start_node(shard.replica());
    until("`check` reports that the shard is down", || run.cluster.error("not-served").is_some());
    assert_eq!(run.cluster.shard(shard.number).primary, shard.primary, "an outdated replica is promoted");
    run.keys.roll_back(&shard, replicated);
    shard
}

/// Waits for the promotion of the replica, and asserts that the history admits the loss.
fn await_promotion_with_loss(run: &mut Run, shard: &Shard) {
    until("the replica is promoted", || run.cluster.shard(shard.number).primary == shard.replica());
    let history = run.cluster.json("history");
    let promotions = items(&history).iter().filter(|event| event["kind"] == "promoted");
    let latest = promotions.max_by_key(|event| event["time_ms"].as_u64()).expect("a promotion");
    assert_eq!(latest["loss"]["verdict"], "possible", "{latest}");
    run.keys.assert_all_served("after a promotion that gives up writes");
    run.churn();
}

/// Forces the promotion of an outdated replica. The old primary returns, and must give up its newer writes.
pub(super) fn forced_with_loss(run: &mut Run) {
    let shard = strand_writes_on_dead_primary(run);
    run.cluster.insist(&format!("failover {} --force", shard.number));
    await_promotion_with_loss(run, &shard);
    run.cluster.start_node(shard.primary);
}

/// Declares a primary lost, and lets `capstan repair` replace it with an empty node.
pub(super) fn lost_primary(run: &mut Run) {
    let shard = strand_writes_on_dead_primary(run);
    run.cluster.discard_directory(shard.primary);
    run.cluster.insist(&format!("lost {}", local(shard.primary)));
    await_promotion_with_loss(run, &shard);
    run.cluster.start_empty_node();
    advice::repair(&run.cluster);
}
