//! A reply that comes later than its command has returned.

use crate::engine::Engine;
use crate::engine::outbox::Stamp;
use crate::resp::Error;
use capstan_proto::env::BoxFuture;

/// The answer of a command that has waited.
#[derive(Debug)]
pub struct Answer {
    /// The reply, as the client's protocol version has it. `None`: nothing came in time.
    pub reply: Result<Option<Vec<u8>>, Error>,
    /// What it depends on when it leaves.
    pub stamp: Stamp,
}

impl Answer {
    /// One that tells of no data.
    #[must_use]
    pub fn without_data(reply: Result<Option<Vec<u8>>, Error>) -> Self {
        Self { reply, stamp: Stamp::default() }
    }

    /// What it depends on now. In strict mode a timeout is a read: it says that there was nothing to take (I8).
    /// `was_strict`: the wait began on a strict primary, which may have been demoted a moment ago.
    #[must_use]
    pub fn stamp_on(&self, engine: &Engine, was_strict: bool) -> Stamp {
        if !(matches!(self.reply, Ok(None)) && (was_strict || engine.log.in_sync().is_strict())) {
            return self.stamp;
        }
        Stamp { batch: 0, under_lease: true, tenure: engine.serving.tenure(engine.now()) }
    }
}

/// What becomes of a command that waits when its client leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IfLeft {
    /// It is given up: it was to tell the client something, or to take something for it.
    GivenUp,
    /// It goes on: it changes what others see.
    GoesOn,
}

/// An answer that has to be waited for. Nothing of the data may be held meanwhile.
pub struct Later {
    /// Ends with the answer.
    pub answer: BoxFuture<'static, Answer>,
    /// Whether it is for the client alone.
    pub if_left: IfLeft,
}

impl Later {
    /// An answer that comes when this ends.
    #[must_use]
    pub fn new(if_left: IfLeft, answer: impl Future<Output = Answer> + Send + 'static) -> Self {
        Self { answer: Box::pin(answer), if_left }
    }
}

impl std::fmt::Debug for Later {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Later").field("if_left", &self.if_left).finish_non_exhaustive()
    }
}
