//! The file `functions` in the data directory.
//!
//! On a standalone node with a WAL it holds the libraries in force, and a change is synced to it before it
//! takes effect. On a node of a cluster it holds imported libraries until the cluster state has them.

use super::import::sources::Source;
use super::import::{ImportError, free_name};
use super::{Persistence, maintenance};
use crate::config::{Key, Mode};
use crate::log::wal::error::DiskError;
use capstan_node_store::rdb::functions;
use capstan_proto::library::{self, Conflict, Libraries, LibraryChange, Policy, Scope};
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

pub(super) const NAME: &str = "functions";
/// The name of the file that keeps the imported function libraries that the cluster has refused, as a payload
/// for FUNCTION RESTORE.
const REFUSED: &str = "functions.refused";
/// The name of the file in which a cluster node without a WAL records the function libraries that it has
/// imported, so that it does not import them again at every start.
const IMPORTED: &str = "functions.imported";

#[derive(Debug)]
pub(super) struct LibraryFile {
    /// The contents of the file, or `None` if they are unknown. The lock is held during a change.
    contents: Mutex<Option<Libraries>>,
    /// Whether the next write of the file may drop libraries that no client has deleted, as after loading a
    /// dump. If so, they are first saved to a separate file.
    may_drop_libraries: AtomicBool,
}

impl Default for LibraryFile {
    fn default() -> Self {
        Self { contents: Mutex::new(Some(Libraries::default())), may_drop_libraries: AtomicBool::new(false) }
    }
}

