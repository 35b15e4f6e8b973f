//! Decides which copy of a key counts, when the sender of a key-by-key move does not know (rule `one-copy-counts`).
//!
//! The receiver decides, because only the receiver knows whether the key has arrived. The decision never removes
//! a copy that a client may have written, and never removes both copies.

use capstan_proto::ids::Position;
use serde::{Deserialize, Serialize};

/// What the receiver's primary remembers about a key from this sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Arrival {
    /// The key has not arrived, or it arrived at an earlier primary.
    Unknown,
    /// The key has arrived, and the sender has not yet reported its deletion.
    Pending,
    /// The sender has deleted the key before this position of its log.
    HandedOver(Position),
}

/// How the receiver's copy compares with the sender's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Comparison {
    Equal,
    /// The values differ, or one of them is missing.
    Unequal,
}

/// The receiver's relation to the key's slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Standing {
    /// Clients write the key at the receiver as soon as it has arrived.
    Owner,
    /// Clients reach the receiver only if the owner redirects them.
    Importing,
    /// Clients do not reach the receiver.
    Closed,
}

/// Everything that the receiver knows about one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Facts {
    pub arrival: Arrival,
    pub comparison: Comparison,
    pub standing: Standing,
    /// Whether the receiver's shard has had a failover or a restart since the move began.
    pub has_new_primary: bool,
    /// Whether the receiver is sending the key itself, and so may delete its copy.
    pub is_sending: bool,
    /// Whether the sender asks before it sends the key.
    pub is_unsent: bool,
}

/// The outcome for one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Verdict {
    /// The sender keeps its copy. If the receiver has the key too, that copy did not come from this sender.
    NotMoved,
    /// The receiver deletes its copy, and the sender keeps its own.
    Withdrawn,
    /// The sender deletes its copy.
    Moved,
    /// The sender deletes its copy if its log lacks this position. It has then lost its first deletion of the key.
    MovedUnlessLogged(Position),
}

/// Decides which copy counts. Returns `None` if the sender has to ask again later.
#[must_use]
pub const fn judge(facts: Facts) -> Option<Verdict> {
    if !facts.is_sending {
        return Some(judge_resting_key(facts));
    }
    // Each shard is sending the key to the other, so only the earlier move can have delivered it. The later move ends
    // first, because otherwise each would wait for the other.
    let may_have_arrived = matches!(facts.arrival, Arrival::Pending) || facts.has_new_primary;
    if may_have_arrived || facts.is_unsent { None } else { Some(Verdict::NotMoved) }
}

const fn judge_resting_key(facts: Facts) -> Verdict {
    match (facts.arrival, facts.comparison, facts.standing) {
        (Arrival::HandedOver(position), ..) => Verdict::MovedUnlessLogged(position),
        (Arrival::Pending, _, Standing::Owner) => Verdict::Moved,
        (Arrival::Pending, _, Standing::Importing | Standing::Closed) => Verdict::Withdrawn,
        // A failover has erased the receiver's memory. Neither shard has written the key since it was sent, so an
        // equal copy is the one that was sent.
        (Arrival::Unknown, Comparison::Equal, Standing::Importing | Standing::Closed)
            if facts.has_new_primary =>
        {
            Verdict::Withdrawn
        }
        // A tool may have copied the key itself, and may be about to delete it at the sender.
        (Arrival::Unknown, Comparison::Equal, Standing::Owner | Standing::Importing) => Verdict::Moved,
        (Arrival::Unknown, Comparison::Equal, Standing::Closed)
        | (Arrival::Unknown, Comparison::Unequal, _) => Verdict::NotMoved,
    }
}
