//! Tests of full syncs: under load, interrupted, alongside other replicas, and without rule
//! `marker-begins-copy`.

use super::pair::*;
use capstan_node_store::{Change, NodeWide};
use capstan_proto::rules::{Rule, Rules};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const BACKLOG: u64 = 64 << 20;

/// Changes keys until it is stopped, and returns the number of changes.
fn load(
    core: &Arc<crate::services::Services>,
    stop: &Arc<AtomicBool>,
    keys: u64,
    seed: u64,
) -> tokio::task::JoinHandle<u64> {
    let (core, stop) = (core.clone(), stop.clone());
    tokio::spawn(async move {
        let (mut rng, mut count) = (Dice::of(seed), 0);
        while !stop.load(Ordering::Relaxed) {
            let key = format!("key{}", rng.below(keys));
            let value = rng.below(u64::MAX).to_le_bytes();
            match rng.below(8) {
                0 => apply(&core, key.as_bytes(), Change::DELETE),
                1 => apply(&core, key.as_bytes(), Change::write(5, &value)),
                _ => set(&core, &key, &value),
            }
            count += 1;
            if count % 16 == 0 {
                tokio::task::yield_now().await;
            }
        }
        count
    })
}

fn fill(core: &crate::services::Services, keys: u32) {
    (0..keys).for_each(|n| set(core, &format!("key{n}"), &[n as u8; 32]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn full_sync_of_200_000_keys_under_load_matches_the_primary() {
    let mut shard = Shard::start(1, BACKLOG, Rules::ALL).await;
    shard.stop_following(2).await;
    fill(shard.core(1), 200_000);
    // Forget the sync that began while the primary was empty, so that the replica has no position.
    shard.core(2).engine.log.start_over(Default::default(), Vec::new());
    let stop = Arc::new(AtomicBool::new(false));
    let writing = load(shard.core(1), &stop, 220_000, Dice::cast().below(u64::MAX));
    shard.promote(1, 2).await;
    let replica = shard.core(2).clone();
    until("the copy is in force", || {
        replica.engine.report.snapshot().synced_with.is_some_and(|w| w.epoch.0 == 2)
    })
    .await;
    stop.store(true, Ordering::Relaxed);
    assert!(writing.await.expect("no panic") > 1000, "there was no load");
    shard.until_synced(1, 2).await;
    assert_equal(shard.core(1), shard.core(2));
    assert!(contents(shard.core(2)).len() > 150_000);
    shard.stop().await;
}

/// Runs up to `tries` full syncs under load, and returns whether any differed from the primary.
async fn some_copy_differs(rules: Rules, tries: u32) -> bool {
    let mut rng = Dice::cast();
    for _ in 0..tries {
        let mut shard = Shard::start(1, BACKLOG, rules).await;
        shard.stop_following(2).await;
        fill(shard.core(1), 3000);
        shard.core(2).engine.log.start_over(Default::default(), Vec::new());
        let stop = Arc::new(AtomicBool::new(false));
        let writing = load(shard.core(1), &stop, 3000, rng.below(u64::MAX));
        shard.promote(1, 2).await;
        let replica = shard.core(2).clone();
        until("the copy is in force", || {
            replica.engine.report.snapshot().synced_with.is_some_and(|w| w.epoch.0 == 2)
        })
        .await;
        stop.store(true, Ordering::Relaxed);
        writing.await.expect("no panic");
        shard.until_synced(1, 2).await;
        let differs = first_difference(&contents(shard.core(1)), &contents(shard.core(2))).is_some();
        shard.stop().await;
        if differs {
            return true;
        }
    }
    false
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn markers_under_the_lane_lock_make_every_copy_correct() {
    assert!(!some_copy_differs(Rules::ALL, 3).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg(debug_assertions)]
async fn without_markers_that_begin_the_copy_a_copy_is_wrong() {
    // With rule `marker-begins-copy` off, a marker is logged some time after its piece was taken.
    assert!(some_copy_differs(Rules::ALL.without(Rule::MarkerBeginsCopy), 20).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_copy_starts_over_and_the_old_data_answers_meanwhile() {
    let mut shard = Shard::start(1, BACKLOG, Rules::ALL).await;
    set(shard.core(1), "of old", b"value");
    shard.until_synced(1, 2).await;
    shard.stop_following(2).await;
    fill(shard.core(1), 60_000);
    shard.core(2).engine.log.start_over(Default::default(), Vec::new());
    shard.promote(1, 2).await;
    let replica = shard.core(2).clone();
    for _ in 0..3 {
        until("a copy is under way", || {
            replica.replication.link().copying.is_some_and(|copy| copy.keys > 0) || is_synced(&replica)
        })
        .await;
        if !is_synced(&replica) {
            // The copy may be swapped in during the first count. The second count then sees all of it.
            let keys = || contents(&replica).len();
            assert!(keys() == 1 || keys() == 60_001, "a half copy is seen");
            let says = replica.engine.report.snapshot().synced_with;
            assert!(says.is_none_or(|whole| whole.epoch.0 == 2), "the old copy is called complete: {says:?}");
        }
        shard.net.cut();
    }
    shard.until_synced(1, 2).await;
    assert_equal(shard.core(1), &replica);
    shard.stop().await;
}

fn is_synced(core: &crate::services::Services) -> bool {
    core.engine.report.snapshot().synced_with.is_some_and(|whole| whole.epoch.0 == 2)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_sync_leaves_other_replicas_alone_and_honours_a_concurrent_flush() {
    let mut shard = Shard::start(2, BACKLOG, Rules::ALL).await;
    fill(shard.core(1), 30_000);
    shard.until_synced(1, 2).await;
    shard.until_synced(1, 3).await;
    shard.stop_following(3).await;
    shard.core(3).engine.log.start_over(Default::default(), Vec::new());
    shard.promote(1, 2).await;
    let third = shard.core(3).clone();
    until("a copy is under way", || {
        third.replication.link().copying.is_some_and(|copy| copy.keys > 0) || is_synced(&third)
    })
    .await;
    let core = shard.core(1).clone();
    tokio::task::spawn_blocking(move || {
        core.engine.lanes.apply_node_wide(NodeWide::FlushAll);
        (0..500).for_each(|n| set(&core, &format!("after{n}"), b"the flush"));
    })
    .await
    .expect("no panic");
    for replica in [2, 3] {
        shard.until_synced(1, replica).await;
        assert_equal(shard.core(1), shard.core(replica));
        assert_eq!(contents(shard.core(replica)).len(), 500);
    }
    shard.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_larger_than_a_hold_is_copied_in_parts_while_it_changes() {
    let mut shard = Shard::start(1, BACKLOG, Rules::ALL).await;
    shard.stop_following(2).await;
    set(shard.core(1), "large", &vec![1; 6 << 20]);
    shard.core(2).engine.log.start_over(Default::default(), Vec::new());
    let (core, stop) = (shard.core(1).clone(), Arc::new(AtomicBool::new(false)));
    let stopped = stop.clone();
    let writing = tokio::spawn(async move {
        let mut rng = Dice::of(5);
        while !stopped.load(Ordering::Relaxed) {
            let offset = rng.below(7 << 20) as u32;
            let bytes = rng.below(u64::MAX).to_le_bytes();
            apply(&core, b"large", Change::write(offset, &bytes));
            tokio::task::yield_now().await;
        }
    });
    shard.promote(1, 2).await;
    let replica = shard.core(2).clone();
    until("the copy is in force", || is_synced(&replica)).await;
    stop.store(true, Ordering::Relaxed);
    writing.await.expect("no panic");
    shard.until_synced(1, 2).await;
    assert_equal(shard.core(1), shard.core(2));
    shard.stop().await;
}
