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
    /// The receiver has another value, or the sender no longer has any.
    Different,
    /// The receiver has no copy.
    Missing,
}

/// Whether clients can write a key at the receiver while the sender holds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Exposure {
    /// They can, because the receiver or a third shard owns the slot.
    Writable,
    /// They cannot, because the sender owns the slot. It redirects them once it has no copy.
    BehindSender,
    /// They do not reach the receiver at all, because the slot is closed there.
    Closed,
}

/// Whether the receiver's primary would remember a key that has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Memory {
    Complete,
    /// The primary took over while the slot was open, but before this move began.
    LostBeforeMove,
    /// The primary took over after this move had begun.
    LostDuringMove,
}

/// Everything that the receiver knows about one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Facts {
    pub arrival: Arrival,
    pub comparison: Comparison,
    pub exposure: Exposure,
    pub memory: Memory,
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
    MovedIfDeletionLost(Position),
}

/// Decides which copy counts. Returns `None` if the sender has to ask again later.
#[must_use]
pub const fn judge(facts: Facts) -> Option<Verdict> {
    if !facts.is_sending {
        return Some(judge_key_not_being_sent(facts));
    }
    // Each shard is sending the key to the other, and only the earlier of the two moves can have delivered it. That move
    // waits. The later move gets its verdict at once, because otherwise each would wait for the other.
    let may_be_earlier =
        matches!(facts.arrival, Arrival::Pending) || matches!(facts.memory, Memory::LostDuringMove);
    if may_be_earlier || facts.is_unsent { None } else { Some(Verdict::NotMoved) }
}

const fn judge_key_not_being_sent(facts: Facts) -> Verdict {
    use Exposure::{BehindSender, Closed, Writable};
    match (facts.arrival, facts.comparison, facts.exposure, facts.memory) {
        (Arrival::HandedOver(position), ..) => Verdict::MovedIfDeletionLost(position),
        (Arrival::Pending, _, Writable, _) | (Arrival::Unknown, Comparison::Equal, Writable, _) => {
            Verdict::Moved
        }
        (Arrival::Pending, _, BehindSender | Closed, _) => Verdict::Withdrawn,
        // The copy may come from MIGRATE with COPY, whose client is about to delete the key at the sender.
        (Arrival::Unknown, Comparison::Equal, BehindSender, Memory::LostBeforeMove) => Verdict::Moved,
        // Clients see the owner's copy. The other one differs if the owner's failover has lost a write, and would
        // reappear if a client deleted the owner's copy.
        (
            Arrival::Unknown,
            Comparison::Equal | Comparison::Different,
            BehindSender | Closed,
            Memory::LostDuringMove | Memory::LostBeforeMove,
        ) => Verdict::Withdrawn,
        (Arrival::Unknown, _, BehindSender | Closed, Memory::Complete)
        | (Arrival::Unknown, Comparison::Different, Writable, _)
        | (Arrival::Unknown, Comparison::Missing, ..) => Verdict::NotMoved,
    }
}
