//! Tests of replicas that lag by more than the backlog, or take long to apply a batch.

use super::pair::*;
use crate::replication::LINK_TIMEOUT;
use crate::services::Services;
use capstan_proto::rules::Rules;
use std::sync::atomic::Ordering::Relaxed;

const BACKLOG: u64 = 16 * 1024;

/// Writes `count` values of 1 MiB, each in a batch of its own.
fn write_megabytes(core: &Services, count: u8) {
    for number in 0..count {
        set(core, &format!("key{}", number % 8), &vec![number; 1 << 20]);
        let _ = core.engine.log.seal();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_lags_by_more_than_the_backlog_needs_no_full_sync() {
    let shard = Shard::start(1, BACKLOG, Rules::ALL).await;
    shard.until_synced(1, 2).await;
    let stopped = shard.core(2).disk.between_batches().await;
    write_megabytes(shard.core(1), 48);
    assert!(shard.core(1).engine.log.held_bytes() > 40 << 20);
    drop(stopped);
    shard.until_synced(1, 2).await;
    assert_equal(shard.core(1), shard.core(2));
    assert_eq!(shard.core(1).replication.full_syncs.load(Relaxed), 1);
    until("the frames are freed", || shard.core(1).engine.log.held_bytes() == 0).await;
    shard.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_was_silent_for_the_link_timeout_needs_no_full_sync() {
    let shard = Shard::start(1, BACKLOG, Rules::ALL).await;
    shard.until_synced(1, 2).await;
    let stopped = shard.core(2).disk.between_batches().await;
    write_megabytes(shard.core(1), 24);
    until("the link has timed out", || shard.core(1).engine.log.followers().is_empty()).await;
    write_megabytes(shard.core(1), 8);
    drop(stopped);
    shard.until_synced(1, 2).await;
    assert_equal(shard.core(1), shard.core(2));
    assert_eq!(shard.core(1).replication.full_syncs.load(Relaxed), 1);
    shard.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_sync_under_writes_larger_than_the_backlog_runs_once() {
    let mut shard = Shard::start(1, BACKLOG, Rules::ALL).await;
    shard.until_synced(1, 2).await;
    shard.stop_following(2).await;
    until("the link has ended", || shard.core(1).engine.log.followers().is_empty()).await;
    (0..20_000).for_each(|number| set(shard.core(1), &format!("small{number}"), &[1; 500]));
    write_megabytes(shard.core(1), 2);
    shard.follow(2, 1, 1);
    let full_syncs = || shard.core(1).replication.full_syncs.load(Relaxed);
    until("the full sync has begun", || full_syncs() > 1).await;
    write_megabytes(shard.core(1), 32);
    shard.until_synced(1, 2).await;
    assert_equal(shard.core(1), shard.core(2));
    assert_eq!(full_syncs(), 2);
    shard.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_applies_a_huge_batch_keeps_its_link_and_acknowledges_nothing_early() {
    let shard = Shard::start(1, BACKLOG, Rules::ALL).await;
    shard.until_synced(1, 2).await;
    let (primary, links) = (shard.core(1), shard.net.made.load(Relaxed));
    let (slow, before) = (shard.core(2).disk.between_batches().await, primary.engine.log.sent());
    set(primary, "huge", &vec![1; 8 << 20]);
    until("the replica has reported for longer than the link's timeout", || {
        let [replica] = primary.engine.log.followers()[..] else { panic!("the link has ended") };
        let last_ack = replica.last_ack.expect("it was in sync");
        assert_eq!(replica.acked, before);
        primary.replication.last_heard(node(2), last_ack).since(last_ack) > LINK_TIMEOUT
    })
    .await;
    drop(slow);
    shard.until_synced(1, 2).await;
    assert_equal(primary, shard.core(2));
    assert_eq!(shard.net.made.load(Relaxed), links);
    shard.stop().await;
}
