//! Locks several lanes at once, for threads that may block.
//!
//! The caller waits for one long command at a time, and blocks nobody meanwhile: it keeps the head of one
//! lane's long-command queue only if it can get those of all other lanes at once. It then locks the lanes in
//! ascending order, which prevents deadlock. A script locks lanes in any order, so a caller that meets one
//! starts again (`on_demand`).

use super::{LaneGuard, Lanes, PaddedLane};
use parking_lot::MutexGuard;

/// After this many attempts that each found another queue busy, the caller waits in all queues without
/// backing off. Otherwise alternating long commands in two lanes could starve it.
const BACKOFF_ATTEMPTS: usize = 8;

/// The head of the long-command queue of each wanted lane.
type QueueHeads<'a> = Vec<Option<MutexGuard<'a, ()>>>;

impl Lanes {
    /// Locks every lane in ascending order. Blocking: not for I/O workers.
    #[must_use]
    pub fn lock_all(&self) -> Vec<LaneGuard<'_>> {
        self.lock_several(|_| true).into_iter().flatten().collect()
    }

    /// Locks the `wanted` lanes in ascending order, for a caller that may hold them for long. The result is
    /// indexed by lane. Blocking: not for I/O workers.
    pub fn lock_several(&self, wanted: impl Fn(usize) -> bool) -> Vec<Option<LaneGuard<'_>>> {
        // Get the head of every queue before locking any lane, so that running long commands finish first and
        // others can use the lanes meanwhile.
        loop {
            let places = self.queue_heads(&wanted);
            let lanes = self.lanes.iter().zip(&places);
            lanes
                .filter(|(_, place)| place.is_some())
                .for_each(|(padded, _)| padded.waiters.yield_to_waiters());
            let all = places.into_iter().enumerate().map(|(lane, place)| {
                place.map(|place| self.lanes[lane].take_unless_kept(place).ok_or(lane)).transpose()
            });
            match all.collect::<Result<_, _>>() {
                Ok(all) => return all,
                Err(kept) => drop(self.lock(kept)),
            }
        }
    }

    fn queue_heads<'a>(&'a self, wanted: &impl Fn(usize) -> bool) -> QueueHeads<'a> {
        let mut waited = None;
        for _ in 0..BACKOFF_ATTEMPTS {
            match self.try_queue_heads(wanted, waited.take()) {
                Ok(places) => return places,
                // No other queue is held during this wait.
                Err(taken) => waited = Some((taken, self.lanes[taken].long_queue.lock())),
            }
        }
        drop(waited);
        let place = |(lane, padded): (usize, &'a PaddedLane)| wanted(lane).then(|| padded.long_queue.lock());
        self.lanes.iter().enumerate().map(place).collect()
    }

    /// Tries to get the heads of all wanted queues; `waited` is one that the caller already has. On failure,
    /// returns the lane whose queue is busy.
    fn try_queue_heads<'a>(
        &'a self,
        wanted: &impl Fn(usize) -> bool,
        mut waited: Option<(usize, MutexGuard<'a, ()>)>,
    ) -> Result<QueueHeads<'a>, usize> {
        let place = |(lane, padded): (usize, &'a PaddedLane)| match waited.take_if(|(of, _)| *of == lane) {
            Some((_, place)) => Ok(Some(place)),
            None if wanted(lane) => padded.long_queue.try_lock().map(Some).ok_or(lane),
            None => Ok(None),
        };
        self.lanes.iter().enumerate().map(place).collect()
    }
}
