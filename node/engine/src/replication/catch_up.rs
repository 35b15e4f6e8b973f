//! Sends a replica the batches that it lacks: from the backlog, and before that from the WAL.

use super::Replication;
use super::session::{CATCH_UP_BYTES, Session, SessionError};
use crate::engine::offload::Offload;
use crate::log::BacklogError;
use crate::persistence::wal_reader::{WalReadError, WalReader};
use capstan_proto::ids::Position;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How long to wait for a batch that has left the backlog, and is still queued for the disk.
const UNWRITTEN_BATCH_WAIT: Duration = Duration::from_millis(50);
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(2);

async fn open_wal(core: &Replication, after: Position) -> Result<WalReader, WalReadError> {
    let disk = Arc::clone(&core.disk);
    let opened = Offload::of(&core.engine.env).run(move || WalReader::open(&disk, after.batch.0)).await;
    opened.unwrap_or(Err(WalReadError::Unavailable("this node is stopping")))
}

/// Checks that this node can send its log after `position`, and that this is less work than a full sync.
/// Returns the reason if not.
pub(super) async fn check_available(core: &Replication, position: Position) -> Result<(), String> {
    match core.engine.log.read_after(position, 0) {
        Ok(_) => Ok(()),
        Err(BacklogError::TooOld(_)) => {
            open_wal(core, position).await.map(drop).map_err(|why| why.to_string())
        }
        Err(diverged @ BacklogError::Diverged(_)) => Err(diverged.to_string()),
    }
}

impl Session<'_> {
    /// Sends all frames after `position`, and returns the position of the last one.
    pub(super) async fn catch_up(&self, mut position: Position) -> Result<Position, SessionError> {
        while !self.follower.has_ended() {
            position = match self.core.engine.log.read_after(position, CATCH_UP_BYTES) {
                Ok(frames) => {
                    let Some(last) = frames.last() else { return Ok(position) };
                    self.out.send_frames(&frames).await?;
                    last.position()
                }
                Err(BacklogError::TooOld(_)) => self.send_from_wal(position).await?,
                Err(diverged @ BacklogError::Diverged(_)) => return Err(diverged.into()),
            };
        }
        Err(SessionError::Ended)
    }

    /// Sends frames after `position` from the WAL, at most until the backlog has the rest. Returns the position
    /// of the last one.
    async fn send_from_wal(&self, mut position: Position) -> Result<Position, SessionError> {
        let (engine, mut reader) = (&self.core.engine, open_wal(self.core, position).await?);
        if reader.is_exhausted() {
            tokio::time::sleep(UNWRITTEN_BATCH_WAIT).await;
        }
        let mut next_message = engine.now();
        while !reader.is_exhausted()
            && !self.follower.has_ended()
            && engine.log.read_after(position, 0).is_err()
        {
            if engine.now() >= next_message {
                tracing::info!(replica = %self.name(), %position, end = %engine.log.last(), "a replica catches up from the WAL");
                next_message = engine.now().after(PROGRESS_LOG_INTERVAL);
            }
            let disk = Arc::clone(&self.core.disk);
            let reading = Offload::of(&engine.env)
                .run(move || reader.read(&disk, CATCH_UP_BYTES).map(|frames| (frames, reader)));
            let frames;
            (frames, reader) = reading.await.ok_or(SessionError::Ended)??;
            self.out.send_frames(&frames).await?;
            let bytes = frames.iter().map(|frame| frame.bytes().len() as u64).sum();
            self.core.disk.wal_bytes_sent.fetch_add(bytes, Relaxed);
            position = frames.last().map_or(position, |last| last.position());
        }
        Ok(position)
    }
}
