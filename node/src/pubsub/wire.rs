//! The wire format of the pub/sub connections between nodes. This module does no I/O.
//!
//! A record is a tag (u8), the length of its body (u32) and the body. Numbers are little-endian. The
//! publishing node opens the connection.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use capstan_proto::ids::{BatchNumber, NodeId, Position, ShardEpoch};
use std::io;

/// The size of a record's tag and length, in bytes.
const HEAD: usize = 5;
/// A pattern of more than this many bytes is announced to other nodes as `*`, so they forward every message.
const PATTERN_MAX: usize = 1024;
/// The maximum body length of every record except a message, in bytes.
const SHORT_MAX: usize = PATTERN_MAX + 8;
/// The minimum and maximum buffer space reserved for one read, in bytes.
const READ_BYTES_RANGE: (usize, usize) = (512, 64 * 1024);

const HELLO: u8 = 1;
const MESSAGE: u8 = 2;
const PING: u8 = 3;
const PONG: u8 = 4;
const ADD_CHANNEL: u8 = 5;
const ADD_PATTERN: u8 = 6;
const REMOVE_CHANNEL: u8 = 7;
const REMOVE_PATTERN: u8 = 8;
const ACK: u8 = 9;
const AFTER: u8 = 10;

/// Asks the publishing node for [`Record::After`], if it is the receiving node's first record. There it
/// removes nothing, so a release that does not know the request ignores it.
pub(super) const REQUEST_POSITIONS: Record<'static> =
    Record::Remove(Interest::Channel(u64::from_le_bytes(*b"position")));

/// Which channels a link carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// The channels of PUBLISH, between all nodes.
    Cluster,
    /// The channels of SPUBLISH, between the nodes of a shard.
    Shard,
}

/// A channel or pattern that a node has subscribers for. Two names may map to the same interest, which only
/// causes unnecessary messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Interest<'a> {
    /// A channel, by [`hash`].
    Channel(u64),
    /// A glob pattern.
    Pattern(&'a [u8]),
}

impl<'a> Interest<'a> {
    pub(super) fn in_pattern(pattern: &'a [u8]) -> Self {
        Self::Pattern(if pattern.len() > PATTERN_MAX { b"*" } else { pattern })
    }
}

/// Returns the hash that identifies a channel in an [`Interest`].
pub(super) fn hash(channel: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(channel)
}

/// One record on a pub/sub connection between two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Record<'a> {
    /// The first record that the publishing node sends.
    Hello { from: NodeId, to: NodeId, scope: Scope },
    /// A published message.
    Message { channel: &'a [u8], message: &'a [u8] },
    /// Sent by the publishing node to check that its list of the receiver's subscriptions is current. After
    /// the `Pong`, it may use that list until `LEASE` has passed since this ping.
    Ping,
    /// Answers a `Ping`, which renews the publisher's list of subscriptions. All earlier changes to the list
    /// precede it on the connection.
    Pong,
    /// The receiving node now has subscribers for this channel or pattern. The publisher acknowledges the
    /// sequence number.
    Add(u64, Interest<'a>),
    /// The receiving node has lost the last subscriber of this channel or pattern.
    Remove(Interest<'a>),
    /// The publishing node has received all `Add` records up to this sequence number.
    Ack(u64),
    /// The following messages were published after the writes up to this position of the shard's log. Sent
    /// only after [`REQUEST_POSITIONS`].
    After(Position),
}

/// Returns the error for an invalid or unexpected record.
pub(super) fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the peer sent a malformed pub/sub record")
}

/// Encodes a message as a record that several links can share. Returns `None` if it is too long for a record.
pub(super) fn message(channel: &[u8], message: &[u8]) -> Option<Bytes> {
    let length = 4 + channel.len() + message.len();
    u32::try_from(length).ok()?;
    let mut bytes = Vec::with_capacity(HEAD + length);
    Record::Message { channel, message }.put(&mut bytes);
    Some(bytes.into())
}

impl<'a> Record<'a> {
    /// Appends the encoded record to `out`.
    pub(super) fn put(self, out: &mut Vec<u8>) {
        let mut put = |tag, parts: &[&[u8]]| {
            out.put_u8(tag);
            out.put_u32_le(parts.iter().map(|part| part.len()).sum::<usize>() as u32);
            parts.iter().for_each(|part| out.extend_from_slice(part));
        };
        match self {
            Self::Hello { from, to, scope } => put(HELLO, &[&from.0, &to.0, &[scope as u8]]),
            Self::Message { channel, message } => {
                put(MESSAGE, &[&(channel.len() as u32).to_le_bytes(), channel, message]);
            }
            Self::Ping => put(PING, &[]),
            Self::Pong => put(PONG, &[]),
            Self::Add(number, Interest::Channel(hash)) => {
                put(ADD_CHANNEL, &[&number.to_le_bytes(), &hash.to_le_bytes()]);
            }
            Self::Add(number, Interest::Pattern(pattern)) => {
                put(ADD_PATTERN, &[&number.to_le_bytes(), pattern])
            }
            Self::Remove(Interest::Channel(hash)) => put(REMOVE_CHANNEL, &[&hash.to_le_bytes()]),
            Self::Remove(Interest::Pattern(pattern)) => put(REMOVE_PATTERN, &[pattern]),
            Self::Ack(number) => put(ACK, &[&number.to_le_bytes()]),
            Self::After(Position { epoch, batch }) => {
                put(AFTER, &[&epoch.0.to_le_bytes(), &batch.0.to_le_bytes()])
            }
        }
    }

