//! Encodes the node's data piece by piece as an RDB file, for SAVE and SYNC.
//!
//! Each slot is copied under its lane lock, so it appears as it was at one instant, with no partial
//! transactions. Different slots are from different instants. Memory use is one piece, the copy of one slot
//! and, on a standalone node and in a plain group, the keys that `frozen.rs` preserves.

use super::frozen::Frozen;
use super::{Persistence, versions};
use crate::rdb::Origin;
use crate::rdb::file::RdbWriter;
use crate::store::{Access, Entry, Lane, LaneGuard, Lanes};
use crate::{CAPSTAN_VERSION, REDIS_VERSION};
use capstan_proto::env::UnixMs;
use capstan_proto::library::Libraries;
use capstan_proto::topology::ShardVersions;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

/// The auxiliary field that marks a file as written by Capstan.
pub(super) const VERSION_FIELD: &str = "capstan-ver";
/// The RDB auxiliary field that records where the WAL ended when the dump began, or was about to end. At
/// startup it shows whether the dump or the WAL is newer.
pub(super) const LOG_FIELD: &str = "capstan-log";
/// The target size of one chunk of a dump. A chunk may exceed it by one slot.
const PIECE_BYTES: usize = 256 * 1024;
/// A dump is fsynced each time this many bytes have been written, so that the WAL's fsyncs never queue behind
/// much more.
const UNSYNCED_BYTES_MAX: usize = 4 << 20;
/// Maximum number of times that writing a dump is started. It restarts when, for example, FLUSHALL, SWAPDB or
/// a full sync intervenes.
const ATTEMPTS_MAX: usize = 8;

/// Whether all slots in a dump are from the same instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DumpConsistency {
    /// Each slot is from its own instant, and clients keep running.
    PerSlot,
    /// Every lane stays locked until the file is written.
    PointInTime,
}

/// A dump in progress.
#[derive(Debug)]
pub struct Dump {
    /// The RDB encoder, or `None` after the last piece.
    writing: Option<RdbWriter>,
    lane: usize,
    /// The index of the next slot within the lane.
    slot: usize,
    keys: u64,
    frozen: Arc<Frozen>,
    /// The slots' version numbers as written to the dump's header, if any. After loading, they show which
    /// slots have since been released.
    versions: Option<ShardVersions>,
    /// Whether a slot was released and then refilled after the header was written. The header then has the
    /// slot's old version number, so a node that loads this dump would wrongly free the new keys.
    is_outdated: bool,
    /// For a feed: the id of the markers that record in the log when each slot was copied.
    markers: Option<u64>,
    is_loadable: bool,
}

impl Dump {
    /// Starts a dump without this node's WAL position and slot versions, as SYNC sends it.
    pub fn new(now: UnixMs) -> Self {
        Self::with(now, Origin::Redis, &[(versions::FIELD, versions::NONE)], Arc::default())
    }

    /// Starts the dump of a feed, in the format of `origin`. After each slot it logs a marker of `copy`,
    /// whose piece is the number of the lane's next slot, or `u64::MAX` after its last.
    pub(crate) fn for_feed(now: UnixMs, copy: u64, origin: Origin, keeps_tokens: bool) -> Self {
        let mut dump = Self::with(now, origin, &[(versions::FIELD, versions::NONE)], Arc::default());
        dump.markers = Some(copy);
        if !keeps_tokens {
            dump.writing.iter_mut().for_each(RdbWriter::omit_tokens);
        }
        dump
    }

    /// Starts a dump for the node's own data directory. Blocking.
    fn of(core: &Persistence) -> Self {
        let ends = super::stamp_words(core).join(" ");
        let own = versions::shard(&core.engine).map(|shard| (shard, versions::stored(&core.engine.lanes)));
        let field =
            own.as_ref().map_or(versions::NONE.to_owned(), |(shard, all)| versions::write(*shard, all));
        let mut facts = Vec::from_iter((!ends.is_empty()).then_some((LOG_FIELD, &*ends)));
        facts.push((versions::FIELD, &field));
        let dump = Self::with(core.engine.wall_time(), Origin::Redis, &facts, Arc::clone(&core.saves.frozen));
        Self { versions: own.map(|(_, all)| all), ..dump }.with_libraries(&core.engine.libraries.load())
    }

    /// Adds function libraries. Must be called before the first piece is taken.
    #[must_use]
    pub fn with_libraries(mut self, libraries: &Libraries) -> Self {
        if let Some(writing) = &mut self.writing {
            libraries.iter().for_each(|library| writing.library(&library.code));
        }
        self
    }

    /// Omits all keys. Must be called before the first piece is taken.
    #[must_use]
    pub const fn without_keys(mut self) -> Self {
        self.lane = usize::MAX;
        self
    }

