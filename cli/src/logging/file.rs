//! Where a server's log is written: to standard error, or to a data node's `logfile`.
//!
//! The file is opened again for each group of lines. A supervisor and its worker therefore both follow a
//! rotation, with or without a signal.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use tokio::signal::unix::{SignalKind, signal};

/// The setting `logfile`, if it is not empty.
static PATH: OnceLock<PathBuf> = OnceLock::new();

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o640).open(path)
}

/// Sends all further lines to `path`. While the file cannot be opened, they go where they went before.
pub(super) fn switch_to(path: PathBuf, logs_the_switch: bool) {
    match open(&path) {
        Ok(_) if logs_the_switch => tracing::info!(logfile = %path.display(), "the log continues in a file"),
        Err(error) if logs_the_switch => tracing::warn!(
            "logfile {} cannot be opened, so the log goes to standard error: {error}",
            path.display()
        ),
        Ok(_) | Err(_) => {}
    }
    // SIGHUP must not stop the process before `reopen_on_hangup` has a runtime. This fails only for a signal
    // that cannot be handled.
    let _ = signal_hook::flag::register(signal_hook::consts::SIGHUP, Arc::default());
    super::flush();
    let _ = PATH.set(path);
}

/// Opens the log file. Returns `None` if there is none, or if it cannot be opened.
pub(super) fn reopen() -> Option<File> {
    open(PATH.get()?).ok()
}

/// Returns whether this process has a `logfile`. SIGHUP then reopens it, and does not stop the process.
pub(crate) fn has_file() -> bool {
    PATH.get().is_some()
}

/// Handles SIGHUP, if this process has a `logfile`. Must be called within a runtime.
pub(crate) fn reopen_on_hangup() -> io::Result<()> {
    if has_file() {
        let mut hangups = signal(SignalKind::hangup())?;
        tokio::spawn(async move {
            while hangups.recv().await.is_some() {
                // Writing this line opens the file again.
                tracing::info!("reopened the log file (SIGHUP)");
            }
        });
    }
    Ok(())
}
