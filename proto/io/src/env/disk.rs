//! The disk abstraction: directories, small files, and the ordered store that holds a meta server's Raft log.
//!
//! All calls block, so make them from `spawn_blocking` or a dedicated thread.

use super::files::{Files, RealFiles};
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// One change to a [`Store`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Sets a key.
    Put(Vec<u8>, Vec<u8>),
    /// Removes a key, if it exists.
    Del(Vec<u8>),
}

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// Whether calls to a [`Store`] block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// Calls may block on disk I/O. Make them on a dedicated thread, never on a worker thread.
    Blocking,
    /// Calls return immediately. The caller simulates the cost of a flush by sleeping for this (virtual)
    /// duration before it calls [`Store::flush`]. No thread is needed, which keeps a simulation
    /// deterministic.
    Inline(Duration),
}

/// An ordered store of byte strings with atomic batches. The real implementation uses sled; simulations use
/// an in-memory map.
pub trait Store: Send + Sync + 'static {
    /// Returns whether calls to this store block.
    fn pace(&self) -> Pace;
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;
    /// Returns up to `limit` pairs with `from <= key < to`, in key order.
    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> io::Result<Vec<Pair>>;
    /// Returns the last pair with `from <= key < to`.
    fn last(&self, from: &[u8], to: &[u8]) -> io::Result<Option<Pair>>;
    /// Applies `ops` atomically. The changes are visible on return, but not durable until the next flush.
    fn write(&self, ops: Vec<Op>) -> io::Result<()>;
    /// Makes all earlier writes durable, which includes flushing the drive's cache.
    fn flush(&self) -> io::Result<()>;
}

/// A server's exclusive lock on its data directory. It is released on drop or when the process exits.
pub trait DirLock: Send + Sync + 'static {
    /// Returns the device and inode of the lock file. A new process that holds the lock on the same file
    /// proves that the previous one has exited (rule `death-needs-proof`).
    fn inode(&self) -> (u64, u64);
    /// Returns when the lock file was created, in nanoseconds since 1970, if the file system records that. It
    /// tells the file from a later one that has got the same inode number.
    fn birth_ns(&self) -> Option<u64> {
        None
    }
}

/// Access to directories and small files.
pub trait Disk: Send + Sync + 'static {
    /// Returns whether calls return immediately, and so need no dedicated thread. This is the case in a
    /// simulation, which has no such threads.
    fn inline(&self) -> bool {
        false
    }
    /// Opens the ordered store in `dir`, creating it if necessary. Nothing in `dir` changes for good before the
    /// first write or flush, so a caller that refuses what it reads leaves the store as it was.
    fn open_store(&self, dir: &Path) -> io::Result<Arc<dyn Store>>;
    /// Reads a whole file, or returns `None` if it does not exist.
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>>;
    /// Replaces a file atomically: after a crash it has either the old or the new contents.
    fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()>;
    /// Like `replace`, for a file of one disk block that must be replaceable on a full disk. The file is
    /// swapped with a spare one, so from the third call on no new disk space is needed.
    fn exchange(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.replace(path, bytes)
    }
    /// Replaces the contents of an operator's file, preserving its links, owner and mode. This is atomic if
    /// the file can be replaced by a rename. Otherwise, as with a bind mount or a read-only directory, it
    /// writes in place.
    fn rewrite(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.replace(path, bytes)
    }
    /// Like [`Self::rewrite`], with the contents that `edit` derives from the present ones. A missing file counts as
    /// empty. No other process rewrites the file in between.
    fn edit(&self, path: &Path, edit: &dyn Fn(&[u8]) -> io::Result<Vec<u8>>) -> io::Result<()> {
        let old = self.read(path)?.unwrap_or_default();
        edit(&old).and_then(|new| if new == old { Ok(()) } else { self.rewrite(path, &new) })
    }
    /// Sets a file's mode to 600, before a password or hash is written to it. A missing file is not an error:
    /// it is created with that mode later.
    fn restrict(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }
    /// Moves a file, or a store that is closed, atomically and durably. Creates the directory of `to`, and does
    /// nothing if `from` does not exist.
    fn move_entry(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Creates `dir` if necessary and locks it. Fails with `WouldBlock` if another process holds the lock.
    fn lock_dir(&self, dir: &Path) -> io::Result<Arc<dyn DirLock>>;

    /// The former name of [`Self::lock_dir`].
    #[deprecated(since = "0.3.0", note = "renamed to `lock_dir`")]
    fn lock_folder(&self, dir: &Path) -> io::Result<Arc<dyn DirLock>> {
        self.lock_dir(dir)
    }
    /// Returns the interface for large files, such as the WAL and checkpoints. With `None`, a data node does
    /// not persist its data.
    fn files(&self) -> Option<Arc<dyn Files>> {
        None
    }
}

/// The real file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealDisk;

struct RealLock {
    file: File,
    inode: (u64, u64),
    birth_ns: Option<u64>,
}

impl DirLock for RealLock {
    fn inode(&self) -> (u64, u64) {
        self.inode
    }

    fn birth_ns(&self) -> Option<u64> {
        self.birth_ns
    }
}

impl Drop for RealLock {
    fn drop(&mut self) {
        // Unlock explicitly: closing alone would not release the lock if a child process has inherited the
        // descriptor.
        let _ = rustix::fs::flock(&self.file, rustix::fs::FlockOperation::Unlock);
    }
}

