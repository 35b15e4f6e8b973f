//! Reads batches from the WAL that is being written, for a reader of the log that needs more than the backlog has. All
//! of this blocks on disk I/O.
//!
//! Nothing stops a segment from being deleted or reused while it is read. The reader checks each frame's
//! checksums and position, so that can only make it fail.

use super::reading::Reader;
use super::{Persistence, catch_up_segments};
use crate::log::Frame;
use crate::log::wal::dir::{Listing, WalDir};
use crate::log::wal::error::DiskError;
use crate::log::wal::format::FileName;

/// Why a reader of the log cannot catch up from the WAL.
#[derive(Debug, thiserror::Error)]
pub enum WalReadError {
    #[error("{0}")]
    Unavailable(&'static str),
    #[error(
        "the WAL no longer has batch {0}: old WAL is kept only within repl-wal-size, repl-wal-ttl and the size of the data, and on a sound disk with room"
    )]
    Missing(u64),
    #[error(
        "the rest of the WAL has {0} bytes, more than the data or repl-wal-size, so a new copy is less work"
    )]
    TooLong(u64),
    #[error("cannot read {0}")]
    Unreadable(String),
}

impl From<DiskError> for WalReadError {
    fn from(error: DiskError) -> Self {
        Self::Unreadable(match error {
            // The remedy is for a node that cannot start.
            DiskError::Damaged { damage, .. } => damage.to_string(),
            DiskError::Io { .. } | DiskError::Refused(_) => error.to_string(),
        })
    }
}

/// Reads the batches that had been written when it was opened.
pub(crate) struct WalReader {
    dir: WalDir,
    listing: Listing,
    stream: u64,
    next_batch: u64,
    last_batch: u64,
    segment: Option<Reader>,
}

impl WalReader {
    /// Prepares to read the batches after `batch`. Fails if they are gone, or if a new copy is less work.
    pub(crate) fn open(disk: &Persistence, batch: u64) -> Result<Self, WalReadError> {
        let (wal, bytes_max) = (disk.engine.log.wal(), catch_up_segments::bytes_max(disk));
        let dir = match WalDir::of(&disk.engine.env, &disk.engine.config).filter(|_| wal.is_on()) {
            None => Err(
                "this node has no WAL. If this repeats, raise `repl-backlog-size` or `client-output-buffer-limit replica`",
            ),
            Some(_) if bytes_max == 0 => Err("repl-wal-size is 0"),
            Some(_) if wal.disk_failure().is_some() => Err("this node's disk has failed"),
            Some(dir) => Ok(dir),
        };
        let dir = dir.map_err(WalReadError::Unavailable)?;
        // This comes before the listing, which then has the segments of all these batches.
        let (stream, last_batch, readable_from) = {
            let current = &wal.state.lock().watermarks.current;
            (current.stream, current.written, current.readable_from)
        };
        let (listing, next_batch) = (dir.list()?, batch.saturating_add(1));
        let reader = Self { dir, listing, stream, next_batch, last_batch, segment: None };
        if !reader.is_exhausted() && reader.segment_of_next() < Some(reader.name(readable_from)) {
            return Err(WalReadError::Missing(next_batch));
        }
        let later = reader.listing.range(reader.name(next_batch)..=reader.name(u64::MAX));
        match later.map(|(_, len)| *len).fold(0, u64::saturating_add) {
            bytes if bytes > bytes_max => Err(WalReadError::TooLong(bytes)),
            _ => Ok(reader),
        }
    }

    /// Returns whether all batches that had been written at [`Self::open`] have been read.
    pub(crate) const fn is_exhausted(&self) -> bool {
        self.next_batch > self.last_batch
    }

    /// Returns the next frames, until they have `bytes_wanted` bytes or the reader is exhausted.
    pub(crate) fn read(
        &mut self,
        disk: &Persistence,
        bytes_wanted: usize,
    ) -> Result<Vec<Frame>, WalReadError> {
        let (mut frames, mut bytes) = (Vec::new(), 0);
        while bytes < bytes_wanted && !self.is_exhausted() {
            let frame = self.next_frame(disk).map_err(|error| self.explain_failure(disk, error))?;
            bytes += frame.bytes().len();
            frames.push(frame);
            self.next_batch += 1;
        }
        Ok(frames)
    }

    const fn name(&self, first: u64) -> FileName {
        FileName::Segment { stream: self.stream, first }
    }

    fn segment_of_next(&self) -> Option<FileName> {
        self.listing.range(self.name(0)..=self.name(self.next_batch)).next_back().map(|(name, _)| *name)
    }

    fn next_frame(&mut self, disk: &Persistence) -> Result<Frame, WalReadError> {
        // As in recovery, a segment that begins with the batch overrides what a crash left in the one before.
        let begins_segment = self.listing.contains_key(&self.name(self.next_batch));
        let mut segment = match self.segment.take().filter(|_| !begins_segment) {
            Some(segment) => segment,
            None => {
                let name = self.segment_of_next().ok_or(WalReadError::Missing(self.next_batch))?;
                Reader::open(&self.dir, &self.listing, name)?
            }
        };
        while let Some(frame) = segment.next()?.filter(|frame| frame.number() <= self.next_batch) {
            if frame.number() == self.next_batch && disk.engine.log.holds(frame.position()) {
                self.segment = Some(segment);
                return Ok(frame);
            }
        }
        Err(DiskError::from(segment.damage(format!("batch {} is missing", self.next_batch))).into())
    }

    /// Returns the error to report. A segment that this node has deleted or reused meanwhile is not damaged.
    fn explain_failure(&self, disk: &Persistence, error: WalReadError) -> WalReadError {
        let is_gone = |name| self.dir.list().is_ok_and(|listing| !listing.contains_key(&name));
        let is_obsolete = catch_up_segments::is_checkpointed(disk, self.next_batch);
        if is_obsolete && self.segment_of_next().is_some_and(is_gone) {
            return WalReadError::Missing(self.next_batch);
        }
        self.record_failure(disk, &error);
        error
    }

    /// Keeps readers from trying the unreadable batch again. If recovery would need it, a checkpoint
    /// becomes due.
    fn record_failure(&self, disk: &Persistence, error: &WalReadError) {
        let is_needed = {
            let current = &mut disk.engine.log.wal().state.lock().watermarks.current;
            if current.stream != self.stream {
                return;
            }
            current.readable_from = current.readable_from.max(self.next_batch + 1);
            current.needs_unreadable_batch()
        };
        if is_needed {
            tracing::error!(%error, "cannot read this node's own WAL: a checkpoint will replace it. Check the disk");
        } else {
            tracing::warn!(%error, "an old WAL segment is damaged; recovery does not need it");
        }
    }
}
