//! Finds the dumps and append-only files in a directory and reads them. All of this blocks on disk I/O.

use super::reading::{Item, Show, Unreadable, Window};
use super::{Refusal, manifest};
use crate::persistence::dump;
use crate::persistence::stamp::Stamp;
use crate::rdb::file::{Found, stated};
use crate::store::hash::Hasher;
use capstan_proto::ids::NodeId;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// The names of the append-only directory of Redis 7, and of the single file of earlier versions.
const APPENDED: [&str; 2] = ["appendonlydir", "appendonly.aof"];
/// The possible first bytes of an RDB file.
const MAGICS: [&[u8]; 2] = [b"REDIS0", b"VALKEY0"];
/// Number of leading bytes of a dump that are searched for auxiliary fields.
const FACTS_BYTES: u64 = 512;
/// The search limit for the last auxiliary field, which can take about 35 bytes per slot.
const LONG_FACTS_BYTES: u64 = 1 << 20;
/// Read limit for a manifest, which normally has a few lines.
const MANIFEST_BYTES_MAX: u64 = 1 << 20;

/// A file or directory from which a node can load data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// An append-only file or directory of Redis.
    Appended(PathBuf),
    /// An RDB file of another server.
    Dump(PathBuf),
    /// An RDB file that Capstan wrote.
    OurDump(PathBuf),
}

/// Returns a function that attaches `path` to a read error.
pub(super) fn at<E: Into<Unreadable>>(path: &Path) -> impl FnOnce(E) -> Refusal {
    move |why| Refusal::File(path.to_owned(), why.into())
}

impl Source {
    /// Returns the existing sources in the directory of `dump`, in the order that Redis with `appendonly yes`
    /// prefers: append-only data, then `dump`.
    pub fn all(dump: PathBuf) -> Vec<Self> {
        let appended = APPENDED.iter().map(|name| dump.with_file_name(name)).filter(|path| is_there(path));
        let mut all: Vec<Self> = appended.map(Self::Appended).collect();
        if is_there(&dump) {
            let is_ours = fact(&dump, dump::OURS).is_some();
            all.push(if is_ours { Self::OurDump(dump) } else { Self::Dump(dump) });
        }
        all
    }

    /// Returns the path of the file or the append-only directory.
    pub fn path(&self) -> &Path {
        let (Self::Appended(path) | Self::Dump(path) | Self::OurDump(path)) = self;
        path
    }

    pub(crate) const fn is_brought(&self) -> bool {
        !matches!(self, Self::OurDump(_))
    }

    /// Returns whether this is a dump written by `node`.
    pub(crate) fn is_written_by(&self, node: NodeId) -> bool {
        !self.is_brought() && Stamp::new(&fact(self.path(), dump::BEHIND).unwrap_or_default()).is_of(node)
    }

    fn files(&self) -> Result<Vec<PathBuf>, Refusal> {
        if self.path().is_dir() { listed(self.path()) } else { Ok(vec![self.path().to_owned()]) }
    }

    /// Returns the total size of the source's files.
    pub fn bytes(&self) -> Result<u64, Refusal> {
        self.files()?.iter().map(|path| path.metadata().map(|facts| facts.len()).map_err(at(path))).sum()
    }

    /// Passes every item of the source to `visit`. Only the last file may have a torn end, in which case a
    /// warning text is returned.
    pub fn read(&self, hasher: &Hasher, show: Show<'_>) -> Result<Option<String>, Refusal> {
        let mut torn: Option<(PathBuf, u64)> = None;
        for path in self.files()? {
            if let Some((before, offset)) = torn {
                return Err(Refusal::File(before, Unreadable::Commands(offset)));
            }
            let mut window = open(&path).and_then(|file| Window::open(file, show)).map_err(at(&path))?;
            match !matches!(self, Self::Appended(_)) || path.extension().is_some_and(|ending| ending == "rdb")
            {
                true => window.dump(hasher).map_err(at(&path))?,
                false => {
                    torn = window.appended(hasher).map_err(at(&path))?.map(|offset| (path.clone(), offset))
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
fn is_there(path: &Path) -> bool {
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
pub(super) fn fact(dump: &Path, name: &str) -> Option<Vec<u8>> {
    stated(&beginning(dump, FACTS_BYTES).ok()?, name)
}

/// Like `aux_field`, for the last field, which may be long.
pub(crate) fn long_fact(dump: &Path, name: &str) -> Option<Vec<u8>> {
    stated(&beginning(dump, LONG_FACTS_BYTES).ok()?, name)
}

fn beginning(path: &Path, most: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.take(most).read_to_end(&mut bytes).map(|_| bytes)
}

/// Returns the sorted names of all entries of `dir`.
pub(crate) fn names(dir: &Path) -> io::Result<BTreeSet<String>> {
    std::fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Returns the files of an append-only directory in load order.
fn listed(dir: &Path) -> Result<Vec<PathBuf>, Refusal> {
    let mut all = names(dir).map_err(at(dir))?;
    // Skip the files that Redis has not finished writing.
    all.retain(|name| !name.starts_with("temp-"));
    let manifests: Vec<_> =
        all.iter().filter(|name| name.ends_with(".manifest")).map(|name| dir.join(name)).collect();
    let [path] = &manifests[..] else {
        return Err(at(dir)(Unreadable::Manifest(format!(
            "it needs one manifest, and has {}",
            manifests.len()
        ))));
    };
    let text = beginning(path, MANIFEST_BYTES_MAX).map_err(at(path))?;
    let names = manifest::read(&text, all).map_err(Unreadable::Manifest).map_err(at(path))?;
    Ok(names.iter().map(|name| dir.join(name)).collect())
}

/// A summary of a source's contents. Only a real start shows whether its commands can be replayed.
#[derive(Debug, Default)]
pub(crate) struct Checked {
    pub(crate) keys: u64,
    pub(crate) unknown: u64,
    pub(crate) commands: u64,
    pub(crate) torn: Option<String>,
}

/// Parses a file or an append-only directory and counts its contents, without storing them.
pub(crate) fn check(path: PathBuf) -> Result<Checked, Refusal> {
    let mut checked = Checked::default();
    let torn = Source::Appended(path).read(&Hasher::seeded(0), &mut |item| {
        match item {
            Item::Found(Found::Key(_)) => checked.keys += 1,
            Item::Found(Found::Foreign { .. }) => checked.unknown += 1,
            Item::Command(_) => checked.commands += 1,
            Item::Found(Found::Functions(_) | Found::Import { .. }) | Item::Commands | Item::Bytes(_) => {}
        }
        Ok(())
    })?;
    Ok(Checked { torn, ..checked })
}

/// Returns the names of all dumps and append-only data in `dir`, regardless of `dbfilename`.
pub(crate) fn within(dir: &Path) -> io::Result<Vec<String>> {
    let is_dump = |name: &str| {
        let has_magic = || {
            beginning(&dir.join(name), FACTS_BYTES)
                .is_ok_and(|start| MAGICS.iter().any(|it| start.starts_with(it)))
        };
        crate::config::dumps::dump_name(name).is_ok() && (name.ends_with(".rdb") || has_magic())
    };
    Ok(names(dir)?.into_iter().filter(|name| APPENDED.contains(&&**name) || is_dump(name)).collect())
}
