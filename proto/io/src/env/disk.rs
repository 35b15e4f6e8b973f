//! Folders and files, and the ordered store in which a meta server keeps its Raft log.
//!
//! Calls block: a shell makes them from `spawn_blocking` or from a thread of its own.

use super::files::{Files, RealFiles};
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// One change of a [`Store`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Sets a key.
    Put(Vec<u8>, Vec<u8>),
    /// Removes a key; nothing happens if it is not there.
    Del(Vec<u8>),
}

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// How a [`Store`] wants to be called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// Calls may wait for the medium: make them on a thread of their own, never on an async worker.
    Blocking,
    /// Calls return at once. A flush takes this long: the caller lets so much (virtual) time pass before it calls
    /// [`Store::flush`]. No thread is needed, so that a simulation stays deterministic.
    Inline(Duration),
}

/// An ordered store of byte strings with atomic batches. sled is the real one; a simulation keeps a map.
pub trait Store: Send + Sync + 'static {
    /// How it wants to be called.
    fn pace(&self) -> Pace;
    /// The value of a key.
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;
    /// The pairs with `from <= key < to`, in order, at most `limit` of them.
    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> io::Result<Vec<Pair>>;
    /// The last pair with `from <= key < to`.
    fn last(&self, from: &[u8], to: &[u8]) -> io::Result<Option<Pair>>;
    /// Applies all or none; visible on return, not yet durable.
    fn write(&self, ops: Vec<Op>) -> io::Result<()>;
    /// Returns when everything written before is on the medium, the drive's cache included.
    fn flush(&self) -> io::Result<()>;
}

/// Held for as long as a server owns its folder; given up when dropped or when the process ends.
pub trait FolderLock: Send + Sync + 'static {
    /// What is locked: device and inode of the lock's file, part of the proof of death (rule `death-needs-proof`).
    fn inode(&self) -> (u64, u64);
}

/// Folders and small files.
pub trait Disk: Send + Sync + 'static {
    /// Whether calls return at once, so that no thread of their own is needed (and a simulation has none).
    fn inline(&self) -> bool {
        false
    }
    /// Opens, or makes, the ordered store in a folder.
    fn open_store(&self, dir: &Path) -> io::Result<Arc<dyn Store>>;
    /// All of a file, or nothing if there is none.
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>>;
    /// Replaces a file in one step: after a crash the old or the new content is there, never a part.
    fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()>;
    /// The same for a file of one block that must be replaced on a full disk too: from the third time on it takes no new room.
    fn exchange(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.replace(path, bytes)
    }
    /// Replaces the content of an operator's file and keeps its links, owner and mode. In one step where the file can be
    /// renamed over; in place where it cannot, as with a bind mount or in a read-only directory.
    fn rewrite(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.replace(path, bytes)
    }
    /// Gives a file mode 600 before it gets a password or its hash. A file that does not exist is created with that mode later.
    fn restrict(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }
    /// Makes a folder if need be and takes its lock; `WouldBlock` if another process holds it.
    fn lock_folder(&self, dir: &Path) -> io::Result<Arc<dyn FolderLock>>;
    /// Its large files; on a disk without them a data node keeps no data.
    fn files(&self) -> Option<Arc<dyn Files>> {
        None
    }
}

/// The machine's own file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealDisk;

struct RealLock {
    file: File,
    inode: (u64, u64),
}

impl FolderLock for RealLock {
    fn inode(&self) -> (u64, u64) {
        self.inode
    }
}

impl Drop for RealLock {
    fn drop(&mut self) {
        // Closing would do; unlocking first also frees it if a child inherited the descriptor.
        let _ = rustix::fs::flock(&self.file, rustix::fs::FlockOperation::Unlock);
    }
}

impl Disk for RealDisk {
    fn files(&self) -> Option<Arc<dyn Files>> {
        Some(Arc::new(RealFiles))
    }

    fn open_store(&self, dir: &Path) -> io::Result<Arc<dyn Store>> {
        std::fs::create_dir_all(dir)?;
        let store = super::sled_store::SledStore::open(dir)?;
        // The log holds password hashes. A file of another owner keeps its mode.
        for file in std::fs::read_dir(dir)?.flatten().filter(|entry| entry.path().is_file()) {
            let _ = self.restrict(&file.path());
        }
        Ok(Arc::new(store))
    }

