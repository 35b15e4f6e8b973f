//! What a command has written, and how that is found out when its lanes are released.
//!
//! Effects get their batch number, and the search indexes learn of the changed keys, only after the last change of
//! a lane. That step is called settling. Dropping a [`LaneGuard`](crate::LaneGuard) settles the lane too, but only a
//! caller that settles it first gets the result.

use crate::{Data, Locked};

/// The consequences of some writes for the client that made them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[must_use]
pub struct Written {
    /// The newest batch with one of the effects, or 0 if none was logged. The replies wait for this batch.
    pub batch: u64,
    /// How long the search indexes will need to link the vectors that were added to full queues. The client's next
    /// command waits for this time.
    pub linking_nanos: u64,
}

impl Written {
    /// Adds the writes of `other`.
    #[inline]
    pub fn merge(&mut self, other: Self) {
        self.batch = self.batch.max(other.batch);
        self.linking_nanos = self.linking_nanos.saturating_add(other.linking_nanos);
    }
}

impl Data<'_> {
    /// Logs the effects of all held lanes in one batch, and reports the changed keys to the indexes. Returns all that
    /// the command has written, also in lanes that it no longer holds. The command must change nothing afterwards.
    #[inline(always)]
    pub fn settle(&mut self) -> Written {
        match &mut self.locked {
            Locked::One(lane) => self.written.merge(lane.settle()),
            Locked::Many(_) | Locked::Visiting(_) => self.settle_several(),
        }
        self.written
    }

    #[inline(never)]
    fn settle_several(&mut self) {
        self.log_together();
        self.locked.held_mut().for_each(|lane| self.written.merge(lane.settle()));
    }

    /// Settles the lanes and releases them.
    pub fn release(mut self) -> Written {
        self.settle()
    }

    /// Returns the newest batch in which the command has logged an effect so far, or 0. The effects in a lane that is
    /// still held are not logged yet.
    #[must_use]
    pub const fn logged_batch(&self) -> u64 {
        self.written.batch
    }
}
