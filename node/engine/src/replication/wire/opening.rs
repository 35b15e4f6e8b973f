//! The list of the peer port's links. The dialer's first message says which link a connection carries.

use super::migration::{MigrationMessage, MigrationRequest};
use super::{Hello, Inbox, MAGIC, Message, PREFIX, Received, VERSION, WireError};
use bytes::Buf;

/// The first message on a connection to the peer port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Opening {
    /// A replica follows this node's log, in the messages of `wire/mod.rs`.
    Replica(Hello),
    /// The target of a migration fetches slots, in the messages of `wire/migration.rs`.
    Migration(MigrationRequest),
    /// Any other link. The message has no body, and the link has a framing of its own after it.
    Other(LinkKind),
}

/// A link with a framing of its own. Its number is the kind of its first message, and `docs/reference/formats.md` has
/// the feature level from which a node accepts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u16)]
pub(crate) enum LinkKind {
    /// A subcommand makes or restores a backup, verifies data, or adopts the node (`backup/wire.rs`).
    Admin = 48,
    /// A node forwards published messages (`node/src/pubsub/`).
    PubSub = 64,
    /// A primary asks its witness for promises (`node/src/control/witness/wire.rs`).
    Witness = 80,
    /// A node asks for its part of a search (`node/src/distributed_search/link.rs`).
    Search = 96,
    /// A node asks about the keys that its MIGRATE has sent (`key_moves/link.rs`).
    KeyMoves = 112,
    /// A gateway forwards the commands of its clients (`node/src/gateway/wire.rs`).
    Gateway = 128,
}

impl LinkKind {
    /// The links that a node accepts. A new variant must be added here.
    const ALL: [Self; 6] =
        [Self::Admin, Self::PubSub, Self::Witness, Self::Search, Self::KeyMoves, Self::Gateway];

    /// Returns the first message of this link.
    pub(crate) const fn opening(self) -> [u8; PREFIX] {
        let [low, high] = (self as u16).to_le_bytes();
        [VERSION, MAGIC, low, high, 0, 0, 0, 0]
    }
}

impl Opening {
    /// Removes the first message from `inbox`. Returns `None` until it has arrived completely.
    pub(crate) fn pop(inbox: &mut Inbox) -> Result<Option<Self>, WireError> {
        let received = inbox.buffer_mut();
        if let Some(kind) = LinkKind::ALL.into_iter().find(|kind| received.starts_with(&kind.opening())) {
            received.advance(PREFIX);
            return Ok(Some(Self::Other(kind)));
        }
        match inbox.pop()? {
            None => Ok(None),
            Some(Received::Message(Message::Hello(hello))) => Ok(Some(Self::Replica(hello))),
            Some(Received::Message(Message::Migration(MigrationMessage::Request(request)))) => {
                Ok(Some(Self::Migration(request)))
            }
            Some(Received::Message(_) | Received::Frame(_)) => Err(WireError::Foreign),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Side;
    use super::*;

    #[test]
    fn each_link_keeps_its_released_opening_and_the_bytes_after_it() {
        for (kind, number) in LinkKind::ALL.into_iter().zip([48, 64, 80, 96, 112]) {
            let mut inbox = Inbox::new(Side::Primary);
            inbox.buffer_mut().extend_from_slice(&[2, 0xC9, number, 0, 0, 0, 0]);
            assert_eq!(Opening::pop(&mut inbox), Ok(None));
            inbox.buffer_mut().extend_from_slice(b"\0rest");
            assert_eq!(Opening::pop(&mut inbox), Ok(Some(Opening::Other(kind))));
            assert_eq!(&inbox.buffer_mut()[..], b"rest");
        }
    }

    #[test]
    fn later_message_does_not_open_a_link() {
        let mut inbox = Inbox::new(Side::Primary);
        inbox.buffer_mut().extend_from_slice(&Message::RequestFullSync.to_bytes().unwrap());
        assert_eq!(Opening::pop(&mut inbox), Err(WireError::Foreign));
    }
}