impl Disk for RealDisk {
    fn files(&self) -> Option<Arc<dyn Files>> {
        Some(Arc::new(RealFiles))
    }

    fn open_store(&self, dir: &Path) -> io::Result<Arc<dyn Store>> {
        Ok(Arc::new(super::sled_store::SledStore::open(dir)?))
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
        // Set the mode before writing the contents, which may include a password.
        if let Ok(old) = std::fs::metadata(path) {
            file.set_permissions(old.permissions())?;
        }
        file.write_all(bytes)?;
        file.sync_data()?;
        std::fs::rename(&fresh, path)?;
        File::open(dir)?.sync_all()
    }

    fn move_entry(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::create_dir_all(directory_of(to))?;
        match std::fs::rename(from, to) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            moved => moved?,
        }
        [to, from].into_iter().try_for_each(|path| File::open(directory_of(path))?.sync_all())
    }

    fn rewrite(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.edit(path, &|_| Ok(bytes.to_vec()))
    }

    fn edit(&self, path: &Path, edit: &dyn Fn(&[u8]) -> io::Result<Vec<u8>>) -> io::Result<()> {
        super::rewrite::edit(path, edit)
    }

    fn exchange(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        use rustix::fs::{CWD, RenameFlags, renameat_with};
        let (dir, spare) = (File::open(directory_of(path))?, path.with_extension("spare"));
        // An earlier process may have crashed after swapping the two files but before syncing the directory.
        // On disk, the spare would then still be the live file, so sync before overwriting it.
        dir.sync_all()?;
        let mut file = OpenOptions::new().write(true).create(true).truncate(false).open(&spare)?;
        file.write_all(bytes)?;
        file.set_len(bytes.len() as u64)?;
        file.sync_data()?;
        // Fall back to a rename if `path` does not exist yet, or the file system does not support the
        // exchange.
        renameat_with(CWD, &spare, CWD, path, RenameFlags::EXCHANGE)
            .or_else(|_| std::fs::rename(&spare, path))?;
        dir.sync_all()
    }

    fn lock_dir(&self, dir: &Path) -> io::Result<Arc<dyn DirLock>> {
        std::fs::create_dir_all(dir)?;
        let path = dir.join("lock");
        loop {
            let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path)?;
            rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive)?;
            let locked = lock_file_id(&file.metadata()?);
            // Retry if the file was removed meanwhile: the next process would create a new file and lock that
            // one.
            if std::fs::metadata(&path).is_ok_and(|there| lock_file_id(&there) == locked) {
                return Ok(Arc::new(RealLock { birth_ns: birth_ns(&file), file, inode: locked }));
            }
        }
    }
}

/// Returns the directory that contains `path`: `.` for a bare file name, whose parent is empty.
pub(super) fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Returns the device and inode of a lock file, with the device number's unused top bit set. The first
/// release reported the device and inode of the directory instead; the bit keeps the two from comparing
/// equal.
fn lock_file_id(meta: &std::fs::Metadata) -> (u64, u64) {
    use std::os::unix::fs::MetadataExt;
    const LOCK_FILE_FLAG: u64 = 1 << 63;
    (meta.dev() | LOCK_FILE_FLAG, meta.ino())
}

/// Returns when `file` was created, in nanoseconds since 1970. Some file systems report 0 in place of none.
fn birth_ns(file: &File) -> Option<u64> {
    use rustix::fs::{AtFlags, StatxFlags, statx};
    let status = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::BTIME).ok()?;
    let birth = (status.stx_mask & StatxFlags::BTIME.bits() != 0).then_some(status.stx_btime)?;
    let seconds = u64::try_from(birth.tv_sec).ok().filter(|seconds| *seconds > 0)?;
    seconds.checked_mul(1_000_000_000)?.checked_add(birth.tv_nsec.into())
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
    fn exchange_alternates_between_the_file_and_its_spare() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("file");
        for text in ["the longest", "longer", "short"] {
            RealDisk.exchange(&path, text.as_bytes()).expect("room");
            assert_eq!(std::fs::read_to_string(&path).expect("there"), text);
        }
        assert_eq!(std::fs::read_to_string(path.with_extension("spare")).expect("kept"), "longer");
    }

    #[test]
    fn lock_id_is_stable_until_the_lock_file_is_recreated() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().expect("a temporary directory");
        let first = RealDisk.lock_dir(dir.path()).expect("free");
        assert!(RealDisk.lock_dir(dir.path()).is_err(), "it is held");
        let (held, born) = (first.inode(), first.birth_ns());
        drop(first);
        let second = RealDisk.lock_dir(dir.path()).expect("free again");
        assert_eq!(second.inode(), held, "it proves that the first has ended");
        assert_eq!(second.birth_ns(), born);
        // The holder is still running, and someone removes the lock file to force a start.
        std::fs::remove_file(dir.path().join("lock")).expect("there");
        let third = RealDisk.lock_dir(dir.path()).expect("nobody holds the fresh one");
        assert_ne!(third.inode(), second.inode(), "it would prove the end of a living process");
        let directory = std::fs::metadata(dir.path()).expect("there");
        assert_ne!(third.inode().0, directory.dev(), "what the first release told can never be equal");
    }
}
