//! Applies a batch with all its lanes locked at once, on a replica that has readers.
//!
//! A frame has its effects sorted by lane and does not say where a command ends, so the batch is the smallest
//! unit that is known to hold whole commands. The lanes are locked in ascending order, like those of a
//! transaction. While a slow reader holds one of them, the batch waits without holding any, so that other
//! readers go on.

use super::{ApplyError, GROUP_EFFECTS, Item, read_group};
use crate::engine::offload::Offload;
use capstan_node_store::codec::{self, DecodeError};
use capstan_node_store::effect::KeyChange;
use capstan_node_store::entries::PrefetchDepth;
use capstan_node_store::frame::Frame;
use capstan_node_store::{Change, LaneGuard, Lanes};
use std::sync::Arc;

/// A body of this size takes about a millisecond to apply, which is too long to hold lanes on a worker thread.
const INLINE_BYTES_MAX: usize = 128 * 1024;
/// The keys of a body up to this size are prefetched before its lanes are locked. Such a body has too few
/// effects in each lane to overlap their cache misses afterwards.
const PREFETCH_AHEAD_BYTES_MAX: usize = 16 * 1024;

/// What applying a body requires.
struct Needs {
    /// Whether the body has effects in a lane, indexed by lane.
    lanes: Vec<bool>,
    /// Whether an effect preallocates a large value.
    takes_long: bool,
}

/// Applies all effects of `frame`, or none if one cannot be decoded.
pub(crate) async fn frame(lanes: &Arc<Lanes>, frame: &Frame, offload: Offload) -> Result<(), ApplyError> {
    if frame.body().len() <= INLINE_BYTES_MAX && try_on_worker(lanes, frame.body())? {
        return Ok(());
    }
    let (lanes, frame) = (Arc::clone(lanes), frame.clone());
    let applying = offload.run(move || {
        let needs = needs(&lanes, frame.body())?;
        apply(&lanes, lanes.lock_several(|lane| needs.lanes[lane]), frame.body())
    });
    Ok(applying.await.ok_or(ApplyError::Ended)??)
}

/// Applies `body` unless that would block the thread. Returns whether it was applied.
fn try_on_worker(lanes: &Lanes, body: &[u8]) -> Result<bool, DecodeError> {
    let needs = needs(lanes, body)?;
    if needs.takes_long {
        return Ok(false);
    }
    if body.len() <= PREFETCH_AHEAD_BYTES_MAX {
        each_group(lanes, body, |group| {
            lanes.prefetch(None, PrefetchDepth::Entry, group, |item| (item.effect.slot, item.hash));
        })?;
    }
    let enter = |lane: usize| needs.lanes[lane].then(|| lanes.enter(lane)).transpose();
    let Ok(held) = (0..lanes.count()).map(enter).collect() else { return Ok(false) };
    apply(lanes, held, body).map(|()| true)
}

fn needs(lanes: &Lanes, mut body: &[u8]) -> Result<Needs, DecodeError> {
    let mut needs = Needs { lanes: vec![false; lanes.count()], takes_long: false };
    while !body.is_empty() {
        let (effect, after) = codec::decode(body)?;
        needs.lanes[lanes.of(effect.slot)] = true;
        needs.takes_long |=
            matches!(effect.change, Change::Key(KeyChange::Preallocate(room)) if room.takes_long());
        body = after;
    }
    Ok(needs)
}

/// Applies `body` to the lanes in `held`, which is indexed by lane, and then releases them.
fn apply(lanes: &Lanes, mut held: Vec<Option<LaneGuard<'_>>>, body: &[u8]) -> Result<(), DecodeError> {
    each_group(lanes, body, |group| {
        for items in group.chunk_by(|a, b| a.lane == b.lane) {
            let Some(lane) = &mut held[items[0].lane] else { continue };
            if items.len() > 1 {
                lanes.prefetch(Some(&**lane), PrefetchDepth::Entry, items, |it| (it.effect.slot, it.hash));
            }
            items.iter().for_each(|item| item.apply(lane));
        }
    })
}

fn each_group(lanes: &Lanes, body: &[u8], mut visit: impl FnMut(&[Item<'_>])) -> Result<(), DecodeError> {
    let (mut at, mut group) = (0, Vec::with_capacity(GROUP_EFFECTS));
    loop {
        group.clear();
        read_group(lanes, body, at, &mut group)?;
        let Some(last) = group.last() else { return Ok(()) };
        at = last.end;
        visit(&group);
    }
}

#[cfg(test)]
mod tests {
    use super::super::effects;
    use super::super::tests::{changes, content, keys, numbered};
    use super::*;

    #[test]
    fn busy_lane_leaves_the_other_lanes_unchanged_and_unlocked() {
        let (lanes, body) = (Lanes::new(4, 1, 3), numbered(1000));
        let slow_reader = lanes.lock_long(2);
        assert_eq!(try_on_worker(&lanes, &body), Ok(false));
        drop(slow_reader);
        assert_eq!(keys(&lanes), 0);
        assert_eq!((try_on_worker(&lanes, &body), keys(&lanes)), (Ok(true), 100));
    }

    #[test]
    fn batch_does_not_wait_for_a_lane_that_it_does_not_change() {
        let (lanes, body) = (Lanes::new(4, 1, 3), numbered(1));
        let other = needs(&lanes, &body).expect("plain effects").lanes.iter().position(|wanted| !wanted);
        let _slow_reader = lanes.lock_long(other.expect("three lanes are unchanged"));
        assert_eq!(try_on_worker(&lanes, &body), Ok(true));
    }

    #[test]
    fn unknown_entry_leaves_the_data_unchanged() {
        let (lanes, mut damaged) = (Lanes::new(4, 1, 3), numbered(3));
        let last = damaged.len() - numbered(1).len();
        damaged[last] = 63;
        assert_eq!((try_on_worker(&lanes, &damaged), keys(&lanes)), (Err(DecodeError::Op(63)), 0));
    }

    #[test]
    fn locking_together_gives_the_same_data_as_locking_lane_by_lane() {
        let (one, all) = (Lanes::new(16, 1, 3), Lanes::new(16, 1, 5));
        let body = changes(&Vec::from_iter((0..2000).map(|n| (n * 7 % 300, n % 7 == 0))));
        effects(&one, &body, &mut 0).expect("plain effects");
        assert_eq!(try_on_worker(&all, &body), Ok(true));
        assert_eq!(content(&all), content(&one));
    }
}
