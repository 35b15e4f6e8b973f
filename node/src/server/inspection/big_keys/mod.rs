//! One step of `capstan keys --big`: sums up the keys of some slots, a few hundred under each lock of a lane.
//!
//! A slot counts completely or not at all. If its table is rebuilt or its owner changes while it is being
//! scanned, the slot is reported as skipped, and the asker starts it again at its current owner. The scan
//! only reads entries, so it changes neither their LRU or LFU data nor the statistics of hits.

mod pace;

use crate::commands::server::memory::bytes_of;
use crate::core::NodeCore;
use capstan_node_engine::engine::flush;
use capstan_node_engine::engine::offload::Offload;
use capstan_node_store::object::{Value, ValueType};
use capstan_node_store::{Access, Busy, Lane, StoredEntry};
use capstan_proto::key_tally::{KeyTally, STEP_SLOTS_MAX, prefix_of, shortened};
use capstan_proto::rpc::v1;
use capstan_proto::slot::Slot;
use pace::{Pace, Pause};
use std::sync::Arc;
use std::time::Duration;

/// The number of buckets that are read under one lock of a lane. About two thirds of them hold a key.
const SLICE_BUCKETS: usize = 256;
/// The node answers after this time, pauses included.
const STEP_TIME: Duration = Duration::from_millis(250);
/// How long the scan waits for a lane that a long command holds.
const LANE_WAIT_MAX: Duration = Duration::from_secs(2);

