//! Holds the encoded effects of a copy on the standby, until the copy is complete.

use bytes::Bytes;
use capstan_proto::rpc::v1;

/// Fewer bytes than this are moved out of their message, so that they keep no larger buffer alive.
const SHARED_BYTES_MIN: usize = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct CopyBuffer {
    /// Each part consists of whole effects.
    parts: Vec<Bytes>,
    /// The bytes that have arrived since the last commit. They may end within an effect.
    unfinished: Vec<u8>,
    len: usize,
}

impl CopyBuffer {
    /// Adds `update.copy`. The message's buffer is shared if it has a whole step, which is large and mostly `copy`.
    pub(super) fn add(&mut self, update: &v1::LinkUpdate) {
        self.len += update.copy.len();
        let is_whole_step = update.commit.is_some() && self.unfinished.is_empty();
        if is_whole_step && update.copy.len() >= SHARED_BYTES_MIN.max(update.effects.len()) {
            self.parts.push(update.copy.clone());
            return;
        }
        self.unfinished.extend_from_slice(&update.copy);
        if update.commit.is_some() && !self.unfinished.is_empty() {
            self.parts.push(std::mem::take(&mut self.unfinished).into());
        }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Removes and returns all parts. The last message must have had a commit.
    pub(super) fn take(&mut self) -> Vec<Bytes> {
        std::mem::take(self).parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_end_at_commits_and_share_only_large_messages() {
        let large = Bytes::from(vec![7; SHARED_BYTES_MIN]);
        let messages = [
            (large.clone(), true),
            (large.clone(), false),
            (large.clone(), true),
            (Bytes::new(), true),
            (large.slice(..3), true),
        ];
        let mut buffer = CopyBuffer::default();
        for (copy, has_commit) in messages {
            buffer.add(&v1::LinkUpdate {
                copy,
                commit: has_commit.then(Default::default),
                ..Default::default()
            });
        }
        assert_eq!(buffer.len(), 3 * large.len() + 3);
        let parts =
            Vec::from_iter(buffer.take().iter().map(|part| (part.len(), part.as_ptr() == large.as_ptr())));
        assert_eq!(parts, [(large.len(), true), (2 * large.len(), false), (3, false)]);
        assert_eq!(buffer.len(), 0);
    }
}
