//! Reads a primary's log for one link: from the backlog, and before that from the WAL.
//!
//! FLUSHALL, FLUSHDB and SWAPDB have frames of their own, so a transaction with one of them spans several frames. The
//! reader returns such frames only together, and the link therefore never commits between them.

use super::Standby;
use super::source::SourceError;
use crate::engine::offload::Offload;
use crate::log::holds::Hold;
use crate::log::{BacklogError, Frame, Kind};
use crate::persistence::wal_reader::WalReader;
use capstan_proto::ids::Position;
use std::sync::Arc;
use std::time::Duration;

/// The number of bytes that are read at a time.
const READ_BYTES: usize = 256 * 1024;
/// The most bytes of frames that may wait for the end of a transaction with a flush.
const UNFINISHED_BYTES_MAX: usize = 64 << 20;
/// How long a read waits for a batch that is still open, or still queued for the disk.
const BATCH_WAIT: Duration = Duration::from_millis(50);

pub(super) struct LogReader<'a> {
    core: &'a Standby,
    /// The log has been read up to this position.
    position: Position,
    /// The frames after `position` that may belong to a transaction whose end has not been fetched.
    unfinished: Vec<Frame>,
    /// Keeps the frames that have not been fetched in the backlog, within the limit for a replica.
    hold: Hold,
    wal: Option<WalReader>,
}

impl<'a> LogReader<'a> {
    /// Creates a reader at the end of the log.
    pub(super) fn at_end(core: &'a Standby) -> Self {
        let hold = core.engine.log.hold(None, core.engine.config.output_limits().replica);
        Self { core, position: core.engine.log.last(), unfinished: Vec::new(), hold, wal: None }
    }

    /// Goes back to `position`. Fails if the log has diverged from it, or no longer reaches back to it.
    pub(super) async fn resume(&mut self, position: Position) -> Result<(), SourceError> {
        let log = &self.core.engine.log;
        if position == Position::default() {
            return Err(SourceError::LogGone(BacklogError::Diverged(position).to_string()));
        }
        match log.read_after(position, 0) {
            Ok(_) => {}
            Err(BacklogError::TooOld(_)) => self.wal = Some(self.open_wal(position).await?),
            Err(diverged @ BacklogError::Diverged(_)) => {
                return Err(SourceError::LogGone(diverged.to_string()));
            }
        }
        self.position = position;
        Ok(())
    }

    pub(super) const fn position(&self) -> Position {
        self.position
    }

    /// Returns the next frames, which end with a whole transaction, or none after a short wait.
    pub(super) async fn read(&mut self) -> Result<Vec<Frame>, SourceError> {
        let fetched = self.fetch().await?;
        self.unfinished.extend(fetched);
        let count = match self.has_fetched_whole_log().await {
            true => self.unfinished.len(),
            false => count_committable_frames(self.unfinished.iter().map(Frame::kind)),
        };
        let frames = Vec::from_iter(self.unfinished.drain(..count));
        self.position = frames.last().map_or(self.position, Frame::position);
        Ok(frames)
    }

    /// Returns whether too many frames have been fetched without a point at which no transaction can continue.
    pub(super) fn is_stuck(&self) -> bool {
        self.unfinished.len() > 1
            && self.unfinished.iter().map(|frame| frame.bytes().len()).sum::<usize>() > UNFINISHED_BYTES_MAX
    }

    fn fetched_position(&self) -> Position {
        self.unfinished.last().map_or(self.position, Frame::position)
    }

    /// Returns whether the fetched frames reach the end of the log, and no transaction continues after them.
    fn has_fetched_whole_log(&self) -> impl Future<Output = bool> + use<> {
        let (engine, position) = (Arc::clone(&self.core.engine), self.fetched_position());
        let is_node_wide = self.unfinished.last().is_some_and(|frame| frame.kind() == Kind::NodeWide);
        async move {
            if engine.log.last() != position {
                false
            } else if is_node_wide {
                // Sealing waits for the transaction, which holds all lanes.
                Offload::of(&engine.env).run(move || engine.log.seal()).await == Some(position)
            } else {
                !engine.lanes.open_batch().has_node_wide_change_after(position.batch.0)
            }
        }
    }

    async fn fetch(&mut self) -> Result<Vec<Frame>, SourceError> {
        let (log, position) = (&self.core.engine.log, self.fetched_position());
        // A timeout needs no handling: the read below then returns no frames.
        let _ =
            tokio::time::timeout(BATCH_WAIT, log.until(|log| (log.last() != position).then_some(()))).await;
        let frames = match log.read_after(position, READ_BYTES) {
            Ok(frames) => {
                self.wal = None;
                frames
            }
            Err(BacklogError::TooOld(_)) => self.read_wal().await?,
            Err(diverged @ BacklogError::Diverged(_)) => {
                return Err(SourceError::LogGone(diverged.to_string()));
            }
        };
        self.hold.advance(frames.last().map_or(position, Frame::position).batch.0);
        Ok(frames)
    }

    async fn read_wal(&mut self) -> Result<Vec<Frame>, SourceError> {
        let mut reader = match self.wal.take().filter(|reader| !reader.is_exhausted()) {
            Some(reader) => reader,
            None => self.open_wal(self.fetched_position()).await?,
        };
        if reader.is_exhausted() {
            tokio::time::sleep(BATCH_WAIT).await;
        }
        let disk = Arc::clone(&self.core.disk);
        let reading =
            Offload::of(&self.core.engine.env).run(move || (reader.read(&disk, READ_BYTES), reader));
        let (frames, reader) = reading.await.ok_or(SourceError::NotPrimary)?;
        self.wal = Some(reader);
        frames.map_err(|why| SourceError::LogGone(why.to_string()))
    }

    fn open_wal(&self, after: Position) -> impl Future<Output = Result<WalReader, SourceError>> + use<> {
        let (disk, offload) = (Arc::clone(&self.core.disk), Offload::of(&self.core.engine.env));
        async move {
            let opened = offload.run(move || WalReader::open(&disk, after.batch.0)).await;
            opened.ok_or(SourceError::NotPrimary)?.map_err(|why| SourceError::LogGone(why.to_string()))
        }
    }
}

/// Returns how many of the frames with these `kinds` consist of whole transactions, whichever frame follows them.
fn count_committable_frames(kinds: impl Iterator<Item = Kind>) -> usize {
    let (mut count, mut may_end) = (0, false);
    for (index, kind) in kinds.enumerate() {
        if may_end && kind != Kind::NodeWide {
            count = index;
        }
        may_end = kind != Kind::NodeWide;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_next_to_a_node_wide_change_stay_together() {
        use Kind::{Effects, NodeWide};
        let count = |kinds: &[Kind]| count_committable_frames(kinds.iter().copied());
        assert_eq!([count(&[]), count(&[Effects]), count(&[Effects, Effects])], [0, 0, 1]);
        assert_eq!(count(&[Effects, Effects, NodeWide, Effects]), 1);
        assert_eq!(count(&[Effects, NodeWide, Effects, NodeWide, NodeWide, Effects]), 0);
        assert_eq!(count(&[NodeWide, Effects, Effects, NodeWide]), 2);
    }
}
