//! Finds the dumps and append-only files in a directory and reads them. All of this blocks on disk I/O.

use super::dragonfly::{self, Snapshot};
use super::reading::{Item, Unreadable, Visitor, Window};
use super::{ImportError, manifest};
use crate::persistence::dump;
use crate::persistence::stamp::Stamp;
use capstan_node_store::hash::Hasher;
use capstan_node_store::rdb::file::{self, RdbItem};
use capstan_proto::ids::NodeId;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The names of the append-only directory of Redis 7, and of the single file of earlier versions.
const APPEND_ONLY_NAMES: [&str; 2] = ["appendonlydir", "appendonly.aof"];
/// The possible first bytes of an RDB file.
const MAGICS: [&[u8]; 3] = [b"REDIS0", b"VALKEY0", file::COMPRESSED_MAGIC];
/// Number of leading bytes of a dump that are searched for auxiliary fields.
const AUX_FIELDS_BYTES: u64 = 512;
/// Number of leading bytes of a dump that are searched for its last auxiliary fields: the slots' version
/// numbers, which can take about 35 bytes per slot, and their origins.
const LONG_AUX_FIELDS_BYTES: u64 = 1 << 20;
/// Maximum bytes read from the manifest of a Redis append-only directory, which normally has a few lines.
const MANIFEST_BYTES_MAX: u64 = 1 << 20;

/// A file or directory from which a node can load data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// An append-only file or directory of Redis.
    AppendOnly(PathBuf),
    /// An RDB file of another server, or a file of a snapshot of Dragonfly, which stands for all its files.
    Dump(PathBuf),
    /// An RDB file that Capstan wrote.
    OurDump(PathBuf),
}

/// Returns a function that attaches `path` to a read error.
pub(super) fn error_in<E: Into<Unreadable>>(path: &Path) -> impl FnOnce(E) -> ImportError {
    move |why| ImportError::File(path.to_owned(), why.into())
}

impl Source {
    /// Returns the existing sources in the directory of `dump`, in the order that Redis with `appendonly yes`
    /// prefers: append-only data, then `dump`. Snapshots of Dragonfly come last, but before a dump of Capstan.
    pub fn all(dump: PathBuf) -> Vec<Self> {
        let appended =
            APPEND_ONLY_NAMES.iter().map(|name| dump.with_file_name(name)).filter(|path| may_exist(path));
        let mut all: Vec<Self> = appended.map(Self::AppendOnly).collect();
        let snapshots = dragonfly::other_snapshots(&dump).into_iter().map(Self::Dump);
        if aux_field(&dump, dump::VERSION_FIELD).is_some() {
            all.extend(snapshots.chain([Self::OurDump(dump)]));
        } else {
            let named = Some(Self::Dump(dump)).filter(|it| it.entries().iter().any(|path| may_exist(path)));
            all.extend(named.into_iter().chain(snapshots));
        }
        all
    }

    /// Returns the path of the file or the append-only directory.
    pub fn path(&self) -> &Path {
        let (Self::AppendOnly(path) | Self::Dump(path) | Self::OurDump(path)) = self;
        path
    }

    pub(crate) const fn is_foreign(&self) -> bool {
        !matches!(self, Self::OurDump(_))
    }

    /// Returns whether this is a dump of a sharded cluster with keys in pinned databases.
    #[must_use]
    pub fn has_pinned_keys(&self) -> bool {
        !self.is_foreign() && long_aux_field(self.path(), dump::PINNED_FIELD).is_some()
    }

    /// Returns whether this is a dump written by `node`.
    pub(crate) fn is_written_by(&self, node: NodeId) -> bool {
        !self.is_foreign()
            && Stamp::new(&aux_field(self.path(), dump::LOG_FIELD).unwrap_or_default()).is_written_by(node)
    }

    /// Returns whether the source begins with a dump of Valkey. The release in a dump of Redis says nothing about the
    /// commands after it, because an upgraded server appends to the same files.
    #[must_use]
    pub fn is_of_valkey(&self) -> bool {
        self.files()
            .is_ok_and(|files| files.first().is_some_and(|base| aux_field(base, "valkey-ver").is_some()))
    }

