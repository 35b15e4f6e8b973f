//! Stores the definitions of a standalone node's search indexes.
//!
//! With a WAL they are in the file `search-indexes`, to which a change is synced before it takes effect. A dump has
//! them too. The indexes themselves are not stored, but built from the keys after a start.

use super::import::sources::Source;
use super::{Persistence, maintenance};
use crate::config::{Key, Mode};
use crate::log::wal::error::DiskError;
use capstan_proto::search_index::{self, Catalog, Conflict, IndexChange};
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(super) const NAME: &str = "search-indexes";

/// The contents of the file, or `None` if they are unknown. The lock is held during a change.
#[derive(Debug, Default)]
pub(super) struct IndexFile(Mutex<Option<Catalog>>);

#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    #[error(transparent)]
    Conflict(#[from] Conflict),
    #[error("the search indexes are unchanged, because their definitions could not be written to disk: {0}")]
    Disk(#[from] io::Error),
}

/// Returns `None` if the node has no data directory or is simulated.
fn path(core: &Persistence) -> Option<PathBuf> {
    let dir = core.engine.config.text(Key::Dir);
    (!dir.is_empty() && !core.engine.env.disk.inline()).then(|| Path::new(&*dir).join(NAME))
}

fn is_used(core: &Persistence) -> bool {
    core.engine.mode == Mode::Emulated && maintenance::is_wal_configured(core)
}

/// Decodes the file. The error text includes advice for the operator.
pub(super) fn parse(bytes: &[u8]) -> Result<Catalog, String> {
    search_index::decode(bytes).map_err(|why| {
        format!("cannot read the {why}. Put a copy in its place, or remove it and create the indexes again")
    })
}

/// Reads the file at startup. Blocking.
pub(super) fn open(core: &Persistence) -> Result<(), DiskError> {
    let Some(path) = path(core) else { return Ok(()) };
    let read = core.engine.env.disk.read(&path).map_err(|error| error.to_string());
    let read = read.and_then(|bytes| bytes.map_or_else(|| Ok(Catalog::default()), |bytes| parse(&bytes)));
    *core.index_file.0.lock() = read.as_ref().ok().cloned();
    if is_used(core) {
        let catalog = read.map_err(|why| DiskError::Refused(format!("{}: {why}", path.display())))?;
        core.engine.indexes.set_catalog(catalog);
    } else if let (Ok(catalog), Mode::Cluster) = (read, core.engine.mode) {
        warn_of_skipped(core, &catalog);
    }
    Ok(())
}

/// Changes the definitions of a standalone node. Blocking.
pub fn change(
    core: &Persistence,
    edit: &dyn Fn(&mut Catalog) -> Result<(), Conflict>,
) -> Result<(), ChangeError> {
    let mut stored = core.index_file.0.lock();
    let mut catalog = core.engine.indexes.catalog();
    edit(&mut catalog)?;
    write(core, &mut stored, &catalog)?;
    core.engine.indexes.set_catalog(catalog);
    Ok(())
}

/// Replaces the definitions of a standalone node. Blocking.
pub fn replace(core: &Persistence, catalog: &Catalog) -> Result<(), ChangeError> {
    change(core, &|current| {
        current.clone_from(catalog);
        Ok(())
    })
}

/// Brings the file up to date, which is not written while the WAL is off. Blocking.
pub(super) fn sync(core: &Persistence) -> io::Result<()> {
    write(core, &mut core.index_file.0.lock(), &core.engine.indexes.catalog())
}

fn write(core: &Persistence, stored: &mut Option<Catalog>, catalog: &Catalog) -> io::Result<()> {
    if let Some(path) = path(core).filter(|_| is_used(core) && stored.as_ref() != Some(catalog)) {
        // A failed write may or may not have replaced the file.
        *stored = None;
        core.engine.env.disk.replace(&path, &search_index::encode(catalog))?;
        *stored = Some(catalog.clone());
    }
    Ok(())
}

/// Takes the `encoded` definitions of a loaded dump. A cluster keeps its own. Blocking.
pub fn imported(core: &Persistence, encoded: Option<&[u8]>, source: &Source) -> Result<(), String> {
    let found = match encoded {
        Some(encoded) => search_index::decode(encoded).map_err(|why| format!("cannot read the {why}"))?,
        None if source.is_foreign() => return Ok(()),
        None => Catalog::default(),
    };
    match core.engine.mode {
        Mode::Emulated => replace(core, &found).map_err(|why| why.to_string())?,
        Mode::Cluster => warn_of_skipped(core, &found),
    }
    Ok(())
}

/// Adds the indexes of another server to those of a standalone node, which stay as they are. Blocking.
pub fn add_foreign(core: &Persistence, found: &Catalog) -> Result<(), ChangeError> {
    if found.is_empty() || core.engine.mode == Mode::Cluster {
        warn_of_skipped(core, found);
        return Ok(());
    }
    change(core, &|catalog| {
        for row in found.iter() {
            if catalog.get(&row.name) != Some(row)
                && let Err(why) = catalog.apply(&IndexChange::Create(Arc::clone(row)))
            {
                tracing::warn!(
                    "the search index '{}' is skipped ({why}): create it with FT.CREATE",
                    row.name
                );
            }
        }
        Ok(())
    })
}

fn warn_of_skipped(core: &Persistence, found: &Catalog) {
    let topology = core.engine.topology();
    for row in found.iter().filter(|row| topology.search_indexes.get(&row.name).is_none()) {
        tracing::warn!(
            "the search index '{}' is skipped: create it with FT.CREATE if the cluster lacks it",
            row.name
        );
    }
}
