//! Retains WAL segments that recovery no longer needs, for point-in-time restore (`log-retention`,
//! `backup/stamps.rs`).
//!
//! An empty *label* file records the shard that a WAL stream belongs to. Segments of a labelled stream are
//! renamed instead of removed, so a starting node, which does not know the cluster's settings yet, discards
//! nothing. Nothing else depends on retained segments, and they are deleted first when space runs short.

use super::Persistence;
use super::reading::Reader;
use crate::log::wal::dir::{Listing, WalDir};
use crate::log::wal::format::FileName;
use capstan_proto::env::UnixMs;
use capstan_proto::ids::{Incarnation, NodeId, Version};
use capstan_proto::ids::{Position, ShardId};
use capstan_proto::settings::{LOG_RETENTION, LOG_RETENTION_SIZE};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch::Receiver;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Retained WAL segments are deleted to keep this much disk space free. That is enough for the WAL and a
/// checkpoint to write at 1 GB/s until the next check.
pub(super) const FREE_BYTES_MIN: u64 = 1 << 30;

/// A WAL segment file. The field order sorts the segments kept for `log-retention` in the order in which they
/// are deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Segment {
    /// When recovery stopped needing the segment, or `None` if it is still needed.
    since: Option<UnixMs>,
    first: u64,
    stream: u64,
    len: u64,
}

impl Segment {
    const fn name(&self) -> FileName {
        FileName::Segment { stream: self.stream, first: self.first }
    }

    fn path(&self, dir: &WalDir) -> PathBuf {
        let kept = |since: UnixMs| dir.root.join(format!("kept-{}-{}", since.0, self.name()));
        self.since.map_or_else(|| dir.path(self.name()), kept)
    }

    fn parse(name: &str, len: u64) -> Option<Self> {
        let (since, name) = match name.strip_prefix("kept-").and_then(|rest| rest.split_once('-')) {
            Some((since, name)) => (Some(UnixMs(since.parse().ok()?)), name),
            None => (None, name),
        };
        let FileName::Segment { stream, first } = FileName::parse(name)? else { return None };
        Some(Self { since, first, stream, len })
    }
}

fn label(dir: &WalDir, (stream, shard): (u64, ShardId)) -> PathBuf {
    dir.root.join(format!("stream-{stream:016x}-{shard}"))
}

/// Returns all WAL segments, sorted, and a map from WAL stream id to shard, read from the names of the
/// `stream-*` label files. Blocking.
fn list(core: &Persistence, dir: &WalDir) -> io::Result<(Vec<Segment>, BTreeMap<u64, ShardId>)> {
    // Lock out renames, because a file that is renamed during the listing might appear under neither name.
    let _alone = core.retention_lock.lock();
    let files = dir.files.list(&dir.root)?;
    let mut segments = Vec::from_iter(files.iter().filter_map(|(name, len)| Segment::parse(name, *len)));
    segments.sort();
    let labels = files.iter().filter_map(|(name, _)| {
        let (stream, shard) = name.strip_prefix("stream-")?.split_once('-')?;
        Some((u64::from_str_radix(stream, 16).ok()?, shard.parse().ok()?))
    });
    Ok((segments, labels.collect()))
}

/// Keeps obsolete WAL segments for `log-retention`, by renaming them and removing them from `obsolete`. That
/// applies to the segments whose stream has a `stream-*` label file. Blocking.
pub(super) fn retain_obsolete(core: &Persistence, dir: &WalDir, obsolete: &mut Listing) -> io::Result<()> {
    let ((mut segments, labels), since) = (list(core, dir)?, Some(core.engine.wall_time()));
    segments.retain(|it| {
        it.since.is_none() && labels.contains_key(&it.stream) && obsolete.contains_key(&it.name())
    });
    for segment in segments {
        let _alone = core.retention_lock.lock();
        match dir.files.rename(&segment.path(dir), &Segment { since, ..segment }.path(dir)) {
            Ok(()) => _ = obsolete.remove(&segment.name()),
            Err(error) => {
                tracing::warn!(%error, segment = %segment.name(), "cannot keep a WAL segment for log-retention")
            }
        }
    }
    Ok(())
}

