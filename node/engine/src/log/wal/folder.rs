//! The folder of log and checkpoints: what is in it, how a manifest takes the place of the last, and what goes then. Blocks.

use super::error::{Damage, DiskError};
use super::format::{self, Manifest, Name};
use crate::config::{Config, Key};
use capstan_proto::env::{Env, Files};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// No manifest is longer, and no more of one is read (I12).
const SMALL_MAX: u64 = 64 * 1024;

/// The files, with their lengths.
pub(crate) type Listing = BTreeMap<Name, u64>;

#[derive(Clone)]
pub(crate) struct Folder {
    pub(crate) files: Arc<dyn Files>,
    pub(crate) dir: PathBuf,
    /// What was there when nobody could tell which manifest the medium has: it stays until that is known again.
    in_doubt: Arc<Mutex<Listing>>,
}

impl Folder {
    /// Within the folder of a node.
    pub(crate) fn within(files: Arc<dyn Files>, dir: &Path) -> Self {
        Self { files, dir: dir.join("data"), in_doubt: Arc::default() }
    }

    /// Nothing if the node has no place for one.
    pub(crate) fn of(env: &Env, config: &Config) -> Option<Self> {
        let dir = Some(config.text(Key::Dir)).filter(|dir| !dir.is_empty())?;
        Some(Self::within(env.disk.files()?, Path::new(&*dir)))
    }

    pub(crate) fn path(&self, name: Name) -> PathBuf {
        self.dir.join(name.to_string())
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.files.sync_folder(&self.dir)
    }

    pub(crate) fn list(&self) -> Result<Listing, DiskError> {
        let all =
            self.files.list(&self.dir).map_err(|error| DiskError::Io { path: self.dir.clone(), error })?;
        Ok(all.into_iter().filter_map(|(name, len)| Some((Name::parse(&name)?, len))).collect())
    }

    /// What is wrong with a file as a whole.
    pub(crate) fn damage(&self, name: Name, why: impl Into<String>) -> Damage {
        Damage { path: self.path(name), offset: 0, why: why.into() }
    }

    /// All of a small file.
    pub(crate) fn read(&self, listing: &Listing, name: Name) -> Result<Option<Vec<u8>>, DiskError> {
        let Some(len) = listing.get(&name) else { return Ok(None) };
        let (path, mut bytes) = (self.path(name), vec![0; SMALL_MAX.min(*len) as usize]);
        let read = self.files.read(&path).and_then(|file| file.read_at(&mut bytes, 0));
        read.map(|()| Some(bytes)).map_err(|error| DiskError::Io { path, error })
    }

    /// Nothing if there never was one: the mark is written only behind the first.
    pub(crate) fn manifest(&self, listing: &Listing) -> Result<Option<Manifest>, DiskError> {
        let read = match self.read(listing, Name::Manifest)? {
            Some(bytes) => format::unseal(&bytes).map(Some),
            None if listing.contains_key(&Name::Mark) => Err("the file is missing".into()),
            None => Ok(None),
        };
        read.map_err(|why| self.damage(Name::Manifest, why).into())
    }

    /// Writes a part of a file once more, and syncs it. After a sync that failed in an earlier life, the cache can show bytes that
    /// no later sync would put on the medium.
    pub(crate) fn write_again(&self, name: Name, part: Range<u64>) -> io::Result<()> {
        let (from, to) = (self.files.read(&self.path(name))?, self.files.write(&self.path(name))?);
        for at in part.clone().step_by(SMALL_MAX as usize) {
            let mut bytes = vec![0; SMALL_MAX.min(part.end - at) as usize];
            from.read_at(&mut bytes, at)?;
            to.write_at(&mut [IoSlice::new(&bytes)], at)?;
        }
        to.sync()
    }

    /// Puts a manifest in the place of the last; its files are synced. Until [`Self::confirm`] a power cut leaves either.
    pub(crate) fn commit(&self, manifest: &Manifest) -> io::Result<()> {
        let next = self.path(Name::NextManifest);
        self.files.remove(&next)?;
        let file = self.files.write(&next)?;
        file.write_at(&mut [IoSlice::new(&format::seal(manifest)?)], 0)?;
        file.sync()?;
        // Names reach the medium in any order: first those that the manifest points to.
        self.sync()?;
        self.dir.parent().map_or(Ok(()), |above| self.files.sync_folder(above))?;
        let there = self.list().map_err(io::Error::other)?;
        self.files.rename(&next, &self.path(Name::Manifest))?;
        *self.in_doubt.lock() = there;
        Ok(())
    }

    /// Puts that manifest in force.
    pub(crate) fn confirm(&self) -> io::Result<()> {
        self.sync().map(|()| self.in_doubt.lock().clear())
    }

    /// What neither the manifest needs nor the history that is being written, which is asked for once the folder was read. No
    /// checkpoint is under way.
    pub(crate) fn needless(&self, writing: impl FnOnce() -> u64) -> io::Result<Listing> {
        let mut listing = self.list().map_err(io::Error::other)?;
        let manifest = self.manifest(&listing).map_err(io::Error::other)?;
        let (manifest, writing) = (manifest.as_ref(), writing());
        let recent = manifest.and_then(|manifest| manifest.recent(listing.keys().copied()));
        listing.retain(|name, _| match *name {
            Name::Manifest | Name::NextManifest | Name::Mark => false,
            Name::Checkpoint(id) => manifest.is_none_or(|manifest| manifest.checkpoint != id),
            Name::Segment { stream, .. } if manifest.is_some_and(|it| it.stream == stream) => {
                Some(*name) < recent
            }
            Name::Segment { stream, .. } => stream != writing,
        });
        listing.retain(|name, _| !self.in_doubt.lock().contains_key(name));
        if !listing.is_empty() {
            // The manifest that was read may not be on the medium yet.
            self.sync()?;
        }
        Ok(listing)
    }
}
