//! The file of the setting `pidfile`, which names the process that stops a data node when it gets SIGTERM.
//!
//! As in Redis, a node starts even if the file cannot be written.

use std::fs::{File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// A pid file that this process has written. It is removed on drop.
pub(crate) struct PidFile {
    path: PathBuf,
    /// The open file, whose lock shows another Capstan that this one still runs.
    _locked: File,
}

impl PidFile {
    /// Writes this process' id to `path`, or logs why it does not.
    pub(crate) fn create(path: PathBuf) -> Option<Self> {
        let written = write(&path)
            .inspect_err(|error| tracing::warn!("pidfile {} is not written: {error}", path.display()));
        written.ok().map(|file| Self { path, _locked: file })
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        if read_pid(&self.path) == Some(std::process::id()) {
            // If this fails, the next start overwrites the file.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

fn write(path: &Path) -> io::Result<File> {
    let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
    // This node may have been started twice, or beside a Redis that runs from the same redis.conf.
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock))
        || read_pid(path).is_some_and(is_running_redis)
    {
        return Err(io::Error::other("it names another running server"));
    }
    if file.metadata()?.is_file() {
        file.set_len(0)?;
    }
    file.write_all(format!("{}\n", std::process::id()).as_bytes())?;
    Ok(file)
}

fn read_pid(path: &Path) -> Option<u32> {
    path.is_file().then(|| std::fs::read_to_string(path).ok()?.trim().parse().ok())?
}

/// Returns whether `pid` is a running Redis or Valkey. These do not lock their pid files.
fn is_running_redis(pid: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let field =
        |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim();
    ["redis-server", "valkey-server"].contains(&field("Name:")) && !field("State:").starts_with('Z')
}
