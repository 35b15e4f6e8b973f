//! Rewrites a file that an operator owns, such as the configuration file, preserving its links, owner and
//! mode.

use super::disk::directory_of;
use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

/// Replaces the file's contents: atomically if a rename can replace the file, and in place otherwise.
pub(super) fn rewrite(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let target = match fs::canonicalize(path) {
        Ok(target) => target,
        // A new file, or a link to one.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            in_place(path, bytes)?;
            return File::open(directory_of(&fs::canonicalize(path)?))?.sync_all();
        }
        Err(error) => return Err(error),
    };
    let old = fs::metadata(&target)?;
    if !old.is_file() {
        return Err(io::Error::new(ErrorKind::InvalidInput, "it is not a regular file"));
    }
    if old.nlink() > 1 {
        return in_place(&target, bytes);
    }
    let mut fresh = target.clone().into_os_string();
    fresh.push(".new");
    let fresh = PathBuf::from(fresh);
    let Err(error) = write_like(&fresh, &old, bytes).and_then(|()| fs::rename(&fresh, &target)) else {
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
