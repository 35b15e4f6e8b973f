//! Why the files of the WAL cannot be used.

use std::io;
use std::path::PathBuf;

/// Where a file does not hold what it should.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path} at offset {offset}: {why}")]
pub struct Damage {
    /// The file.
    pub path: PathBuf,
    /// Up to here it is sound.
    pub offset: u64,
    /// How that was seen.
    pub why: String,
}

/// Why the data on disk is not loaded.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// Something that was synced is not there.
    #[error("the data is damaged: {damage}. Nothing was changed. {remedy}")]
    Damaged {
        /// What and where.
        damage: Damage,
        /// What can be done.
        remedy: String,
    },
    /// The disk said no.
    #[error("{path} cannot be read: {error}")]
    Io {
        /// Which file or folder.
        path: PathBuf,
        /// What the system said.
        error: io::Error,
    },
    /// The files are sound, and this node cannot take them.
    #[error("{0}")]
    Refused(String),
}

/// What is left to do where the files at hand give no state that ever was.
pub(crate) const LAST_RESORT: &str = "put the file back from a backup, or move the `data` directory away: the node then starts empty or from its dump, and \
                           a replica gets a full sync from its primary";

impl From<Damage> for DiskError {
    fn from(damage: Damage) -> Self {
        Self::Damaged { damage, remedy: format!("See `capstan inspect`; {LAST_RESORT}") }
    }
}

/// A step that the crash model leaves out, to show that it would notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Care {
    /// The name of a new segment is synced with its first batch.
    SyncNames,
    /// A manifest waits until the log is synced as far as its checkpoint has seen it.
    AwaitLog,
    /// What a killed process had only written is synced before the next one builds on it.
    SyncInherited,
}

impl Care {
    #[cfg(not(test))]
    pub(crate) const fn is_taken(self) -> bool {
        true
    }
}
