//! The `data/` directory with the WAL and checkpoints: listing it, replacing the manifest, and finding
//! obsolete files. All calls are blocking.

use super::error::{Damage, DiskError};
use super::format::{self, FileName, Manifest};
use crate::config::{Config, Key};
use capstan_proto::env::{Env, Files};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Maximum bytes read from a small file such as the manifest, which is never longer (I12).
const SMALL_FILE_BYTES_MAX: u64 = 64 * 1024;

/// File names with their lengths in bytes.
pub(crate) type Listing = BTreeMap<FileName, u64>;

#[derive(Clone)]
pub(crate) struct WalDir {
    pub(crate) files: Arc<dyn Files>,
    pub(crate) root: PathBuf,
    /// The files that existed when the manifest was last replaced. Until that replacement is known to be
    /// durable, a power failure could bring back the old manifest, so they must not be deleted.
    in_doubt: Arc<Mutex<Listing>>,
}

impl WalDir {
    /// Returns the WAL directory inside the data directory `dir`.
    pub(crate) fn within(files: Arc<dyn Files>, dir: &Path) -> Self {
        Self { files, root: dir.join("data"), in_doubt: Arc::default() }
    }

    /// Returns the node's WAL directory, or `None` if it has no data directory or file system.
    pub(crate) fn of(env: &Env, config: &Config) -> Option<Self> {
        let dir = Some(config.text(Key::Dir)).filter(|dir| !dir.is_empty())?;
        Some(Self::within(env.disk.files()?, Path::new(&*dir)))
    }

    pub(crate) fn path(&self, name: FileName) -> PathBuf {
        self.root.join(name.to_string())
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.files.sync_dir(&self.root)
    }

    pub(crate) fn list(&self) -> Result<Listing, DiskError> {
        let all =
            self.files.list(&self.root).map_err(|error| DiskError::Io { path: self.root.clone(), error })?;
        Ok(all.into_iter().filter_map(|(name, len)| Some((FileName::parse(&name)?, len))).collect())
    }

    /// Describes damage that concerns a whole file.
    pub(crate) fn damage(&self, name: FileName, why: impl Into<String>) -> Damage {
        Damage { path: self.path(name), offset: 0, why: why.into() }
    }

    /// Reads a small file, or returns `None` if it is not in `listing`.
    pub(crate) fn read(&self, listing: &Listing, name: FileName) -> Result<Option<Vec<u8>>, DiskError> {
        let Some(len) = listing.get(&name) else { return Ok(None) };
        let (path, mut bytes) = (self.path(name), vec![0; SMALL_FILE_BYTES_MAX.min(*len) as usize]);
        let read = self.files.read(&path).and_then(|file| file.read_at(&mut bytes, 0));
        read.map(|()| Some(bytes)).map_err(|error| DiskError::Io { path, error })
    }

    /// Reads the manifest, or returns `None` if there never was one. The sync mark is first written after the
    /// first manifest, so if it exists, a missing manifest is reported as damage.
    pub(crate) fn manifest(&self, listing: &Listing) -> Result<Option<Manifest>, DiskError> {
        let read = match self.read(listing, FileName::Manifest)? {
            Some(bytes) => format::unseal(&bytes).map(Some),
            None if listing.contains_key(&FileName::Mark) => Err("the file is missing".into()),
            None => Ok(None),
        };
        read.map_err(|why| self.damage(FileName::Manifest, why).into())
    }

    /// Rewrites the byte range `part` of a file with its own contents, and fsyncs it. A plain fsync is not
    /// enough: after an earlier incarnation's fsync failed, the page cache can hold bytes that are marked
    /// clean but are not on disk.
    pub(crate) fn write_again(&self, name: FileName, part: Range<u64>) -> io::Result<()> {
        let (from, to) = (self.files.read(&self.path(name))?, self.files.write(&self.path(name))?);
        for at in part.clone().step_by(SMALL_FILE_BYTES_MAX as usize) {
            let mut bytes = vec![0; SMALL_FILE_BYTES_MAX.min(part.end - at) as usize];
            from.read_at(&mut bytes, at)?;
            to.write_at(&mut [IoSlice::new(&bytes)], at)?;
        }
        to.sync()
    }

    /// Replaces the manifest. The files that it names must already be fsynced. Until [`Self::confirm`], a
    /// power failure may leave either manifest.
    pub(crate) fn commit(&self, manifest: &Manifest) -> io::Result<()> {
        let next = self.path(FileName::NextManifest);
        self.files.remove(&next)?;
        let file = self.files.write(&next)?;
        file.write_at(&mut [IoSlice::new(&format::seal(manifest)?)], 0)?;
        file.sync()?;
        // Directory entries reach the disk in any order, so first persist those that the manifest refers to.
        self.sync()?;
        self.root.parent().map_or(Ok(()), |above| self.files.sync_dir(above))?;
        let there = self.list().map_err(io::Error::other)?;
        self.files.rename(&next, &self.path(FileName::Manifest))?;
        *self.in_doubt.lock() = there;
        Ok(())
    }

    /// Makes the manifest from [`Self::commit`] durable.
    pub(crate) fn confirm(&self) -> io::Result<()> {
        self.sync().map(|()| self.in_doubt.lock().clear())
    }

    /// Lists the files that recovery from the manifest does not need, and that are not part of the WAL being
    /// written. `writing` returns the stream id of that WAL, and is called after the directory was read. Must
    /// not run during a checkpoint, whose file would count as obsolete.
    pub(crate) fn obsolete_files(&self, writing: impl FnOnce() -> u64) -> io::Result<Listing> {
        let mut listing = self.list().map_err(io::Error::other)?;
        let manifest = self.manifest(&listing).map_err(io::Error::other)?;
        let (manifest, writing) = (manifest.as_ref(), writing());
        let recent = manifest.and_then(|manifest| manifest.recent(listing.keys().copied()));
        listing.retain(|name, _| match *name {
            FileName::Manifest | FileName::NextManifest | FileName::Mark => false,
            FileName::Checkpoint(id) => manifest.is_none_or(|manifest| manifest.checkpoint != id),
            FileName::Segment { stream, .. } if manifest.is_some_and(|it| it.stream == stream) => {
                Some(*name) < recent
            }
            FileName::Segment { stream, .. } => stream != writing,
        });
        listing.retain(|name, _| !self.in_doubt.lock().contains_key(name));
        if !listing.is_empty() {
            // Make the manifest that was just read durable before the caller deletes files that an older
            // manifest needs.
            self.sync()?;
        }
        Ok(listing)
    }
}
