//! Keeps a schedule's retention from removing the backup that a restore reads.
//!
//! The restore writes a marker into the backup's folder, and removes it at the end. The marker's name has its
//! time, so that one which a killed restore has left expires.

use super::folder::Folder;
use super::schedule::is_reserved_name;
use crate::admin::cleanup;
use crate::logging;
use capstan_proto::env::UnixMs;

const MARKER_PREFIX: &str = "in-use-";

/// A marker, which is removed on drop.
pub(super) struct InUse {
    folder: Folder,
    name: String,
}

impl InUse {
    /// Marks `folder` if it is a scheduled backup. A restore may lack the right to write, so that only warns.
    pub(super) async fn mark(folder: &Folder, now: UnixMs) -> Option<Self> {
        let folder = folder.resolved();
        if !is_reserved_name(folder.name()) || folder.entries().await.ok()?.files.is_empty() {
            return None;
        }
        let name = format!("{MARKER_PREFIX}{}", now.0);
        if let Err(ended) = folder.create_empty(&name).await {
            let why = ended.why();
            logging::error(&format!(
                "warning: stop the schedule, which could remove this backup meanwhile: {why}"
            ));
            return None;
        }
        Some(Self { folder, name })
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        let (folder, name) = (self.folder.clone(), std::mem::take(&mut self.name));
        // A marker that stays only delays the removal of the backup.
        cleanup::start(async move { drop(folder.remove(&name).await) });
    }
}

/// Returns the time of the marker with this file name, or `None` if it is no marker.
pub(super) fn marked_at(name: &str) -> Option<UnixMs> {
    name.strip_prefix(MARKER_PREFIX)?.parse().ok().map(UnixMs)
}
