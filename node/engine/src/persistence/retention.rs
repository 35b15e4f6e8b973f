//! Segments that no recovery needs any more, kept for a restore to a time (`log-retention`, decision 0025).
//!
//! An empty file, its *label*, says whose log a stream is. A segment of a stream with a label is renamed where another would be
//! removed: so a start, which knows no setting of the cluster yet, throws nothing away. Nothing else depends on these files, and
//! they are the first to give way.

use super::Persistence;
use super::reading::Reader;
use crate::log::wal::folder::{Folder, Listing};
use crate::log::wal::format::Name;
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

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Nothing is kept at the cost of so many free bytes: what log and checkpoint write between two looks at 1 GB/s.
const ROOM_MIN: u64 = 1 << 30;

/// Those that go first come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Segment {
    /// From when on it is only kept; nothing while the node needs it.
    since: Option<UnixMs>,
    first: u64,
    stream: u64,
    len: u64,
}

impl Segment {
    const fn name(&self) -> Name {
        Name::Segment { stream: self.stream, first: self.first }
    }

    fn path(&self, folder: &Folder) -> PathBuf {
        let kept = |since: UnixMs| folder.dir.join(format!("kept-{}-{}", since.0, self.name()));
        self.since.map_or_else(|| folder.path(self.name()), kept)
    }

    fn parse(name: &str, len: u64) -> Option<Self> {
        let (since, name) = match name.strip_prefix("kept-").and_then(|rest| rest.split_once('-')) {
            Some((since, name)) => (Some(UnixMs(since.parse().ok()?)), name),
            None => (None, name),
        };
        let Name::Segment { stream, first } = Name::parse(name)? else { return None };
        Some(Self { since, first, stream, len })
    }
}

fn label(folder: &Folder, (stream, shard): (u64, ShardId)) -> PathBuf {
    folder.dir.join(format!("stream-{stream:016x}-{shard}"))
}

/// All segments in their order, and all labels. Blocks.
fn list(core: &Persistence, folder: &Folder) -> io::Result<(Vec<Segment>, BTreeMap<u64, ShardId>)> {
    // A file that is renamed meanwhile might show under neither name.
    let _alone = core.keeping.lock();
    let files = folder.files.list(&folder.dir)?;
    let mut segments = Vec::from_iter(files.iter().filter_map(|(name, len)| Segment::parse(name, *len)));
    segments.sort();
    let labels = files.iter().filter_map(|(name, _)| {
        let (stream, shard) = name.strip_prefix("stream-")?.split_once('-')?;
        Some((u64::from_str_radix(stream, 16).ok()?, shard.parse().ok()?))
    });
    Ok((segments, labels.collect()))
}

/// Takes out of what is needless all that it keeps. Blocks.
pub(super) fn take(core: &Persistence, folder: &Folder, needless: &mut Listing) -> io::Result<()> {
    let ((mut segments, labels), since) = (list(core, folder)?, Some(core.engine.wall_time()));
    segments.retain(|it| {
        it.since.is_none() && labels.contains_key(&it.stream) && needless.contains_key(&it.name())
    });
    for segment in segments {
        let _alone = core.keeping.lock();
        match folder.files.rename(&segment.path(folder), &Segment { since, ..segment }.path(folder)) {
            Ok(()) => _ = needless.remove(&segment.name()),
            Err(error) => tracing::warn!(%error, segment = %segment.name(), "a part of the log is not kept"),
        }
    }
    Ok(())
}

#[derive(Debug, Clone, Copy)]
struct Limits {
    /// 0: nothing is kept.
    age_ms: u64,
    bytes: u64,
}

impl Limits {
    fn is_over(self, segment: &Segment, now: UnixMs) -> bool {
        segment.since.is_some_and(|since| now.0.saturating_sub(since.0) >= self.age_ms)
    }

    /// What goes, where so many bytes are free. Pure.
    fn surplus(self, segments: &[Segment], room: u64, now: UnixMs) -> Vec<Segment> {
        let kept = segments.iter().copied().filter(|segment| segment.since.is_some());
        let bytes = kept.clone().map(|segment| segment.len).fold(0, u64::saturating_add);
        let mut owed = bytes.saturating_sub(self.bytes).max(ROOM_MIN.saturating_sub(room));
        let goes = |segment: &Segment| {
            let goes = owed > 0 || self.is_over(segment, now);
            owed = owed.saturating_sub(segment.len);
            goes
        };
        kept.take_while(goes).collect()
    }
}

