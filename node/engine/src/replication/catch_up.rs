//! Sends a replica the batches that it lacks, from the backlog or the WAL.

use super::session::{Session, SessionError};
use crate::export::LogReader;
use capstan_proto::ids::Position;
use std::time::Duration;

const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(2);

impl Session<'_> {
    /// Sends all frames after `position`, and returns the position of the last one.
    pub(super) async fn catch_up(&self, position: Position) -> Result<Position, SessionError> {
        let (engine, mut log) = (&self.core.engine, LogReader::without_hold(&self.core.disk, position));
        let mut next_message = engine.now();
        while !self.follower.has_ended() {
            let frames = log.read().await?;
            if log.is_reading_wal() && engine.now() >= next_message {
                tracing::info!(replica = %self.name(), position = %log.position(), end = %engine.log.last(), "a replica catches up from the WAL");
                next_message = engine.now().after(PROGRESS_LOG_INTERVAL);
            }
            if !frames.is_empty() {
                self.out.send_frames(&frames).await?;
            } else if !log.is_reading_wal() {
                return Ok(log.position());
            }
        }
        Err(SessionError::Ended)
    }
}