    fn read(tag: u8, body: &'a [u8]) -> Option<Self> {
        let number = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_le_bytes);
        Some(match tag {
            HELLO => {
                let (from, rest) = body.split_first_chunk()?;
                let (to, scope) = rest.split_first_chunk()?;
                let scope = [Scope::Cluster, Scope::Shard].into_iter().find(|it| scope == [*it as u8])?;
                Self::Hello { from: NodeId(*from), to: NodeId(*to), scope }
            }
            MESSAGE => {
                let (length, rest) = body.split_first_chunk()?;
                let (channel, message) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
                Self::Message { channel, message }
            }
            PING if body.is_empty() => Self::Ping,
            PONG if body.is_empty() => Self::Pong,
            ADD_CHANNEL => Self::Add(number(body.get(..8)?)?, Interest::Channel(number(body.get(8..)?)?)),
            ADD_PATTERN => Self::Add(number(body.get(..8)?)?, Interest::Pattern(body.get(8..)?)),
            REMOVE_CHANNEL => Self::Remove(Interest::Channel(number(body)?)),
            REMOVE_PATTERN => Self::Remove(Interest::Pattern(body)),
            ACK => Self::Ack(number(body)?),
            AFTER => {
                let (epoch, batch) = body.split_at_checked(8)?;
                Self::After(Position {
                    epoch: ShardEpoch(number(epoch)?),
                    batch: BatchNumber(number(batch)?),
                })
            }
            _ => return None,
        })
    }
}

/// The read buffer of a link. It grows with the bytes received, never with the length that a record
/// announces.
#[derive(Debug, Default)]
pub(super) struct Records {
    bytes: BytesMut,
    /// The number of leading bytes that have already been returned as records.
    taken: usize,
}

impl Records {
    pub(super) const fn beginning_with(bytes: BytesMut) -> Self {
        Self { bytes, taken: 0 }
    }

    /// Returns the buffer to read into. The reserved space follows the traffic, so that a thousand quiet
    /// links use little memory.
    pub(super) fn read_buffer(&mut self) -> &mut BytesMut {
        let (wanted, taken) = (
            (2 * self.bytes.len()).clamp(READ_BYTES_RANGE.0, READ_BYTES_RANGE.1),
            std::mem::take(&mut self.taken),
        );
        self.bytes.advance(taken);
        if taken > 2 * READ_BYTES_RANGE.1 {
            // The buffer grew for a long message. Copy the rest to a small one, to free that memory.
            self.bytes = BytesMut::from(&self.bytes[..]);
        }
        self.bytes.reserve(wanted);
        &mut self.bytes
    }

    /// Returns the next record, or `None` if it is incomplete.
    pub(super) fn pop(&mut self) -> io::Result<Option<Record<'_>>> {
        let Some(([tag, length @ ..], rest)) = self.bytes[self.taken..].split_first_chunk::<HEAD>() else {
            return Ok(None);
        };
        let length = u32::from_le_bytes(*length) as usize;
        if *tag != MESSAGE && length > SHORT_MAX {
            return Err(malformed());
        }
        let Some(body) = rest.get(..length) else { return Ok(None) };
        self.taken += HEAD + length;
        Record::read(*tag, body).map(Some).ok_or_else(malformed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{any, proptest};

    #[test]
    fn records_are_read_back_however_their_bytes_arrive() {
        let all = [
            Record::Hello { from: NodeId([1; 20]), to: NodeId([2; 20]), scope: Scope::Shard },
            Record::Message { channel: b"news", message: &[7; 3000] },
            Record::Message { channel: b"", message: b"" },
            Record::Ping,
            Record::Pong,
            Record::Add(3, Interest::Channel(hash(b"news"))),
            Record::Add(4, Interest::in_pattern(&[b'?'; PATTERN_MAX])),
            Record::Remove(Interest::Channel(9)),
            Record::Remove(Interest::in_pattern(&[b'?'; PATTERN_MAX + 1])),
            Record::Ack(4),
            Record::After(Position { epoch: ShardEpoch(2), batch: BatchNumber(7) }),
        ];
        let mut bytes = Vec::new();
        all.iter().for_each(|record| record.put(&mut bytes));
        for step in [1, 7, bytes.len()] {
            let (mut records, mut wanted) = (Records::default(), all.iter());
            for piece in bytes.chunks(step) {
                records.read_buffer().extend_from_slice(piece);
                while let Some(record) = records.pop().expect("a record") {
                    assert_eq!(Some(&record), wanted.next());
                }
            }
            assert_eq!(wanted.next(), None);
        }
    }

    proptest! {
        #[test]
        fn arbitrary_body_is_refused_or_round_trips(tag in 0..12u8, body in proptest::collection::vec(0..3u8, 0..48), long in any::<bool>()) {
            let length = if long { u32::MAX } else { body.len() as u32 };
            let bytes = [&[tag][..], &length.to_le_bytes(), &body].concat();
            let mut records = Records::beginning_with(bytes[..].into());
            match records.pop() {
                Ok(Some(record)) => {
                    let mut again = Vec::new();
                    record.put(&mut again);
                    assert_eq!(again, bytes);
                }
                Ok(None) => assert!(long && tag == MESSAGE),
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::InvalidData),
            }
        }
    }
}