    /// Returns whether this is append-only data whose last change is older than the other server's `dump`.
    pub(super) fn is_outdated_by(&self, dump: &Self) -> bool {
        let (Self::AppendOnly(_), Self::Dump(dump), Ok(files)) = (self, dump, self.files()) else {
            return false;
        };
        let changed_at = |path: &PathBuf| Some(path.metadata().ok()?.mtime());
        let Some(saved_at) = saved_at(dump) else { return false };
        // Some tools give all copies a fixed time. The dump then seems to have changed before it was saved.
        changed_at(dump) >= Some(saved_at)
            && files.iter().all(|path| changed_at(path).is_some_and(|time| time < saved_at))
    }

    /// Returns the entries of the data directory that make up this source.
    pub(super) fn entries(&self) -> Vec<PathBuf> {
        Snapshot::of(self.path()).map_or_else(|| vec![self.path().to_owned()], |it| it.existing_files())
    }

    fn files(&self) -> Result<Vec<PathBuf>, ImportError> {
        if let Some(snapshot) = Snapshot::of(self.path()) {
            return snapshot.files().map_err(error_in(self.path()));
        }
        if self.path().is_dir() { manifest_files(self.path()) } else { Ok(vec![self.path().to_owned()]) }
    }

    /// Returns the total size of the source's files.
    pub fn bytes(&self) -> Result<u64, ImportError> {
        self.files()?
            .iter()
            .map(|path| path.metadata().map(|facts| facts.len()).map_err(error_in(path)))
            .sum()
    }

    /// Passes every item in the source's files to `visit`. If the last file ends with an incomplete command
    /// or transaction, returns a warning text. In any other file that is an error.
    pub fn read(&self, hasher: &Hasher, visit: Visitor<'_>) -> Result<Option<String>, ImportError> {
        let mut torn: Option<(PathBuf, u64)> = None;
        let is_snapshot = Snapshot::of(self.path()).is_some();
        let files = self.files()?;
        let shard_files = files.len().saturating_sub(1) as u64;
        for path in files {
            if let Some((before, offset)) = torn {
                return Err(ImportError::File(before, Unreadable::Commands(offset)));
            }
            let mut window =
                open(&path).and_then(|file| Window::open(file, visit)).map_err(error_in(&path))?;
            match !matches!(self, Self::AppendOnly(_))
                || path.extension().is_some_and(|ending| ending == "rdb")
            {
                _ if is_snapshot => window.snapshot_part(hasher, shard_files).map_err(error_in(&path))?,
                true => window.dump(hasher).map_err(error_in(&path))?,
                false => {
                    torn = window
                        .append_only_file(hasher)
                        .map_err(error_in(&path))?
                        .map(|offset| (path.clone(), offset))
                }
            }
        }
        Ok(torn.map(|(path, at)| {
            format!("{}: from byte {at} on it is not complete, and is left out", path.display())
        }))
    }
}

