//! Applies a frame's effects to the lanes. Effects are handled in groups so that their cache misses overlap.
//! A large frame is split by lane among the worker threads.
//!
//! Each group takes three passes: the first decodes the effects, hashes their keys and prefetches their
//! slots; the second prefetches the entries; the third applies. A lane stays locked across consecutive
//! effects in that lane. A batch starts only after every lane has
//! applied the previous one, so a position stands for the same data as on the primary (I6).
//!
//! This file locks one lane at a time, which would show readers half of a command. A replica that has readers
//! uses `together.rs` instead; `engine/readers.rs` chooses between the two.

pub(crate) mod together;

use crate::engine::lane_lock::{with_lane, write_in_lane};
use capstan_node_store::codec::{self, DecodeError};
use capstan_node_store::effect::{self, KeyChange};
use capstan_node_store::entries::PrefetchDepth;
use capstan_node_store::frame::Frame;
use capstan_node_store::object::Preallocation;
use capstan_node_store::{Busy, Change, Effect, Lane, LaneGuard, Lanes, Written};
use capstan_proto::slot::Slot;
use std::sync::Arc;

/// The number of effects that are prefetched together.
const GROUP_EFFECTS: usize = 32;
/// Minimum size of a part of a frame that is applied on a worker thread of its own. Waking a thread costs as
/// much as applying a hundred effects.
const PART_BYTES_MIN: usize = 32 * 1024;

/// Why a frame's body was not applied completely.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ApplyError {
    /// The body has an entry that this software version cannot decode.
    #[error(transparent)]
    Entry(#[from] DecodeError),
    /// The task that applied a part of the body did not finish: it panicked, or the process is stopping.
    #[error("a part of the batch was not applied: its task has ended")]
    Ended,
}

/// Applies the effects in a frame's `body`, in parallel tasks if it is large. All those tasks have finished
/// when this returns, even after an error.
pub(crate) async fn body(lanes: &Arc<Lanes>, body: &[u8]) -> Result<(), ApplyError> {
    if body.len() < 2 * PART_BYTES_MIN {
        return in_order(lanes, body).await;
    }
    let workers = crate::persistence::watchdog::workers();
    let parts = parts(body.len(), workers);
    if parts == 1 {
        return in_order(lanes, body).await;
    }
    let part = |body: Vec<u8>| {
        let lanes = Arc::clone(lanes);
        tokio::spawn(async move { in_order(&lanes, &body).await })
    };
    // Spawn all parts instead of applying one here. Tokio keeps the task that was spawned last for this
    // thread, and other threads cannot steal it, so it would wait until the work here is done.
    let under_way: Vec<_> = split(lanes, body, parts)?.into_iter().map(part).collect();
    let mut outcome = Ok(());
    for part in under_way {
        let done = part.await.unwrap_or(Err(ApplyError::Ended));
        outcome = outcome.and(done);
    }
    outcome
}

/// Applies the effects of `frame` on a blocking thread, so that the worker threads stay free.
pub(crate) async fn off_workers(lanes: &Arc<Lanes>, frame: &Frame) -> Result<(), ApplyError> {
    let (lanes, frame, runtime) = (Arc::clone(lanes), frame.clone(), tokio::runtime::Handle::current());
    let applying = tokio::task::spawn_blocking(move || runtime.block_on(in_order(&lanes, frame.body())));
    applying.await.unwrap_or(Err(ApplyError::Ended))
}

/// Returns how many worker threads should apply a body of `len` bytes.
fn parts(len: usize, workers: usize) -> usize {
    workers.min(len / PART_BYTES_MIN).max(1)
}

