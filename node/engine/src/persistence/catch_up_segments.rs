//! Keeps WAL segments that recovery no longer needs while another member of the shard is behind, so that it can
//! catch up from them. Replicas do so too, because any of them may be the primary when that member returns.
//! The same holds while a backup, a migration or a Redis follower has yet to read those segments.
//!
//! The member's position is not tracked: a new primary does not know it, and a power failure can set it back.
//! The newest part of the WAL stays instead, as much as is worth sending. That is about as long as the WAL gets
//! between two checkpoints anyway.

use super::Persistence;
use super::retention::{self, FREE_BYTES_MIN};
use crate::config::Key;
use crate::log::FollowerStatus;
use crate::log::wal::dir::{Listing, WalDir};
use crate::log::wal::format::FileName;
use crate::log::wal::watermarks::SEGMENT_BYTES;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::NodeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// This much WAL is worth sending however little data there is, because it is measured in whole segments.
const ALWAYS_WORTH_SENDING_BYTES: u64 = 4 * SEGMENT_BYTES;

/// The segments that stay on disk only for members that are behind.
#[derive(Debug, Default)]
pub(super) struct CatchUpSegments {
    /// Locked while obsolete files are deleted, so worker threads must not take it.
    pub(super) kept: Mutex<Listing>,
    /// The total size of `kept`.
    pub(super) bytes: AtomicU64,
    /// The members that are behind, each with the time at which it was last connected or up to date.
    behind: Mutex<BTreeMap<NodeId, BootInstant>>,
}

/// Returns the most bytes of WAL that a replica is sent. Beyond the size of the data, a full sync is less work.
pub(super) fn bytes_max(disk: &Persistence) -> u64 {
    let data_bytes = (disk.engine.lanes.memory() as u64).max(disk.checkpoints.lock().bytes);
    data_bytes.max(ALWAYS_WORTH_SENDING_BYTES).min(disk.engine.config.size(Key::ReplWalSize))
}

/// Returns whether recovery no longer needs the WAL's copy of `batch`.
pub(super) fn is_checkpointed(disk: &Persistence, batch: u64) -> bool {
    !disk.engine.log.wal().state.lock().watermarks.current.needed.includes(batch)
}

/// Updates the list of members that are behind. Returns whether one of them is connected, or has been away for less
/// than `repl-wal-ttl`. Always returns `true` in a source, whose replicas do not know the standby's position.
fn observe_members(disk: &Persistence) -> bool {
    let (engine, view) = (&disk.engine, disk.engine.view());
    let (now, followers) = (engine.now(), engine.log.followers());
    let members = view.shard().into_iter().flat_map(|shard| shard.replicas.iter().chain([&shard.primary]));
    let is_primary = engine.log.primary_epoch().0 != 0;
    // A replica whose host has failed seems to be streaming until its link times out.
    let lacks_checkpointed_batch = |follower: &FollowerStatus| is_checkpointed(disk, follower.acked + 1);
    let mut behind = disk.catch_up.behind.lock();
    let before = std::mem::take(&mut *behind);
    for row in members.filter(|id| **id != view.me()).filter_map(|id| view.node(*id)) {
        let follower = followers.iter().find(|follower| follower.node == row.id);
        let is_behind = match is_primary {
            false => row.is_failed() || !row.is_recorded_in_sync(),
            true => {
                follower.is_none_or(|follower| !follower.is_streaming || lacks_checkpointed_batch(follower))
            }
        };
        if is_behind {
            behind.insert(row.id, *before.get(&row.id).filter(|_| follower.is_none()).unwrap_or(&now));
        }
    }
    let ttl = Duration::from_secs(engine.config.size(Key::ReplWalTtl));
    let has_standby = view.topology().pairing.as_ref().is_some_and(|pairing| pairing.role.is_source());
    has_standby || behind.values().any(|since| now.since(*since) <= ttl)
}

