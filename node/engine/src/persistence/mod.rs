//! A node's data on disk: a checkpoint, and the log behind it (I11).
//!
//! 1. Each frame that enters the log in memory enters the [`Journal`](crate::log::wal::Journal) too, which writes and syncs it (`log/wal/segments.rs`). What
//!    may be acknowledged by then, and what is due next, `log/wal/watermarks.rs` decides.
//! 2. `checkpoint.rs` copies the lanes piece by piece. Its manifest takes the place of the last one, and what only that one
//!    needed goes (`log/wal/folder.rs`). `maintenance.rs` says when, and whether the disk is sick; `stall_detector.rs`, whether a replica should take over before that.
//! 3. `start.rs` has `recovery.rs` merge both, and all cores apply them.
//! 4. `log/wal/file_check.rs` notices files that go under a running node, `high_water_mark.rs` a log that has grown shorter between two lives.
//! 5. [`aside`] keeps what may exist nowhere else before it is replaced; `stamp.rs` tells whether a dump is newer than the log.
//! 6. [`saving`] and [`dump`] write RDB files. [`import`] decides which files of Redis a start reads.
//! 7. [`libraries`] keeps libraries of functions in a file of their own.
//!
//! A *history* is a log without a gap, known by its stream id. When the data changes in a way that the log does not tell, another
//! begins; the disk holds the old one until the first manifest of the new one is in place.

pub mod aside;
mod checkpoint;
pub mod dump;
mod frozen;
mod high_water_mark;
pub mod identity;
pub mod import;
pub mod inspect;
pub mod libraries;
mod maintenance;
mod owner;
mod reading;
mod recovery;
pub mod retention;
pub mod saving;
mod stall_detector;
pub(crate) mod stamp;
pub mod standalone;
mod start;
mod status;
pub mod versions;
pub mod watchdog;

use crate::log::wal::format;
pub use maintenance::{Closed, close, obey};
pub use owner::until_owned;
pub use recovery::{Recovered, verify};
pub(crate) use stamp::{log_end, log_ends};
pub use start::{has_data, start};
pub use status::rewrite;
pub use status::{Persistence, facts, refusal};

/// Whether a file of `data/` is called so.
pub(crate) fn is_own_name(name: &str) -> bool {
    format::Name::parse(name).is_some()
}

/// What persistence needs from the layers above it.
pub trait Frontend: Send + Sync {
    /// Fills an empty node from files of Redis, whose commands only the command table can run. Blocks.
    fn import(&self, source: &import::sources::Source) -> Result<(), import::Refusal>;
    /// Whether a client is connected.
    fn has_clients(&self) -> bool;
}

#[cfg(test)]
mod tests;
