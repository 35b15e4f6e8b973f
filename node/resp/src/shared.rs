//! Large values that replies refer to instead of copying them.
//!
//! A buffer of replies has the header and the final line break of such a value. The value itself is listed
//! here with its offset in that buffer, and the two are joined only when they are written to the socket.

use std::collections::VecDeque;

/// Bytes that stay valid and unchanged while they are held.
pub type SharedBytes = Box<dyn AsRef<[u8]> + Send + Sync>;

struct SharedValue {
    /// The offset of the buffer's byte that follows the value.
    at: usize,
    bytes: SharedBytes,
    /// How many of `bytes` have been sent.
    sent: usize,
}

impl SharedValue {
    fn unsent(&self) -> &[u8] {
        &(*self.bytes).as_ref()[self.sent..]
    }
}

/// The shared values of one buffer, in order.
#[derive(Default)]
pub struct SharedValues {
    values: VecDeque<SharedValue>,
    len: usize,
}

impl std::fmt::Debug for SharedValues {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SharedValues({} bytes)", self.len)
    }
}

impl SharedValues {
    /// Returns the number of unsent bytes in the values.
    #[inline]
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    pub(crate) fn push(&mut self, at: usize, bytes: SharedBytes) {
        let value = SharedValue { at, bytes, sent: 0 };
        self.len += value.unsent().len();
        self.values.push_back(value);
    }

    /// Drops the values of the replies that are lost when the buffer is cut to `buffer_len` bytes.
    pub(crate) fn truncate(&mut self, buffer_len: usize) {
        while let Some(last) = self.values.pop_back_if(|last| last.at >= buffer_len) {
            self.len -= last.unsent().len();
        }
    }

    /// Takes over the values of another buffer, which was appended to this one at `offset`.
    pub fn append(&mut self, mut other: Self, offset: usize) {
        other.note_inserted(0, offset);
        if self.is_empty() {
            *self = other;
        } else {
            self.len += other.len;
            self.values.append(&mut other.values);
        }
    }

    /// Records that `count` bytes were inserted between two replies, at `offset` of the buffer.
    pub fn note_inserted(&mut self, offset: usize, count: usize) {
        self.values.iter_mut().filter(|value| value.at >= offset).for_each(|value| value.at += count);
    }

    /// Records that the first `count` bytes of the buffer, which have been sent, were removed.
    pub fn note_removed(&mut self, count: usize) {
        self.values.iter_mut().for_each(|value| value.at -= count);
    }

    /// Returns the unsent bytes in order: pieces of `buffer` from offset `sent` on, and the values between
    /// them. `buffer` must end with a complete reply. No piece is empty.
    pub fn pieces<'a>(&'a self, buffer: &'a [u8], sent: usize) -> impl Iterator<Item = &'a [u8]> {
        let values = self.values.iter().take_while(|value| value.at < buffer.len());
        let mut from = sent;
        values
            .map(|value| (value.at, value.unsent()))
            .chain([(buffer.len(), &[][..])])
            .flat_map(move |(at, value)| [&buffer[std::mem::replace(&mut from, at)..at], value])
            .filter(|piece| !piece.is_empty())
    }

    /// Records that the first `count` bytes of [`Self::pieces`] were sent, and drops the values that are
    /// complete. Takes the buffer's offset `sent`, and returns its new value.
    #[must_use]
    pub fn advance(&mut self, mut sent: usize, mut count: usize) -> usize {
        while let Some(first) = self.values.front_mut().filter(|first| sent + count > first.at) {
            (count, sent) = (count - (first.at - sent), first.at);
            let taken = count.min(first.unsent().len());
            first.sent += taken;
            self.len -= taken;
            count -= taken;
            if first.unsent().is_empty() {
                self.values.pop_front();
            }
        }
        sent + count
    }
}

#[cfg(test)]
mod tests {
    use crate::{Reply, Resp};
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn shared_values_are_sent_as_copies_would_be_however_the_socket_splits_them(
            replies in vec((vec(any::<u8>(), 0..20), any::<bool>(), any::<bool>()), 0..8),
            write_sizes in vec(1_usize..40, 1..5),
        ) {
            let (mut copying, mut sharing) = (Reply::default(), Reply::over(Vec::new(), Resp::Two).sharing());
            for (value, is_shared, is_discarded) in replies {
                let before = sharing.len();
                sharing.bulk_or_share(&value, || is_shared.then(|| value.clone()));
                if is_discarded { sharing.truncate(before) } else { copying.bulk(&value) }
            }
            prop_assert_eq!(sharing.total_len(), copying.len());
            let ((mut buffer, mut shared), mut received) = (sharing.into_parts(), Vec::new());
            for size in write_sizes.into_iter().cycle().take(copying.len()) {
                let written: Vec<u8> = shared.pieces(&buffer, 0).flatten().copied().take(size).collect();
                let sent = shared.advance(0, written.len());
                buffer.drain(..sent);
                shared.note_removed(sent);
                received.extend(written);
                prop_assert_eq!(received.len() + buffer.len() + shared.len(), copying.len());
            }
            prop_assert_eq!(received, copying.bytes());
            prop_assert!(shared.is_empty());
        }
    }

    #[test]
    fn reply_copies_a_value_unless_sharing_is_enabled() {
        let mut reply = Reply::default();
        reply.bulk_or_share(b"ab", || Some(b"ab"));
        assert_eq!(reply.bytes(), b"$2\r\nab\r\n");
    }

    #[test]
    fn into_bytes_includes_the_shared_values() {
        let mut reply = Reply::default().sharing();
        reply.bulk_or_share(b"ab", || Some(b"ab"));
        assert_eq!(reply.bytes(), b"$2\r\n\r\n");
        assert_eq!(reply.into_bytes(), b"$2\r\nab\r\n");
    }
}
