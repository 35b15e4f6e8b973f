//! In-memory files that model what a power cut can lose.
//!
//! Each unsynced sector and each unsynced directory change survives or is lost independently. Writes can be
//! short. As on Linux, a failed sync drops data that it should have written, and the next sync succeeds
//! without that data.

use super::files::{File, Files};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The unit, in bytes, in which a simulated power cut keeps or loses unsynced writes.
const SECTOR: usize = 512;

#[derive(Debug, Default)]
struct Content {
    visible: Vec<u8>,
    durable: Vec<u8>,
    /// Writes since the last sync, as offset and bytes. Each lies within one sector.
    unsynced: Vec<(usize, Vec<u8>)>,
}

type Inode = Arc<Mutex<Content>>;

/// An atomic directory change that removes a name, adds one, or both.
#[derive(Debug)]
struct DirChange {
    removed: Option<PathBuf>,
    added: Option<(PathBuf, Inode)>,
}

impl DirChange {
    fn apply(&self, names: &mut BTreeMap<PathBuf, Inode>) {
        names.retain(|name, _| Some(name) != self.removed.as_ref());
        names.extend(self.added.clone());
    }

    fn is_in(&self, dir: &Path) -> bool {
        self.removed
            .iter()
            .chain(self.added.iter().map(|(name, _)| name))
            .any(|name| name.parent() == Some(dir))
    }
}

#[derive(Debug, Default)]
struct Medium {
    visible: BTreeMap<PathBuf, Inode>,
    durable: BTreeMap<PathBuf, Inode>,
    unsynced: Vec<DirChange>,
    /// The number of changes and syncs that will still succeed; `None` for no limit.
    calls_left: Option<u64>,
    boots: u64,
    rng_state: u64,
}

impl Medium {
    fn random_below(&mut self, end: usize) -> usize {
        self.rng_state = self.rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.rng_state >> 33) as usize % end.max(1)
    }

    fn change_dir(&mut self, naming: DirChange) {
        naming.apply(&mut self.visible);
        self.unsynced.push(naming);
    }
}

/// The files of one simulated machine. Clones share the same files.
#[derive(Debug, Clone, Default)]
pub struct MemFiles(Arc<Mutex<Medium>>);

impl MemFiles {
    /// Lets the next `calls` changes and syncs succeed, and fails all later ones. With `None`, all succeed.
    pub fn fail_after(&self, calls: Option<u64>) {
        self.0.lock().calls_left = calls;
    }

    /// Returns whether the next change would fail.
    #[must_use]
    pub fn fails(&self) -> bool {
        self.0.lock().calls_left == Some(0)
    }

    /// Simulates a power cut and a reboot. `seed` determines which unsynced changes survive.
    pub fn cut_power(&self, seed: u64) {
        let medium = &mut *self.0.lock();
        (medium.rng_state, medium.boots, medium.calls_left) = (seed, medium.boots + 1, None);
        let quarters = medium.random_below(5);
        for naming in std::mem::take(&mut medium.unsynced) {
            if medium.random_below(4) < quarters {
                naming.apply(&mut medium.durable);
            }
        }
        for (name, inode) in medium.durable.clone() {
            let (old, quarters) = (inode.lock(), medium.random_below(5));
            let mut durable = old.durable.clone();
            let kept = old.unsynced.iter().filter(|_| medium.random_below(4) < quarters);
            kept.for_each(|(at, bytes)| put(&mut durable, *at, bytes));
            if medium.random_below(2) == 0 {
                durable.resize(old.visible.len(), 0);
            }
            let content = Content { visible: durable.clone(), durable, unsynced: Vec::new() };
            medium.durable.insert(name, Arc::new(Mutex::new(content)));
        }
        medium.visible = medium.durable.clone();
    }

    fn change(&self) -> io::Result<MutexGuard<'_, Medium>> {
        let mut medium = self.0.lock();
        if let Some(left) = &mut medium.calls_left {
            *left = left.checked_sub(1).ok_or(rustix::io::Errno::IO)?;
        }
        Ok(medium)
    }
}

fn put(content: &mut Vec<u8>, at: usize, bytes: &[u8]) {
    let lacks = (at + bytes.len()).saturating_sub(content.len());
    content.extend_from_slice(&vec![0; lacks]);
    content[at..at + bytes.len()].copy_from_slice(bytes);
}

struct MemFile(MemFiles, Inode);

impl File for MemFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let (content, at) = (self.1.lock(), offset as usize);
        buffer
            .copy_from_slice(content.visible.get(at..at + buffer.len()).ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_some(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        let (mut medium, mut at) = (self.0.change()?, offset as usize);
        let mut bytes = parts.iter().map(|part| &**part).collect::<Vec<_>>().concat();
        if bytes.len() > SECTOR && medium.random_below(4) == 0 {
            bytes.truncate(1 + medium.random_below(bytes.len()));
        }
        let mut content = self.1.lock();
        put(&mut content.visible, at, &bytes);
        let (first, rest) = bytes.split_at(bytes.len().min(SECTOR - at % SECTOR));
        for sector in std::iter::once(first).chain(rest.chunks(SECTOR)) {
            content.unsynced.push((at, sector.to_vec()));
            at += sector.len();
        }
        Ok(bytes.len())
    }

    fn sync(&self) -> io::Result<()> {
        let allowed = self.0.change().map(drop);
        let mut content = self.1.lock();
        let unsynced = std::mem::take(&mut content.unsynced);
        let written = unsynced.iter().step_by(if allowed.is_ok() { 1 } else { 2 });
        written.for_each(|(at, bytes)| put(&mut content.durable, *at, bytes));
        allowed
    }
}

impl Files for MemFiles {
    fn read(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let inode = self.0.lock().visible.get(path).cloned().ok_or(io::ErrorKind::NotFound)?;
        Ok(Arc::new(MemFile(self.clone(), inode)))
    }

    fn write(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.read(path).or_else(|_| {
            self.change()?
                .change_dir(DirChange { removed: None, added: Some((path.into(), Inode::default())) });
            self.read(path)
        })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<(String, u64)>> {
        let row = |(path, inode): (&PathBuf, &Inode)| {
            Some((path.strip_prefix(dir).ok()?.to_str()?.to_owned(), inode.lock().visible.len() as u64))
        };
        Ok(self.0.lock().visible.iter().filter_map(row).collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut medium = self.change()?;
        let inode = medium.visible.get(from).cloned().ok_or(io::ErrorKind::NotFound)?;
        medium.change_dir(DirChange { removed: Some(from.into()), added: Some((to.into(), inode)) });
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.change()?.change_dir(DirChange { removed: Some(path.into()), added: None });
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let Medium { unsynced, durable, .. } = &mut *self.change()?;
        unsynced.extract_if(.., |naming| naming.is_in(dir)).for_each(|naming| naming.apply(durable));
        Ok(())
    }

    fn boot(&self, _: &Path) -> Option<String> {
        Some(self.0.lock().boots.to_string())
    }
}
