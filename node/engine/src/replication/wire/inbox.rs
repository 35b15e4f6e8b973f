//! Splits the bytes received on a peer connection into messages and log frames.

use super::{MAGIC, Message, PREFIX, READ_BYTES, RESERVE_MAX, Side, VERSION, WireError, length_max};
use bytes::{Buf, Bytes, BytesMut};
use capstan_node_store::frame::{FRAME_HEADER_BYTES, Frame, Head};
use capstan_proto::ids::Position;

/// A decoded frame or message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Received {
    /// A log frame that has passed validation.
    Frame(Frame),
    Message(Message),
}

/// A receive buffer that is parsed into messages and frames, which share its memory.
#[derive(Debug)]
pub(crate) struct Inbox {
    side: Side,
    bytes: BytesMut,
    /// Bytes still missing from the first message, or 0 if its header has not arrived.
    missing_bytes: usize,
    /// By how many bytes the recent messages outweigh the frames since. A frame among mostly messages is copied:
    /// it stays in the log for long, and the markers of a full sync would keep all of its pieces in memory.
    message_surplus: usize,
}

impl Inbox {
    #[must_use]
    pub(crate) fn new(side: Side) -> Self {
        Self { side, bytes: BytesMut::new(), missing_bytes: 0, message_surplus: 0 }
    }

    /// Returns the buffer to read into, after ensuring that it has spare capacity.
    pub(crate) fn buffer_mut(&mut self) -> &mut BytesMut {
        let usual = match self.side {
            Side::Primary => 1024,
            Side::Replica | Side::Target => READ_BYTES,
        };
        // Fill the buffer before allocating: a frame kept in the log pins its buffer, so share buffers.
        if self.bytes.capacity() - self.bytes.len() < (usual / 8).max(self.missing_bytes.min(usual)) {
            self.bytes.reserve(self.missing_bytes.clamp(usual, RESERVE_MAX));
        }
        &mut self.bytes
    }

    /// Returns the next message or frame, or `None` until one has arrived completely.
    pub(crate) fn pop(&mut self) -> Result<Option<Received>, WireError> {
        self.missing_bytes = 0;
        let Some(prefix) = self.bytes.first_chunk::<PREFIX>() else { return Ok(None) };
        if prefix[..2] != [VERSION, MAGIC] {
            return self.next_frame();
        }
        let kind = u16::from_le_bytes([prefix[2], prefix[3]]);
        let length = u32::from_le_bytes([prefix[4], prefix[5], prefix[6], prefix[7]]) as usize;
        if !self.side.accepts(kind) {
            return Err(WireError::OutOfPlace(kind));
        }
        if length > length_max(kind) {
            return Err(WireError::TooLong { kind, length });
        }
        if self.is_short_of(PREFIX + length) {
            return Ok(None);
        }
        let mut message = self.bytes.split_to(PREFIX + length).freeze();
        self.message_surplus = (self.message_surplus + message.len()).min(RESERVE_MAX.max(message.len()));
        message.advance(PREFIX);
        Message::read(kind, message).map(|message| Some(Received::Message(message)))
    }

    fn next_frame(&mut self) -> Result<Option<Received>, WireError> {
        if self.side != Side::Replica {
            return Err(WireError::Foreign);
        }
        let Some(head) = self.bytes.first_chunk::<FRAME_HEADER_BYTES>() else {
            // Reject another protocol by its first bytes, without waiting for a full frame header.
            return if is_frame_like(&self.bytes) { Ok(None) } else { Err(WireError::Foreign) };
        };
        let length = Head::parse(head)?.frame_len();
        if self.is_short_of(length) {
            return Ok(None);
        }
        let bytes = self.bytes.split_to(length).freeze();
        self.message_surplus = self.message_surplus.saturating_sub(length);
        let frame =
            Frame::parse(if self.message_surplus > 0 { Bytes::copy_from_slice(&bytes) } else { bytes })?;
        Ok(Some(Received::Frame(frame)))
    }

    fn is_short_of(&mut self, length: usize) -> bool {
        self.missing_bytes = length.saturating_sub(self.bytes.len());
        self.missing_bytes > 0
    }
}

fn is_frame_like(bytes: &[u8]) -> bool {
    let model = Frame::epoch_opened(Position::default());
    bytes.get(..2) == model.bytes().get(..2)
}
