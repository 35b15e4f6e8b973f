//! The WAL that a node finds on disk and does not read, because it has started with `appendonly no`.
//!
//! As long as the node stays empty, that WAL still has its newest data. Once the node has other keys or has taken a
//! write, the WAL is *superseded*: loading it would bring back keys that clients have seen gone. A later start loads a
//! superseded WAL only if a flag or a variable says `appendonly yes`. A default, a wanted value or a line in a file may
//! predate the run without a WAL, so it is no consent, and the node refuses to start.
//!
//! A WAL that was turned off in a running node is not superseded. Like an old dump, it holds an earlier state of the
//! same data.

use super::recovery::StoredLog;
use super::{Persistence, import};
use crate::config::Key;
use crate::engine::offload::Offload;
use crate::log::wal::dir::WalDir;
use crate::log::wal::error::DiskError;
use crate::log::wal::format::FileName;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Interval between checks for keys that have come from another node, and between tries to mark the WAL.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns whether an earlier incarnation has left a WAL in the data directory. Blocking.
#[must_use]
pub fn has_data(core: &Persistence) -> bool {
    let listing = WalDir::of(&core.engine.env, &core.engine.config).and_then(|dir| dir.list().ok());
    listing.is_some_and(|listing| listing.contains_key(&FileName::Manifest))
}

/// Records that this incarnation does not read the WAL in `dir`, if there is one. Blocking.
pub(super) fn note_unread(core: &Persistence, dir: &WalDir) {
    if !has_data(core) {
        return;
    }
    core.has_unread_wal.store(true, Relaxed);
    let path = dir.root.display();
    tracing::warn!(dir = %path, "there is data here, which is not loaded: start with `--appendonly yes` to have it");
    if let Ok(Some(found)) = StoredLog::in_dir(dir)
        && !found.is_superseded()
        && let Err(error) = found.mark_incomplete(found.synced())
    {
        tracing::warn!(dir = %path, %error, "cannot mark the unused WAL as stale");
    }
}

/// Fails if `found` is superseded, unless a flag or a variable asks for the WAL.
pub(super) fn check_may_load(core: &Persistence, found: &StoredLog) -> Result<(), DiskError> {
    if !found.is_superseded() {
        return Ok(());
    }
    let Some(place) = core.engine.config.flag_or_variable(Key::Appendonly) else {
        return Err(found.load_error(
            "this node has run with `appendonly no` since this WAL was written, and has stored or changed keys, so keys \
             that clients have seen gone would come back. Move that directory away to start without its keys, or start \
             once with the flag `--appendonly yes` to load them; a line in a file is not enough",
        ));
    };
    tracing::warn!(
        "loading a superseded WAL because of {place}: old keys come back, and writes made with `appendonly no` are lost"
    );
    Ok(())
}

impl Persistence {
    /// Returns whether [`Self::supersede_unread_wal`] must precede a client's write.
    #[inline]
    pub fn must_mark_wal_before_write(&self) -> bool {
        self.must_mark_wal.load(Relaxed)
    }

    /// Marks the unread WAL on disk as superseded. Returns whether that has succeeded. Blocking.
    pub fn supersede_unread_wal(&self) -> bool {
        let marked = mark_superseded(self);
        // A node without a WAL takes writes even if its disk fails.
        if self.must_mark_wal.swap(false, Relaxed)
            && let Err(error) = &marked
        {
            tracing::warn!(%error, "cannot mark the unused WAL as superseded: a start with a WAL would load its old keys");
        }
        marked.is_ok()
    }
}

/// Marks the unread WAL when keys arrive from another node, and retries a failed mark.
pub(super) async fn mark_when_superseded(core: &Persistence) -> ! {
    while core.ignores_log.load(Relaxed) && !mark_if_superseded(core).await {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    std::future::pending().await
}

/// Marks the unread WAL on disk if it is superseded. Returns whether it is marked.
pub(super) async fn mark_if_superseded(core: &Persistence) -> bool {
    let engine = &core.engine;
    let is_superseded =
        core.ignores_log.load(Relaxed) && (engine.stats.write_calls() > 0 || engine.has_keys());
    let Some(shared) = core.me.upgrade().filter(|_| is_superseded) else { return false };
    Offload::of(&engine.env).run(move || shared.supersede_unread_wal()).await == Some(true)
}

/// Blocking.
fn mark_superseded(core: &Persistence) -> io::Result<()> {
    let _alone = core.unread_wal_lock.lock();
    let Some(dir) = unread_dir(core) else { return Ok(()) };
    let found = StoredLog::in_dir(&dir).map_err(io::Error::other)?;
    found.filter(|found| !found.is_superseded()).map_or(Ok(()), |found| found.mark_superseded())
}

/// Renames the WAL directory that this incarnation has not read, so that a new WAL can begin. A later start must
/// not load its keys in place of those in memory. Blocking.
pub fn put_unread_wal_away(core: &Persistence) -> io::Result<()> {
    let _alone = core.unread_wal_lock.lock();
    let Some(dir) = unread_dir(core) else { return Ok(()) };
    let kept = import::free_name(&dir.root, "unread")?;
    dir.files.rename(&dir.root, &kept)?;
    core.has_unread_wal.store(false, Relaxed);
    core.ignores_log.store(false, Relaxed);
    tracing::warn!(kept = %kept.display(), "the outdated WAL was renamed, because a new one begins: delete it unless you need its keys");
    dir.root.parent().map_or(Ok(()), |parent| dir.files.sync_dir(parent))
}

fn unread_dir(core: &Persistence) -> Option<WalDir> {
    WalDir::of(&core.engine.env, &core.engine.config).filter(|_| core.would_replace_unread())
}