/// Returns `false` only if `path` is known not to exist. A dangling symlink or an I/O error counts as
/// present.
pub(super) fn may_exist(path: &Path) -> bool {
    !path.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// Opens `path` if it is a regular file. A pipe would block, and a device may never end.
fn open(path: &Path) -> io::Result<File> {
    match path.metadata()?.is_file() {
        true => File::open(path),
        false => Err(io::Error::other("not a regular file: put one in its place, or take it away")),
    }
}

/// Returns the value of the auxiliary field `name` of a dump.
pub(super) fn aux_field(dump: &Path, name: &str) -> Option<Vec<u8>> {
    file::aux_field(&read_prefix(dump, AUX_FIELDS_BYTES).ok()?, name)
}

/// Returns the Unix time, in seconds, at which Redis began to write `dump`.
fn saved_at(dump: &Path) -> Option<i64> {
    str::from_utf8(&aux_field(dump, "ctime")?).ok()?.parse().ok()
}

/// Like `aux_field`, but reads enough of the dump to cover its last auxiliary field, which may be long.
pub(crate) fn long_aux_field(dump: &Path, name: &str) -> Option<Vec<u8>> {
    file::aux_field(&read_prefix(dump, LONG_AUX_FIELDS_BYTES).ok()?, name)
}

pub(super) fn read_prefix(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.take(bytes_max).read_to_end(&mut bytes).map(|_| bytes)
}

/// Returns the sorted names of all entries of `dir`.
pub(crate) fn names(dir: &Path) -> io::Result<BTreeSet<String>> {
    std::fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Returns the manifest of append-only files that lie directly in `dir`, if there is one.
pub(super) fn loose_manifest(dir: &Path) -> Option<PathBuf> {
    names(dir).ok()?.into_iter().find(|name| name.ends_with(".aof.manifest")).map(|name| dir.join(name))
}

/// Returns the append-only files and directories in `dir` to which Redis' configuration has given other names.
pub(super) fn renamed_append_only(dir: &Path) -> Vec<PathBuf> {
    let is_append_only = |name: &String| match dir.join(name) {
        path if path.is_dir() => loose_manifest(&path).is_some(),
        _ => name.ends_with(".aof") && loose_manifest(dir).is_none(),
    };
    let names = names(dir).unwrap_or_default().into_iter();
    // A further suffix marks a copy that was set aside.
    let is_usual = |name: &String| {
        let mut suffixes = APPEND_ONLY_NAMES.iter().filter_map(|usual| name.strip_prefix(usual));
        suffixes.any(|suffix| suffix.is_empty() || suffix.starts_with('.'))
    };
    let others = names.filter(|name| !is_usual(name));
    others.filter(is_append_only).map(|name| dir.join(name)).collect()
}

/// Returns the files of an append-only directory in load order.
fn manifest_files(dir: &Path) -> Result<Vec<PathBuf>, ImportError> {
    let mut all = names(dir).map_err(error_in(dir))?;
    // Skip the files that Redis has not finished writing.
    all.retain(|name| !name.starts_with("temp-"));
    let manifests: Vec<_> =
        all.iter().filter(|name| name.ends_with(".manifest")).map(|name| dir.join(name)).collect();
    let [path] = &manifests[..] else {
        return Err(error_in(dir)(Unreadable::Manifest(format!(
            "it needs one manifest, and has {}",
            manifests.len()
        ))));
    };
    let text = read_prefix(path, MANIFEST_BYTES_MAX).map_err(error_in(path))?;
    let names = manifest::read(&text, all).map_err(Unreadable::Manifest).map_err(error_in(path))?;
    Ok(names.iter().map(|name| dir.join(name)).collect())
}

/// A summary of the contents of a dump or append-only file. Its commands are only counted, so loading it may
/// still fail.
#[derive(Debug, Default)]
pub(crate) struct Checked {
    pub(crate) keys: u64,
    pub(crate) unknown: u64,
    pub(crate) commands: u64,
    pub(crate) torn: Option<String>,
}

/// Parses a file or an append-only directory and counts its contents, without storing them.
pub(crate) fn check(path: PathBuf) -> Result<Checked, ImportError> {
    let mut checked = Checked::default();
    let torn = Source::AppendOnly(path).read(&Hasher::seeded(0), &mut |item| {
        match item {
            Item::Found(RdbItem::Key(_)) => checked.keys += 1,
            Item::Found(RdbItem::Foreign { .. }) => checked.unknown += 1,
            Item::Command(_) | Item::Found(RdbItem::Command { .. }) => checked.commands += 1,
            Item::Found(
                RdbItem::Functions(_)
                | RdbItem::SearchIndexes(_)
                | RdbItem::SkippedIndex(_)
                | RdbItem::DragonflySearch(_)
                | RdbItem::Import { .. },
            )
            | Item::Commands
            | Item::Bytes(_) => {}
        }
        Ok(())
    })?;
    Ok(Checked { torn, ..checked })
}

/// Returns the names of all dumps and append-only data in `dir`, regardless of `dbfilename`. A snapshot of
/// Dragonfly is named by its first file.
pub(crate) fn names_in(dir: &Path) -> io::Result<Vec<String>> {
    let is_dump = |name: &str| {
        let has_magic = || {
            read_prefix(&dir.join(name), AUX_FIELDS_BYTES)
                .is_ok_and(|start| MAGICS.iter().any(|it| start.starts_with(it)))
        };
        match Snapshot::of(&dir.join(name)) {
            Some(snapshot) => snapshot.existing_files().first().is_some_and(|first| first.ends_with(name)),
            None => crate::config::dumps::dump_name(name).is_ok() && (name.ends_with(".rdb") || has_magic()),
        }
    };
    Ok(names(dir)?.into_iter().filter(|name| APPEND_ONLY_NAMES.contains(&&**name) || is_dump(name)).collect())
}