/// Splits `body` into parts that can be applied in parallel. All effects of a lane stay in one part, in
/// order.
fn split(lanes: &Lanes, body: &[u8], parts: usize) -> Result<Vec<Vec<u8>>, DecodeError> {
    let mut bodies = vec![Vec::with_capacity(body.len() / parts * 5 / 4); parts];
    let mut rest = body;
    while !rest.is_empty() {
        let (effect, after) = codec::decode(rest)?;
        bodies[lanes.of(effect.slot) % parts].extend_from_slice(&rest[..rest.len() - after.len()]);
        rest = after;
    }
    Ok(bodies)
}

/// Applies the effects of `body` in order, and waits whenever a long command holds a lane.
async fn in_order(lanes: &Lanes, body: &[u8]) -> Result<(), ApplyError> {
    let mut at = 0;
    loop {
        match effects(lanes, body, &mut at) {
            Ok(()) => return Ok(()),
            Err(Stop::Busy(busy)) => lanes.turn(busy).await,
            Err(Stop::Room(room)) => {
                make_room(lanes, body, &mut at, room, |_, _| true).await?.ok_or(ApplyError::Ended)?;
            }
            Err(Stop::Entry(error)) => return Err(error.into()),
        }
    }
}

/// Applies the next effect, which preallocates the large value that `room` describes. The memory is allocated
/// on a blocking thread while no lane is locked. Returns the batch in which the effect was logged, or `None`
/// if it was not applied.
async fn make_room(
    lanes: &Lanes,
    body: &[u8],
    at: &mut usize,
    room: Preallocation,
    is_allowed: impl FnOnce(&Lane, Slot) -> bool,
) -> Result<Option<u64>, DecodeError> {
    let (effect, after) = codec::decode(body.get(*at..).unwrap_or_default())?;
    let (lane, db, key) = (lanes.of(effect.slot), effect.db, effect.key.to_vec());
    let hasher = with_lane(lanes, lane, |lane| lane.hasher().clone()).await;
    let Ok(entry) = tokio::task::spawn_blocking(move || room.entry(db, &key, &hasher)).await else {
        return Ok(None);
    };
    let applying = write_in_lane(lanes, lane, |lane| {
        is_allowed(lane, effect.slot).then(|| effect::apply_preallocated(lane, &effect, entry))
    });
    *at = body.len() - after.len();
    let (applied, written) = applying.await;
    Ok(applied.map(|()| written.batch))
}

/// Why applying a frame was interrupted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum Stop {
    /// A long command holds the lane of the next effect. Wait for the lane, then continue.
    #[error("lane {} is busy", .0.lane)]
    Busy(Busy),
    /// The next effect preallocates a large value, which is too slow to do under the lane lock.
    #[error("a large value must be allocated first")]
    Room(Preallocation),
    /// The next entry cannot be decoded.
    #[error(transparent)]
    Entry(#[from] DecodeError),
}

struct Item<'a> {
    effect: Effect<'a>,
    hash: u64,
    lane: usize,
    /// The offset in the body just after this effect.
    end: usize,
}

impl Item<'_> {
    #[inline]
    fn apply(&self, lane: &mut Lane) {
        // Skip markers: they concern a copy for some other node, and change no data.
        if !matches!(self.effect.change, Change::Key(KeyChange::Marker { .. })) {
            lane.apply_hashed(self.hash, &self.effect);
        }
    }
}

/// The one lane that is locked at a time.
#[derive(Default)]
struct HeldLane<'l> {
    lane: Option<LaneGuard<'l>>,
    /// What was written in the lanes that have been released.
    written: Written,
}

impl<'l> HeldLane<'l> {
    /// Locks lane `number` unless it is held. Releases any other lane first, which rules out deadlock.
    #[inline]
    fn enter(&mut self, lanes: &'l Lanes, number: usize) -> Result<&mut Lane, Busy> {
        if self.lane.as_ref().is_some_and(|lane| lane.number() != number) {
            self.release();
        }
        Ok(match &mut self.lane {
            Some(lane) => lane,
            none => none.insert(lanes.enter(number)?),
        })
    }

