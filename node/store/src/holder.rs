//! What a lane must know about the command that holds it. The lane forgets it when it is released.

use crate::observe::TrackerId;
use crate::{Data, Lane};

/// The properties of a command that change how its lanes behave.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Holder {
    /// Whether lookups report an expired key as missing, but do not delete it.
    pub(crate) keeps_expired: bool,
    /// The tracking client that makes the changes, so that NOLOOP can skip it.
    pub(crate) writer: Option<TrackerId>,
}

impl Data<'_> {
    /// Makes the command's lookups leave expired keys in place, for a primary whose writes are paused. A write command
    /// must never call this, because the write would build on the expired value.
    #[cold]
    pub fn keep_expired(&mut self) {
        self.set_holder(Holder { keeps_expired: true, ..self.holder });
    }

    /// Attributes the following changes to the tracking client `writer`. Returns the previous one.
    pub fn replace_writer(&mut self, writer: Option<TrackerId>) -> Option<TrackerId> {
        let previous = self.holder.writer;
        if writer != previous {
            self.set_holder(Holder { writer, ..self.holder });
        }
        previous
    }

    fn set_holder(&mut self, holder: Holder) {
        self.holder = holder;
        self.locked.held_mut().for_each(|lane| lane.set_holder(holder));
    }
}

impl Lane {
    #[inline]
    pub(crate) const fn set_holder(&mut self, holder: Holder) {
        self.keeps_expired = holder.keeps_expired;
        self.watchers.tracked.writer = holder.writer;
    }

    /// Runs `change`, which removes expired data. The client that finds the data expired has not changed it, so it gets
    /// the tracking invalidation even with NOLOOP.
    pub(crate) fn change_as_nobody(&mut self, change: impl FnOnce(&mut Self)) {
        let writer = self.watchers.tracked.writer.take();
        change(self);
        self.watchers.tracked.writer = writer;
    }
}
