//! Lanes that a script locks on demand, in any order, and may hold for a long time.
//!
//! All other code locks lanes in ascending order. A script cannot, and cannot release a lane that it has
//! changed. So before it waits or runs for long, it marks its lanes as kept. A thread that meets a kept lane
//! releases all lanes that it has locked, and waits without any. The caller ensures that only one script at a
//! time waits for a lane while holding another.

use super::{LaneGuard, Lanes, PARKED_MAX, PaddedLane};
use crate::log;
use crate::{Data, Locked};
use parking_lot::MutexGuard;
use std::sync::atomic::Ordering;
use std::time::Duration;

impl PaddedLane {
    /// Returns whether a long command or a script holds this lane or is about to. A worker thread should then
    /// stop trying the lock and await `Lanes::turn`.
    pub(super) fn is_long(&self) -> bool {
        self.long.load(Ordering::Acquire) || self.kept.load(Ordering::Acquire)
    }

    /// Locks the lane for a long command, like `take_long`, for a caller that holds other lanes. Returns
    /// `None` if a script has marked this lane as `kept`, because waiting for that script could deadlock.
    pub(super) fn take_unless_kept<'a>(&'a self, line: MutexGuard<'a, ()>) -> Option<LaneGuard<'a>> {
        self.long.store(true, Ordering::Release);
        loop {
            if let Some(lane) = self.lane.try_lock_for(PARKED_MAX) {
                let mut held = self.held(lane);
                held.long_queue = Some(line);
                return Some(held);
            }
            if self.kept.load(Ordering::Acquire) {
                self.long.store(false, Ordering::Release);
                self.turn.notify_waiters();
                return None;
            }
        }
    }
}

impl LaneGuard<'_> {
    /// Announces that the lane may stay locked for a long time, so that no worker thread blocks on it.
    pub fn keep(&self) {
        self.is_kept.set(true);
        self.padded.kept.store(true, Ordering::Release);
    }

    /// Wakes the tasks that wait for a long command or script to release this lane. This runs just before the
    /// lock is released, so a task that retries at once may still block briefly.
    #[cold]
    pub(super) fn end_long(&self) {
        if self.long_queue.is_some() {
            self.padded.long.store(false, Ordering::Release);
        }
        self.padded.kept.store(false, Ordering::Release);
        self.padded.turn.notify_waiters();
    }
}

impl Lanes {
    /// Locks a lane, or returns `None` if it does not become free within `limit`. Blocking.
    #[must_use]
    pub fn lock_within(&self, lane: usize, limit: Duration) -> Option<LaneGuard<'_>> {
        let padded = &self.lanes[lane];
        padded.lane.try_lock_for(limit).map(|lane| padded.held(lane))
    }
}

impl<'a> Data<'a> {
    /// Returns the lanes that the command holds.
    #[inline]
    #[must_use]
    pub const fn locked(&self) -> &Locked<'a> {
        &self.locked
    }

    /// Adds `held` to the lanes that the command holds.
    pub fn add_lane(&mut self, mut held: LaneGuard<'a>) {
        let number = held.number();
        held.set_holder(self.holder);
        match &mut self.locked {
            Locked::Many(all) => all[number] = Some(held),
            Locked::Visiting(_) => {
                self.release_visited();
                self.locked = Locked::One(held);
            }
            Locked::One(_) => {
                self.spread();
                self.add_lane(held);
            }
        }
    }

    /// Releases one of several lanes early, for a command that has only read it.
    pub fn release_lane(&mut self, number: usize) {
        if let Locked::Many(all) = &mut self.locked {
            self.written.merge(all[number].take().map(LaneGuard::release).unwrap_or_default());
        }
    }

    /// Converts the set of held lanes to `Locked::Many`, which has an element for every lane, as node-wide
    /// commands expect. Locks no further lane.
    pub fn spread(&mut self) {
        if matches!(self.locked, Locked::Many(_)) {
            return;
        }
        self.release_visited();
        let room = Locked::Many((0..self.lanes.count()).map(|_| None).collect());
        if let Locked::One(held) = std::mem::replace(&mut self.locked, room) {
            self.add_lane(held);
        }
    }

    /// Releases the lane that the command has visited last, if any.
    fn release_visited(&mut self) {
        if let Locked::Visiting(visit) = &mut self.locked {
            self.written.merge(visit.held.take().map(LaneGuard::release).unwrap_or_default());
        }
    }

    /// Announces that a script may keep the lanes that it holds for a long time. Until they are released,
    /// worker threads and threads that hold another lane do not block on them.
    pub fn keep_lanes(&mut self) {
        self.locked.all().for_each(LaneGuard::keep);
    }

    /// Logs the effects of all held lanes in one batch. Otherwise each lane would log its effects when it is
    /// released, and they could be split over two batches.
    pub(crate) fn log_together(&mut self) {
        if let Locked::Many(all) = &mut self.locked {
            let changed = all.iter_mut().flatten().filter(|held| !held.lane.log.is_empty());
            let batch =
                log::together::take_over(changed.map(|held| (&held.padded.recorded, &mut held.lane.log)));
            self.written.batch = self.written.batch.max(batch);
        }
    }
}

impl<'a> Locked<'a> {
    /// Iterates over the lanes that are held until the command ends, in ascending order.
    pub fn all(&self) -> impl Iterator<Item = &LaneGuard<'a>> {
        let (one, many) = match self {
            Self::One(held) => (Some(held), &[][..]),
            Self::Many(all) => (None, &all[..]),
            Self::Visiting(_) => (None, &[][..]),
        };
        one.into_iter().chain(many.iter().flatten())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Busy, Change, Effect};
    use capstan_base::slot::Slot;
    use capstan_base::time::UnixMs;

    #[test]
    fn multi_lane_holder_yields_to_a_script_that_needs_a_lower_lane() {
        let lanes = Lanes::new(4, 1, 1);
        let mut script = Data::new(&lanes, Locked::One(lanes.lock(3)), 0, UnixMs(0));
        std::thread::scope(|scope| {
            let all = scope.spawn(|| lanes.lock_all().len());
            while !lanes.lanes[3].long.load(Ordering::Acquire) {
                std::thread::yield_now();
            }
            assert!(lanes.try_lock(0).is_none(), "the other thread holds it and waits for lane 3");
            script.keep_lanes();
            script.add_lane(lanes.lock_within(0, Duration::from_secs(60)).expect("it has given way"));
            assert_eq!(lanes.enter(3).err(), Some(Busy { lane: 3 }));
            drop(script);
            assert_eq!(all.join().ok(), Some(4));
        });
        assert!((0..4).all(|lane| !lanes.lanes[lane].is_long()));
    }

    #[test]
    fn effects_of_several_lanes_share_a_batch_that_closes_between_releases() {
        let lanes = Lanes::new(2, 1, 1);
        let mut data = Data::new(&lanes, Locked::One(lanes.lock(1)), 0, UnixMs(0));
        data.add_lane(lanes.lock(0));
        let keys: [&[u8]; 2] = [b"a", b"b"];
        for key in keys {
            let slot = Slot::of_key(key);
            let lane = data.lane(slot);
            lane.log.set_enabled(true);
            lane.log.record(&Effect { slot, db: 0, key, change: Change::DELETE });
        }
        data.log_together();
        let number = lanes.open_batch().open();
        assert!(lanes.open_batch().close(number).is_some());
        assert_eq!([0, 1].map(|lane| lanes.recorded(lane).take(number, |_| {}).0), [1, 1]);
    }
}
