//! What a dump says of the WAL beside it, and what a later start concludes from that. Blocks.
//!
//! The stamp is a list of words, and a reader skips those that it does not know:
//!
//! | word | meaning |
//! |---|---|
//! | `STREAM-BATCH` | where the WAL on disk ended; a second one, while the WAL is on, where it was about to end |
//! | `node=ID` | who wrote the dump |
//! | `ahead` | the data began as that of the WAL on disk, which has not taken the writes since |
//! | `at=SHARD:EPOCH:BATCH` | the dump has the shard's log up to here at least |
//! | `last` | the primary of that epoch wrote it at its stop: the epoch has no later write |

use super::Persistence;
use super::aside::{self, Origin};
use super::recovery::Found;
use crate::log::wal::folder::Folder;
use capstan_proto::ids::{BatchNumber, NodeId, Position, ShardEpoch};
use std::sync::atomic::Ordering::Relaxed;

/// A stream, and its last batch.
type End = (u64, u64);

fn end_on_disk(core: &Persistence) -> Option<End> {
    let found = Found::in_folder(&Folder::of(&core.engine.env, &core.engine.config)?).transpose()?;
    Some(found.map_or((0, 0), |found| (found.manifest.stream, found.last())))
}

fn word((stream, batch): End) -> String {
    format!("{stream:016x}-{batch}")
}

/// Where the WAL in the node's directory ends, as a word that is the same only if nothing was logged in between.
pub(crate) fn log_end(core: &Persistence) -> Option<String> {
    end_on_disk(core).map(word)
}

/// The stamp of a dump that begins now.
pub(crate) fn log_ends(core: &Persistence) -> Vec<String> {
    let (on_disk, journal) = (end_on_disk(core), core.engine.log.journal());
    let next = journal.is_on().then(|| {
        let last = core.engine.log.seal().batch.0;
        // A log that a power cut has left shorter would not be known again.
        journal.urge(last);
        (journal.state.lock().ledger.history.stream, last)
    });
    let mut words = Vec::from_iter(on_disk.into_iter().chain(next).map(word));
    words.extend(core.engine.id().map(|node| format!("node={node}")));
    // While the WAL is on, writers wait for a new stream, unless it was switched on a moment ago.
    let is_left_behind = next.is_none() || journal.durable().is_none() && journal.gate() != 0;
    if on_disk.is_some() && is_left_behind && !core.ignores_log.load(Relaxed) {
        words.push("ahead".into());
    }
    if let Some((shard, Position { epoch, batch })) = aside::origin(core) {
        words.push(format!("at={shard}:{}:{}", epoch.0, batch.0));
        if core.engine.stopping.has_begun()
            && core.frontend.upgrade().is_none_or(|it| !it.has_clients())
            && core.engine.log.leads() == epoch
        {
            words.push("last".into());
        }
    }
    words
}

/// How a dump compares with the WAL on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Age {
    /// The dump has all that the WAL has, and later writes.
    Newer,
    /// Both have the same acknowledged writes.
    Same,
    /// The WAL has all that the dump has, or what became of it.
    Older,
    /// Either may have keys that the other lacks.
    Unrelated,
}

/// The stamp of a dump that lies in the directory.
#[derive(Debug, Default)]
pub(crate) struct Stamp(String);

impl Stamp {
    pub(crate) fn new(fact: &[u8]) -> Self {
        Self(String::from_utf8_lossy(fact).into_owned())
    }

    pub(crate) fn has(&self, word: &str) -> bool {
        self.0.split(' ').any(|own| own == word)
    }

    pub(crate) fn is_of(&self, node: NodeId) -> bool {
        self.has(&format!("node={node}"))
    }

    /// Whose log the dump has, and how far.
    pub(crate) fn origin(&self) -> Option<Origin> {
        let mut parts = self.0.split(' ').find_map(|word| word.strip_prefix("at="))?.split(':');
        let (shard, epoch, batch) =
            (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some((shard, Position { epoch: ShardEpoch(epoch), batch: BatchNumber(batch) }))
    }

    /// Compares the dump with the WAL in this node's directory.
    pub(crate) fn age(&self, core: &Persistence) -> Age {
        let is_own = core.engine.id().is_some_and(|node| self.is_of(*node));
        end_on_disk(core).map_or(Age::Unrelated, |end| self.age_beside(end, is_own))
    }

    /// Pure.
    fn age_beside(&self, (stream, batch): End, is_own: bool) -> Age {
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
    fn a_dump_is_newer_only_than_the_log_that_its_data_began_with() {
        let age = |stamp: &str, is_own| Stamp::new(stamp.as_bytes()).age_beside((0xa, 5), is_own);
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
