//! The *stamp* in a dump, which records the state of the WAL so that a later start can tell whether the dump
//! or the WAL is newer. Reading the WAL's end blocks on disk I/O.
//!
//! The stamp is a list of words, and a reader skips words that it does not know:
//!
//! * `STREAM-BATCH`: the stream id and last batch of the WAL on disk. While the WAL is on, a second such word
//!   gives its end once the queued batches are written.
//! * `node=ID`: the node that wrote the dump.
//! * `ahead`: the data started from the WAL on disk, but later writes did not go to that WAL.
//! * `at=SHARD:EPOCH:BATCH`: the dump contains the shard's log at least up to this position.
//! * `last`: the primary of that epoch wrote the dump at shutdown, so the epoch has no later write.

use super::Persistence;
use super::aside::{self, Origin};
use super::recovery::StoredLog;
use crate::log::wal::dir::WalDir;
use capstan_proto::ids::{BatchNumber, NodeId, Position, ShardEpoch};
use std::sync::atomic::Ordering::Relaxed;

/// The end of a WAL: its stream id and last batch.
pub(super) type End = (u64, u64);

pub(super) fn end_on_disk(core: &Persistence) -> Option<End> {
    let found = StoredLog::in_dir(&WalDir::of(&core.engine.env, &core.engine.config)?).transpose()?;
    Some(found.map_or((0, 0), |found| (found.manifest.stream, found.last())))
}

fn word((stream, batch): End) -> String {
    format!("{stream:016x}-{batch}")
}

/// Returns the end of the WAL on disk as `STREAM-BATCH`, the form used in a dump's `Stamp`. Two calls return
/// the same text only if nothing was logged in between.
pub(crate) fn log_end(core: &Persistence) -> Option<String> {
    end_on_disk(core).map(word)
}

/// Returns the words of the `Stamp` for a dump of this instant, at which the log ends at `last`. They let a
/// later start compare the dump with the WAL, which ended at `on_disk` a moment ago.
pub(super) fn stamp_words(core: &Persistence, on_disk: Option<End>, last: Position) -> Vec<String> {
    let (wal, last) = (core.engine.log.wal(), last.batch.0);
    let next = wal.is_on().then(|| {
        // Sync now: if a power failure shortened the WAL, it would no longer match the stamp.
        wal.request_fsync(last);
        (wal.state.lock().watermarks.current.stream, last)
    });
    let mut words = Vec::from_iter(on_disk.into_iter().chain(next).map(word));
    words.extend(core.engine.id().map(|node| format!("node={node}")));
    // The data can be ahead of the WAL on disk in two cases: the WAL is off, or it has just been switched on
    // and its first checkpoint is not finished. Otherwise writers wait for that checkpoint (the gate is 0).
    let is_left_behind = next.is_none() || wal.durable().is_none() && wal.gate() != 0;
    if on_disk.is_some() && is_left_behind && !core.ignores_log.load(Relaxed) {
        words.push("ahead".into());
    }
    if let Some((shard, Position { epoch, batch })) = aside::origin(core) {
        words.push(format!("at={shard}:{}:{}", epoch.0, batch.0));
        if core.engine.stopping.has_begun()
            && core.frontend.upgrade().is_none_or(|it| !it.has_clients())
            && core.engine.log.primary_epoch() == epoch
        {
            words.push("last".into());
        }
    }
    words
}

/// How a dump compares with the WAL on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Age {
    /// The dump has everything in the WAL, and later writes.
    Newer,
    /// Both have the same acknowledged writes.
    Same,
    /// The WAL has everything in the dump, or newer versions of it.
    Older,
    /// Either may have keys that the other lacks.
    Unrelated,
}

/// The header field of a dump that records the state of the WAL when the dump was written.
#[derive(Debug, Default)]
pub(crate) struct Stamp(String);

impl Stamp {
    pub(crate) fn new(field: &[u8]) -> Self {
        Self(String::from_utf8_lossy(field).into_owned())
    }

    pub(crate) fn has(&self, word: &str) -> bool {
        self.0.split(' ').any(|own| own == word)
    }

    pub(crate) fn is_written_by(&self, node: NodeId) -> bool {
        self.has(&format!("node={node}"))
    }

    /// Returns the shard that the dump belongs to, and the position up to which it contains that shard's log.
    pub(crate) fn origin(&self) -> Option<Origin> {
        let mut parts = self.0.split(' ').find_map(|word| word.strip_prefix("at="))?.split(':');
        let (shard, epoch, batch) =
            (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some((shard, Position { epoch: ShardEpoch(epoch), batch: BatchNumber(batch) }))
    }

    /// Compares the dump with the WAL in this node's directory.
    pub(crate) fn age(&self, core: &Persistence) -> Age {
        let is_own = core.engine.id().is_some_and(|node| self.is_written_by(*node));
        end_on_disk(core).map_or(Age::Unrelated, |end| self.age_relative_to(end, is_own))
    }

    /// Compares the dump with a WAL that has the given end. `is_own` is whether this node wrote the dump.
    fn age_relative_to(&self, (stream, batch): End, is_own: bool) -> Age {
        let end = |word: &str| {
            let (stream, batch) = word.split_once('-')?;
            Some((u64::from_str_radix(stream, 16).ok()?, batch.parse::<u64>().ok()?))
        };
        let (ends, is_ahead) = (Vec::from_iter(self.0.split(' ').filter_map(end)), self.has("ahead"));
        match ends[..] {
            [(of, then), ..] if of == stream && is_ahead && batch <= then => Age::Newer,
            [(of, _), ..] if of == stream && (is_ahead || ends.len() == 1) => Age::Unrelated,
            _ if ends.contains(&(stream, batch)) => Age::Same,
            _ if ends.iter().any(|end| end.0 == stream && end.1 > batch) => Age::Unrelated,
            _ if is_own || ends.iter().any(|end| end.0 == stream) => Age::Older,
            _ => Age::Unrelated,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dump_counts_as_newer_only_if_it_continues_this_wal() {
        let age = |stamp: &str, is_own| Stamp::new(stamp.as_bytes()).age_relative_to((0xa, 5), is_own);
        assert_eq!(age("a-5 ahead", true), Age::Newer);
        assert_eq!(age("a-6 ahead", true), Age::Newer, "a power cut has shortened the log");
        assert_eq!(age("a-4 ahead", true), Age::Unrelated, "both have gone on");
        assert_eq!(age("a-5", true), Age::Unrelated, "the node had started without the log");
        assert_eq!(age("a-4 a-5", false), Age::Same);
        assert_eq!(age("a-3 a-4", false), Age::Older);
        assert_eq!(age("a-8 a-9", true), Age::Unrelated, "the log was cut, or an older one put back");
        assert_eq!(age("9-5 ahead", true), Age::Older, "the log was written anew from it");
        assert_eq!(age("9-5 9-5", false), Age::Unrelated, "it is another node's");
    }
}
