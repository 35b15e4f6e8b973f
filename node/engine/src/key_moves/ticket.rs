//! The ticket that identifies one key-by-key move, such as one MIGRATE, at its receiver.

use crate::view::lease::PrimaryRole;
use capstan_proto::ids::{ShardEpoch, ShardId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Identifies a move among those of its sender's shard. A later move has a higher id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct MoveId {
    /// The epoch of the sender's shard.
    pub epoch: ShardEpoch,
    pub number: u64,
}

/// Accompanies each key of a move, and each request about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    pub sender: ShardId,
    pub id: MoveId,
    pub receiver: ShardId,
    /// The epoch of the receiver's shard when the move began. Only the primary of that epoch accepts the keys.
    pub receiver_epoch: ShardEpoch,
    /// Whether the sender owned the slot when the move began.
    pub is_from_owner: bool,
}

impl Ticket {
    /// Parses the text that [`fmt::Display`] writes.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut fields = std::str::from_utf8(text).ok()?.split(':');
        let sender = fields.next()?.parse().ok()?;
        let id =
            MoveId { epoch: ShardEpoch(fields.next()?.parse().ok()?), number: fields.next()?.parse().ok()? };
        let (receiver, receiver_epoch) =
            (fields.next()?.parse().ok()?, ShardEpoch(fields.next()?.parse().ok()?));
        let is_from_owner = fields.next()?.parse().ok()?;
        fields.next().is_none().then_some(Self { sender, id, receiver, receiver_epoch, is_from_owner })
    }

    pub(super) const fn sender_role(&self) -> PrimaryRole {
        PrimaryRole { shard: self.sender, epoch: self.id.epoch }
    }

    pub(super) const fn receiver_role(&self) -> PrimaryRole {
        PrimaryRole { shard: self.receiver, epoch: self.receiver_epoch }
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sender, id, receiver, receiver_epoch, is_from_owner } = self;
        write!(f, "{sender}:{}:{}:{receiver}:{}:{is_from_owner}", id.epoch.0, id.number, receiver_epoch.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_is_parsed_only_from_its_exact_text() {
        let id = MoveId { epoch: ShardEpoch(3), number: 17 };
        let ticket = Ticket {
            sender: ShardId([1; 20]),
            id,
            receiver: ShardId([2; 20]),
            receiver_epoch: ShardEpoch(5),
            is_from_owner: true,
        };
        let text = ticket.to_string();
        assert_eq!(Ticket::parse(text.as_bytes()), Some(ticket));
        for wrong in [&text[1..], &text[..text.len() - 2], &format!("{text}:1"), ""] {
            assert_eq!(Ticket::parse(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
