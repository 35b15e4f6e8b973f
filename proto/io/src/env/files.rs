//! Large files that are written piece by piece: what a data node's log and checkpoints stand on.
//!
//! Nothing is durable before it was synced: neither a file's bytes, nor its name in its folder. Calls block.

use rustix::fs::{AtFlags, CWD, StatxFlags};
use std::fs::{self, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

/// The number of a mount. From Linux 6.8 on it is one that is never given again (`STATX_MNT_ID_UNIQUE`).
const MOUNT: StatxFlags = StatxFlags::MNT_ID.union(StatxFlags::from_bits_retain(0x4000));

/// A file that is open.
pub trait File: Send + Sync + 'static {
    /// Fills the buffer, or fails.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Writes some of the parts, one behind the other, and says how many bytes.
    fn write_some(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<usize>;
    /// Returns when what was written is on the medium. After a failure nobody knows what is, and a second call does not tell.
    fn sync(&self) -> io::Result<()>;

    /// Writes all of the parts; after an error, some of them.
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

/// Folders of such files.
pub trait Files: Send + Sync + 'static {
    /// Opens a file that is there, to be read or synced.
    fn read(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Opens a file to be written. What is in it stays; it is made if need be, and so is its folder.
    fn write(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Names and lengths of what is in a folder; nothing if there is none.
    fn list(&self, dir: &Path) -> io::Result<Vec<(String, u64)>>;
    /// How many more bytes a folder takes. Nothing: unknown.
    fn room(&self, _: &Path) -> Option<u64> {
        None
    }
    /// Gives a file another name, in one step.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file, if it is there.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Returns when the names in a folder are on the medium.
    fn sync_folder(&self, dir: &Path) -> io::Result<()>;
    /// As long as this stays the same, what was written in a folder is there without a sync. Nothing: unknown.
    fn boot(&self, dir: &Path) -> Option<String>;
}

/// The machine's own file system.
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

fn unless<T>(kind: io::ErrorKind, result: io::Result<T>) -> io::Result<Option<T>> {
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
        unless(io::ErrorKind::AlreadyExists, path.parent().map_or(Ok(()), fs::create_dir))?;
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o640).open(path)?;
        Ok(Arc::new(RealFile(file)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<(String, u64)>> {
        let mut found = Vec::new();
        for entry in unless(io::ErrorKind::NotFound, fs::read_dir(dir))?.into_iter().flatten() {
            let entry = entry?;
            if let Some(there) = unless(io::ErrorKind::NotFound, fs::metadata(entry.path()))? {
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
        unless(io::ErrorKind::NotFound, fs::remove_file(path)).map(drop)
    }

    fn sync_folder(&self, dir: &Path) -> io::Result<()> {
        fs::File::open(dir)?.sync_all()
    }

    fn boot(&self, dir: &Path) -> Option<String> {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        // A volume that drops out takes its unwritten pages along.
        let mount = rustix::fs::statx(CWD, dir, AtFlags::empty(), MOUNT).map_or(0, |facts| facts.stx_mnt_id);
        Some(format!("{} {mount:x}", boot.trim()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_mount_is_another_boot() {
        let boot = |dir| RealFiles.boot(Path::new(dir)).expect("Linux");
        assert_eq!(boot("/proc"), boot("/proc/self"));
        assert!(boot("/proc") != boot("/") || boot("/").ends_with(" 0"), "unless the kernel does not tell");
    }
}
