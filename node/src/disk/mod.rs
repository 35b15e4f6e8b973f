//! A node's data on disk: a checkpoint, and the log behind it (DESIGN 9, I11).
//!
//! 1. Each frame that enters the log in memory enters the [`Journal`] too, which writes and syncs it (`segments.rs`). What
//!    may be acknowledged by then, and what is due next, `ledger.rs` decides.
//! 2. `checkpoint.rs` copies the lanes piece by piece. Its manifest takes the place of the last one, and what only that one
//!    needed goes (`folder.rs`). `tending.rs` says when, and whether the disk is sick; `race.rs`, whether a replica should take over before that.
//! 3. `start.rs` has `recovery.rs` merge both, and all cores apply them.
//! 4. `roll.rs` notices files that go under a running node, `witness.rs` a log that has grown shorter between two lives.
//! 5. [`aside`] keeps what may exist nowhere else before it is replaced; `stamp.rs` tells whether a dump is newer than the log.
//!
//! A *history* is a log without a gap, known by its stream id. When the data changes in a way that the log does not tell, another
//! begins; the disk holds the old one until the first manifest of the new one is in place.

pub mod aside;
mod checkpoint;
mod folder;
mod format;
mod journal;
pub(crate) mod kept;
mod ledger;
mod owner;
mod race;
mod reading;
mod recovery;
mod roll;
mod segments;
pub(crate) mod stamp;
pub mod stand_in;
pub(crate) mod standalone;
mod start;
mod status;
mod tending;
mod witness;

pub use journal::Journal;
pub(crate) use owner::until_owned;
pub use recovery::{Recovered, verify};
pub(crate) use stamp::{log_end, log_ends};
pub use start::{has_data, start};
pub use status::Status;
pub(crate) use status::{facts, refusal, rewrite};
pub(crate) use tending::{close, obey};

use std::io;
use std::path::PathBuf;

/// Whether a file of `data/` is called so.
pub(crate) fn is_own_name(name: &str) -> bool {
    format::Name::parse(name).is_some()
}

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
const LAST_RESORT: &str = "put the file back from a backup, or move the `data` folder away: the node then starts empty or from its dump, and \
                           a replica is copied to by its primary";

impl From<Damage> for DiskError {
    fn from(damage: Damage) -> Self {
        Self::Damaged { damage, remedy: format!("See `capstan inspect`; {LAST_RESORT}") }
    }
}

/// A step that the crash model leaves out, to show that it would notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Care {
    /// The name of a new segment is synced with its first batch.
    SyncNames,
    /// A manifest waits until the log is synced as far as its checkpoint has seen it.
    AwaitLog,
    /// What a killed process had only written is synced before the next one builds on it.
    SyncInherited,
}

impl Care {
    #[cfg(not(test))]
    const fn is_taken(self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests;