/// Why a change to the libraries of a standalone node failed.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The change is not allowed, for example because a library or function of that name exists.
    #[error(transparent)]
    Conflict(#[from] Conflict),
    /// The file could not be replaced.
    #[error("the function libraries are unchanged, because they could not be written to disk: {0}")]
    Disk(#[from] io::Error),
}

/// Returns the path of the file `functions`, or `None` if the node has no data directory or is simulated.
fn path(core: &Persistence) -> Option<PathBuf> {
    let dir = core.engine.config.text(Key::Dir);
    (!dir.is_empty() && !core.engine.env.disk.inline()).then(|| Path::new(&*dir).join(NAME))
}

fn is_used(core: &Persistence) -> bool {
    core.engine.mode == Mode::Cluster || maintenance::is_wal_configured(core)
}

/// Decodes the contents of the file `functions`. The error text includes advice for the operator.
pub(super) fn parse(bytes: &[u8]) -> Result<Libraries, String> {
    library::decode(bytes).map_err(|why| {
        format!("cannot read the {why}. Put a copy in its place, or remove it and load the libraries again")
    })
}

/// Reads the function libraries from the file `functions` at startup. Blocking.
pub(super) fn open(core: &Persistence) -> Result<(), DiskError> {
    let Some(path) = path(core) else { return Ok(()) };
    let read = core.engine.env.disk.read(&path).map_err(|error| error.to_string());
    let read = read.and_then(|bytes| bytes.map_or_else(|| Ok(Libraries::default()), |bytes| parse(&bytes)));
    *core.library_file.contents.lock() = read.as_ref().ok().cloned();
    core.library_file.may_drop_libraries.store(!is_used(core), Relaxed);
    if is_used(core) {
        let libraries = read.map_err(|why| DiskError::Refused(format!("{}: {why}", path.display())))?;
        if core.engine.mode == Mode::Emulated {
            core.engine.libraries.set(libraries);
        }
    }
    Ok(())
}

fn write(core: &Persistence, kept: &mut Option<Libraries>, libraries: &Libraries) -> io::Result<()> {
    let Some(path) = path(core).filter(|_| is_used(core)) else { return Ok(()) };
    if let Some(old) = kept.as_ref().filter(|_| core.library_file.may_drop_libraries.load(Relaxed)) {
        set_aside(core, &path, old, libraries)?;
    }
    core.library_file.may_drop_libraries.store(false, Relaxed);
    if kept.as_ref() == Some(libraries) {
        return Ok(());
    }
    // Mark the file's contents as unknown until the write succeeds. A failed write may or may not have
    // replaced the file.
    *kept = None;
    core.engine.env.disk.replace(&path, &library::encode(libraries))?;
    *kept = Some(libraries.clone());
    Ok(())
}

/// Saves the libraries in `old` that `new` lacks to a separate file, as a payload for FUNCTION RESTORE.
fn set_aside(core: &Persistence, path: &Path, old: &Libraries, new: &Libraries) -> io::Result<()> {
    let dropped = Vec::from_iter(old.iter().filter(|library| new.get(&library.name) != Some(*library)));
    if !dropped.is_empty() {
        let aside = free_name(path, "replaced")?;
        core.engine
            .env
            .disk
            .replace(&aside, &functions::write(dropped.iter().map(|library| &library.code[..])))?;
        tracing::warn!(
            libraries = dropped.len(),
            file = %aside.display(),
            "function libraries that the loaded data lacks are kept as a payload for FUNCTION RESTORE"
        );
    }
    Ok(())
}

/// Changes the libraries of a standalone node. Blocking.
pub fn change(core: &Persistence, change: &LibraryChange) -> Result<(), ChangeError> {
    let mut kept = core.library_file.contents.lock();
    let next = core.engine.libraries.load().after(change, Scope::Standalone)?;
    write(core, &mut kept, &next)?;
    core.engine.libraries.set(next);
    Ok(())
}

/// Writes a standalone node's current function libraries to the file `functions`. The file may be outdated,
/// because it is not written while the WAL is off. Blocking.
pub(super) fn sync(core: &Persistence) -> io::Result<()> {
    let mut kept = core.library_file.contents.lock();
    match core.engine.mode {
        Mode::Emulated => write(core, &mut kept, &core.engine.libraries.load()),
        Mode::Cluster => Ok(()),
    }
}

/// Installs the function libraries `found` in the imported `source`. A cluster node instead stores them until
/// they can be proposed to the meta group. Blocking.
pub fn imported(core: &Persistence, found: &Libraries, source: &Source) -> Result<(), ImportError> {
    let load = |policy| LibraryChange::Load { libraries: found.iter().cloned().collect(), policy };
    let taken = match core.engine.mode {
        Mode::Emulated => {
            core.library_file.may_drop_libraries.store(true, Relaxed);
            change(core, &load(if source.is_foreign() { Policy::Replace } else { Policy::Flush }))
        }
        Mode::Cluster if found.is_empty() || were_offered(core, found, source) => Ok(()),
        Mode::Cluster => offer(core, found, &load(Policy::Replace)),
    };
    taken.map_err(|why| ImportError::Libraries(source.path().to_owned(), why))
}

/// Returns the path of the file that records which function libraries were already imported. A node without a
/// WAL needs it because it loads the same dump at every start.
fn imported_path(core: &Persistence) -> Option<PathBuf> {
    path(core).map(|path| path.with_file_name(IMPORTED))
}

/// Returns whether this node has already proposed the function libraries `found` to its cluster. Proposing
/// them again would bring back libraries that were deleted since.
fn were_offered(core: &Persistence, found: &Libraries, source: &Source) -> bool {
    let topology = core.engine.topology();
    let is_member = |me: &&_| topology.nodes.get(*me).is_some_and(|row| row.shard.is_some());
    let noted = || core.engine.env.disk.read(&imported_path(core)?).ok()?;
    let Some(me) = core.engine.id().filter(is_member) else { return false };
    if source.is_written_by(*me) {
        return true;
    }
    let is_noted = noted() == Some(library::encode(found));
    if is_noted {
        tracing::info!(
            "the function libraries of these files were imported before: remove `{IMPORTED}` to import them again"
        );
    }
    is_noted
}

/// Adds imported function libraries to the file `functions`, where they wait to be proposed to the meta
/// group.
fn offer(core: &Persistence, found: &Libraries, load: &LibraryChange) -> Result<(), ChangeError> {
    let mut kept = core.library_file.contents.lock();
    let next = kept.clone().unwrap_or_default().after(load, Scope::Standalone)?;
    write(core, &mut kept, &next)?;
    if let Some(path) = imported_path(core).filter(|_| !maintenance::is_wal_configured(core)) {
        core.engine.env.disk.replace(&path, &library::encode(found))?;
    }
    Ok(())
}

/// Returns the imported libraries that the cluster state does not have yet. Blocking.
#[must_use]
pub fn pending(core: &Persistence) -> Libraries {
    core.library_file.contents.lock().clone().unwrap_or_default()
}

/// Clears the pending libraries once the cluster has accepted or refused each. Saves the `refused` ones, if
/// any, and returns the path of that file. Blocking.
pub fn clear_pending(core: &Persistence, refused: &Libraries) -> io::Result<Option<PathBuf>> {
    let aside = path(core).filter(|_| !refused.is_empty()).map(|path| path.with_file_name(REFUSED));
    if let Some(aside) = &aside {
        core.engine
            .env
            .disk
            .replace(aside, &functions::write(refused.iter().map(|library| &library.code[..])))?;
    }
    write(core, &mut core.library_file.contents.lock(), &Libraries::default())?;
    Ok(aside)
}
