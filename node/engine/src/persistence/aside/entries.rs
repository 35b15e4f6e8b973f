//! Lists, exports and deletes set-aside entries, for the node or for `capstan aside` while the node runs. All
//! calls are blocking.
//!
//! An entry is one immutable RDB file whose name holds all its metadata, so no lock is needed. Entries that
//! the node writes are in `aside/`. A dump that was skipped at startup stays in the data directory, with the
//! extension that it was given then.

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
    /// The last writes of a primary, lost in an asynchronous failover. Only these entries are deleted by age.
    Tail,
    /// Any other writes after the point where the node's log diverged from its primary's.
    Writes,
    /// All keys, before a full sync from a primary that may lack them.
    Replaced,
    /// All keys, before the node dropped them because it left their shard.
    Left,
    /// A dump that was not loaded, or only in part.
    Dump,
}

impl Reason {
    const WRITTEN: [Self; 4] = [Self::Tail, Self::Writes, Self::Replaced, Self::Left];

    /// Returns the reason encoded in `name`, or `None` if that is not the name of an entry.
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

    /// Describes the contents of a file that was set aside for this reason, for messages.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Tail => "the keys of its last writes before a failover",
            Self::Writes => "the keys of writes that its primary never had",
            Self::Replaced => "the keys that it held before a full sync, or before a standby's new copy",
            Self::Left => "the keys of a shard that it has left, or of slots that have left it",
            Self::Dump => "a dump that may hold keys which it has not loaded",
        }
    }
}

/// One file that was set aside.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Entry {
    /// The name of the file.
    pub name: String,
    /// The file size.
    pub bytes: u64,
    pub reason: Reason,
    /// When it was set aside, in Unix milliseconds; 0 for a dump.
    pub time_ms: u64,
}

/// Returns the file name for an entry that the node writes.
pub(super) fn name(time: UnixMs, reason: Reason, id: u32) -> String {
    format!("{}-{}-{id:08x}.rdb", time.0 / 1000, reason.word())
}

/// Returns the total size of `entries`.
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
        // Check the original name too, because skipped append-only files get the same extensions but are not
        // set-aside entries.
        let is_dump = crate::config::dumps::dump_name(name.rsplit_once('.')?.0).is_ok();
        (is_one && is_dump).then(|| Self { name: name.to_owned(), bytes, reason: Reason::Dump, time_ms: 0 })
    }

    pub(super) fn has_id(&self, id: u32) -> bool {
        self.name == name(UnixMs(self.time_ms), self.reason, id)
    }
}

/// A node's data directory, for access to its set-aside entries.
#[allow(missing_debug_implementations)]
pub struct Directory {
    pub(super) files: Arc<dyn Files>,
    pub(super) dir: PathBuf,
}

impl Directory {
    /// Refers to the data directory `dir` on the real file system.
    #[must_use]
    pub fn at(dir: &Path) -> Self {
        Self { files: Arc::new(RealFiles), dir: dir.to_owned() }
    }

    /// Returns the node's data directory, or `None` if it has none.
    pub(crate) fn of(core: &Persistence) -> Option<Self> {
        let dir = Some(core.engine.config.text(Key::Dir)).filter(|dir| !dir.is_empty())?;
        Some(Self { files: core.engine.env.disk.files()?, dir: PathBuf::from(&*dir) })
    }

    /// Returns the temporary path at which the next entry is written.
    pub(super) fn part(&self) -> PathBuf {
        self.dir.join(ASIDE).join("part")
    }

    /// Fsyncs `aside/` and its parent, so that the names of the entries are durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.files.sync_dir(&self.dir.join(ASIDE))?;
        self.files.sync_dir(&self.dir)
    }

    /// Returns the path of an entry.
    #[must_use]
    pub fn path(&self, entry: &Entry) -> PathBuf {
        if entry.reason == Reason::Dump {
            self.dir.join(&entry.name)
        } else {
            self.dir.join(ASIDE).join(&entry.name)
        }
    }

    /// Lists all entries, oldest first.
    pub fn list(&self) -> io::Result<Vec<Entry>> {
        let (written, dumps) = (self.files.list(&self.dir.join(ASIDE))?, self.files.list(&self.dir)?);
        let written = written.iter().filter_map(|(name, bytes)| Entry::written(name, *bytes));
        let mut all =
            Vec::from_iter(written.chain(dumps.iter().filter_map(|(name, bytes)| Entry::dump(name, *bytes))));
        all.sort_by(|a, b| (a.time_ms, &a.name).cmp(&(b.time_ms, &b.name)));
        Ok(all)
    }

    pub fn delete(&self, entry: &Entry) -> io::Result<()> {
        self.files.remove(&self.path(entry))
    }

    /// Copies an entry to the new file `to`, verifies the copy, and returns its number of keys.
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
    fn foreign_file_names_are_not_listed_as_entries() {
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
