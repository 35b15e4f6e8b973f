//! Rewrites a file that an operator owns, such as the configuration file, preserving its links, owner and
//! mode.
//!
//! Several nodes may share such a file, so a rewrite holds a lock on the file from reading it until it is replaced.

use super::disk::directory_of;
use std::fs::{self, File, Metadata, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Another process may hold the lock for this many tries, which take five seconds.
const LOCK_TRIES_MAX: u32 = 1000;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Replaces the file's contents with the result of `edit`.
pub(super) fn edit(path: &Path, edit: &dyn Fn(&[u8]) -> io::Result<Vec<u8>>) -> io::Result<()> {
    // A new file, or a link to one.
    if !path.try_exists()? {
        if edit(&[])?.is_empty() {
            return Ok(());
        }
        OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
        File::open(directory_of(&fs::canonicalize(path)?))?.sync_all()?;
    }
    let (target, mut old) = (fs::canonicalize(path)?, Vec::new());
    if !fs::metadata(&target)?.is_file() {
        return Err(io::Error::new(ErrorKind::InvalidInput, "it is not a regular file"));
    }
    let mut locked = lock(&target)?;
    locked.read_to_end(&mut old)?;
    let new = edit(&old)?;
    if new == old { Ok(()) } else { replace(target, &locked.metadata()?, &new) }
}

/// Opens and locks the file that `path` names at the time of the return.
fn lock(path: &Path) -> io::Result<File> {
    for _ in 0..LOCK_TRIES_MAX {
        // NFS grants the lock only on a file that is open for writing.
        let file = OpenOptions::new().read(true).write(true).open(path).or_else(|_| File::open(path))?;
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => std::thread::park_timeout(LOCK_RETRY_DELAY),
            // The previous holder may have replaced the file.
            Ok(()) if file.metadata()?.ino() != fs::metadata(path)?.ino() => {}
            // Any other error means that the file system has no locks.
            Ok(()) | Err(TryLockError::Error(_)) => return Ok(file),
        }
    }
    Err(io::Error::new(ErrorKind::TimedOut, "another process has locked it: try again"))
}

/// Replaces the contents of `target`: atomically if a rename can replace the file, and in place otherwise.
fn replace(target: PathBuf, old: &Metadata, bytes: &[u8]) -> io::Result<()> {
    if old.nlink() > 1 {
        return in_place(&target, bytes);
    }
    let mut fresh = target.clone().into_os_string();
    // Releases before 0.7.0 write to `.new`, and take no lock.
    fresh.push(".next");
    let fresh = PathBuf::from(fresh);
    let Err(error) = write_like(&fresh, old, bytes).and_then(|()| fs::rename(&fresh, &target)) else {
        return File::open(directory_of(&target))?.sync_all();
    };
    // Ignore errors: the temporary file may not have been created.
    let _ = fs::remove_file(&fresh);
    // These errors indicate a mount point, a directory that is not writable, or a file with another owner.
    let cannot_rename = [
        ErrorKind::ResourceBusy,
        ErrorKind::CrossesDevices,
        ErrorKind::PermissionDenied,
        ErrorKind::ReadOnlyFilesystem,
    ];
    if cannot_rename.contains(&error.kind()) { in_place(&target, bytes) } else { Err(error) }
}

/// Writes a new file with the owner and mode of `like`. These are set before the contents, which may include
/// a password.
fn write_like(path: &Path, like: &Metadata, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    let made = file.metadata()?;
    if (made.uid(), made.gid()) != (like.uid(), like.gid()) {
        let owned = fchown(&file, Some(like.uid()), Some(like.gid()));
        owned.map_err(|error| io::Error::new(ErrorKind::PermissionDenied, error))?;
    }
    file.set_permissions(like.permissions())?;
    file.write_all(bytes)?;
    file.sync_all()
}

/// Overwrites a file. It is truncated only after the write, so that it is never empty.
fn in_place(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_edits_of_one_file_are_all_kept() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("shared.toml");
        let append = || (0..10).for_each(|_| edit(&path, &|old| Ok([old, b"x"].concat())).expect("written"));
        std::thread::scope(|scope| (0..6).for_each(|_| drop(scope.spawn(append))));
        assert_eq!(fs::read(&path).expect("the file").len(), 60);
    }
}
