//! The entries that a node has set aside: listed, exported and deleted, by the node or by `capstan aside` while it runs. Blocks.
//!
//! An entry is one RDB file that never changes, and its name says all that is known of it, so no lock is needed. Those that the
//! node writes lie in `aside/`. A dump that a start has passed over lies beside `aside/`, with the ending that it got then.

use crate::config::Key;
use crate::persistence::Persistence;
use crate::persistence::import::sources;
use capstan_proto::env::{Files, RealFiles, UnixMs};
use serde::Serialize;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const ASIDE: &str = "aside";

/// Why an entry was set aside.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Reason {
    /// The last writes of a primary, which an asynchronous failover has lost. Only these go by age.
    Tail,
    /// Any other writes behind the point where the node's log parts from its primary's.
    Writes,
    /// All keys, before a full sync from a primary that may lack them.
    Replaced,
    /// All keys, before those of a shard that the node has left were dropped.
    Left,
    /// A dump that was not read, or not all of it.
    Dump,
}

impl Reason {
    const WRITTEN: [Self; 4] = [Self::Tail, Self::Writes, Self::Replaced, Self::Left];

    /// The reason of the entry with this name, if that is the name of one.
    #[must_use]
    pub fn of(name: &str) -> Option<Self> {
        Entry::written(name, 0).or_else(|| Entry::dump(name, 0)).map(|entry| entry.reason)
    }

    const fn word(self) -> &'static str {
        match self {
            Self::Tail => "tail",
            Self::Writes => "writes",
            Self::Replaced => "replaced",
            Self::Left => "left",
            Self::Dump => "dump",
        }
    }

    /// What such an entry holds.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Tail => "the keys of its last writes before a failover",
            Self::Writes => "the keys of writes that its primary never had",
            Self::Replaced => "the keys that it held before a full sync",
            Self::Left => "the keys of a shard that it has left",
            Self::Dump => "a dump that may hold keys which it has not loaded",
        }
    }
}

/// One file that was set aside.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Entry {
    /// The name of the file.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// Why it was set aside.
    pub reason: Reason,
    /// When, in Unix milliseconds; 0 for a dump.
    pub time_ms: u64,
}

/// The name of an entry that the node writes.
pub(super) fn name(time: UnixMs, reason: Reason, id: u32) -> String {
    format!("{}-{}-{id:08x}.rdb", time.0 / 1000, reason.word())
}

/// The size of all of them.
pub(super) fn bytes(entries: &[Entry]) -> u64 {
    entries.iter().map(|entry| entry.bytes).fold(0, u64::saturating_add)
}

impl Entry {
    fn written(text: &str, bytes: u64) -> Option<Self> {
        let mut parts = text.strip_suffix(".rdb")?.split('-');
        let time_ms = parts.next()?.parse::<u64>().ok()?.checked_mul(1000)?;
        let (word, id) = (parts.next()?, u32::from_str_radix(parts.next()?, 16).ok()?);
        let reason = Reason::WRITTEN.into_iter().find(|reason| reason.word() == word)?;
        (name(UnixMs(time_ms), reason, id) == text).then(|| Self {
            name: text.to_owned(),
            bytes,
            reason,
            time_ms,
        })
    }

    fn dump(name: &str, bytes: u64) -> Option<Self> {
        let (ending, number) = name.rsplit_once('.')?.1.split_once('-')?;
        let is_one =
            matches!(ending, "kept" | "unread") && number.parse::<u32>().is_ok() && !name.contains('/');
        // Append-only files are renamed in the same way.
        let is_dump = crate::config::dumps::dump_name(name.rsplit_once('.')?.0).is_ok();
        (is_one && is_dump).then(|| Self { name: name.to_owned(), bytes, reason: Reason::Dump, time_ms: 0 })
    }

    pub(super) fn has_id(&self, id: u32) -> bool {
        self.name == name(UnixMs(self.time_ms), self.reason, id)
    }
}

/// The directory of a node.
#[allow(missing_debug_implementations)]
pub struct Directory {
    pub(super) files: Arc<dyn Files>,
    pub(super) dir: PathBuf,
}

impl Directory {
    /// On this machine.
    #[must_use]
    pub fn at(dir: &Path) -> Self {
        Self { files: Arc::new(RealFiles), dir: dir.to_owned() }
    }

    /// Nothing if the node has none.
    pub(crate) fn of(core: &Persistence) -> Option<Self> {
        let dir = Some(core.engine.config.text(Key::Dir)).filter(|dir| !dir.is_empty())?;
        Some(Self { files: core.engine.env.disk.files()?, dir: PathBuf::from(&*dir) })
    }

    /// Where the next entry is written.
    pub(super) fn part(&self) -> PathBuf {
        self.dir.join(ASIDE).join("part")
    }

    /// Puts the names of the entries on the medium, and that of their directory.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.files.sync_folder(&self.dir.join(ASIDE))?;
        self.files.sync_folder(&self.dir)
    }

    /// Where an entry lies.
    #[must_use]
    pub fn path(&self, entry: &Entry) -> PathBuf {
        if entry.reason == Reason::Dump {
            self.dir.join(&entry.name)
        } else {
            self.dir.join(ASIDE).join(&entry.name)
        }
    }

    /// All entries, the oldest first.
    pub fn list(&self) -> io::Result<Vec<Entry>> {
        let (written, dumps) = (self.files.list(&self.dir.join(ASIDE))?, self.files.list(&self.dir)?);
        let written = written.iter().filter_map(|(name, bytes)| Entry::written(name, *bytes));
        let mut all =
            Vec::from_iter(written.chain(dumps.iter().filter_map(|(name, bytes)| Entry::dump(name, *bytes))));
        all.sort_by(|a, b| (a.time_ms, &a.name).cmp(&(b.time_ms, &b.name)));
        Ok(all)
    }

    /// Deletes an entry.
    pub fn delete(&self, entry: &Entry) -> io::Result<()> {
        self.files.remove(&self.path(entry))
    }

    /// Copies an entry to a new file on this machine, checks the copy, and says how many keys it has.
    pub fn export(&self, entry: &Entry, to: &Path) -> io::Result<u64> {
        let mut from = std::fs::File::open(self.path(entry))?;
        let mut file = std::fs::File::options().write(true).create_new(true).mode(0o640).open(to)?;
        let copied = io::copy(&mut from, &mut file).and_then(|_| file.sync_all());
        let checked = copied.and_then(|()| sources::check(to.to_owned()).map_err(io::Error::other));
        checked.map(|found| found.keys + found.unknown).inspect_err(|_| drop(std::fs::remove_file(to)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_that_a_node_gives_are_entries() {
        for reason in Reason::WRITTEN {
            let entry = Entry::written(&name(UnixMs(7999), reason, 0xab), 1).expect("its own name");
            assert_eq!(
                (entry.reason, entry.time_ms, entry.has_id(0xab), entry.has_id(1)),
                (reason, 7000, true, false)
            );
        }
        assert_eq!(
            ["dump.rdb.kept-1", "a.rdb.unread-12", "dump.db.kept-1"].map(Reason::of),
            [Some(Reason::Dump); 3]
        );
        for name in
            ["part", "dump.rdb", "dump.rdb.read-1", "7-tail-ab.rdb", "7-dump-000000ab.rdb", "../a.rdb.kept-1"]
        {
            assert_eq!(Reason::of(name), None, "{name}");
        }
    }
}
