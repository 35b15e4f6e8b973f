//! Checksums of slots, taken at the same log position on a primary and its replicas while writes continue.
//!
//! First the replicas pause, so that they cannot get ahead. The primary then checksums some slots of one lane
//! and reports its log position. The replicas advance to exactly that position and checksum the same slots.
//! Nothing is written to the log, and the primary never waits for a replica.

use super::wire::{Reply, SlotChecksum};
use super::{Refusal, has_lease, run_blocking};
use crate::backup::Backups;
use crate::log::Drained;
use capstan_node_datatype::checksum::{in_any_order, in_order};
use capstan_node_store::object::{Value, ValueType};
use capstan_node_store::{Entry, SlotTable};
use capstan_proto::ids::Position;
use capstan_proto::slot::Slot;
use std::sync::Arc;
use std::time::Duration;

/// A replica that was paused for checksums resumes applying batches by itself after this time.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The time that a replica has to reach the log position at which its primary took its checksums.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Checksumming unlocks the lane once it has covered this many bytes. It always finishes the current slot.
const BYTES_PER_LOCK: usize = 256 * 1024;

/// While this guard is held, a replica applies no batch, so its data matches its log position.
pub(super) type Pause<'a> = tokio::sync::MutexGuard<'a, ()>;
/// A lane number, and an index into that lane's slots.
pub(super) type Cursor = (usize, usize);

/// Computes a primary's next checksums, and returns them with the cursor to continue from. Blocking.
pub(super) fn next(core: &Backups, (number, mut at): Cursor) -> Result<(Reply, Cursor), Refusal> {
    (number < core.engine.lanes.count()).then_some(()).ok_or(Refusal::UnexpectedRequest)?;
    let lane = core.engine.lanes.lock_long(number);
    has_lease(core).then_some(()).ok_or(Refusal::NotPrimary)?;
    let (mut sums, mut bytes) = (Vec::new(), 0);
    while let Some((slot, table)) = lane.slot_at(at).filter(|_| bytes < BYTES_PER_LOCK) {
        if table.access().serves_reads() {
            sums.push(of_slot(slot, table));
            bytes += table.bytes();
        }
        at += 1;
    }
    // Seal the open batch, so that the position covers every change in the lane.
    while core.engine.log.drain() == Drained::Busy {
        std::thread::yield_now();
    }
    core.engine.lanes.open_batch().schedule();
    let cursor = if lane.slot_at(at).is_some() { (number, at) } else { (number + 1, 0) };
    let done = cursor.0 == core.engine.lanes.count();
    Ok((Reply { done, position: core.engine.log.last(), sums, ..Reply::default() }, cursor))
}

/// Computes a replica's checksums of `slots` at `position`. The reply has no checksums if the replica is
/// already past that position or does not reach it in time.
pub(super) async fn at<'a>(
    core: &'a Arc<Backups>,
    mut pause: Option<Pause<'a>>,
    position: Position,
    slots: Vec<Slot>,
) -> Result<Reply, Refusal> {
    let until = core.engine.now().after(CATCH_UP_TIMEOUT);
    while pause.is_none() || core.engine.log.last() < position && core.engine.now() < until {
        let before = core.engine.log.last();
        // Let the replica advance by one batch: queue for the lock that pauses it before releasing that lock.
        // The lock is fair, so at most one batch is applied in between.
        let again = tokio::task::unconstrained(core.disk.between_batches());
        let (again, ()) = tokio::join!(biased; again, async move { drop(pause) });
        pause = Some(again);
        tokio::task::yield_now().await;
        if core.engine.log.last() == before {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    let summing = run_blocking(core, move |core| {
        let sum = |slot| {
            let lane = core.engine.lanes.lock_long(core.engine.lanes.of(slot));
            // Check the position again under the lane lock, because a full sync replaces the data even while
            // the replica is paused.
            (core.engine.log.last() == position).then(|| of_slot(slot, lane.slot(slot)))
        };
        let sums: Option<Vec<SlotChecksum>> = slots.into_iter().map(sum).collect();
        let (done, position) = (sums.is_some(), core.engine.log.last());
        Ok(Reply { done, position, sums: sums.unwrap_or_default(), ..Reply::default() })
    });
    summing.await
}

pub(super) fn of_slot(slot: Slot, table: &SlotTable) -> SlotChecksum {
    SlotChecksum {
        slot,
        keys: table.len() as u64,
        checksum: in_any_order(table.entries().map(|entry| of_entry(&entry.expanded()))),
    }
}

/// Returns a checksum of `entry` that does not depend on its encoding in memory.
fn of_entry(entry: &Entry) -> u64 {
    let value = match Value::of(entry) {
        Value::Text(text) => in_order([text]),
        Value::List(list) => in_order(list.iter_from(0)),
        Value::Set(set) if let Some(members) = set.with_deadlines() => {
            in_any_order(members.fields().map(|member| match member.deadline {
                None => in_order([member.name]),
                Some(at) => in_order([member.name, &at.0.to_le_bytes()]),
            }))
        }
        Value::Set(set) => in_any_order(set.iter().map(|member| in_order([&member[..]]))),
        Value::Hash(hash) => in_any_order(hash.fields().map(|field| match field.deadline {
            None => in_order([field.name, field.value]),
            Some(at) => in_order([field.name, field.value, &at.0.to_le_bytes()]),
        })),
        Value::Stream(stream) => {
            let (mut sum, mut bytes) = (0u64, Vec::new());
            stream.describe(|change| {
                bytes.clear();
                let op = change.encode(&mut bytes);
                sum = in_order([&sum.to_le_bytes()[..], &[op], &bytes]);
            });
            sum
        }
        Value::Registered(value) => value.checksum(),
        // Adding 0.0 normalizes -0.0 to 0.0.
        Value::Zset(zset) => in_any_order(
            zset.iter().map(|(member, score)| in_order([&*member, &(score.value() + 0.0).to_le_bytes()])),
        ),
    };
    let expires = entry.expires().map_or(0, |at| at.0);
    let sum = in_order([
        entry.key(),
        ValueType::of(entry).name().as_bytes(),
        &value.to_le_bytes(),
        &expires.to_le_bytes(),
    ]);
    let sum = if entry.is_protected() { in_order([&sum.to_le_bytes()[..], b"protected"]) } else { sum };
    // Database 0 adds nothing, so that the checksums of a cluster equal those of older releases.
    if entry.db() == 0 { sum } else { in_order([&sum.to_le_bytes()[..], &[entry.db()]]) }
}