#[derive(Debug, Clone, Copy)]
struct Limits {
    /// How long segments are retained. 0 disables retention.
    age_ms: u64,
    bytes: u64,
}

impl Limits {
    fn is_expired(self, segment: &Segment, now: UnixMs) -> bool {
        segment.since.is_some_and(|since| now.0.saturating_sub(since.0) >= self.age_ms)
    }

    /// Returns the retained segments to delete, oldest first: those that have expired, and as many more as
    /// the size limit and `FREE_BYTES_MIN` require. `free_bytes` is the free disk space.
    fn surplus(self, segments: &[Segment], free_bytes: u64, now: UnixMs) -> Vec<Segment> {
        let kept = segments.iter().copied().filter(|segment| segment.since.is_some());
        let bytes = kept.clone().map(|segment| segment.len).fold(0, u64::saturating_add);
        let mut owed = bytes.saturating_sub(self.bytes).max(FREE_BYTES_MIN.saturating_sub(free_bytes));
        let goes = |segment: &Segment| {
            let goes = owed > 0 || self.is_expired(segment, now);
            owed = owed.saturating_sub(segment.len);
            goes
        };
        kept.take_while(goes).collect()
    }
}

/// Deletes the retained segments beyond `limits`. Also creates the label file that marks the current WAL's
/// segments for retention, and removes unused label files. Blocking.
fn enforce_limits(core: &Persistence, limits: Limits) -> io::Result<()> {
    let Some(dir) = WalDir::of(&core.engine.env, &core.engine.config) else { return Ok(()) };
    let (wal, files, now, is_on) =
        (core.engine.log.wal(), &dir.files, core.engine.wall_time(), limits.age_ms > 0);
    let own = {
        let watermarks = &wal.state.lock().watermarks;
        watermarks.shard.filter(|_| is_on && wal.is_on()).map(|shard| (watermarks.current.stream, shard))
    };
    let (segments, labels) = list(core, &dir)?;
    let surplus = limits.surplus(&segments, files.room(&dir.root).unwrap_or(u64::MAX), now);
    // A segment that cannot be removed must not stop the other steps, so errors are returned at the end.
    let removed = Vec::from_iter(surplus.iter().map(|segment| files.remove(&segment.path(&dir))));
    if surplus.last().is_some_and(|segment| !limits.is_expired(segment, now)) {
        tracing::warn!(
            segments = surplus.len(),
            "retained log segments are deleted early: log-retention-size is reached, or the disk is nearly full"
        );
    }
    if let Some(own) = own.filter(|(stream, _)| !labels.contains_key(stream)) {
        files.write(&label(&dir, own)).and_then(|_| dir.sync())?;
    }
    let is_used =
        |it: &(u64, ShardId)| Some(*it) == own || is_on && segments.iter().any(|of| of.stream == it.0);
    labels.into_iter().filter(|it| !is_used(it)).try_for_each(|it| files.remove(&label(&dir, it)))?;
    removed.into_iter().collect()
}

