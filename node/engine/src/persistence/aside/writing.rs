//! Writes one set-aside entry within the space limit, retrying until it succeeds or is no longer needed.
//!
//! The node waits for every entry, with one exception: if a failing disk cannot take a failover tail, the
//! tail stays in memory until the disk recovers, and the replica proceeds. Its primary may need the replica,
//! and a failed disk is the cause of many failovers.

use super::content::Content;
use super::entries::{self, Directory, Reason};
use super::{Loss, review};
use crate::config::Key;
use crate::engine::awake;
use crate::engine::offload::Offload;
use crate::persistence::Persistence;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::watch;

/// How long a replica waits for an unresponsive disk to store a failover tail that it sets aside. After that
/// it proceeds, and keeps the tail in memory until the write succeeds.
const TAIL_WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a set-aside write that has failed checks whether an operator has freed space or changed the
/// settings.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A failed set-aside write is retried after this multiple of the time that it took, or sooner if an operator
/// frees space or changes the settings.
const RETRY_DELAY_FACTOR: u32 = 20;
/// A set-aside file is fsynced each time this many bytes have been written, so that the WAL's fsyncs never
/// queue behind much more.
const SYNC_BYTES: u64 = 4 << 20;

/// Why an entry was not written.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(
        "set-aside-limit is {limit} bytes, of which {used} are in use, and the data needs more than the rest"
    )]
    Limit { limit: u64, used: u64 },
    #[error("{0}")]
    Disk(#[from] io::Error),
}

/// The task that writes one set-aside entry.
pub(super) struct Job {
    pub(super) core: Arc<Persistence>,
    pub(super) directory: Directory,
    pub(super) id: u32,
    pub(super) loss: Loss,
    pub(super) was_primary: bool,
    pub(super) is_abandoned: Arc<AtomicBool>,
    /// Set to `true` when the keys that are being set aside may be replaced or dropped.
    pub(super) may_proceed: watch::Sender<bool>,
}

impl Job {
    pub(super) async fn run(self) {
        let job = Arc::new(self);
        let (aside, of) = (&job.core.aside, Arc::clone(&job));
        let _turn = aside.turn.acquire().await;
        let content =
            Offload::of(&job.core.engine.env).run(move || Content::of(&of.core, of.loss, of.was_primary));
        let is_safe = match content.await {
            Some(Some(content)) => job.store(Arc::new(content)).await,
            Some(None) => true,
            None => false,
        };
        aside.state.lock().blocked.clear();
        if is_safe {
            job.may_proceed.send_replace(true);
        }
    }

    /// Returns whether the job should stop, because it was abandoned or the node is exiting. Once
    /// `may_proceed` is set, the job may hold the only copy of the keys, so it ignores being abandoned.
    fn is_over(&self) -> bool {
        !*self.may_proceed.borrow() && self.is_abandoned.load(SeqCst) || self.core.engine.stopping.has_begun()
    }

    /// Writes the entry, retrying on failure. Returns `false` if the job was cancelled.
    async fn store(self: &Arc<Self>, content: Arc<Content>) -> bool {
        let (core, is_tail, mut logged) = (&self.core, content.reason == Reason::Tail, String::new());
        while !self.is_over() {
            if core.engine.config.number(Key::SetAside) == 0 {
                tracing::warn!("keys that may exist nowhere else are erased: `set-aside no`");
                return true;
            }
            let (job, of, began, room) =
                (Arc::clone(self), Arc::clone(&content), core.engine.now(), self.space_state());
            let mut writing = std::pin::pin!(Offload::of(&core.engine.env).run(move || job.write(&of)));
            let written = match awake::timeout(TAIL_WRITE_TIMEOUT, &mut writing).await {
                Ok(written) => written,
                Err(_) => {
                    self.may_proceed.send_modify(|is_passed| *is_passed |= is_tail);
                    writing.await
                }
            };
            let Some(Err(failure)) = written else { return written.is_some() };
            let why = format!("{} cannot be set aside: {failure}", content.reason.text());
            if is_tail && matches!(failure, Failure::Disk(_)) {
                self.may_proceed.send_replace(true);
                core.aside.state.lock().blocked.clear();
            } else {
                core.aside.state.lock().blocked.clone_from(&why);
            }
            if logged != why && !self.is_over() {
                tracing::error!(
                    "{why}. Nothing is erased: make room with `capstan aside delete`, or raise set-aside-limit"
                );
                logged = why;
            }
            let now = core.engine.now();
            let again = now.after((RETRY_DELAY_FACTOR * now.since(began)).max(POLL_INTERVAL));
            while !self.is_over() && self.space_state() == room && core.engine.now() < again {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        false
    }

    /// Returns the values that an operator can change to unblock the job: `set-aside`, `set-aside-limit`, and
    /// the bytes in use.
    fn space_state(&self) -> [u64; 3] {
        let (config, used) =
            (&self.core.engine.config, entries::bytes(&self.core.aside.state.lock().entries));
        [config.size(Key::SetAside), config.size(Key::SetAsideLimit), used]
    }

    /// Writes the entry unless it already exists, and makes it durable. Blocking.
    fn write(&self, content: &Content) -> Result<(), Failure> {
        let (core, directory) = (&self.core, &self.directory);
        let (files, all) = (&directory.files, directory.list()?);
        if !all.iter().any(|entry| entry.has_id(self.id)) {
            let (part, name) =
                (directory.part(), entries::name(core.engine.wall_time(), content.reason, self.id));
            // A crash may have left a partial file.
            files.remove(&part)?;
            let filled = self.fill(&part, content, entries::bytes(&all));
            let bytes = filled.inspect_err(|_| drop(files.remove(&part)))?;
            files.rename(&part, &part.with_file_name(&name))?;
            tracing::warn!(
                entry = name,
                bytes,
                "set aside: {}. See `capstan aside list`",
                content.reason.text()
            );
        }
        directory.sync()?;
        review(core, directory);
        Ok(())
    }

    /// Writes `content` to `path` and returns the file size. Blocking.
    fn fill(&self, path: &Path, content: &Content, used: u64) -> Result<u64, Failure> {
        let (files, limit) = (&self.directory.files, self.core.engine.config.size(Key::SetAsideLimit));
        // Use at most half of the free disk space, leaving the rest for a checkpoint of the data that
        // replaces these keys.
        let free = files.room(&self.directory.dir).map_or(u64::MAX, |free| free / 2);
        let (file, mut end) = (files.write(path)?, 0);
        let written = content.pieces(&self.core, |piece| {
            let at = end;
            end += piece.len() as u64;
            if end > free.min(limit.saturating_sub(used)) {
                return Err(io::Error::other("it would take more than half of the free space of the disk"));
            }
            // Check for cancellation between reading a chunk and writing it. A cancelled job no longer
            // protects the keys, so the chunk may have been read from changed data.
            if self.is_over() {
                return Err(io::ErrorKind::Interrupted.into());
            }
            file.write_at(&mut [IoSlice::new(piece)], at)?;
            if end / SYNC_BYTES > at / SYNC_BYTES { file.sync() } else { Ok(()) }
        });
        if end > limit.saturating_sub(used) {
            return Err(Failure::Limit { limit, used });
        }
        Ok(written.and_then(|()| file.sync()).map(|()| end)?)
    }
}
