//! An in-memory disk whose stores a test wraps, to inject faults.

use capstan_proto::env::{DirLock, Disk, MemDisk, Store};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Passes each store of `disk` through `wrap` when the store is opened.
pub(crate) struct WrappedDisk<S> {
    pub(crate) disk: MemDisk,
    pub(crate) wrap: Box<dyn Fn(Arc<dyn Store>) -> S + Send + Sync>,
}

impl<S: Store + 'static> Disk for WrappedDisk<S> {
    fn inline(&self) -> bool {
        true
    }

    fn open_store(&self, dir: &Path) -> io::Result<Arc<dyn Store>> {
        Ok(Arc::new((self.wrap)(self.disk.open_store(dir)?)))
    }

    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        self.disk.read(path)
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.disk.replace(path, bytes)
    }

    fn lock_dir(&self, dir: &Path) -> io::Result<Arc<dyn DirLock>> {
        self.disk.lock_dir(dir)
    }
}