    fn release(&mut self) {
        self.written.merge(self.lane.take().map(LaneGuard::release).unwrap_or_default());
    }
}

/// Applies the effects of `body` from offset `at`, and advances `at` past each applied effect.
fn effects(lanes: &Lanes, body: &[u8], at: &mut usize) -> Result<(), Stop> {
    let mut held = HeldLane::default();
    let mut group = Vec::with_capacity(GROUP_EFFECTS);
    while *at < body.len() {
        next_group(lanes, body, at, &mut held, &mut group, |_, _| true)?;
    }
    Ok(())
}

/// Applies the effects in `body` on the target primary of a migration. The lane is unlocked after each group
/// of effects, because clients need it too. `is_allowed` is called under the lane lock and returns whether
/// the slot may still be changed.
///
/// Returns the newest batch that contains any of the effects, or `None` if not all were applied.
pub(crate) async fn on_primary(
    lanes: &Lanes,
    body: &[u8],
    mut is_allowed: impl FnMut(&Lane, Slot) -> bool,
) -> Result<Option<u64>, DecodeError> {
    let (mut at, mut newest, mut group) = (0, 0, Vec::with_capacity(GROUP_EFFECTS));
    while at < body.len() {
        // A group's consecutive effects on one slot are applied without unlocking the lane, so ask
        // `is_allowed` only for the first.
        let mut asked = None;
        let once = |lane: &Lane, slot| asked.replace(slot) == Some(slot) || is_allowed(lane, slot);
        let applied = {
            let mut held = HeldLane::default();
            let applied = next_group(lanes, body, &mut at, &mut held, &mut group, once);
            held.release();
            newest = newest.max(held.written.batch);
            applied
        };
        match applied {
            Ok(true) => {}
            Ok(false) => return Ok(None),
            Err(Stop::Busy(busy)) => lanes.turn(busy).await,
            Err(Stop::Room(room)) => match make_room(lanes, body, &mut at, room, &mut is_allowed).await? {
                Some(batch) => newest = newest.max(batch),
                None => return Ok(None),
            },
            Err(Stop::Entry(error)) => return Err(error),
        }
    }
    Ok(Some(newest))
}

/// Prefetches and applies the next group of effects. Returns `false` if `is_allowed` rejects one.
fn next_group<'a, 'l>(
    lanes: &'l Lanes,
    body: &'a [u8],
    at: &mut usize,
    held: &mut HeldLane<'l>,
    group: &mut Vec<Item<'a>>,
    mut is_allowed: impl FnMut(&Lane, Slot) -> bool,
) -> Result<bool, Stop> {
    group.clear();
    read_group(lanes, body, *at, group)?;
    if group.len() > 1 {
        lanes.prefetch(held.lane.as_deref(), PrefetchDepth::Entry, group, |item| {
            (item.effect.slot, item.hash)
        });
    }
    for item in group.drain(..) {
        let lane = held.enter(lanes, item.lane).map_err(Stop::Busy)?;
        if !is_allowed(lane, item.effect.slot) {
            return Ok(false);
        }
        if let Change::Key(KeyChange::Preallocate(room)) = item.effect.change
            && room.takes_long()
        {
            return Err(Stop::Room(room));
        }
        item.apply(lane);
        *at = item.end;
    }
    Ok(true)
}

fn read_group<'a>(
    lanes: &Lanes,
    body: &'a [u8],
    at: usize,
    group: &mut Vec<Item<'a>>,
) -> Result<(), DecodeError> {
    let mut rest = body.get(at..).unwrap_or_default();
    while group.len() < GROUP_EFFECTS && !rest.is_empty() {
        let (effect, after) = codec::decode(rest)?;
        lanes.prefetch_slot(effect.slot);
        let (hash, lane) = (lanes.hash(effect.key), lanes.of(effect.slot));
        group.push(Item { effect, hash, lane, end: body.len() - after.len() });
        rest = after;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
