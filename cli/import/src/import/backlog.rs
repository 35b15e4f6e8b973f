//! The changes that have been received from the source's primaries and that the target does not have yet. The
//! replication links add to this backlog, and each round of copying takes all of it.

use super::changes::{self, Change};
use super::indexes::Unreported;
use super::series::{SeriesWork, Touch};
use crate::resp;
use crate::selection::{Key, Selection};
use crate::{Error, Result};
use capstan_proto::slot::Slot;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

/// The import stops reading the source's replication streams while its unapplied changes take this much
/// memory.
const BYTES_MAX: usize = 512 << 20;
/// The memory that an item uses in addition to its key or command.
const ITEM_BYTES: usize = 64;

/// Maximum number of keys in `Backlog::series`.
const SERIES_MAX: usize = 1_000_000;

/// A position in the replication stream of a Redis or Valkey primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) offset: u64,
    /// The database selected at this position. `None` if its number is above 255.
    pub(super) db: Option<u8>,
}

/// The position in each stream, by replication id.
pub(super) type Positions = BTreeMap<String, Position>;

/// A command from the source to run again at the target, so that its large key need not be copied in full.
pub(super) struct Replay {
    pub(super) key: Key,
    pub(super) stream: Arc<str>,
    /// The stream offset at which the command ends.
    pub(super) offset: u64,
    pub(super) command: Vec<u8>,
}

/// The changes that one round of the import applies to the target, in the order of the fields.
#[derive(Default)]
pub(super) struct Work {
    /// Whether search indexes, their aliases or their synonyms may have changed.
    pub(super) indexes: bool,
    /// The snapshot files, each with the address of the primary that sent it.
    pub(super) snapshots: Vec<(String, PathBuf)>,
    /// Slots to copy again with SCAN.
    pub(super) rescan: BTreeSet<Slot>,
    /// Whether the target must be searched for imported keys that the source has deleted without naming them,
    /// as FLUSHALL does.
    pub(super) sweep: bool,
    pub(super) functions: bool,
    pub(super) replays: Vec<Replay>,
    pub(super) changed: HashSet<Key>,
    /// Those of `changed` that took part in RENAME or MOVE.
    pub(super) renamed: HashSet<Key>,
    pub(super) series: SeriesWork,
    /// A replica has taken over at the source, and may lack writes that were read from its predecessor.
    pub(super) has_failed_over: bool,
    bytes: usize,
}

impl Work {
    /// Returns the work that copies all libraries and indexes, and all keys with SCAN.
    pub(super) fn full_copy() -> Self {
        Self { rescan: Slot::all().collect(), functions: true, indexes: true, ..Self::default() }
    }

    pub(super) fn rescan_all(&mut self) {
        self.rescan.extend(Slot::all());
    }

    /// Returns whether the work reads or writes keys that it does not list individually.
    pub(super) fn is_bulk(&self) -> bool {
        self.sweep || !self.snapshots.is_empty() || !self.rescan.is_empty()
    }
}

#[derive(Default)]
pub(super) struct Backlog {
    pub(super) work: Work,
    /// How far each stream has been added to `work`.
    pub(super) positions: Positions,
    /// The ids of the replication streams whose position was saved by an earlier run, and that no primary has
    /// continued yet.
    pub(super) inherited: BTreeSet<String>,
    /// The id of the replication stream that is being read from each primary, by the primary's address.
    pub(super) linked: BTreeMap<String, Arc<str>>,
    /// Large keys, whose commands are queued and replayed at the target instead of copying the whole value
    /// again.
    pub(super) large: HashSet<Key>,
    /// Keys that are probably time series. A new expiry time does not make the import copy them whole.
    pub(super) series: HashSet<Key>,
    /// What the snapshots and the streams have told about search indexes.
    pub(super) unreported: Unreported,
}

impl Backlog {
    pub(super) fn is_full(&self) -> bool {
        self.work.bytes >= BYTES_MAX
    }