/// The state of a slot after a slice.
#[derive(Debug, PartialEq)]
enum Slice {
    Finished,
    Unfinished(v1::KeyScanCursor),
    /// The reason, in a sentence that calls this node "it".
    Skipped(&'static str),
}

pub(super) async fn scan(core: &NodeCore, asked: &v1::BigKeysQuestion) -> Result<v1::BigKeysAnswer, String> {
    let slots = asked.slots.iter().take(STEP_SLOTS_MAX).map(|slot| Slot::new(u16::try_from(*slot).ok()?));
    let slots: Vec<Slot> =
        slots.collect::<Option<_>>().ok_or("it was asked for a slot that does not exist")?;
    let (deadline, mut pace) = (core.now().after(STEP_TIME), Pace::new(core.now()));
    let mut answer = v1::BigKeysAnswer { cursor: asked.cursor, ..Default::default() };
    let mut finished = KeyTally::new(asked.limit);
    let mut current = finished.part();
    while let Some(&slot) = slots.get(answer.visited as usize) {
        if core.disk.is_loading() {
            return Err("it has not loaded its data yet".to_owned());
        }
        match scan_slice(core, asked, slot, answer.cursor, &mut current) {
            Ok(Slice::Unfinished(cursor)) => answer.cursor = Some(cursor),
            Ok(Slice::Finished) => {
                finished.absorb(current);
                current = finished.part();
                (answer.visited, answer.cursor) = (answer.visited + 1, None);
            }
            Ok(Slice::Skipped(why)) => {
                answer.skipped.push(v1::SkippedSlot { slot: slot.number().into(), why: why.to_owned() });
                current = finished.part();
                (answer.visited, answer.cursor) = (answer.visited + 1, None);
            }
            Err(busy) => {
                let turn = tokio::time::timeout(LANE_WAIT_MAX, core.lanes().turn(busy));
                turn.await.map_err(|_| "a long command blocks some of its keys")?;
                // Retry without a pause, during which the next long command might take the lane.
                continue;
            }
        }
        let now = core.now();
        if now >= deadline {
            break;
        }
        if let Some(pause) = pace.pause(now) {
            // A worker thread sends its buffered replies when it goes idle, which it does not during a scan.
            flush::flush_gathered();
            match pause {
                Pause::Yield => tokio::task::yield_now().await,
                Pause::Sleep => tokio::time::sleep(pace::SLEEP).await,
            }
            pace.resume(pause, core.now());
        }
    }
    (answer.finished, answer.unfinished) = (Some(finished.into_summary()), Some(current.into_summary()));
    if asked.estimates_compression && !core.lanes().compression().is_on() {
        let lanes = Arc::clone(&core.engine.lanes);
        answer.compression_saving_bytes =
            Offload::of(&core.engine.env).run(move || lanes.estimate_compression() as u64).await;
    }
    Ok(answer)
}

/// Locks the lane of `slot` once, and counts the keys in the buckets at `cursor`.
fn scan_slice(
    core: &NodeCore,
    asked: &v1::BigKeysQuestion,
    slot: Slot,
    cursor: Option<v1::KeyScanCursor>,
    tally: &mut KeyTally,
) -> Result<Slice, Busy> {
    let lane = core.lanes().enter(core.lanes().of(slot))?;
    if let Some(why) = reason_to_skip(core, slot, lane.slot(slot).access()) {
        return Ok(Slice::Skipped(why));
    }
    let table = lane.slot(slot).table();
    // A step of a resize keeps the tag, but moves keys to higher buckets, where the scan would count them
    // again. Each step changes the number of occupied buckets.
    let layout = u32::from(lane.layout_tag(slot)) ^ (table.occupied_buckets().len() as u32).rotate_left(16);
    if cursor.is_some_and(|cursor| cursor.layout != layout) {
        return Ok(Slice::Skipped("it has resized the slot's table during the scan"));
    }
    let first = cursor.map_or(0, |cursor| usize::try_from(cursor.bucket).unwrap_or(usize::MAX));
    let end = first.saturating_add(SLICE_BUCKETS).min(table.num_buckets());
    let entries = || (first..end).filter_map(|bucket| table.get_bucket(bucket));
    // Let the cache misses of all entries overlap.
    entries().for_each(|entry| entry.first_line().fetch());
    let now = core.engine.wall_time();
    for entry in entries() {
        if Lane::has_expired(entry, now) {
            tally.count_expired();
            continue;
        }
        let prefix = prefix_of(entry.key(), &asked.delimiter, asked.depth);
        tally.count(ValueType::of(entry).name(), prefix, bytes_of(entry) as u64, || describe(entry, slot));
    }
    Ok(match end < table.num_buckets() {
        true => Slice::Unfinished(v1::KeyScanCursor { bucket: end as u64, layout }),
        false => Slice::Finished,
    })
}

/// Returns why this node may not have all keys of `slot`. The slot's lane must be locked.
fn reason_to_skip(core: &NodeCore, slot: Slot, access: Access) -> Option<&'static str> {
    let is_primary = match access {
        Access::Following if core.engine.view().lacks_copy(Some(slot)) => {
            return Some("its cluster is a standby that has no copy of the slot yet");
        }
        Access::Mine | Access::Paused | Access::Following => true,
        Access::Migrating => return Some("it is handing the slot over key by key, with MIGRATE"),
        // While the cluster is down, a primary has its keys but does not serve them.
        Access::Elsewhere => {
            let view = core.engine.view();
            view.owner(slot).is_some_and(|shard| view.leads(shard))
        }
        Access::Unassigned | Access::Importing | Access::Replica | Access::Staged => false,
    };
    (!is_primary).then_some("it does not serve as the slot's primary now")
}

