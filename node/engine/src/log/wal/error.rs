//! Errors in reading the WAL and checkpoint files.

use std::io;
use std::path::PathBuf;

/// The location and description of corruption in a file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path} at offset {offset}: {why}")]
pub struct Damage {
    pub path: PathBuf,
    /// The file is valid up to this byte offset.
    pub offset: u64,
    /// How the corruption was detected.
    pub why: String,
}

/// Why the data on disk could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// Data that was fsynced is missing or corrupt.
    #[error("the data is damaged: {damage}. Nothing was changed. {remedy}")]
    Damaged {
        damage: Damage,
        /// Advice for the operator.
        remedy: String,
    },
    /// An I/O error.
    #[error("{path} cannot be read: {error}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        error: io::Error,
    },
    /// The files are intact, but this node cannot use them.
    #[error("{0}")]
    Refused(String),
}

/// The advice for when no consistent state can be recovered from the files.
pub(crate) const LAST_RESORT: &str = "put the file back from a backup, or move the `data` directory away: the node then starts empty or from its dump, and \
                           a replica gets a full sync from its primary";

impl From<Damage> for DiskError {
    fn from(damage: Damage) -> Self {
        Self::Damaged { damage, remedy: format!("See `capstan inspect`; {LAST_RESORT}") }
    }
}

/// A durability step that the crash tests can disable, to prove that they would detect its omission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Safeguard {
    /// The directory entry of a new segment is fsynced with its first batch.
    SyncNames,
    /// A manifest is written only after the WAL is fsynced up to the newest batch whose writes the checkpoint
    /// contains.
    AwaitLog,
    /// Data that a killed process wrote but did not fsync is fsynced before the next incarnation builds on
    /// it.
    SyncInherited,
}

impl Safeguard {
    #[cfg(not(test))]
    pub(crate) const fn is_enabled(self) -> bool {
        true
    }
}
