//! Reads a shard's log in order, for a job that follows it.
//!
//! Frames come from the backlog, which keeps them for the reader up to the `replica` class of
//! `client-output-buffer-limit` (`log/holds/`). A reader that falls further behind continues from the WAL, until the
//! backlog has its next frame again.
//!
//! A reader never joins two histories (rule `same-history`). It fails if the log no longer contains its position, or
//! if the node's shard or its epoch as the primary has changed. A position from another process is not checked against
//! that process' history: the job does so when it admits its peer.

use crate::config::Mode;
use crate::engine::Engine;
use crate::engine::lane_lock::with_lane;
use crate::engine::offload::Offload;
use crate::log::holds::Hold;
use crate::log::{BacklogError, Frame};
use crate::persistence::Persistence;
use crate::persistence::wal_reader::{WalReadError, WalReader};
use capstan_proto::ids::{Position, ShardEpoch, ShardId};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The bytes of frames that one read returns, unless a single frame is larger.
const READ_BYTES: usize = 256 * 1024;
/// Like `READ_BYTES`, for a replica, whose frames are sent without being decoded.
const REPLICA_READ_BYTES: usize = 1 << 20;
/// How long a read waits for a batch that has left the backlog, and is still queued for the disk.
const UNWRITTEN_BATCH_WAIT: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Why a reader cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum LogReadError {
    #[error("the backlog no longer reaches back to {position}, and {why}")]
    FellBehind { position: Position, why: WalReadError },
    #[error("{0} is not a prefix of this log")]
    Diverged(Position),
    #[error("this node has changed its role")]
    RoleChanged,
    #[error("this node is stopping")]
    Stopping,
}

/// The node's shard, and the epoch in which the node is the primary, or 0. Positions compare only within a shard.
type Role = (Option<ShardId>, ShardEpoch);

fn role(engine: &Engine) -> Role {
    // The shard of a standalone node is made up, and its id changes at the first CLUSTER command.
    let shard = engine.view().shard().map(|shard| shard.id).filter(|_| engine.mode == Mode::Cluster);
    (shard, engine.log.primary_epoch())
}

/// Makes the node record its effects, even if it has neither a replica nor a WAL.
struct Recording(Arc<Engine>);

impl Drop for Recording {
    fn drop(&mut self) {
        let engine = Arc::clone(&self.0);
        // This locks all lanes. Without a runtime, the node has stopped.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || engine.log.adjust_readers(engine.mode, -1));
        }
    }
}

