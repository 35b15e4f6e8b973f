//! Assembles the snapshot that the leader sends in chunks. It does no I/O.

use super::types::Snapshot;
use super::wire::{SnapshotChunk, SnapshotTransfer};
use std::sync::Arc;

/// The maximum size of a snapshot. A cluster state at all its limits is far smaller.
const SNAPSHOT_BYTES_MAX: u64 = 256 << 20;

/// Why a chunk of a snapshot was refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ChunkError {
    #[error("the snapshot is larger than any cluster state can be")]
    TooLarge,
    #[error("the chunks before byte {0} of the snapshot have not arrived: send it again from the start")]
    Gap(u64),
}

/// The part of a snapshot that has arrived. The first chunk of another transfer replaces it.
#[derive(Default)]
pub(crate) struct IncomingSnapshot {
    transfer: Option<SnapshotTransfer>,
    data: Vec<u8>,
}

impl IncomingSnapshot {
    /// Adds a chunk, which may have been sent before. Returns the snapshot if the chunk completes it.
    pub(crate) fn add(&mut self, chunk: SnapshotChunk) -> Result<Option<Snapshot>, ChunkError> {
        if chunk.offset.saturating_add(chunk.data.len() as u64) > SNAPSHOT_BYTES_MAX {
            return Err(ChunkError::TooLarge);
        }
        let is_same_transfer = self.transfer.as_ref() == Some(&chunk.transfer);
        let received = if is_same_transfer { self.data.len() } else { 0 };
        if chunk.offset > received as u64 {
            return Err(ChunkError::Gap(chunk.offset));
        }
        self.data.truncate(chunk.offset as usize);
        self.data.extend(chunk.data);
        if !chunk.is_last {
            self.transfer = Some(chunk.transfer);
            return Ok(None);
        }
        let data = std::mem::take(self).data;
        Ok(Some(Snapshot { meta: chunk.transfer.into_meta(), snapshot: Arc::new(data) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{SnapshotMeta, Vote};

    /// Adds a chunk of the transfer `id`. It is the last one if `data` ends with a full stop.
    fn add(
        to: &mut IncomingSnapshot,
        id: &str,
        offset: u64,
        data: &str,
    ) -> Result<Option<String>, ChunkError> {
        let transfer = SnapshotTransfer::new(SnapshotMeta::default(), id.to_owned());
        let is_last = data.ends_with('.');
        let chunk =
            SnapshotChunk { vote: Vote::new_committed(1, 1), transfer, offset, data: data.into(), is_last };
        Ok(to.add(chunk)?.map(|whole| String::from_utf8_lossy(&whole.snapshot).into_owned()))
    }

    #[test]
    fn a_repeated_chunk_is_stored_once() {
        let mut incoming = IncomingSnapshot::default();
        for (offset, data) in [(0, "ab"), (2, "cd"), (2, "cd")] {
            assert_eq!(add(&mut incoming, "one", offset, data), Ok(None));
        }
        assert_eq!(add(&mut incoming, "one", 4, "."), Ok(Some("abcd.".to_owned())));
        assert_eq!(add(&mut incoming, "one", 4, "."), Err(ChunkError::Gap(4)));
    }

    #[test]
    fn chunks_of_two_transfers_are_never_mixed() {
        let mut incoming = IncomingSnapshot::default();
        assert_eq!(add(&mut incoming, "old", 0, "abcd"), Ok(None));
        assert_eq!(add(&mut incoming, "new", 2, "z."), Err(ChunkError::Gap(2)));
        assert_eq!(add(&mut incoming, "new", 0, "xy"), Ok(None));
        assert_eq!(add(&mut incoming, "old", 2, "cd"), Err(ChunkError::Gap(2)));
        assert_eq!(add(&mut incoming, "new", 2, "z."), Ok(Some("xyz.".to_owned())));
    }

    #[test]
    fn a_gap_and_an_oversized_snapshot_are_refused() {
        let mut incoming = IncomingSnapshot::default();
        assert_eq!(add(&mut incoming, "one", 0, "ab"), Ok(None));
        assert_eq!(add(&mut incoming, "one", 3, "d."), Err(ChunkError::Gap(3)));
        assert_eq!(add(&mut incoming, "one", u64::MAX, "."), Err(ChunkError::TooLarge));
    }
}
