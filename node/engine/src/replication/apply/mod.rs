//! A frame's effects become data: in groups, so that their cache misses overlap, and those of a large
//! frame by all workers, each with lanes of its own.
//!
//! Three passes over each group: decode, hash and ask for the slots' heads; ask for the entries; apply. A lane is kept for
//! as long as effects of one lane follow each other, so what a transaction did is seen by readers all at once. Batches are
//! applied one after the other: the next is begun when every lane has had its part of the one before, so a position
//! says as much as it does on the primary (I6).

use super::snapshot::hold;
use crate::store::codec::{self, DecodeError};
use crate::store::effect::{self, KeyChange};
use crate::store::entries::Reach;
use crate::store::log::take_logged;
use crate::store::object::Room;
use crate::store::{Busy, Change, Effect, Held, Lane, Lanes};
use capstan_proto::slot::Slot;
use std::sync::Arc;

/// So many effects are looked up before the first is applied.
const GROUP: usize = 32;
/// A part of a body is worth a worker of its own from this size on: waking one costs as much as a hundred effects.
const PART_MIN: usize = 32 * 1024;

/// Why a body is not applied as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unfinished {
    /// It holds something that this program does not know.
    #[error(transparent)]
    Entry(#[from] DecodeError),
    /// The process is stopping, or a worker has failed.
    #[error("a part of it was not applied: its worker has ended")]
    Ended,
}

/// Applies the effects of a body. When this returns, nothing of it is still under way.
pub(crate) async fn body(lanes: &Arc<Lanes>, body: &[u8]) -> Result<(), Unfinished> {
    if body.len() < 2 * PART_MIN {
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
    // All are tasks, also the one that this worker will run: it runs what was spawned last, which nobody can steal.
    let under_way: Vec<_> = split(lanes, body, parts)?.into_iter().map(part).collect();
    let mut outcome = Ok(());
    for part in under_way {
        let done = part.await.unwrap_or(Err(Unfinished::Ended));
        outcome = outcome.and(done);
    }
    outcome
}

/// How many workers apply a body of this length.
fn parts(len: usize, workers: usize) -> usize {
    workers.min(len / PART_MIN).max(1)
}

/// Bodies that can be applied side by side: all effects of a lane are in one of them, in their order.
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

/// Applies a body from its first effect to its last; waits where a long command holds a lane.
async fn in_order(lanes: &Lanes, body: &[u8]) -> Result<(), Unfinished> {
    let mut at = 0;
    loop {
        match effects(lanes, body, &mut at) {
            Ok(()) => return Ok(()),
            Err(Stop::Busy(busy)) => lanes.turn(busy).await,
            Err(Stop::Room(room)) => {
                make_room(lanes, (body, &mut at), room, |_, _| true).await?.ok_or(Unfinished::Ended)?;
            }
            Err(Stop::Entry(error)) => return Err(error.into()),
        }
    }
}

/// Applies the next effect, which is this room: it is made off the workers, while no lane is held. Says in which batch it is, or
/// that it was not applied.
async fn make_room(
    lanes: &Lanes,
    (body, at): (&[u8], &mut usize),
    room: Room,
    may: impl FnOnce(&Lane, Slot) -> bool,
) -> Result<Option<u64>, DecodeError> {
    let (effect, after) = codec::decode(body.get(*at..).unwrap_or_default())?;
    let (lane, db, key) = (lanes.of(effect.slot), effect.db, effect.key.to_vec());
    let hasher = hold(lanes, lane, |lane| lane.hasher().clone()).await;
    let Ok(entry) = tokio::task::spawn_blocking(move || room.entry((db, &key), &hasher)).await else {
        return Ok(None);
    };
    let applied = hold(lanes, lane, |lane| {
        take_logged();
        may(lane, effect.slot).then(|| effect::apply_made(lane, &effect, entry))
    });
    *at = body.len() - after.len();
    Ok(applied.await.map(|()| take_logged()))
}

/// Why the application of a frame stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum Stop {
    /// A long command holds the lane of the next effect: wait for its turn, then go on.
    #[error("lane {} is busy", .0.lane)]
    Busy(Busy),
    /// The next effect is room that takes long to make.
    #[error("room has to be made")]
    Room(Room),
    /// The next entry is none that this program knows.
    #[error(transparent)]
    Entry(#[from] DecodeError),
}

struct Item<'a> {
    effect: Effect<'a>,
    hash: u64,
    lane: usize,
    /// Behind it in the body.
    end: usize,
}