/// Enforces the retention settings for as long as this incarnation runs. While retention is off, the
/// directory is cleaned up only once.
pub async fn run(
    core: Arc<Persistence>,
    mut in_force: Receiver<Version>,
    node: NodeId,
    incarnation: Incarnation,
) {
    let (mut alarm, mut is_clean, mut has_failed) = (core.engine.log.wal().alarm.subscribe(), false, false);
    loop {
        let topology = core.engine.topology_snapshot();
        let [seconds, bytes] = [LOG_RETENTION, LOG_RETENTION_SIZE].map(|name| topology.setting_number(name));
        // A cluster state that does not have this incarnation yet may have outdated settings.
        let is_fresh = topology.nodes.get(&node).is_some_and(|row| row.incarnation == incarnation);
        if !is_fresh || seconds == 0 && is_clean {
            let Ok(()) = in_force.changed().await else { return };
            continue;
        }
        let (of, limits) = (Arc::clone(&core), Limits { age_ms: seconds.saturating_mul(1000), bytes });
        let tended = core.engine.env.on_disk(move |_| enforce_limits(&of, limits)).await;
        if let Err(error) = &tended
            && seconds > 0
            && !has_failed
        {
            tracing::warn!(%error, "cannot apply log-retention: the retained log may be shorter or longer than configured");
        }
        (is_clean, has_failed) = (tended.is_ok() && seconds == 0, tended.is_err());
        if !is_clean {
            // Check again after the interval, or earlier if the WAL starts over or a write to it fails.
            let _ = tokio::time::timeout(CHECK_INTERVAL, alarm.changed()).await;
        }
    }
}

/// Reads the WAL of `shard` for a point-in-time restore. Returns the valid frames from position `from` to the
/// end of its segment (empty if this node does not have them), and the first batch of the next segment, if
/// any. Blocking.
pub(crate) fn read(core: &Persistence, shard: ShardId, from: Position) -> io::Result<(Vec<u8>, Option<u64>)> {
    let found = read_once(core, shard, from)?;
    // Retry once, because the segment may have been renamed for retention between listing and opening it.
    if found.0.is_empty() { read_once(core, shard, from) } else { Ok(found) }
}

fn read_once(core: &Persistence, shard: ShardId, from: Position) -> io::Result<(Vec<u8>, Option<u64>)> {
    let Some(dir) = WalDir::of(&core.engine.env, &core.engine.config) else {
        return Ok((Vec::new(), None));
    };
    let (mut segments, labels) = list(core, &dir)?;
    segments.retain(|segment| labels.get(&segment.stream) == Some(&shard));
    segments.sort_by_key(|segment| segment.first);
    let (before, behind) =
        segments.split_at(segments.partition_point(|segment| segment.first <= from.batch.0));
    // For each WAL stream, find the last segment that begins at or before `from`.
    let mut lasts = BTreeMap::new();
    lasts.extend(before.iter().map(|segment| (segment.stream, segment)));
    let mut lasts = Vec::from_iter(lasts.into_values());
    lasts.sort_by_key(|segment| segment.first);
    let open = |it: &Segment| Reader::at(&dir, it.path(&dir), it.name(), it.len).ok();
    let found = lasts.into_iter().rev().filter_map(open).find_map(|reader| frames(reader, from));
    Ok((found.unwrap_or_default(), behind.first().map(|segment| segment.first)))
}

fn frames(mut reader: Reader, from: Position) -> Option<Vec<u8>> {
    let mut all = std::iter::from_fn(|| reader.next().ok().flatten());
    let mut load = all.find(|frame| frame.position() == from)?.bytes().to_vec();
    all.for_each(|frame| load.extend_from_slice(frame.bytes()));
    Some(load)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletes_oldest_unneeded_segments_by_age_size_or_free_space() {
        let segments = [(None, 4), (Some(10), 1), (Some(20), 2), (Some(30), 3)]
            .map(|(since, first)| Segment { since: since.map(UnixMs), first, stream: 7, len: 100 });
        let go = |age_ms, bytes, room| {
            Vec::from_iter(
                Limits { age_ms, bytes }.surplus(&segments, room, UnixMs(25)).iter().map(|it| it.first),
            )
        };
        assert!(go(16, 300, FREE_BYTES_MIN).is_empty());
        assert_eq!(go(15, 300, FREE_BYTES_MIN), [1]);
        assert_eq!(go(16, 199, FREE_BYTES_MIN), [1, 2]);
        assert_eq!(go(16, 300, FREE_BYTES_MIN - 100), [1]);
        assert_eq!(go(16, 300, 0), [1, 2, 3]);
        assert_eq!(go(0, 300, FREE_BYTES_MIN), [1, 2, 3], "switched off, under a clock that was set back");
    }
}