    fn with(now: UnixMs, origin: Origin, facts: &[(&str, &str)], frozen: Arc<Frozen>) -> Self {
        let seconds = (now.0 / 1000).to_string();
        let about = [
            ("redis-ver", REDIS_VERSION),
            (VERSION_FIELD, CAPSTAN_VERSION),
            ("redis-bits", "64"),
            ("ctime", &seconds),
        ];
        let writing = Some(RdbWriter::in_format_of(origin, &[&about, facts].concat()));
        Self {
            writing,
            lane: 0,
            slot: 0,
            keys: 0,
            frozen,
            versions: None,
            is_outdated: false,
            markers: None,
            is_loadable: true,
        }
    }

    /// Whether the last piece was taken.
    pub const fn has_ended(&self) -> bool {
        self.writing.is_none()
    }

    /// Returns whether the server whose format this is can load all pieces so far.
    pub(crate) const fn is_loadable(&self) -> bool {
        self.is_loadable
    }

    /// Returns the next chunk of the RDB file. `held` has the guards of all lanes if the caller has locked
    /// them; if it is empty, each lane is locked as needed. Blocking.
    pub fn piece(&mut self, lanes: &Lanes, held: &[LaneGuard<'_>]) -> Vec<u8> {
        let Some(mut writing) = self.writing.take() else { return Vec::new() };
        while writing.size() < PIECE_BYTES {
            let entries = match held.get(self.lane) {
                Some(lane) => self.copy(lane),
                None if self.lane < lanes.count() => self.copy_and_mark(&mut lanes.lock_long(self.lane)),
                None => return writing.finish(),
            };
            entries.iter().for_each(|entry| writing.key(entry));
            self.is_loadable = writing.is_loadable();
            self.keys += entries.len() as u64;
        }
        self.writing.insert(writing).take()
    }

    fn copy_and_mark(&mut self, lane: &mut Lane) -> Vec<Entry> {
        let entries = self.copy(lane);
        if let (Some(copy), Some((first, _))) = (self.markers, lane.slot_at(0)) {
            let next = lane.slot_at(self.slot).filter(|_| self.lane == lane.number());
            lane.mark(first, copy, next.map_or(u64::MAX, |(slot, _)| slot.number().into()));
        }
        entries
    }

    /// Copies the lane's next non-empty slot. If there is none, advances to the next lane and returns no
    /// entries.
    fn copy(&mut self, lane: &Lane) -> Vec<Entry> {
        while let Some((slot, table)) = lane.slot_at(self.slot) {
            self.slot += 1;
            // Skip staged slots: another shard still serves them, and includes them in its own dump.
            let entries = (table.access() != Access::Staged).then(|| self.frozen.take(lane, slot));
            if let Some(entries) = entries.filter(|entries| !entries.is_empty()) {
                self.is_outdated |=
                    self.versions.as_ref().is_some_and(|all| all.of(slot).is_released_by(table.version));
                return entries;
            }
        }
        (self.lane, self.slot) = (self.lane + 1, 0);
        Vec::new()
    }
}

/// Writes a dump and atomically replaces `path` once it is complete and fsynced. `on_progress` is called with
/// the number of keys so far. Blocking.
pub(super) fn write(
    core: &Persistence,
    path: &Path,
    moment: DumpConsistency,
    on_progress: impl Fn(u64),
) -> io::Result<()> {
    let part = path.with_added_extension("part");
    let swept = || core.engine.lanes.lock(0).node_wide_changes();
    let freezes = moment == DumpConsistency::PerSlot && !core.engine.is_sharded;
    let once = || {
        let before = swept();
        let mut file = File::options().write(true).create(true).truncate(true).mode(0o640).open(&part)?;
        let (mut dump, mut unsynced) = (Dump::of(core), 0);
        if freezes {
            dump.frozen.begin();
        }
        let held =
            if moment == DumpConsistency::PointInTime { core.engine.lanes.lock_all() } else { Vec::new() };
        while !dump.has_ended() {
            let piece = dump.piece(&core.engine.lanes, &held);
            file.write_all(&piece)?;
            on_progress(dump.keys);
            unsynced += piece.len();
            if unsynced >= UNSYNCED_BYTES_MAX && held.is_empty() {
                file.sync_data()?;
                unsynced = 0;
            }
        }
        drop(held);
        let is_whole = dump.frozen.end() || !freezes;
        Ok((!dump.is_outdated && (moment == DumpConsistency::PointInTime || is_whole && swept() == before))
            .then_some(file))
    };
    let write = || {
        let whole = (0..ATTEMPTS_MAX).find_map(|_| once().transpose());
        core.saves.frozen.end();
        whole
            .unwrap_or_else(|| Err(io::Error::other("all data was replaced again and again")))?
            .sync_data()?;
        rename(&part, path)
    };
    // Delete the partial file, because on a full disk the WAL needs the space. If that fails, the next dump
    // overwrites it.
    write().inspect_err(|_| drop(std::fs::remove_file(&part)))
}

/// Renames a file and fsyncs its directory.
pub(super) fn rename(from: &std::path::Path, to: &std::path::Path) -> io::Result<()> {
    std::fs::rename(from, to)?;
    to.parent().map_or(Ok(()), |dir| std::fs::File::open(dir)?.sync_all())
}