    /// Adds a command that occupies the byte range `span` of `stream`.
    pub(super) fn add(
        &mut self,
        stream: &Arc<str>,
        words: &[&[u8]],
        span: Range<u64>,
        selection: &Selection,
    ) -> Result<()> {
        // During a failover, the old and the new primary may both send this stream. Accept a command only if
        // it starts at the recorded offset.
        let Some(position) = self.positions.get_mut(&**stream).filter(|it| it.offset == span.start) else {
            return Err(Error::Unavailable("another primary continues this replication stream".into()));
        };
        let (offset, db) = (span.end, position.db);
        let change = match changes::of(words, db.unwrap_or_default()) {
            // The link has checked that the command has keys, which are among its arguments.
            Change::Unknown => {
                Change::Keys(words[1..].iter().map(|key| (db.unwrap_or_default(), *key)).collect())
            }
            known => known,
        };
        if db.is_none()
            && selection.database.is_none()
            && matches!(
                change,
                Change::Keys(_)
                    | Change::Renamed(_)
                    | Change::Replayable(_)
                    | Change::Samples(_)
                    | Change::NewRule(_)
                    | Change::Expiry(_)
            )
        {
            return Err(Error::Refused(
                "the source writes to a database beyond 255; choose one with --db".into(),
            ));
        }
        position.offset = offset;
        match (change, db) {
            (Change::Select(selected), _) => position.db = selected,
            (Change::Replayable(name), Some(db)) if selection.has(db, name) => {
                let key = Key::new(db, name);
                // A command without an offset of its own cannot be ordered against the copy of its key.
                if self.large.contains(&key) && !span.is_empty() {
                    let command = resp::encode(words);
                    self.work.bytes += command.len() + name.len() + ITEM_BYTES;
                    self.work.replays.push(Replay { key, stream: stream.clone(), offset, command });
                } else {
                    self.mark(key);
                }
            }
            (Change::Samples(samples), Some(db)) => {
                for (name, touch) in samples.into_iter().filter(|(name, _)| selection.has(db, name)) {
                    self.touch(Key::new(db, name), touch);
                }
            }
            (Change::Expiry(name), Some(db)) if selection.has(db, name) => {
                let key = Key::new(db, name);
                if !self.series.contains(&key) {
                    self.mark(key);
                } else if self.work.series.expiries.insert(key) {
                    self.work.bytes += name.len() + ITEM_BYTES;
                }
            }
            (Change::NewRule(name), Some(db)) if selection.has(db, name) => {
                self.work.series.new_destinations.insert(Key::new(db, name));
                self.mark(Key::new(db, name));
            }
            // Reading the rules of the source shows that the selection lacks a destination.
            (Change::NewRule(_), Some(db)) if selection.has(db, words[1]) => {
                self.mark(Key::new(db, words[1]))
            }
            (Change::Keys(keys), _) => {
                let selected = keys.into_iter().filter(|(db, name)| selection.has(*db, name));
                selected.for_each(|(db, name)| self.mark(Key::new(db, name)));
            }
            (Change::Renamed(names), _) => {
                for (db, name) in names.into_iter().filter(|(db, name)| selection.has(*db, name)) {
                    self.mark(Key::new(db, name));
                    if self.work.renamed.insert(Key::new(db, name)) {
                        self.work.bytes += name.len() + ITEM_BYTES;
                    }
                }
            }
            (Change::Flush, _) => (self.work.sweep, self.work.indexes) = (true, true),
            (Change::Indexes, _) => {
                self.work.indexes = true;
                self.unreported.observe(words);
            }
            (Change::Slots(ranges), _) => {
                self.work.rescan.extend(ranges.into_iter().flatten().filter_map(Slot::new));
            }
            (Change::Functions, _) => self.work.functions = true,
            (
                Change::Replayable(_)
                | Change::Samples(_)
                | Change::NewRule(_)
                | Change::Expiry(_)
                | Change::Unknown
                | Change::Nothing,
                _,
            ) => {}
        }
        Ok(())
    }

    fn touch(&mut self, key: Key, touch: Touch) {
        if !self.work.series.touched.contains_key(&key) {
            self.work.bytes += key.name.len() + ITEM_BYTES;
            self.note_series(&key);
        }
        self.work.bytes += self.work.series.touched.entry(key).or_default().add(touch);
    }

    pub(super) fn note_series(&mut self, key: &Key) {
        if self.series.len() < SERIES_MAX && !self.series.contains(key) {
            self.series.insert(key.clone());
        }
    }