/// Waits until the node records its effects. A primary without replicas or a WAL begins to do so when the cluster state
/// shows a migration or a standby.
pub(crate) async fn until_logged(engine: &Engine) {
    while !with_lane(&engine.lanes, 0, |lane| lane.gathered().is_enabled()).await {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(crate) struct LogReader {
    disk: Arc<Persistence>,
    role: Role,
    /// The log has been read up to this position.
    position: Position,
    read_bytes: usize,
    /// Keeps the frames after `position` in the backlog.
    hold: Option<Hold>,
    /// Set while the frames come from the WAL.
    wal: Option<WalReader>,
    recording: Option<Recording>,
}

impl LogReader {
    /// Makes the node keep a log for as long as the reader lives, and starts at its end. This locks all lanes briefly.
    pub(crate) async fn start(disk: &Arc<Persistence>) -> Result<Self, LogReadError> {
        let engine = Arc::clone(&disk.engine);
        let recording = Offload::of(&disk.engine.env).run(move || {
            engine.log.adjust_readers(engine.mode, 1);
            Recording(engine)
        });
        let recording = recording.await.ok_or(LogReadError::Stopping)?;
        let mut reader = Self::at_end(disk);
        reader.recording = Some(recording);
        Ok(reader)
    }

    /// Like [`Self::start`], for a job that the cluster state shows. The node keeps a log for such a job by itself.
    pub(crate) async fn once_logged(disk: &Arc<Persistence>) -> Self {
        until_logged(&disk.engine).await;
        Self::at_end(disk)
    }

    fn at_end(disk: &Arc<Persistence>) -> Self {
        let engine = &disk.engine;
        let hold = Some(engine.log.hold(None, engine.config.output_limits().replica));
        let reader = Self { hold, read_bytes: READ_BYTES, ..Self::without_hold(disk, engine.log.last()) };
        reader.move_hold();
        reader
    }

    /// Starts after `position`, and keeps no frame in the backlog. A replica's session does that instead, because it
    /// keeps each frame until the replica has acknowledged it.
    pub(crate) fn without_hold(disk: &Arc<Persistence>, position: Position) -> Self {
        let (disk, role) = (Arc::clone(disk), role(&disk.engine));
        Self { disk, role, position, read_bytes: REPLICA_READ_BYTES, hold: None, wal: None, recording: None }
    }

    pub(crate) const fn position(&self) -> Position {
        self.position
    }

    pub(crate) const fn is_reading_wal(&self) -> bool {
        self.wal.is_some()
    }

    /// Continues after `position`, up to which the job has got the data in another way.
    pub(crate) fn skip_to(&mut self, position: Position) {
        (self.position, self.wal) = (position, None);
        self.move_hold();
    }

    /// Goes back to `position`. Fails and stays where it is if [`Self::check_readable`] fails.
    pub(crate) async fn resume(&mut self, position: Position) -> Result<(), LogReadError> {
        // An empty log is a prefix of every log, but says nothing about the data that the job's receiver has.
        if position == Position::default() {
            return Err(LogReadError::Diverged(position));
        }
        Self::check_readable(&self.disk, position).await?;
        self.skip_to(position);
        Ok(())
    }

    /// Fails if the node's role has changed since the reader started.
    pub(crate) fn check_role(&self) -> Result<(), LogReadError> {
        (role(&self.disk.engine) == self.role).then_some(()).ok_or(LogReadError::RoleChanged)
    }

    /// Fails unless the log can be read after `position`, and that is less work than a new copy.
    pub(crate) async fn check_readable(
        disk: &Arc<Persistence>,
        position: Position,
    ) -> Result<(), LogReadError> {
        let mut reader = Self::without_hold(disk, position);
        if reader.read_backlog(0)?.is_none() {
            reader.open_wal().await?;
        }
        Ok(())
    }

    /// Waits until the log has a frame that has not been read. This may be cancelled.
    pub(crate) fn until_more(&self) -> impl Future<Output = ()> + use<> {
        let (log, position) = (Arc::clone(&self.disk.engine.log), self.position);
        async move { log.until(|log| (log.last() != position).then_some(())).await }
    }

    /// Returns the next frames. Returns none at the end of the log, or if the next one is still on its way to the WAL.
    pub(crate) async fn read(&mut self) -> Result<Vec<Frame>, LogReadError> {
        self.read_through(None).await
    }

    /// Like [`Self::read`], but returns no frame after `end`.
    pub(crate) async fn read_through(&mut self, end: Option<Position>) -> Result<Vec<Frame>, LogReadError> {
        let frames = match self.read_backlog(self.read_bytes) {
            Ok(None) => self.read_wal().await,
            from_backlog => {
                self.wal = None;
                from_backlog.map(Option::unwrap_or_default)
            }
        };
        // This follows the read, so that no frame from another role is returned.
        self.check_role()?;
        let mut frames = frames?;
        if let Some(beyond) = end.and_then(|end| frames.iter().position(|frame| frame.position() > end)) {
            frames.truncate(beyond);
            self.wal = None;
        }
        self.position = frames.last().map_or(self.position, Frame::position);
        self.move_hold();
        Ok(frames)
    }

    fn move_hold(&self) {
        self.hold.iter().for_each(|hold| hold.move_to(self.position.batch.0));
    }

    /// Returns `None` if the next frame has left the backlog.
    fn read_backlog(&self, bytes_max: usize) -> Result<Option<Vec<Frame>>, LogReadError> {
        match self.disk.engine.log.read_after(self.position, bytes_max) {
            Ok(frames) => Ok(Some(frames)),
            Err(BacklogError::TooOld(_)) => Ok(None),
            Err(BacklogError::Diverged(position)) => Err(LogReadError::Diverged(position)),
        }
    }

    async fn read_wal(&mut self) -> Result<Vec<Frame>, LogReadError> {
        let mut wal = match self.wal.take().filter(|wal| !wal.is_exhausted()) {
            Some(wal) => wal,
            None => self.open_wal().await?,
        };
        if wal.is_exhausted() {
            tokio::time::sleep(UNWRITTEN_BATCH_WAIT).await;
        }
        let read_bytes = self.read_bytes;
        let (frames, wal) = self.on_disk(move |disk| Ok((wal.read(disk, read_bytes)?, wal))).await?;
        self.wal = Some(wal);
        self.disk
            .wal_bytes_sent
            .fetch_add(frames.iter().map(|frame| frame.bytes().len() as u64).sum(), Relaxed);
        Ok(frames)
    }

    async fn open_wal(&mut self) -> Result<WalReader, LogReadError> {
        let batch = self.position.batch.0;
        self.on_disk(move |disk| WalReader::open(disk, batch)).await
    }

    /// Runs `access`, which blocks on the WAL's files, outside the worker threads.
    async fn on_disk<T: Send + 'static>(
        &mut self,
        access: impl FnOnce(&Persistence) -> Result<T, WalReadError> + Send + 'static,
    ) -> Result<T, LogReadError> {
        let (disk, position) = (Arc::clone(&self.disk), self.position);
        let result = Offload::of(&self.disk.engine.env).run(move || access(&disk)).await;
        result.ok_or(LogReadError::Stopping)?.map_err(|why| LogReadError::FellBehind { position, why })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::LogWanted;
    use crate::replication::tests::pair::{config, set};
    use crate::services::Services;
    use capstan_proto::env::Env;

    const BACKLOG_BYTES: u64 = 16 * 1024;

    /// Returns a primary without replicas or a WAL.
    fn primary() -> Arc<Services> {
        let node = Services::bare(Env::real(), config(BACKLOG_BYTES));
        node.engine.log.open_epoch(ShardEpoch(1));
        node.engine.log.begin(LogWanted::No);
        node
    }

    /// Writes `count` batches that are each as large as the backlog, and returns their positions.
    fn write_batches(node: &Services, count: usize) -> Vec<Position> {
        let write = |_| {
            set(node, "key", &[0; BACKLOG_BYTES as usize]);
            node.engine.log.seal()
        };
        (0..count).map(write).collect()
    }

    fn positions(frames: Result<Vec<Frame>, LogReadError>) -> Vec<Position> {
        frames.unwrap().iter().map(Frame::position).collect()
    }

    #[tokio::test]
    async fn reader_keeps_unread_frames_beyond_the_backlog_and_can_stop_at_a_position() {
        let node = primary();
        let mut reader = LogReader::start(&node.disk).await.unwrap();
        let written = write_batches(&node, 5);
        assert_eq!(positions(reader.read_through(Some(written[1])).await), written[..2]);
        assert_eq!(positions(reader.read().await), written[2..]);
        assert_eq!(node.engine.log.held_bytes(), 0);
        assert_eq!(positions(reader.read().await), []);
    }

    #[tokio::test]
    async fn failed_resume_leaves_the_reader_at_the_end() {
        let node = primary();
        let mut first = LogReader::start(&node.disk).await.unwrap();
        let written = write_batches(&node, 5);
        first.skip_to(written[4]);
        let mut reader = LogReader::once_logged(&node.disk).await;
        assert!(matches!(reader.resume(written[0]).await, Err(LogReadError::FellBehind { .. })));
        let other_epoch = Position { epoch: ShardEpoch(7), ..written[4] };
        assert!(matches!(reader.resume(other_epoch).await, Err(LogReadError::Diverged(_))));
        assert_eq!(reader.position(), written[4]);
    }

    #[tokio::test]
    async fn reader_returns_no_frame_after_a_change_of_role() {
        let node = primary();
        let mut reader = LogReader::start(&node.disk).await.unwrap();
        node.engine.log.step_down();
        node.engine.log.open_epoch(ShardEpoch(2));
        assert!(matches!(reader.read().await, Err(LogReadError::RoleChanged)));
    }
}
