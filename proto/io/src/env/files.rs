//! The abstraction for large, incrementally written files: a data node's WAL and checkpoints.
//!
//! Neither a file's contents nor its directory entry is durable until it has been synced. All calls block.

use rustix::fs::{AtFlags, CWD, StatxFlags};
use std::fs::{self, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

/// Requests the mount id from `statx`. Since Linux 6.8 the id is never reused (`STATX_MNT_ID_UNIQUE`).
const MOUNT_ID: StatxFlags = StatxFlags::MNT_ID.union(StatxFlags::from_bits_retain(0x4000));

/// An open file.
pub trait File: Send + Sync + 'static {
    /// Reads exactly `buffer.len()` bytes at `offset`.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Writes a prefix of the concatenated `parts` at `offset`, and returns the number of bytes written.
    fn write_some(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<usize>;
    /// Makes all earlier writes durable. After a failure, the contents on disk are unknown, even if a second
    /// call succeeds.
    fn sync(&self) -> io::Result<()>;

    /// Writes all of `parts` at `offset`. After an error, some of the bytes may have been written.
    fn write_at(&self, mut parts: &mut [IoSlice<'_>], mut offset: u64) -> io::Result<()> {
        IoSlice::advance_slices(&mut parts, 0);
        while !parts.is_empty() {
            match self.write_some(parts, offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(taken) => {
                    IoSlice::advance_slices(&mut parts, taken);
                    offset += taken as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Access to directories of large files.
pub trait Files: Send + Sync + 'static {
    /// Opens an existing file for reading or syncing.
    fn read(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Opens a file for writing, without truncating it. Creates the file and its directory if necessary.
    fn write(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Returns the name and length of each entry in `dir`. A missing directory counts as empty.
    fn list(&self, dir: &Path) -> io::Result<Vec<(String, u64)>>;
    /// Returns the free space in bytes on the directory's file system, or `None` if it is unknown.
    fn room(&self, _: &Path) -> Option<u64> {
        None
    }
    /// Renames a file atomically.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file, if it exists.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes the entries of `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// The former name of [`Self::sync_dir`].
    #[deprecated(since = "0.3.0", note = "renamed to `sync_dir`")]
    fn sync_folder(&self, dir: &Path) -> io::Result<()> {
        self.sync_dir(dir)
    }
    /// Returns an id of the current boot and mount, or `None` if it is unknown. While the id stays the same,
    /// unsynced writes in `dir` have not been lost.
    fn boot(&self, dir: &Path) -> Option<String>;
}

/// The real file system.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealFiles;

struct RealFile(fs::File);

impl File for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }

    fn write_some(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<usize> {
        Ok(rustix::io::pwritev(&self.0, parts, offset)?)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

fn ignoring<T>(kind: io::ErrorKind, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == kind => Ok(None),
        other => other.map(Some),
    }
}

impl Files for RealFiles {
    fn read(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(RealFile(fs::File::open(path)?)))
    }

    fn write(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        ignoring(io::ErrorKind::AlreadyExists, path.parent().map_or(Ok(()), fs::create_dir))?;
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o640).open(path)?;
        Ok(Arc::new(RealFile(file)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<(String, u64)>> {
        let mut found = Vec::new();
        for entry in ignoring(io::ErrorKind::NotFound, fs::read_dir(dir))?.into_iter().flatten() {
            let entry = entry?;
            if let Some(there) = ignoring(io::ErrorKind::NotFound, fs::metadata(entry.path()))? {
                found.push((entry.file_name().to_string_lossy().into_owned(), there.len()));
            }
        }
        Ok(found)
    }

    fn room(&self, dir: &Path) -> Option<u64> {
        rustix::fs::statvfs(dir).ok().map(|system| system.f_bavail.saturating_mul(system.f_frsize))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        ignoring(io::ErrorKind::NotFound, fs::remove_file(path)).map(drop)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        fs::File::open(dir)?.sync_all()
    }

    fn boot(&self, dir: &Path) -> Option<String> {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        // Include the mount id, because detaching a volume loses its unsynced writes, as a reboot does.
        let mount =
            rustix::fs::statx(CWD, dir, AtFlags::empty(), MOUNT_ID).map_or(0, |facts| facts.stx_mnt_id);
        Some(format!("{} {mount:x}", boot.trim()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_id_differs_between_mounts() {
        let boot = |dir| RealFiles.boot(Path::new(dir)).expect("Linux");
        assert_eq!(boot("/proc"), boot("/proc/self"));
        assert!(boot("/proc") != boot("/") || boot("/").ends_with(" 0"), "unless the kernel does not tell");
    }
}
