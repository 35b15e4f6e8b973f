//! Tests of streaming replication: broken links, partial syncs, promotions and admission.

use super::super::admission::admit;
use super::super::receiver::{Link, LinkError, Target};
use super::super::wire::{Answer, Hello, Message, Refusal};
use super::pair::*;
use crate::engine::flush;
use crate::engine::outbox::{Outbox, ReplyConditions};
use crate::view::{View, ViewSource};
use capstan_proto::env::UnixMs;
use capstan_proto::ids::{GroupId, Position, ShardEpoch, ShardId};
use capstan_proto::rules::Rules;
use capstan_proto::slot::Slot;
use capstan_proto::topology::Row;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};

const BACKLOG: u64 = 64 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_converges_under_random_writes_and_cuts_and_its_log_is_a_prefix() {
    let shard = Shard::start(1, BACKLOG, Rules::ALL).await;
    let mut rng = Dice::cast();
    for _ in 0..12 {
        let (core, rounds) = (shard.core(1).clone(), 200 + rng.below(3000));
        let mut own = Dice::of(rng.below(u64::MAX));
        let writing = tokio::task::spawn_blocking(move || {
            (0..rounds).for_each(|_| change(&core, &mut own, 500));
        });
        tokio::time::sleep(Duration::from_millis(rng.below(30))).await;
        shard.net.cut();
        writing.await.expect("no panic");
    }
    shard.until_synced(1, 2).await;
    // The cuts may have kept every full sync from finishing before the last write.
    set(shard.core(1), "last", b"behind any copy");
    shard.until_synced(1, 2).await;
    let (primary, replica) = (shard.core(1), shard.core(2));
    assert_equal(primary, replica);
    let (first, _) = replica.engine.log.backlog();
    let behind = Position { batch: capstan_proto::ids::BatchNumber(first.max(2) - 1), epoch: ShardEpoch(1) };
    let theirs = replica.engine.log.read_after(behind, usize::MAX).expect("held");
    let ours = primary.engine.log.read_after(behind, usize::MAX).expect("held");
    assert!(!theirs.is_empty() && theirs == ours, "the replica's log is not the primary's");
    assert!(shard.net.made.load(Relaxed) > 1, "no link was cut: this test tests nothing");
    shard.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_matches_its_primary_after_applying_large_batches_in_parallel() {
    let shard = Shard::start(1, BACKLOG, Rules::ALL).await;
    shard.until_synced(1, 2).await;
    let mut rng = Dice::cast();
    let writers: Vec<_> = (0..3u8)
        .map(|writer| {
            let (core, mut own) = (shard.core(1).clone(), Dice::of(rng.below(u64::MAX)));
            tokio::task::spawn_blocking(move || {
                for turn in 0..100u8 {
                    // This value alone is enough to split the batch. The following writes are spread over the
                    // lanes.
                    set(&core, &format!("large{}", turn % 40), &[writer ^ turn; 70_000]);
                    (0..50).for_each(|_| change(&core, &mut own, 500));
                }
            })
        })
        .collect();
    for writer in writers {
        writer.await.expect("no panic");
    }
    shard.until_synced(1, 2).await;
    assert_equal(shard.core(1), shard.core(2));
    assert_eq!(shard.core(1).engine.log.last(), shard.core(2).engine.log.last());
    shard.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reconnecting_replica_gets_a_partial_sync() {
    let shard = Shard::start(1, BACKLOG, Rules::ALL).await;
    (0..1000).for_each(|n| set(shard.core(1), &format!("key{n}"), b"first"));
    shard.until_synced(1, 2).await;
    assert_eq!(shard.core(1).replication.full_syncs.load(Relaxed), 1);
    for round in 1..=3 {
        shard.net.cut();
        (0..1000).for_each(|n| set(shard.core(1), &format!("key{n}"), format!("{round}").as_bytes()));
        shard.until_synced(1, 2).await;
        assert_equal(shard.core(1), shard.core(2));
    }
    let replication = &shard.core(1).replication;
    assert_eq!(replication.full_syncs.load(Relaxed), 1);
    assert!(replication.partial_syncs.load(Relaxed) >= 3);
    shard.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_beyond_the_backlog_gets_a_full_sync_and_serves_old_data_meanwhile() {
    let mut shard = Shard::start(1, 64 * 1024, Rules::ALL).await;
    set(shard.core(1), "key", b"old");
    shard.until_synced(1, 2).await;
    shard.stop_following(2).await;
    for batch in 0..30 {
        (0..100).for_each(|n| set(shard.core(1), &format!("key{batch}:{n}"), &[7; 100]));
        // Seal explicitly, because the batcher might put all writes into one batch.
        let _ = shard.core(1).engine.log.seal();
    }
    let needed = shard.core(2).engine.log.last().batch.0 + 1;
    until("the log is trimmed", || shard.core(1).engine.log.backlog().0 > needed).await;
    assert_eq!(contents(shard.core(2)).len(), 1, "the old data is not there any more");
    shard.promote(1, 2).await;
    shard.until_synced(1, 2).await;
    assert_equal(shard.core(1), shard.core(2));
    assert_eq!(shard.core(1).replication.full_syncs.load(Relaxed), 2);
    assert_eq!(shard.core(1).replication.partial_syncs_refused.load(Relaxed), 1);
    shard.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promoted_replica_continues_and_old_primary_with_a_tail_gets_a_full_sync() {
    let mut shard = Shard::start(2, BACKLOG, Rules::ALL).await;
    (0..500).for_each(|n| set(shard.core(1), &format!("key{n}"), b"epoch 1"));
    shard.until_synced(1, 2).await;
    shard.until_synced(1, 3).await;
    // Stop the replicas, so that only the primary has the next writes.
    for replica in [2, 3] {
        shard.stop_following(replica).await;
    }
    set(shard.core(1), "tail", b"lost with the failover");
    until("the tail is in the log", || shard.core(1).engine.log.last() > shard.core(2).engine.log.last())
        .await;
    shard.promote(2, 2).await;
    set(shard.core(2), "key1", b"epoch 2");
    shard.until_synced(2, 1).await;
    shard.until_synced(2, 3).await;
    assert_equal(shard.core(2), shard.core(1));
    assert_equal(shard.core(2), shard.core(3));
    assert!(!contents(shard.core(1)).contains_key(&(0, b"tail".to_vec())));
    let replication = &shard.core(2).replication;
    assert_eq!(replication.full_syncs.load(Relaxed), 1, "only the one with the tail is copied");
    assert_eq!(replication.partial_syncs.load(Relaxed), 1, "the other goes on");
    shard.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_promoted_during_a_long_read_logs_later_writes() {
    let mut shard = Shard::start(1, BACKLOG, Rules::ALL).await;
    set(shard.core(1), "key", b"epoch 1");
    shard.until_synced(1, 2).await;
    let core = shard.core(2).clone();
    let read = core.engine.lanes.of(Slot::of_key(b"key"));
    let other = (0..)
        .map(|n| format!("key{n}"))
        .find(|key| core.engine.lanes.of(Slot::of_key(key.as_bytes())) != read);
    let other = other.expect("there are several lanes");
    let held = core.engine.lanes.lock_long(read);
    let promoted = tokio::time::timeout(Duration::from_secs(60), shard.promote(2, 2)).await;
    assert!(promoted.is_ok(), "the promotion waits for the read");
    set(&core, &other, b"epoch 2");
    drop(held);
    set(&core, "key", b"epoch 2");
    shard.until_synced(2, 1).await;
    assert_equal(&core, shard.core(1));
    assert_eq!(contents(&core).len(), 2);
    assert_eq!(core.replication.full_syncs.load(Relaxed), 0, "the old primary goes on from its log");
    shard.stop().await;
}

/// All data has already arrived, so the replica never has to wait for the network.
#[tokio::test]
async fn replica_answers_clients_while_it_catches_up() {
    let mut shard = Shard::start(1, BACKLOG, Rules::ALL).await;
    shard.until_synced(1, 2).await;
    shard.stop_following(2).await;
    let (primary, replica) = (shard.core(1).clone(), shard.core(2).clone());
    for batch in 0..400 {
        (0..100).for_each(|n| set(&primary, &format!("key{batch}:{n}"), &[7; 50]));
        primary.engine.log.drain();
    }
    let level = primary.engine.log.last();
    let mut come = Message::Answer(Answer::Continue { level }).to_bytes().expect("short").to_vec();
    let frames = primary.engine.log.read_after(replica.engine.log.last(), usize::MAX).expect("held");
    frames.iter().for_each(|frame| come.extend_from_slice(frame.bytes()));

    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let _client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("it listens");
    let (stream, _) = listener.accept().await.expect("a connection");
    stream.writable().await.expect("a connection");
    let outbox = Arc::new(Outbox::new(Arc::new(stream)));
    let (core, answered) = (replica.clone(), outbox.clone());
    let client = tokio::spawn(async move {
        flush::gather_on_this_thread();
        answered.put(&core.engine, b"+PONG\r\n".to_vec(), ReplyConditions::default());
    });
    let stream = Box::new(tokio::io::join(std::io::Cursor::new(come), tokio::io::sink()));
    let target = Target { shard: SHARD, primary: node(1), epoch: ShardEpoch(1) };
    let (_stop, mut stopped) = tokio::sync::watch::channel(false);
    let ended = Link::new(&replica.replication, target, stream).run(&mut stopped).await;
    assert!(matches!(ended, Err(LinkError::Closed)), "{ended:?}");
    assert_eq!(replica.engine.log.last(), level);
    assert!(client.is_finished(), "the client had no turn");
    assert_eq!(outbox.waiting(), 0, "its answer has not left");
    shard.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_receiver_that_is_stopped_has_applied_everything_that_was_acknowledged() {
    for _ in 0..10 {
        let mut shard = Shard::start(1, BACKLOG, Rules::ALL).await;
        shard.until_synced(1, 2).await;
        let core = shard.core(1).clone();
        let level = core.engine.log.last().batch.0;
        let writing = tokio::task::spawn_blocking(move || {
            (0..20_000).for_each(|n| set(&core, &format!("key{n}"), &[7; 50]));
        });
        until("something has been acknowledged", || {
            shard.core(1).engine.log.followers().iter().any(|follower| follower.acked > level)
        })
        .await;
        shard.stop_following(2).await;
        let acked = shard.core(1).engine.log.followers().iter().map(|follower| follower.acked).max();
        let last = shard.core(2).engine.log.last();
        assert!(acked.is_none_or(|acked| acked <= last.batch.0), "{acked:?} acknowledged, {last} there");
        // The data matches the log exactly, and nothing more is applied.
        let before = contents(shard.core(2));
        writing.await.expect("no panic");
        assert_eq!(shard.core(2).engine.log.last(), last);
        assert!(contents(shard.core(2)) == before);
        shard.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acks_reach_the_newest_batch_and_echoes_return_the_replicas_clock() {
    let shard = Shard::start(1, BACKLOG, Rules::ALL).await;
    shard.core(1).engine.serving.set_until(capstan_proto::env::BootInstant(u64::MAX));
    set(shard.core(1), "key", b"value");
    shard.until_synced(1, 2).await;
    let last = shard.core(1).engine.log.last().batch.0;
    until("everything is acknowledged", || shard.core(1).engine.log.count_acked(last) == 1).await;
    shard.core(2).engine.lanes.open_batch().raise_level(capstan_proto::level::Level::SIXTH);
    until("the clock came back", || shard.core(2).replication.lag(shard.core(2).engine.now()).is_some())
        .await;
    let info = crate::replication::facts::ReplicationFacts::collect(&shard.core(2).replication);
    assert_eq!((info.link_state(), info.offset), ("connected", last));
    let info = crate::replication::facts::ReplicationFacts::collect(&shard.core(1).replication);
    assert_eq!(info.followers.len(), 1);
    assert_eq!((info.followers[0].offset, info.followers[0].copying), (last, false));
    shard.net.cut();
    shard.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_says_that_its_link_is_up_only_once_it_serves_reads() {
    let mut shard = Shard::start(1, BACKLOG, Rules::ALL).await;
    for whole in [false, true] {
        crate::view::samples::change(&mut shard.topology, 2, |row| row.whole = whole);
        shard.install(2, 1, 1).await;
        shard.follow(2, 1, 1);
        until("frames come", || shard.core(2).replication.link().up).await;
        shard.until_synced(1, 2).await;
        let says =
            || crate::replication::facts::ReplicationFacts::collect(&shard.core(2).replication).link_up;
        until("it says what a reader would find", || says() == whole).await;
    }
    shard.stop().await;
}

fn hello() -> Hello {
    Hello {
        group: GROUP,
        shard: SHARD,
        node: node(2),
        incarnation: incarnation(2),
        epoch: ShardEpoch(1),
        position: None,
        starts: Vec::new(),
        primary: Some(incarnation(1)),
    }
}

#[tokio::test]
async fn only_the_primary_admits_and_only_current_replicas_of_its_shard() {
    let shard = Shard::start(1, BACKLOG, Rules::ALL).await;
    let seen_by = |byte: u8, topology| {
        View::new(Arc::new(topology), node(byte), Some(incarnation(byte)), ViewSource::Live, UnixMs(0))
    };
    let view = seen_by(1, shard.topology.clone());
    let good = admit(&hello(), &view);
    assert!(good.is_ok(), "{good:?}");
    let stranger = Hello { node: node(9), ..hello() };
    assert_eq!(admit(&stranger, &view), Err(Refusal::NoReplica));
    let of_old = Hello { incarnation: incarnation(3), ..hello() };
    assert_eq!(admit(&of_old, &view), Err(Refusal::NoReplica));
    let primary_itself = Hello { node: node(1), incarnation: incarnation(1), ..hello() };
    assert_eq!(admit(&primary_itself, &view), Err(Refusal::NoReplica));
    for epoch in [0, 2] {
        let other = Hello { epoch: ShardEpoch(epoch), ..hello() };
        assert_eq!(admit(&other, &view), Err(Refusal::OtherEpoch));
    }
    let from_abandoned_timeline = Hello { primary: Some(incarnation(9)), ..hello() };
    assert_eq!(admit(&from_abandoned_timeline, &view), Err(Refusal::OtherEpoch));
    let foreign = Hello { group: GroupId([8; 16]), ..hello() };
    assert_eq!(admit(&foreign, &view), Err(Refusal::OtherGroup));
    let elsewhere = Hello { shard: ShardId([1; 20]), ..hello() };
    assert_eq!(admit(&elsewhere, &view), Err(Refusal::NotPrimary));
    assert_eq!(admit(&hello(), &seen_by(2, shard.topology.clone())), Err(Refusal::NotPrimary));
    let mut topology = shard.topology.clone();
    let mut row = topology.nodes[&node(2)].clone();
    row.dead = true;
    topology.set(Row::Node(row));
    assert_eq!(admit(&hello(), &seen_by(1, topology)), Err(Refusal::NoReplica));
    shard.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_of_an_older_epoch_is_not_followed_and_its_replica_is_not_counted() {
    let mut shard = Shard::start(2, BACKLOG, Rules::ALL).await;
    set(shard.core(1), "key", b"value");
    shard.until_synced(1, 2).await;
    shard.until_synced(1, 3).await;
    shard.promote(2, 2).await;
    shard.until_synced(2, 3).await;
    // Node 2 refuses a replica that still knows only epoch 1.
    let view = shard.core(2).engine.view_snapshot();
    let late = Hello { node: node(3), incarnation: incarnation(3), ..hello() };
    assert_eq!(admit(&late, &view), Err(Refusal::OtherEpoch));
    until("the old primary has no followers", || shard.core(1).engine.log.followers().is_empty()).await;
    shard.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_sees_a_promotion_first_is_admitted_once_the_primary_does() {
    let mut shard = Shard::start(1, BACKLOG, Rules::ALL).await;
    set(shard.core(1), "key", b"value");
    shard.until_synced(1, 2).await;
    shard.decide(2, 2);
    // The new primary stops following, but still has only the old cluster state.
    shard.stop_following(2).await;
    shard.install(1, 2, 2).await;
    let made = shard.net.made.load(Relaxed);
    shard.follow(1, 2, 2);
    until("node 1 dials", || shard.net.made.load(Relaxed) > made).await;
    // A refusal would come immediately, and a retry after the first backoff.
    tokio::time::sleep(Duration::from_millis(60)).await;
    shard.install(2, 2, 2).await;
    shard.until_synced(2, 1).await;
    assert_eq!(shard.net.made.load(Relaxed), made + 1, "it was refused");
    shard.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn position_from_another_shard_allows_no_partial_sync() {
    let mut shard = Shard::start(1, BACKLOG, Rules::ALL).await;
    set(shard.core(1), "key", b"value");
    shard.until_synced(1, 2).await;
    shard.stop_following(2).await;
    let core = shard.core(2);
    // Two shards can have a batch with the same epoch and number by coincidence.
    assert_ne!(core.engine.log.last(), Position::default());
    let elsewhere =
        super::super::Receiver::start(&core.replication, ShardId([0xb2; 20]), node(1), ShardEpoch(1));
    assert_eq!(
        (core.engine.log.last(), core.engine.report.snapshot().synced_with),
        (Position::default(), None)
    );
    elsewhere.stop_and_join().await;
    shard.stop().await;
}
