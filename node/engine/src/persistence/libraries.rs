//! The file `functions` in the data directory.
//!
//! On a standalone node with a WAL it holds the libraries in force, and a change is synced to it before it takes effect. On a
//! node of a cluster it holds imported libraries until the cluster state has them.

use super::import::Refusal;
use super::import::sources::Source;
use super::{Persistence, maintenance};
use crate::config::{Key, Mode};
use crate::log::wal::error::DiskError;
use crate::rdb::functions;
use capstan_proto::library::{self, Conflict, Libraries, LibraryChange, Policy, Scope};
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};

/// The name of the file.
pub(super) const NAME: &str = "functions";
/// Imported libraries that the cluster has refused, as a payload for FUNCTION RESTORE.
const REFUSED: &str = "functions.refused";

/// What the file holds; nothing if that is not known. The lock is held during a change.
#[derive(Debug)]
pub(super) struct LibraryFile(Mutex<Option<Libraries>>);

impl Default for LibraryFile {
    fn default() -> Self {
        Self(Mutex::new(Some(Libraries::default())))
    }
}

/// Why the libraries of a standalone node have not changed.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The rules forbid the change.
    #[error(transparent)]
    Conflict(#[from] Conflict),
    /// The file could not be replaced.
    #[error("the function libraries are unchanged, because they could not be written to disk: {0}")]
    Disk(#[from] io::Error),
}

/// A simulated node has no directory on this machine.
fn path(core: &Persistence) -> Option<PathBuf> {
    let dir = core.config.text(Key::Dir);
    (!dir.is_empty() && !core.env.disk.inline()).then(|| Path::new(&*dir).join(NAME))
}

fn is_used(core: &Persistence) -> bool {
    core.mode == Mode::Cluster || maintenance::is_wanted(core)
}

/// What such a file holds, or what to do about it.
pub(super) fn parse(bytes: &[u8]) -> Result<Libraries, String> {
    library::decode(bytes).map_err(|why| {
        format!("cannot read the {why}. Put a copy in its place, or remove it and load the libraries again")
    })
}

/// Reads the file at the node's start. Blocks.
pub(super) fn open(core: &Persistence) -> Result<(), DiskError> {
    let Some(path) = path(core) else { return Ok(()) };
    let read = core.env.disk.read(&path).map_err(|error| error.to_string());
    let read = read.and_then(|bytes| bytes.map_or_else(|| Ok(Libraries::default()), |bytes| parse(&bytes)));
    *core.library_file.0.lock() = read.as_ref().ok().cloned();
    if is_used(core) {
        let libraries = read.map_err(|why| DiskError::Refused(format!("{}: {why}", path.display())))?;
        if core.mode == Mode::Emulated {
            core.libraries.set(libraries);
        }
    }
    Ok(())
}

fn write(core: &Persistence, kept: &mut Option<Libraries>, libraries: &Libraries) -> io::Result<()> {
    let Some(path) = path(core).filter(|_| is_used(core) && kept.as_ref() != Some(libraries)) else {
        return Ok(());
    };
    // A failure may come after the rename.
    *kept = None;
    core.env.disk.replace(&path, &library::encode(libraries))?;
    *kept = Some(libraries.clone());
    Ok(())
}

/// Changes the libraries of a standalone node. Blocks.
pub fn change(core: &Persistence, change: &LibraryChange) -> Result<(), ChangeError> {
    let mut kept = core.library_file.0.lock();
    let next = core.libraries.load().after(change, Scope::Standalone)?;
    write(core, &mut kept, &next)?;
    core.libraries.set(next);
    Ok(())
}

/// Brings the file of a standalone node up to date: the WAL may have been off during a change. Blocks.
pub(super) fn sync(core: &Persistence) -> io::Result<()> {
    let mut kept = core.library_file.0.lock();
    match core.mode {
        Mode::Emulated => write(core, &mut kept, &core.libraries.load()),
        Mode::Cluster => Ok(()),
    }
}

/// Takes the libraries of the files that have filled the node. Blocks.
pub fn imported(core: &Persistence, found: &Libraries, source: &Source) -> Result<(), Refusal> {
    let topology = core.topology.load();
    let is_member =
        core.id.get().and_then(|me| topology.nodes.get(me)).is_some_and(|row| row.shard.is_some());
    let policy = if source.is_brought() { Policy::Replace } else { Policy::Flush };
    let load = |policy| LibraryChange::Load { libraries: found.iter().cloned().collect(), policy };
    let taken = match core.mode {
        Mode::Emulated => change(core, &load(policy)),
        // Its own dump has what the cluster had then: a library that was deleted since must not come back.
        Mode::Cluster if is_member && !source.is_brought() => Ok(()),
        Mode::Cluster => {
            let mut kept = core.library_file.0.lock();
            let next = kept.clone().unwrap_or_default().after(&load(Policy::Replace), Scope::Standalone);
            next.map_err(ChangeError::from).and_then(|next| Ok(write(core, &mut kept, &next)?))
        }
    };
    taken.map_err(|why| Refusal::Libraries(source.path().to_owned(), why))
}

/// The imported libraries that the cluster state does not have yet. Blocks.
#[must_use]
pub fn pending(core: &Persistence) -> Libraries {
    core.library_file.0.lock().clone().unwrap_or_default()
}

/// The cluster has judged all pending libraries. Keeps those that it has refused, and says where. Blocks.
pub fn handed_over(core: &Persistence, refused: &Libraries) -> io::Result<Option<PathBuf>> {
    let aside = path(core).filter(|_| !refused.is_empty()).map(|path| path.with_file_name(REFUSED));
    if let Some(aside) = &aside {
        core.env.disk.replace(aside, &functions::write(refused.iter().map(|library| &library.code[..])))?;
    }
    write(core, &mut core.library_file.0.lock(), &Libraries::default())?;
    Ok(aside)
}
