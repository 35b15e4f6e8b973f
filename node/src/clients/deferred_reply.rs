//! Deferred replies, which become available after their command's handler has returned.

use capstan_node_engine::engine::Engine;
use capstan_node_engine::engine::outbox::ReplyConditions;
use capstan_node_resp::Error;
use capstan_proto::env::BoxFuture;

/// The result of a command that had to wait.
#[derive(Debug)]
pub struct Answer {
    /// The reply, encoded in the client's protocol version. `Ok(None)` means that the wait timed out.
    pub reply: Result<Option<Vec<u8>>, Error>,
    /// The conditions that must hold before the reply is sent.
    pub conditions: ReplyConditions,
}

impl Answer {
    /// Creates an answer that reveals no data, and so may be sent unconditionally.
    #[must_use]
    pub fn without_data(reply: Result<Option<Vec<u8>>, Error>) -> Self {
        Self { reply, conditions: ReplyConditions::default() }
    }

    /// Returns the conditions that must hold before the reply is sent. In strict mode a timeout needs the
    /// lease like a read, because it reveals that there was nothing to take (I8). `was_strict` means that the
    /// wait began on a strict primary, which may have just been demoted.
    #[must_use]
    pub fn conditions_on(&self, engine: &Engine, was_strict: bool) -> ReplyConditions {
        if !(matches!(self.reply, Ok(None)) && (was_strict || engine.log.in_sync().is_strict())) {
            return self.conditions;
        }
        ReplyConditions { batch: 0, under_lease: true, tenure: engine.serving.tenure(engine.now()) }
    }
}

/// What happens to a waiting command when its client disconnects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnDisconnect {
    /// The command is cancelled, because it only reads or takes something for that client.
    Cancel,
    /// The command continues, because it changes what other clients see.
    Continue,
}

/// A reply that must be awaited. No lane may be locked meanwhile.
pub struct DeferredReply {
    /// Resolves to the answer.
    pub answer: BoxFuture<'static, Answer>,
    pub on_disconnect: OnDisconnect,
}

impl DeferredReply {
    /// Creates a deferred reply from the future `answer`.
    #[must_use]
    pub fn new(on_disconnect: OnDisconnect, answer: impl Future<Output = Answer> + Send + 'static) -> Self {
        Self { answer: Box::pin(answer), on_disconnect }
    }
}

impl std::fmt::Debug for DeferredReply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DeferredReply").field("on_disconnect", &self.on_disconnect).finish_non_exhaustive()
    }
}