/// Applies the effects of a body from `at` on, and moves `at` behind each one that was applied.
fn effects(lanes: &Lanes, body: &[u8], at: &mut usize) -> Result<(), Stop> {
    let mut held: Option<Held<'_>> = None;
    let mut group = Vec::with_capacity(GROUP);
    while *at < body.len() {
        next_group(lanes, body, at, (&mut held, &mut group), |_, _| true)?;
    }
    Ok(())
}

/// Applies a body for a primary that takes in what another shard sends: a lane is let go after each group, since clients want
/// it too, and `may` says under its lock whether its slot is still to be changed. Says the newest batch that holds any of
/// it, or that it was not all applied.
pub(crate) async fn as_guest(
    lanes: &Lanes,
    body: &[u8],
    mut may: impl FnMut(&Lane, Slot) -> bool,
) -> Result<Option<u64>, DecodeError> {
    let (mut at, mut newest, mut group) = (0, 0, Vec::with_capacity(GROUP));
    while at < body.len() {
        // What somebody else has logged on this thread is no matter of this body.
        take_logged();
        // Effects of one slot that follow each other are applied under one hold: it is asked once.
        let mut asked = None;
        let once = |lane: &Lane, slot| asked.replace(slot) == Some(slot) || may(lane, slot);
        let applied = next_group(lanes, body, &mut at, (&mut None, &mut group), once);
        newest = newest.max(take_logged());
        match applied {
            Ok(true) => {}
            Ok(false) => return Ok(None),
            Err(Stop::Busy(busy)) => lanes.turn(busy).await,
            Err(Stop::Room(room)) => match make_room(lanes, (body, &mut at), room, &mut may).await? {
                Some(batch) => newest = newest.max(batch),
                None => return Ok(None),
            },
            Err(Stop::Entry(error)) => return Err(error),
        }
    }
    Ok(Some(newest))
}

/// Looks up some effects together, then applies them. False: one may not be.
fn next_group<'a, 'l>(
    lanes: &'l Lanes,
    body: &'a [u8],
    at: &mut usize,
    (held, group): (&mut Option<Held<'l>>, &mut Vec<Item<'a>>),
    mut may: impl FnMut(&Lane, Slot) -> bool,
) -> Result<bool, Stop> {
    group.clear();
    read_group(lanes, body, *at, group)?;
    if group.len() > 1 {
        lanes.prefetch(held.as_deref(), Reach::Entry, group, |item| (item.effect.slot, item.hash));
    }
    for item in group.drain(..) {
        let lane = match &mut *held {
            Some(lane) if lane.number() == item.lane => lane,
            stale => {
                // Let go of one before the next is taken: nobody can wait for us in a circle.
                *stale = None;
                stale.insert(lanes.enter(item.lane).map_err(Stop::Busy)?)
            }
        };
        if !may(lane, item.effect.slot) {
            return Ok(false);
        }
        if let Change::Key(KeyChange::Room(room)) = item.effect.change
            && room.takes_long()
        {
            return Err(Stop::Room(room));
        }
        // A marker belongs to a copy that is not ours.
        if !matches!(item.effect.change, Change::Key(KeyChange::Marker { .. })) {
            lane.apply_hashed(item.hash, &item.effect);
        }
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
    while group.len() < GROUP && !rest.is_empty() {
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
