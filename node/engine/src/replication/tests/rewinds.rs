//! Tests of diverged replicas: rewinds, the fallback to a full sync, and the effect of disabling rule
//! `rewind-diverged-log`.

use super::pair::*;
use crate::services::Services;
use capstan_node_store::effect::KeyChange;
use capstan_node_store::object::{End, list, stream};
use capstan_node_store::{Change, NodeWide};
use capstan_proto::level::Level;
use capstan_proto::rules::{Rule, Rules};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Makes changes that give the right result only if each is applied exactly once, to the right value.
fn write(core: &Services, rng: &mut Dice, count: u32) {
    for _ in 0..count {
        let (key, value) = (format!("key{}", rng.below(300)), rng.below(u64::MAX).to_le_bytes());
        let (id, mut buffer) = (stream::Id { ms: rng.below(50), seq: 1 }, Vec::new());
        let fields = stream::Fields::pack([&value[..]; 2].into_iter(), &mut buffer).expect("a pair");
        let (group, delivery, ids) = (&b"group"[..], stream::Delivery { time: id.ms, count: 1 }, &[id.raw()]);
        let change = match rng.below(10) {
            2.. if key.ends_with('7') => Change::Stream(match rng.below(3) {
                0 => stream::Change::Add { id, added: id.ms, fields },
                1 => stream::Change::Group { group, progress: stream::Progress { last: id, read: None } },
                _ => stream::Change::Deliver { group, owner: Some(&value), delivery, ids },
            }),
            0 => Change::DELETE,
            1 => Change::write(rng.below(20) as u32, &value),
            _ => Change::List(list::Change::Push { end: End::Left, value: &value }),
        };
        apply(core, key.as_bytes(), change);
    }
}

/// Node 1 writes a tail. Node 2 then takes over, runs `then` and continues to write. Returns the number of
/// full syncs that node 2 made, and the first difference in the data.
async fn diverge_and_resync(
    rules: Rules,
    tail: impl FnOnce(&Services),
    then: fn(&Services),
) -> (u64, Option<String>) {
    let (mut shard, mut rng) = (Shard::start(1, 64 << 20, rules).await, Dice::cast());
    shard.topology.level = Level::FIFTH;
    let (old, new) = (Arc::clone(shard.core(1)), Arc::clone(shard.core(2)));
    set(&old, "{a}", b"of both");
    write(&old, &mut rng, 1000);
    shard.until_synced(1, 2).await;
    shard.decide(2, 2);
    shard.install(2, 2, 2).await;
    write(&old, &mut rng, 200);
    tail(&old);
    shard.install(1, 2, 2).await;
    then(&new);
    shard.follow(1, 2, 2);
    until("node 1 follows", || {
        write(&new, &mut rng, 50);
        old.engine.report.snapshot().synced_with.is_some()
    })
    .await;
    shard.until_synced(2, 1).await;
    shard.stop().await;
    (new.replication.full_syncs.load(Relaxed), first_difference(&contents(&new), &contents(&old)))
}

fn rename(core: &Services) {
    apply(core, b"{a}", Change::Key(KeyChange::Rename { to: b"{a}2" }));
}

fn flush(core: &Services) {
    core.engine.lanes.apply_node_wide(NodeWide::FlushAll);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tail_is_rewound_by_its_keys_while_they_are_written_to() {
    assert_eq!(diverge_and_resync(Rules::ALL, rename, |_| ()).await, (0, None));
    assert_eq!(diverge_and_resync(Rules::ALL, |_| (), rename).await, (0, None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_rewind_leaves_the_lanes_free_and_refuses_reads() {
    let (reader_sender, reader) = std::sync::mpsc::channel();
    let start_reader = |core: &Services| {
        let core = Arc::clone(&core.replication);
        let read_until_refused = move || {
            while core.engine.report.snapshot().synced_with.is_none() {
                let _lane = core.engine.lanes.lock(0);
                if core.is_too_stale(core.engine.now()) && core.engine.readers.admit().is_err() {
                    return true;
                }
            }
            false
        };
        reader_sender.send(std::thread::spawn(read_until_refused)).expect("it is received");
    };
    let many_writes = |core: &Services| write(core, &mut Dice::cast(), 40_000);
    assert_eq!(diverge_and_resync(Rules::ALL, start_reader, many_writes).await, (0, None));
    assert!(reader.recv().expect("it has started").join().expect("no panic"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_sync_is_used_when_a_rewind_is_impossible() {
    let touch = |core: &Services| set(core, "{a}", b"of the tail");
    assert_eq!(diverge_and_resync(Rules::ALL, flush, |_| ()).await, (1, None));
    assert_eq!(diverge_and_resync(Rules::ALL, touch, flush).await, (1, None));
    assert_eq!(diverge_and_resync(Rules::ALL, touch, rename).await, (1, None));
    assert_eq!(
        diverge_and_resync(Rules::ALL, touch, |core| set(core, "{a}", &vec![1; 2 << 20])).await,
        (1, None)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg(debug_assertions)]
async fn without_rewind_diverged_log_a_tail_survives_in_the_replica() {
    assert!(
        diverge_and_resync(Rules::ALL.without(Rule::TailIsNotContinued), rename, |_| ()).await.1.is_some()
    );
}