    fn restrict(&self, path: &Path) -> io::Result<()> {
        match std::fs::set_permissions(path, PermissionsExt::from_mode(0o600)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            done => done,
        }
    }

    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        let mut bytes = Vec::new();
        match File::open(path) {
            Ok(mut file) => file.read_to_end(&mut bytes).map(|_| Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let dir = directory_of(path);
        let mut fresh = path.as_os_str().to_owned();
        fresh.push(".new");
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&fresh)?;
        // Before the content, which may hold a password.
        if let Ok(old) = std::fs::metadata(path) {
            file.set_permissions(old.permissions())?;
        }
        file.write_all(bytes)?;
        file.sync_data()?;
        std::fs::rename(&fresh, path)?;
        File::open(dir)?.sync_all()
    }

    fn rewrite(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        super::rewrite::rewrite(path, bytes)
    }

    fn exchange(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        use rustix::fs::{CWD, RenameFlags, renameat_with};
        let (dir, spare) = (File::open(directory_of(path))?, path.with_extension("spare"));
        // A process may have died behind its exchange: on the medium the spare would still be the file itself.
        dir.sync_all()?;
        let mut file = OpenOptions::new().write(true).create(true).truncate(false).open(&spare)?;
        file.write_all(bytes)?;
        file.set_len(bytes.len() as u64)?;
        file.sync_data()?;
        // The first has nothing to change places with, and not every file system can.
        renameat_with(CWD, &spare, CWD, path, RenameFlags::EXCHANGE)
            .or_else(|_| std::fs::rename(&spare, path))?;
        dir.sync_all()
    }

    fn lock_folder(&self, dir: &Path) -> io::Result<Arc<dyn FolderLock>> {
        std::fs::create_dir_all(dir)?;
        let path = dir.join("lock");
        loop {
            let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path)?;
            rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive)?;
            let locked = place(&file.metadata()?);
            // Somebody may have removed the file in between: then the next one finds another, free.
            if std::fs::metadata(&path).is_ok_and(|there| place(&there) == locked) {
                return Ok(Arc::new(RealLock { file, inode: locked }));
            }
        }
    }
}

/// The parent of a bare file name is empty.
pub(super) fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Device and inode of a lock's file. The first release told those of the folder: the mark, in bits that no device has,
/// keeps one from being taken for the other.
fn place(meta: &std::fs::Metadata) -> (u64, u64) {
    use std::os::unix::fs::MetadataExt;
    const OF_THE_FILE: u64 = 1 << 63;
    (meta.dev() | OF_THE_FILE, meta.ino())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_file_keeps_its_mode_and_a_bare_name_has_a_directory() {
        use std::os::unix::fs::PermissionsExt;
        let file = tempfile::NamedTempFile::new().expect("a file of mode 600");
        RealDisk.replace(file.path(), b"requirepass = 'x'").expect("room");
        assert_eq!(std::fs::metadata(file.path()).expect("there").permissions().mode() & 0o777, 0o600);
        assert_eq!(directory_of(Path::new("node.toml")), Path::new("."));
    }

    #[test]
    fn a_file_that_is_exchanged_takes_turns_with_its_spare() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let path = dir.path().join("file");
        for text in ["the longest", "longer", "short"] {
            RealDisk.exchange(&path, text.as_bytes()).expect("room");
            assert_eq!(std::fs::read_to_string(&path).expect("there"), text);
        }
        assert_eq!(std::fs::read_to_string(path.with_extension("spare")).expect("kept"), "longer");
    }

    #[test]
    fn the_lock_of_a_folder_is_known_again_and_a_fresh_file_in_its_place_is_another() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().expect("a temporary folder");
        let first = RealDisk.lock_folder(dir.path()).expect("free");
        assert!(RealDisk.lock_folder(dir.path()).is_err(), "it is held");
        let held = first.inode();
        drop(first);
        let second = RealDisk.lock_folder(dir.path()).expect("free again");
        assert_eq!(second.inode(), held, "it proves that the first has ended");
        // The holder lives on, and somebody who wants to start all the same removes the file.
        std::fs::remove_file(dir.path().join("lock")).expect("there");
        let third = RealDisk.lock_folder(dir.path()).expect("nobody holds the fresh one");
        assert_ne!(third.inode(), second.inode(), "it would prove the end of a living process");
        let folder = std::fs::metadata(dir.path()).expect("there");
        assert_ne!(third.inode().0, folder.dev(), "what the first release told can never be equal");
    }
}