/// Moves the segments that should stay from `obsolete` to the result. Blocking.
pub(super) fn select(disk: &Persistence, dir: &WalDir, obsolete: &mut Listing) -> Listing {
    let wal = disk.engine.log.wal();
    let (stream, readable_from, recovery_bytes, write_fails) = {
        let state = wal.state.lock();
        let current = &state.watermarks.current;
        (
            current.stream,
            current.readable_from,
            current.bytes_since_checkpoint,
            state.writing.failure.is_some(),
        )
    };
    // A write may fail for a quota, which the free space does not show.
    let may_be_full = write_fails || disk.checkpoints.lock().failures > 0;
    let readable =
        FileName::Segment { stream, first: readable_from }..=FileName::Segment { stream, first: u64::MAX };
    let mut kept = Listing::new();
    let is_job_behind =
        disk.engine.log.oldest_needed_by_job().is_some_and(|batch| is_checkpointed(disk, batch));
    if (observe_members(disk) || is_job_behind) && !may_be_full {
        kept.extend(obsolete.extract_if(readable, |_, _| true));
    }
    let free_bytes = dir.files.room(&dir.root).unwrap_or(u64::MAX);
    obsolete.extend(take_surplus(&mut kept, bytes_max(disk).saturating_sub(recovery_bytes), free_bytes));
    disk.catch_up.bytes.store(kept.values().sum(), Relaxed);
    kept
}

/// Removes and returns the oldest segments, until the rest have at most `bytes_max` and `FREE_BYTES_MIN` would be
/// free.
fn take_surplus(kept: &mut Listing, bytes_max: u64, free_bytes: u64) -> Listing {
    let bytes = kept.values().copied().fold(0, u64::saturating_add);
    let mut excess = bytes.saturating_sub(bytes_max).max(FREE_BYTES_MIN.saturating_sub(free_bytes));
    let mut surplus = Listing::new();
    while excess > 0
        && let Some((name, len)) = kept.pop_first()
    {
        excess = excess.saturating_sub(len);
        surplus.insert(name, len);
    }
    surplus
}

/// Deletes the segments that no member needs any more, or that exceed a limit. Blocking.
pub(super) fn review(disk: &Persistence, dir: &WalDir) -> io::Result<()> {
    let mut kept = disk.catch_up.kept.lock();
    let mut obsolete = std::mem::take(&mut *kept);
    *kept = select(disk, dir, &mut obsolete);
    retention::retain_obsolete(disk, dir, &mut obsolete)?;
    obsolete.into_keys().try_for_each(|name| dir.files.remove(&dir.path(name)))
}

/// Reviews the kept segments regularly, also during a checkpoint, and at once when a write fails.
pub(super) async fn review_periodically(disk: &Arc<Persistence>, dir: &WalDir) -> ! {
    let (wal, mut alarm) = (disk.engine.log.wal(), disk.engine.log.wal().alarm.subscribe());
    wal.until(|wal| wal.is_on().then_some(())).await;
    loop {
        let _ = tokio::time::timeout(REVIEW_INTERVAL, alarm.changed()).await;
        observe_members(disk);
        if disk.catch_up.bytes.load(Relaxed) > 0 {
            let (owned_disk, dir) = (Arc::clone(disk), dir.clone());
            if let Err(error) = disk.engine.env.on_disk(move |_| review(&owned_disk, &dir)).await {
                tracing::warn!(%error, "cannot delete old WAL segments: they stay until the next checkpoint");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_segments_go_first_at_the_size_limit_or_when_space_runs_short() {
        let segments = |firsts: &[u64]| -> Listing {
            firsts.iter().map(|&first| (FileName::Segment { stream: 7, first }, 100)).collect()
        };
        let surplus = |bytes_max, free_bytes| take_surplus(&mut segments(&[1, 5, 9]), bytes_max, free_bytes);
        assert_eq!(surplus(300, FREE_BYTES_MIN), segments(&[]));
        assert_eq!(surplus(199, FREE_BYTES_MIN), segments(&[1, 5]));
        assert_eq!(surplus(300, FREE_BYTES_MIN - 1), segments(&[1]));
        assert_eq!(surplus(300, 0), segments(&[1, 5, 9]));
    }
}
