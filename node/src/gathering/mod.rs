//! Puts a question to all shards, and collects answers until every slot is covered exactly once (rule
//! `slot-counts-once`).
//!
//! This node's cluster state only suggests whom to ask. Each answer names the slots that it covers, and the
//! others are asked for again. A slot is in at most one question at a time.
//!
//! [`mod@shares`] decides whom to ask, [`coverage`] decides when to ask again, and [`rounds`] asks. [`primary`]
//! limits the wait for another node, and [`answering`] has the checks of the node that answers. The
//! implementation of [`Question`] supplies the messages and their transport.

mod answering;
mod coverage;
mod primary;
mod rounds;
mod shares;

pub(crate) use answering::{Answering, await_release, check_migrating};
pub(crate) use primary::Primary;
pub(crate) use rounds::gather;
pub(crate) use shares::{Holder, Role, Share, shares};

use capstan_node_store::slot_set::SlotSet;
use capstan_proto::slot::Slot;

/// A question that each shard answers for its own slots.
pub(crate) trait Question: Send + Sync + 'static {
    type Answer: Answer;

    /// Asks one node for `share`. The answer may cover fewer slots.
    fn ask(&self, share: Share) -> impl Future<Output = Result<Self::Answer, Failure>> + Send;

    /// Fails if the question must not be asked again. Runs before each round except the first.
    fn check_may_repeat(&self) -> Result<(), Failure>;

    /// Returns whether asking changes data, so that no request may be left under way.
    fn changes_data(&self) -> bool {
        false
    }
}

/// One node's answer to a [`Question`].
pub(crate) trait Answer: Send + 'static {
    /// Returns the slots that the answer covers.
    fn slots(&self) -> &SlotSet;

    /// Removes and returns the keys that a [`Role::Source`] has accounted for.
    fn take_counted_keys(&mut self) -> Vec<Vec<u8>>;
}

/// Why some slots have no answer. Only `SlotsMoving` and `Unavailable` lead to another round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The node did not have the role for which it was asked.
    SlotsMoving,
    /// Another reason for which there is no answer yet, such as "a primary had no lease".
    Unavailable(String),
    /// No shard owns this slot.
    Unserved(Slot),
    /// The error for the client, with its code.
    Refused(String),
    /// The work was abandoned.
    Stopped,
}

impl Failure {
    fn unasked_slots() -> Self {
        Self::Refused("ERR A node has answered for slots that it was not asked for".into())
    }
}

#[cfg(test)]
mod tests;
