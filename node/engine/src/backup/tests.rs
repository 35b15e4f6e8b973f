//! Cases that are hard to produce on a real cluster: a CLI that stops responding, a slot that moves away,
//! data that differs.

use super::export::Export;
use super::*;
use crate::config::Config;
use crate::engine::lane_lock::with_lane;
use crate::engine::run_batcher;
use crate::log::LogWanted;
use crate::replication::tests::pair::{Dice, Shard};
use crate::services::Services;
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Change, Effect, Lanes, NodeWide, codec};
use capstan_proto::env::{Env, UnixMs};
use capstan_proto::ids::ShardEpoch;
use capstan_proto::rules::Rules;
use std::collections::BTreeSet;

/// Returns a primary without replicas or a disk.
fn primary() -> Arc<Services> {
    let core = Services::bare(Env::real(), Config::default());
    core.engine.log.open_epoch(ShardEpoch(1));
    core.engine.log.begin(LogWanted::No);
    tokio::spawn(run_batcher(Arc::clone(&core.engine)));
    core
}

async fn copied(core: &Arc<Services>) -> Export<'_> {
    let mut slots = SlotSet::default();
    Slot::all().for_each(|slot| slots.add(slot));
    let mut giving = Export::begin(&core.backups, slots).await.expect("it serves");
    rest(&mut giving).await;
    giving
}

async fn rest(giving: &mut Export<'_>) -> String {
    let mut all = String::new();
    loop {
        let reply = giving.next().await.expect("it goes on");
        all += &String::from_utf8_lossy(&reply.payload);
        if reply.done {
            return all;
        }
    }
}

async fn write(lanes: &Lanes, key: &[u8], change: Change<'_>) {
    let slot = Slot::of_key(key);
    with_lane(lanes, lanes.of(slot), |lane| lane.apply(&Effect { slot, db: 0, key, change })).await;
}

#[tokio::test]
async fn a_pause_times_out_and_writes_after_the_cut_are_not_exported() {
    let core = primary();
    let mut giving = copied(&core).await;
    write(&core.engine.lanes, b"before", Change::set(b"1", None)).await;
    assert_eq!(giving.pause(Duration::from_millis(20)).await.expect("it serves").keys, 1);
    write(&core.engine.lanes, b"behind", Change::set(b"1", None)).await;
    assert!(!giving.resume().await.expect("it has held"), "something was written before the word came");
    let _ = core.engine.log.seal();
    let given = rest(&mut giving).await;
    assert!(given.contains("before") && !given.contains("behind"), "{given:?}");
}

#[tokio::test]
async fn flushes_and_swaps_add_little_to_an_export_and_it_still_has_the_nodes_keys() {
    let (core, mut dice, mut slots) = (primary(), Dice::cast(), SlotSet::default());
    let (lanes, restored) = (&core.engine.lanes, Lanes::new(1, 16, 1));
    let set = |db, key: String| {
        let (slot, key) = (Slot::of_key(key.as_bytes()), key.as_bytes());
        lanes.lock(lanes.of(slot)).apply(&Effect { slot, db, key, change: Change::set(b"v", None) });
    };
    let keys_of = |lanes: &Lanes| {
        let all = lanes.lock_all();
        let entries = all.iter().flat_map(|lane| lane.slots()).flat_map(|(_, table)| table.entries());
        BTreeSet::from_iter(entries.map(|entry| (entry.db(), entry.key().to_vec())))
    };
    (0..3000).for_each(|number| set(number as u8 % 4, format!("lasting-{number}")));
    Slot::all().for_each(|slot| slots.add(slot));
    let (mut export, mut bytes) = (Export::begin(&core.backups, slots).await.expect("it serves"), 0);
    for round in 0..3 {
        for number in 0..100 {
            set(dice.below(4) as u8, format!("new-{round}-{number}"));
            lanes.apply_node_wide(NodeWide::SwapDb(dice.below(4) as u8, dice.below(4) as u8));
            set(7, format!("cached-{number}"));
            lanes.apply_node_wide(NodeWide::FlushDb(7));
        }
        lanes.apply_node_wide([NodeWide::FlushDb(7), NodeWide::FlushDb(2), NodeWide::FlushAll][round]);
        set(1, format!("last-{round}"));
        let _ = core.engine.log.seal();
        loop {
            let reply = export.next().await.expect("it goes on");
            let mut rest = &reply.payload[..];
            while !rest.is_empty() {
                let (effect, after) = codec::decode(rest).expect("an effect");
                restored.lock(0).apply(&effect);
                rest = after;
            }
            bytes += reply.payload.len();
            if reply.done {
                break;
            }
        }
        assert!(keys_of(&restored) == keys_of(lanes), "round {round}");
    }
    assert!(bytes < 2 << 20, "{bytes} bytes");
}

#[tokio::test]
async fn the_cut_fails_after_losing_a_slot_or_the_primary_role() {
    let (core, moved) = (primary(), Slot::of_key(b"moved"));
    let mut giving = copied(&core).await;
    for access in [Access::Elsewhere, Access::Migrating, Access::Paused] {
        core.engine.lanes.set_access(|slot| if slot == moved { access } else { Access::Mine });
        assert!(matches!(giving.pause(Duration::ZERO).await, Err(Refusal::Slot(slot)) if slot == moved));
    }
    core.engine.log.step_down();
    assert!(matches!(giving.pause(Duration::ZERO).await, Err(Refusal::NotPrimary)));
}

#[tokio::test]
async fn checksum_depends_on_values_and_expiries_but_not_on_write_order() {
    let sum = async |writes: [(&[u8; 4], &[u8; 1]); 2], expires, seed| {
        let (lanes, slot) = (Lanes::new(1, 1, seed), Slot::of_key(b"s"));
        for (key, value) in writes {
            write(&lanes, key, Change::set(value, expires)).await;
        }
        sums::of_slot(slot, lanes.lock(0).slot(slot))
    };
    let first = sum([(b"{s}a", b"1"), (b"{s}b", b"2")], None, 1).await;
    assert_eq!(first, sum([(b"{s}b", b"2"), (b"{s}a", b"1")], None, 2).await);
    assert_ne!(first, sum([(b"{s}a", b"2"), (b"{s}b", b"1")], None, 1).await);
    assert_ne!(first, sum([(b"{s}a", b"1"), (b"{s}b", b"2")], Some(UnixMs(9)), 1).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_restore_is_refused_until_the_first_has_ended() {
    let shard = Shard::start(0, 1 << 20, Rules::ALL).await;
    let begin = || restoring::Restoring::begin(&shard.core(1).backups, SlotSet::default(), Vec::new());
    let first = begin().await.expect("it leads");
    assert!(matches!(begin().await, Err(Refusal::Restoring)));
    drop(first);
    assert!(begin().await.is_ok());
    shard.stop().await;
}