/// Removes what is beyond the limits, and labels the stream that is being written. Blocks.
fn tend(core: &Persistence, limits: Limits) -> io::Result<()> {
    let Some(folder) = Folder::of(&core.engine.env, &core.engine.config) else { return Ok(()) };
    let (journal, files, now, is_on) =
        (core.engine.log.journal(), &folder.files, core.engine.wall_time(), limits.age_ms > 0);
    let own = {
        let ledger = &journal.state.lock().ledger;
        ledger.shard.filter(|_| is_on && journal.is_on()).map(|shard| (ledger.history.stream, shard))
    };
    let (segments, labels) = list(core, &folder)?;
    let surplus = limits.surplus(&segments, files.room(&folder.dir).unwrap_or(u64::MAX), now);
    // One that cannot be removed keeps nothing else from being done.
    let removed = Vec::from_iter(surplus.iter().map(|segment| files.remove(&segment.path(&folder))));
    if surplus.last().is_some_and(|segment| !limits.is_over(segment, now)) {
        tracing::warn!(
            segments = surplus.len(),
            "kept log goes before its time: log-retention-size is reached, or the disk is nearly full"
        );
    }
    if let Some(own) = own.filter(|(stream, _)| !labels.contains_key(stream)) {
        files.write(&label(&folder, own)).and_then(|_| folder.sync())?;
    }
    let is_used =
        |it: &(u64, ShardId)| Some(*it) == own || is_on && segments.iter().any(|of| of.stream == it.0);
    labels.into_iter().filter(|it| !is_used(it)).try_for_each(|it| files.remove(&label(&folder, it)))?;
    removed.into_iter().collect()
}

/// Obeys the settings until the life ends. While nothing is to be kept, the folder is looked at once.
pub async fn run(
    core: Arc<Persistence>,
    mut in_force: Receiver<Version>,
    (node, incarnation): (NodeId, Incarnation),
) {
    let (mut alarm, mut is_clean, mut has_failed) =
        (core.engine.log.journal().alarm.subscribe(), false, false);
    loop {
        let topology = core.engine.topology_snapshot();
        let [seconds, bytes] = [LOG_RETENTION, LOG_RETENTION_SIZE].map(|name| topology.setting_number(name));
        // A state that does not know this life may be older than the settings.
        let is_fresh = topology.nodes.get(&node).is_some_and(|row| row.incarnation == incarnation);
        if !is_fresh || seconds == 0 && is_clean {
            let Ok(()) = in_force.changed().await else { return };
            continue;
        }
        let (of, limits) = (Arc::clone(&core), Limits { age_ms: seconds.saturating_mul(1000), bytes });
        let tended = core.engine.env.on_disk(move |_| tend(&of, limits)).await;
        if let Err(error) = &tended
            && seconds > 0
            && !has_failed
        {
            tracing::warn!(%error, "the log may not be kept as log-retention says");
        }
        (is_clean, has_failed) = (tended.is_ok() && seconds == 0, tended.is_err());
        if !is_clean {
            // A new stream raises an alarm, and so does a write that fails.
            let _ = tokio::time::timeout(LOOK_EVERY, alarm.changed()).await;
        }
    }
}

/// The frames of a shard's log from a position to the end of their segment, as far as they are sound; none if it is not here.
/// Beside them the next batch with which a segment begins. Blocks.
pub(crate) fn read(core: &Persistence, shard: ShardId, from: Position) -> io::Result<(Vec<u8>, Option<u64>)> {
    let found = look(core, shard, from)?;
    // The segment may have got its other name just then.
    if found.0.is_empty() { look(core, shard, from) } else { Ok(found) }
}

fn look(core: &Persistence, shard: ShardId, from: Position) -> io::Result<(Vec<u8>, Option<u64>)> {
    let Some(folder) = Folder::of(&core.engine.env, &core.engine.config) else {
        return Ok((Vec::new(), None));
    };
    let (mut segments, labels) = list(core, &folder)?;
    segments.retain(|segment| labels.get(&segment.stream) == Some(&shard));
    segments.sort_by_key(|segment| segment.first);
    let (before, behind) =
        segments.split_at(segments.partition_point(|segment| segment.first <= from.batch.0));
    // Of each stream the last.
    let mut lasts = BTreeMap::new();
    lasts.extend(before.iter().map(|segment| (segment.stream, segment)));
    let mut lasts = Vec::from_iter(lasts.into_values());
    lasts.sort_by_key(|segment| segment.first);
    let open = |it: &Segment| Reader::at(&folder, it.path(&folder), it.name(), it.len).ok();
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
    fn the_oldest_go_for_their_age_their_size_or_a_full_disk_and_never_one_that_is_needed() {
        let segments = [(None, 4), (Some(10), 1), (Some(20), 2), (Some(30), 3)]
            .map(|(since, first)| Segment { since: since.map(UnixMs), first, stream: 7, len: 100 });
        let go = |age_ms, bytes, room| {
            Vec::from_iter(
                Limits { age_ms, bytes }.surplus(&segments, room, UnixMs(25)).iter().map(|it| it.first),
            )
        };
        assert!(go(16, 300, ROOM_MIN).is_empty());
        assert_eq!(go(15, 300, ROOM_MIN), [1]);
        assert_eq!(go(16, 199, ROOM_MIN), [1, 2]);
        assert_eq!(go(16, 300, ROOM_MIN - 100), [1]);
        assert_eq!(go(16, 300, 0), [1, 2, 3]);
        assert_eq!(go(0, 300, ROOM_MIN), [1, 2, 3], "switched off, under a clock that was set back");
    }
}
