//! The dumps and append-only files that lie in a folder, each read from its first file to its last. Blocks.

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

/// What Redis 7 calls its folder, and the servers before it their file.
const APPENDED: [&str; 2] = ["appendonlydir", "appendonly.aof"];
/// How an RDB file begins.
const MAGICS: [&[u8]; 2] = [b"REDIS0", b"VALKEY0"];
/// The facts about a dump stand within so many bytes.
const FACTS_BYTES: u64 = 512;
/// But for the last one, which may have some 35 bytes for each slot.
const LONG_FACTS_BYTES: u64 = 1 << 20;
/// A manifest has a few lines.
const MANIFEST_BYTES_MAX: u64 = 1 << 20;

/// Something that can be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// A file or a folder.
    Appended(PathBuf),
    /// An RDB file of another server.
    Dump(PathBuf),
    /// An RDB file that Capstan wrote.
    OurDump(PathBuf),
}

/// Says of which file something is said.
pub(super) fn at<E: Into<Unreadable>>(path: &Path) -> impl FnOnce(E) -> Refusal {
    move |why| Refusal::File(path.to_owned(), why.into())
}

impl Source {
    /// This dump and what lies beside it, in the order in which a Redis with `appendonly yes` prefers them.
    pub fn all(dump: PathBuf) -> Vec<Self> {
        let appended = APPENDED.iter().map(|name| dump.with_file_name(name)).filter(|path| is_there(path));
        let mut all: Vec<Self> = appended.map(Self::Appended).collect();
        if is_there(&dump) {
            let is_ours = fact(&dump, dump::OURS).is_some();
            all.push(if is_ours { Self::OurDump(dump) } else { Self::Dump(dump) });
        }
        all
    }

    /// The file, or the manifest.
    pub fn path(&self) -> &Path {
        let (Self::Appended(path) | Self::Dump(path) | Self::OurDump(path)) = self;
        path
    }

    pub(crate) const fn is_brought(&self) -> bool {
        !matches!(self, Self::OurDump(_))
    }

    /// Whether it is a dump that this node wrote.
    pub(crate) fn is_written_by(&self, node: NodeId) -> bool {
        !self.is_brought() && Stamp::new(&fact(self.path(), dump::BEHIND).unwrap_or_default()).is_of(node)
    }

    fn files(&self) -> Result<Vec<PathBuf>, Refusal> {
        if self.path().is_dir() { listed(self.path()) } else { Ok(vec![self.path().to_owned()]) }
    }

    /// The size of all its files.
    pub fn bytes(&self) -> Result<u64, Refusal> {
        self.files()?.iter().map(|path| path.metadata().map(|facts| facts.len()).map_err(at(path))).sum()
    }

    /// Shows all that it holds. Only its last file may have a torn end, of which it tells.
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

/// A link that leads nowhere is there, and so is what the disk says nothing of.
fn is_there(path: &Path) -> bool {
    !path.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// A pipe would be waited for, and a device may never end.
fn open(path: &Path) -> io::Result<File> {
    match path.metadata()?.is_file() {
        true => File::open(path),
        false => Err(io::Error::other("it is no regular file: put one in its place, or take it away")),
    }
}

/// What a dump says of itself.
pub(super) fn fact(dump: &Path, name: &str) -> Option<Vec<u8>> {
    stated(&beginning(dump, FACTS_BYTES).ok()?, name)
}

/// The same for the last fact, which may be long.
pub(crate) fn long_fact(dump: &Path, name: &str) -> Option<Vec<u8>> {
    stated(&beginning(dump, LONG_FACTS_BYTES).ok()?, name)
}

fn beginning(path: &Path, most: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.take(most).read_to_end(&mut bytes).map(|_| bytes)
}

/// Of all that is in a folder, in order.
pub(crate) fn names(dir: &Path) -> io::Result<BTreeSet<String>> {
    std::fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// The files of an append-only folder, in their order.
fn listed(dir: &Path) -> Result<Vec<PathBuf>, Refusal> {
    let mut all = names(dir).map_err(at(dir))?;
    // What Redis has not finished writing.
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

/// What a source holds. Whether its commands can be repeated only a start finds out.
#[derive(Debug, Default)]
pub(crate) struct Checked {
    pub(crate) keys: u64,
    pub(crate) unknown: u64,
    pub(crate) commands: u64,
    pub(crate) torn: Option<String>,
}

/// Reads a file or an append-only folder, and keeps none of it.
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

/// The names of all that a folder has, whatever `dbfilename` may be.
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