    fn mark(&mut self, key: Key) {
        self.series.remove(&key);
        let bytes = key.name.len() + ITEM_BYTES;
        if self.work.changed.insert(key) {
            self.work.bytes += bytes;
        }
    }

    /// Records that a primary continues the stream `old` under the id `new`.
    pub(super) fn continued(&mut self, old: &str, new: &str) {
        let was_inherited = self.inherited.remove(old);
        self.work.functions = true;
        self.work.indexes = true;
        if old == new {
            return;
        }
        if let Some(position) = self.positions.remove(old) {
            self.positions.insert(new.to_owned(), position);
        }
        self.work.has_failed_over = true;
        if was_inherited {
            // The earlier run may have copied writes that the failover lost, and the affected keys are
            // unknown.
            self.work.rescan_all();
        }
    }

    /// Forgets the replication streams that are not being read and that no primary in `heads` has any more.
    /// Their last deletions may never arrive, so the target is then searched for deleted keys.
    pub(super) fn drop_abandoned(&mut self, heads: &[(String, u64)]) {
        let (before, linked) = (self.positions.len(), &self.linked);
        let is_read = |id: &str| linked.values().any(|stream| **stream == *id);
        self.positions.retain(|id, _| heads.iter().any(|(head, _)| head == id) || is_read(id));
        self.work.sweep |= self.positions.len() < before;
    }
}

/// Returns how many bytes `positions` are behind `heads`, the primaries' current stream ids and offsets.
/// Returns `None` if a stream has no position.
pub(super) fn lag(positions: &Positions, heads: &[(String, u64)]) -> Option<u64> {
    heads.iter().map(|(id, head)| Some(head.saturating_sub(positions.get(id)?.offset))).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backlog() -> Backlog {
        Backlog {
            positions: [("a".into(), Position { offset: 10, db: Some(0) })].into(),
            ..Backlog::default()
        }
    }

    #[test]
    fn only_replayable_commands_on_large_keys_are_kept() {
        let mut backlog = backlog();
        backlog.large.insert(Key::new(2, b"big"));
        let lines = ["RPUSH big x", "SELECT 2", "RPUSH big y", "RPUSH small y", "PERSIST big"];
        for (at, line) in (10..).step_by(5).zip(lines) {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            backlog.add(&"a".into(), &words, at..at + 5, &Selection::default()).unwrap();
        }
        assert_eq!(
            backlog.work.changed,
            [Key::new(0, b"big"), Key::new(2, b"small"), Key::new(2, b"big")].into()
        );
        assert_eq!(Vec::from_iter(backlog.work.replays.iter().map(|replay| replay.offset)), [25]);
        assert_eq!(lag(&backlog.positions, &[("a".into(), 40)]), Some(5));
        assert_eq!(lag(&backlog.positions, &[("a".into(), 0), ("b".into(), 0)]), None);
    }

    #[test]
    fn samples_and_expiry_times_do_not_make_a_series_be_copied_whole() {
        let mut backlog = backlog();
        let lines = [
            "TS.MADD s 1 1 t 2 2",
            "PEXPIREAT s 5",
            "PEXPIREAT plain 5",
            "TS.CREATERULE s d AGGREGATION sum 9",
        ];
        for (at, line) in (10..).zip(lines) {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            backlog.add(&"a".into(), &words, at..at + 1, &Selection::default()).unwrap();
        }
        let Work { changed, series, .. } = backlog.work;
        assert_eq!(changed, [Key::new(0, b"plain"), Key::new(0, b"d")].into());
        assert_eq!((series.touched.len(), series.expiries), (2, [Key::new(0, b"s")].into()));
        assert_eq!(series.new_destinations, [Key::new(0, b"d")].into());
    }

    #[test]
    fn a_failover_between_two_runs_needs_a_new_copy_and_one_within_a_run_does_not() {
        let (mut within, mut between) = (backlog(), backlog());
        between.inherited.insert("a".into());
        within.continued("a", "b");
        between.continued("a", "b");
        assert_eq!(
            (within.work.has_failed_over, within.work.is_bulk(), between.work.is_bulk()),
            (true, false, true)
        );
        assert_eq!(Vec::from_iter(within.positions.keys()), ["b"]);
    }
}
