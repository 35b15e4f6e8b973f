//! The file of the setting `pidfile`, which names the process that stops a data node when it gets SIGTERM.
//!
//! As in Redis, a node starts even if the file cannot be written.

use std::io;
use std::path::{Path, PathBuf};

/// A pid file that this process has written. It is removed on drop.
pub(crate) struct PidFile(PathBuf);

impl PidFile {
    /// Writes this process' id to `path`, or logs why it does not.
    pub(crate) fn create(path: PathBuf) -> Option<Self> {
        let written = match read_pid(&path).filter(|pid| is_another_server(*pid)) {
            // The file belongs to a Redis that runs from the same redis.conf, or this node was started twice.
            Some(pid) => Err(io::Error::other(format!("it names another running server, process {pid}"))),
            None => std::fs::write(&path, format!("{}\n", std::process::id())),
        };
        if let Err(error) = &written {
            tracing::warn!("pidfile {} is not written: {error}", path.display());
        }
        written.ok().map(|()| Self(path))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        if read_pid(&self.0) == Some(std::process::id()) {
            // If this fails, the next start overwrites the file.
            let _ = std::fs::remove_file(&self.0);
        }
    }
}

fn read_pid(path: &Path) -> Option<u32> {
    path.is_file().then(|| std::fs::read_to_string(path).ok()?.trim().parse().ok())?
}

/// Returns whether `pid` is another running Capstan, Redis or Valkey. After a crash the file may name an id
/// that an unrelated process, or a thread of this one, has got since.
fn is_another_server(pid: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let field =
        |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim();
    let is_server = ["capstan", "redis", "valkey"].iter().any(|name| field("Name:").starts_with(name));
    is_server
        && !field("State:").starts_with('Z')
        && field("Tgid:") == pid.to_string()
        && pid != std::process::id()
}