fn describe(entry: &StoredEntry, slot: Slot) -> v1::BigKey {
    let elements = match Value::of(&entry.expanded()) {
        Value::Hash(hash) => Some(hash.len()),
        Value::List(list) => Some(list.len()),
        Value::Set(set) => Some(set.len()),
        Value::Zset(zset) => Some(zset.len()),
        Value::Stream(stream) => Some(stream.entries.len()),
        // The length of a registered type may be only an estimate of work.
        Value::Text(_) | Value::Registered(_) => None,
    };
    v1::BigKey {
        name: shortened(entry.key()),
        name_length: entry.key().len() as u64,
        database: entry.db().into(),
        slot: slot.number().into(),
        type_name: ValueType::of(entry).name().to_owned(),
        bytes: bytes_of(entry) as u64,
        elements: elements.map(|count| count as u64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::test_harness::TestNode;

    fn question(slot: Slot) -> v1::BigKeysQuestion {
        let slots = vec![slot.number().into()];
        v1::BigKeysQuestion {
            slots,
            cursor: None,
            limit: 1,
            delimiter: shortened(b":"),
            depth: 1,
            estimates_compression: false,
        }
    }

    fn fill(node: &mut TestNode, numbers: std::ops::Range<u32>) {
        for number in numbers {
            node.run_line(&format!("SET {{t}}:{number} v"));
        }
    }

    #[tokio::test]
    async fn every_live_key_of_a_large_slot_is_counted_once_in_all_databases() {
        let mut node = TestNode::new();
        fill(&mut node, 0..1000);
        // The test node's commands run in the past.
        node.run_line("SET {t}:expired v PX 1");
        node.session.db = 3;
        node.run_line(&format!("RPUSH {{t}}list {}", "element ".repeat(50)));
        let usage = node.run_line("MEMORY USAGE {t}list");
        let (mut asked, mut tally) = (question(Slot::of_key(b"t")), KeyTally::new(1));
        while !asked.slots.is_empty() {
            let answer = scan(&node.core, &asked).await.expect("an answer");
            answer.finished.into_iter().chain(answer.unfinished).for_each(|summary| tally.merge(summary));
            asked.slots.drain(..answer.visited as usize);
            asked.cursor = answer.cursor;
        }
        let summary = tally.into_summary();
        let prefixes = Vec::from_iter(summary.prefixes.iter().map(|group| (&group.name[..], group.keys)));
        assert_eq!((prefixes, summary.expired_keys), (vec![(&b"{t}:"[..], 1000), (&b""[..], 1)], 1));
        let list = &summary.largest[0];
        assert_eq!((list.type_name.as_str(), list.database, list.elements), ("list", 3, Some(50)));
        assert_eq!(usage, format!(":{}\\r\\n", list.bytes));
    }

    #[test]
    fn slot_is_skipped_after_a_resize_step_that_keeps_the_layout_tag() {
        let (mut node, slot) = (TestNode::new(), Slot::of_key(b"t"));
        let slice = |node: &TestNode, cursor| {
            scan_slice(&node.core, &question(slot), slot, cursor, &mut KeyTally::new(1)).expect("a free lane")
        };
        let tag = |node: &TestNode| node.core.lanes().lock(node.core.lanes().of(slot)).layout_tag(slot);
        // The table begins to grow at 6,272 keys, and moves keys at 6,400.
        fill(&mut node, 0..6300);
        let tag_before = tag(&node);
        let Slice::Unfinished(cursor) = slice(&node, None) else { panic!("the slot has several slices") };
        fill(&mut node, 6300..6500);
        assert_eq!(tag(&node), tag_before);
        assert!(matches!(slice(&node, Some(cursor)), Slice::Skipped(_)));
    }

    #[test]
    fn slot_is_skipped_if_its_table_grows_or_it_leaves_the_node() {
        let (mut node, slot) = (TestNode::new(), Slot::of_key(b"t"));
        let slice = |node: &TestNode, cursor| {
            scan_slice(&node.core, &question(slot), slot, cursor, &mut KeyTally::new(1)).expect("a free lane")
        };
        fill(&mut node, 0..500);
        let Slice::Unfinished(cursor) = slice(&node, None) else { panic!("the slot has several slices") };
        fill(&mut node, 500..1500);
        assert!(matches!(slice(&node, Some(cursor)), Slice::Skipped(_)));
        for access in [Access::Replica, Access::Migrating, Access::Staged] {
            assert!(reason_to_skip(&node.core, slot, access).is_some(), "{access:?}");
        }
    }
}
