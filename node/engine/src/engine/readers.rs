//! Keeps the readers of a replica from seeing half of a batch, and so half of a command or transaction.
//!
//! A replica that has readers locks all lanes of a batch before it changes any (`apply/together.rs`). That
//! costs a second pass over the batch, and rules out applying it on several threads. So a replica without
//! readers locks one lane at a time. The first reader to arrive waits until that batch is complete, and later
//! batches are locked whole again.
//!
//! A reader calls [`Readers::admit`] after it has locked its lanes. If no batch is being applied lane by lane
//! at that moment, those lanes are as they were between two batches. A script locks further lanes later, so
//! readers are forgotten only once every lane has been seen unlocked. A script that holds a lane is therefore
//! never refused, and cannot wait for a batch that waits for it.
//!
//! Making readers wait for every batch would keep the threads, but one slow reader would then stop all others,
//! and a steady stream of batches would starve them.

use capstan_node_store::{Busy, Lanes};
use capstan_proto::env::BootInstant;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::Notify;

/// The pseudo lane number in a [`Busy`] that stands for the batch that is being applied lane by lane.
pub const BATCH: usize = usize::MAX - 1;
/// A replica counts as having readers until a whole period of this length has passed without one.
const PERIOD: Duration = Duration::from_millis(500);

/// A reader has arrived in this period.
const READ_THIS_PERIOD: u8 = 1;
/// A reader arrived in the previous period.
const READ_LAST_PERIOD: u8 = 2;
/// A batch is being applied lane by lane.
const LANE_BY_LANE: u8 = 4;

/// What the readers of a replica and the task that applies its batches know of each other.
#[derive(Debug, Default)]
pub struct Readers {
    state: AtomicU8,
    /// When the current period ends, on the boot clock.
    period_end: AtomicU64,
    batch_ended: Notify,
    /// Incremented when a large rewind begins, and when it ends.
    rewind_steps: AtomicU64,
}

/// Permits applying one batch lane by lane. Readers wait until it is dropped.
#[derive(Debug)]
pub(crate) struct LaneByLane<'a>(&'a Readers);

impl Drop for LaneByLane<'_> {
    fn drop(&mut self) {
        if self.0.state.fetch_and(!LANE_BY_LANE, SeqCst) & READ_THIS_PERIOD != 0 {
            self.0.batch_ended.notify_waiters();
        }
    }
}

impl Readers {
    /// Records a reader that has locked its lanes. After an error, the reader must release them and await
    /// [`Self::until_batch_ends`].
    #[inline]
    pub fn admit(&self) -> Result<(), Busy> {
        let mut state = self.state.load(SeqCst);
        if state & READ_THIS_PERIOD == 0 {
            state = self.state.fetch_or(READ_THIS_PERIOD, SeqCst);
        }
        if state & LANE_BY_LANE == 0 { Ok(()) } else { Err(Busy { lane: BATCH }) }
    }

    /// Returns whether [`Self::admit`] has refused a reader for the batch that is being applied.
    #[must_use]
    pub fn are_waiting(&self) -> bool {
        self.state.load(SeqCst) == LANE_BY_LANE | READ_THIS_PERIOD
    }

    /// Waits until the batch for which a reader was refused is complete. Cancel safe.
    pub async fn until_batch_ends(&self) {
        let ended = self.batch_ended.notified();
        if self.are_waiting() {
            ended.await;
        }
    }

    /// Returns the permit to apply the next batch lane by lane, or `None` if the replica has readers. Only one
    /// task may call this.
    pub(crate) fn lane_by_lane(&self, lanes: &Lanes, now: BootInstant) -> Option<LaneByLane<'_>> {
        if now.0 >= self.period_end.load(Relaxed) {
            self.period_end.store(now.after(PERIOD).0, Relaxed);
            self.begin_period(lanes);
        }
        let has_no_readers = self.state.load(SeqCst) == 0;
        (has_no_readers && self.state.compare_exchange(0, LANE_BY_LANE, SeqCst, SeqCst).is_ok())
            .then(|| LaneByLane(self))
    }

    /// Runs a large `rewind`, during which keys may have values that no primary ever had. [`Self::admit`] treats it as
    /// one batch that is applied lane by lane. Blocking, and only for the task that applies batches.
    pub(crate) fn exclude_during<T>(&self, lanes: &Lanes, rewind: impl FnOnce() -> T) -> T {
        let all = lanes.lock_all();
        self.rewind_steps.fetch_add(1, SeqCst);
        self.state.store(LANE_BY_LANE, SeqCst);
        let _permit = LaneByLane(self);
        drop(all);
        let result = rewind();
        self.rewind_steps.fetch_add(1, SeqCst);
        result
    }

    /// Returns the number of large rewinds so far, or `None` during one. A reader that holds no lane compares it before
    /// and after its work.
    #[inline]
    pub fn completed_rewinds(&self) -> Option<u64> {
        let steps = self.rewind_steps.load(SeqCst);
        steps.is_multiple_of(2).then_some(steps / 2)
    }

    fn begin_period(&self, lanes: &Lanes) {
        if self.state.swap(0, SeqCst) & READ_THIS_PERIOD != 0 {
            let is_any_held = (0..lanes.count()).any(|lane| lanes.try_lock(lane).is_none());
            self.state.fetch_or(if is_any_held { READ_THIS_PERIOD } else { READ_LAST_PERIOD }, SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Waker};

    fn period(number: u32) -> BootInstant {
        BootInstant(0).after(PERIOD * number)
    }

    #[test]
    fn first_reader_waits_for_the_batch_and_later_batches_are_locked_whole() {
        let (lanes, readers) = (Lanes::new(4, 1, 1), Readers::default());
        let batch = readers.lane_by_lane(&lanes, period(0)).expect("nobody reads");
        assert_eq!(readers.admit(), Err(Busy { lane: BATCH }));
        let mut waiting = std::pin::pin!(readers.until_batch_ends());
        let mut context = Context::from_waker(Waker::noop());
        assert!(waiting.as_mut().poll(&mut context).is_pending());
        drop(batch);
        assert!(waiting.poll(&mut context).is_ready());
        assert!(readers.lane_by_lane(&lanes, period(0)).is_none());
        assert_eq!(readers.admit(), Ok(()));
    }

    #[test]
    fn reader_is_forgotten_a_whole_period_after_it_releases_its_lane() {
        let (lanes, readers) = (Lanes::new(4, 1, 1), Readers::default());
        let has_no_readers = |number| readers.lane_by_lane(&lanes, period(number)).is_some();
        let script = lanes.lock(2);
        assert_eq!(readers.admit(), Ok(()));
        assert_eq!([0, 1, 2, 3].map(has_no_readers), [false; 4]);
        drop(script);
        assert_eq!([4, 4, 5, 5].map(has_no_readers), [false, false, true, true]);
    }
}
