//! The node's data as one file that Redis reads, made piece by piece: for SAVE and for SYNC.
//!
//! Each slot is copied while its lane is held, so it is in the file as it was at one moment, transactions whole; slots are of
//! different moments. No more is in memory than a piece, the copy of one slot, and on a node alone what is frozen.

use super::frozen::Frozen;
use super::{Persistence, versions};
use crate::config::Mode;
use crate::rdb::file::Writing;
use crate::store::{Access, Entry, Held, Lane, Lanes};
use crate::{CAPSTAN_VERSION, REDIS_VERSION};
use capstan_proto::env::UnixMs;
use capstan_proto::library::Libraries;
use capstan_proto::topology::ShardVersions;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

/// The fact by which a file of ours is known.
pub(super) const OURS: &str = "capstan-ver";
/// Where the log in its folder ended when it was begun, and where it was about to.
pub(super) const BEHIND: &str = "capstan-log";
/// A piece has so many bytes, or those of one slot more.
const PIECE_BYTES: usize = 256 * 1024;
/// So many bytes are synced at a time: the log's own syncs wait behind no more.
const UNSYNCED_MAX: usize = 4 << 20;
/// A file begins again when the whole node has changed under it (FLUSHALL, SWAPDB, a full copy), but no more often.
const BEGINNINGS_MAX: usize = 8;

/// Of when the slots in a file are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// Clients go on meanwhile.
    EachItsOwn,
    /// Every lane is held until the file is written.
    One,
}

/// A file in the making.
#[derive(Debug)]
pub struct Dump {
    /// Nothing when the end was written.
    writing: Option<Writing>,
    lane: usize,
    /// Counted among the lane's slots.
    slot: usize,
    keys: u64,
    frozen: Arc<Frozen>,
    /// The versions of the slots as the header states them, if it does.
    versions: Option<ShardVersions>,
    /// A slot was released and filled again since: the next start would free its keys.
    is_outdated: bool,
}

impl Dump {
    /// A dump without the facts of this node, as SYNC sends it.
    pub fn new(now: UnixMs) -> Self {
        Self::with(now, &[(versions::FIELD, versions::NONE)], Arc::default())
    }

    /// The one for a node's own folder. Blocks.
    fn of(core: &Persistence) -> Self {
        let ends = super::log_ends(core).join(" ");
        let own = versions::shard(&core.engine).map(|shard| (shard, versions::stored(&core.engine.lanes)));
        let field =
            own.as_ref().map_or(versions::NONE.to_owned(), |(shard, all)| versions::write(*shard, all));
        let mut facts = Vec::from_iter((!ends.is_empty()).then_some((BEHIND, &*ends)));
        facts.push((versions::FIELD, &field));
        let dump = Self::with(core.engine.wall_time(), &facts, Arc::clone(&core.saves.frozen));
        Self { versions: own.map(|(_, all)| all), ..dump }.with_libraries(&core.engine.libraries.load())
    }

    /// Adds libraries of functions, before the first piece is taken.
    #[must_use]
    pub fn with_libraries(mut self, libraries: &Libraries) -> Self {
        if let Some(writing) = &mut self.writing {
            libraries.iter().for_each(|library| writing.library(&library.code));
        }
        self
    }

    /// Leaves all keys out, before the first piece is taken.
    #[must_use]
    pub const fn without_keys(mut self) -> Self {
        self.lane = usize::MAX;
        self
    }

    fn with(now: UnixMs, facts: &[(&str, &str)], frozen: Arc<Frozen>) -> Self {
        let seconds = (now.0 / 1000).to_string();
        let about = [
            ("redis-ver", REDIS_VERSION),
            (OURS, CAPSTAN_VERSION),
            ("redis-bits", "64"),
            ("ctime", &seconds),
        ];
        let writing = Some(Writing::new(&[&about, facts].concat()));
        Self { writing, lane: 0, slot: 0, keys: 0, frozen, versions: None, is_outdated: false }
    }

    /// Whether the last piece was taken.
    pub const fn has_ended(&self) -> bool {
        self.writing.is_none()
    }

    /// The next piece; the caller holds every lane or none. Blocks.
    pub fn piece(&mut self, lanes: &Lanes, held: &[Held<'_>]) -> Vec<u8> {
        let Some(mut writing) = self.writing.take() else { return Vec::new() };
        while writing.size() < PIECE_BYTES {
            let entries = match held.get(self.lane) {
                Some(lane) => self.copy(lane),
                None if self.lane < lanes.count() => self.copy(&lanes.lock_long(self.lane)),
                None => return writing.finish(),
            };
            entries.iter().for_each(|entry| writing.key(entry));
            self.keys += entries.len() as u64;
        }
        self.writing.insert(writing).take()
    }

    /// A copy of the lane's next slot that holds something; if there is none, the next lane has its turn.
    fn copy(&mut self, lane: &Lane) -> Vec<Entry> {
        while let Some((slot, table)) = lane.slot_at(self.slot) {
            self.slot += 1;
            // What another shard still serves is in that one's file.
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

/// Replaces a file in one step: the old one stays unless the new one is whole and synced. `so_far` hears of the keys. Blocks.
pub(super) fn write(core: &Persistence, path: &Path, moment: Moment, so_far: impl Fn(u64)) -> io::Result<()> {
    let part = path.with_added_extension("part");
    let swept = || core.engine.lanes.lock(0).swept();
    let freezes = moment == Moment::EachItsOwn && core.engine.mode == Mode::Emulated;
    let once = || {
        let before = swept();
        let mut file = File::options().write(true).create(true).truncate(true).mode(0o640).open(&part)?;
        let (mut dump, mut unsynced) = (Dump::of(core), 0);
        if freezes {
            dump.frozen.begin();
        }
        let held = if moment == Moment::One { core.engine.lanes.lock_all() } else { Vec::new() };
        while !dump.has_ended() {
            let piece = dump.piece(&core.engine.lanes, &held);
            file.write_all(&piece)?;
            so_far(dump.keys);
            unsynced += piece.len();
            if unsynced >= UNSYNCED_MAX && held.is_empty() {
                file.sync_data()?;
                unsynced = 0;
            }
        }
        drop(held);
        let is_whole = dump.frozen.end() || !freezes;
        Ok((!dump.is_outdated && (moment == Moment::One || is_whole && swept() == before)).then_some(file))
    };
    let write = || {
        let whole = (0..BEGINNINGS_MAX).find_map(|_| once().transpose());
        core.saves.frozen.end();
        whole
            .unwrap_or_else(|| Err(io::Error::other("all data was replaced again and again")))?
            .sync_data()?;
        rename(&part, path)
    };
    // On a full disk the log needs the room. What cannot be removed is overwritten the next time.
    write().inspect_err(|_| drop(std::fs::remove_file(&part)))
}

/// Renames a file for good.
pub(super) fn rename(from: &std::path::Path, to: &std::path::Path) -> io::Result<()> {
    std::fs::rename(from, to)?;
    to.parent().map_or(Ok(()), |dir| std::fs::File::open(dir)?.sync_all())
}
