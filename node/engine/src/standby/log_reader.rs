//! Reads a primary's log for one link: from the backlog, and before that from the WAL.

use super::Standby;
use super::source::SourceError;
use crate::engine::offload::Offload;
use crate::log::holds::Hold;
use crate::log::{BacklogError, Frame};
use crate::persistence::wal_reader::WalReader;
use capstan_proto::ids::Position;
use std::sync::Arc;
use std::time::Duration;

/// The number of bytes that are read at a time.
const READ_BYTES: usize = 256 * 1024;
/// How long a read waits for a batch that is still open, or still queued for the disk.
const BATCH_WAIT: Duration = Duration::from_millis(50);

pub(super) struct LogReader<'a> {
    core: &'a Standby,
    /// The log has been read up to this position.
    position: Position,
    /// Keeps the frames after `position` in the backlog, within the limit for a replica.
    hold: Hold,
    wal: Option<WalReader>,
}

impl<'a> LogReader<'a> {
    /// Creates a reader at the end of the log.
    pub(super) fn at_end(core: &'a Standby) -> Self {
        let hold = core.engine.log.hold(None, core.engine.config.output_limits().replica);
        Self { core, position: core.engine.log.last(), hold, wal: None }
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

    /// Returns the next frames, or none after a short wait.
    pub(super) async fn read(&mut self) -> Result<Vec<Frame>, SourceError> {
        let (log, position) = (&self.core.engine.log, self.position);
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
        self.position = frames.last().map_or(position, Frame::position);
        self.hold.advance(self.position.batch.0);
        Ok(frames)
    }

    async fn read_wal(&mut self) -> Result<Vec<Frame>, SourceError> {
        let mut reader = match self.wal.take().filter(|reader| !reader.is_exhausted()) {
            Some(reader) => reader,
            None => self.open_wal(self.position).await?,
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
