//! The directory of a stopped node: copies of it, and its move to another machine.

use super::plan::Return;
use super::world::Host;
use capstan_proto::env::{Disk, Files, MemDisk, MemFiles};
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

/// The contents of a data directory, and the identity of its lock file.
pub(super) struct Directory {
    small: MemDisk,
    large: MemFiles,
    inode: u64,
    birth: u64,
}

fn mounts(files: &MemFiles) -> u64 {
    files.boot(Path::new("/")).and_then(|count| count.parse().ok()).expect("a number")
}

/// Returns a synced copy of `files`, on a file system that has been mounted `mounts` times before.
fn copy_files(files: &MemFiles, mounts: u64) -> io::Result<MemFiles> {
    let (copy, root) = (MemFiles::default(), Path::new("/"));
    (0..mounts).for_each(|_| copy.cut_power(0));
    for (name, len) in files.list(root)? {
        let (path, mut bytes) = (root.join(name), vec![0; len as usize]);
        files.read(&path)?.read_at(&mut bytes, 0)?;
        let file = copy.write(&path)?;
        file.write_at(&mut [IoSlice::new(&bytes)], 0)?;
        file.sync()?;
        copy.sync_dir(path.parent().unwrap_or(root))?;
    }
    Ok(copy)
}

impl Host {
    /// Returns an exact copy of the node's directory.
    pub(super) fn snapshot(&self) -> Directory {
        let ((small, large), copy) = (self.disk.borrow().clone(), MemDisk::default());
        let identity = &self.machine.identity;
        for path in identity.small_files.lock().iter() {
            if let Some(bytes) = small.read(path).expect("memory") {
                copy.replace(path, &bytes).expect("memory");
            }
        }
        let large = copy_files(&large, 0).expect("memory");
        Directory {
            small: copy,
            large,
            inode: self.machine.copy.load(Relaxed),
            birth: identity.birth.load(Relaxed),
        }
    }

    /// Replaces the node's directory, also the identity of its lock file.
    pub(super) fn restore(&self, directory: Directory) {
        let large = copy_files(&directory.large, mounts(&self.disk.borrow().1)).expect("memory");
        *self.disk.borrow_mut() = (directory.small, large);
        self.machine.copy.store(directory.inode, Relaxed);
        self.machine.identity.birth.store(directory.birth, Relaxed);
    }

    /// Changes where the node's next process finds its directory. `unique` was never passed before.
    pub(super) fn relocate(&self, how: Return, unique: u64) {
        let machine = &self.machine;
        if matches!(how, Return::Copy | Return::CopyOnOtherMachine) {
            machine.copy.store(unique, Relaxed);
        }
        if matches!(how, Return::Copy | Return::CopyOnOtherMachine | Return::CopyWithSameInode) {
            machine.identity.birth.store(unique, Relaxed);
        }
        if matches!(how, Return::OtherMachine | Return::CopyOnOtherMachine) {
            machine.identity.machine_id.store(unique, Relaxed);
            machine.boots.fetch_add(1, Relaxed);
            let large = &mut self.disk.borrow_mut().1;
            *large = copy_files(large, mounts(large) + 1).expect("memory");
        }
    }
}
