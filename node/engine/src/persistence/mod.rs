//! A node's data on disk: a checkpoint, and the WAL after it (I11).
//!
//! 1. Each frame that enters the in-memory log also goes to the [`Wal`](crate::log::wal::Wal), which writes
//!    and fsyncs it (`log/wal/segments.rs`). `log/wal/watermarks.rs` decides what may be acknowledged, and
//!    which I/O is due next.
//! 2. `checkpoint.rs` copies the lanes piece by piece. Its manifest replaces the previous one, and obsolete
//!    files are deleted (`log/wal/dir.rs`). `maintenance.rs` decides when to write a checkpoint, and whether
//!    the disk has failed. `stall_detector.rs` decides whether a replica should take over before that.
//! 3. At startup, `start.rs` has `recovery.rs` merge the checkpoint and the WAL, and all cores apply them.
//! 4. `log/wal/file_check.rs` detects files that vanish while the node runs. `high_water_mark.rs` detects a
//!    WAL that has become shorter between two incarnations.
//! 5. [`aside`] saves data that may exist nowhere else before it is replaced. `stamp.rs` determines whether a
//!    dump is newer than the WAL, and `unread_wal.rs` whether a WAL that was left unread may still be loaded.
//! 6. [`saving`] and [`dump`] write RDB files, and [`transfer`] sends them, unless [`completeness`] refuses.
//!    [`import`] decides which Redis files are read at startup.
//! 7. [`libraries`] stores function libraries in a separate file, and [`search_indexes`] definitions in another.
//!    [`vector_graphs`] keeps a cache of the indexes' graphs.
//! 8. `wal_reader.rs` reads the WAL for a replica that is behind, and `catch_up_segments.rs` keeps it for one.
//!
//! A *WAL stream* is a log without a gap, identified by its stream id. When the data changes in a way that
//! the log does not record, a new stream begins. The old one stays on disk until the first manifest of the
//! new one is in place.

pub mod aside;
mod catch_up_segments;
mod checkpoint;
pub mod completeness;
pub mod dump;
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
pub mod search_indexes;
pub(crate) mod spill;
mod stall_detector;
pub(crate) mod stamp;
pub mod standalone;
mod start;
mod status;
pub mod transfer;
mod unread_wal;
pub mod vector_graphs;
pub mod versions;
pub mod wal_reader;
pub mod watchdog;

use crate::log::wal::format;
pub use maintenance::{Closed, apply_settings, close};
pub use owner::until_owned;
pub use recovery::{Recovered, verify};
pub(crate) use stamp::log_end;
pub use start::{Replacement, start, start_with};
pub(crate) use start::{StoredCopy, replaceable_copy};
pub(crate) use status::CheckpointPause;
pub use status::rewrite;
pub use status::{Persistence, info_fields, refusal};
pub use unread_wal::{has_data, put_unread_wal_away};

/// Returns whether `name` is the name of a WAL, checkpoint, manifest or sync mark file in `data/`.
pub(crate) fn is_own_name(name: &str) -> bool {
    format::FileName::parse(name).is_some()
}

/// What persistence needs from the layers above it.
pub trait Frontend: Send + Sync {
    /// Loads Redis files into an empty node. An upper layer does this, because replaying an append-only file
    /// needs the command handlers. Blocking.
    fn import(&self, source: &import::sources::Source) -> Result<(), import::ImportError>;
    /// Whether a client is connected.
    fn has_clients(&self) -> bool;
    /// Serves the blocked clients from keys that no command has written. Does not wait for that.
    fn serve_blocked_clients(&self);
}

#[cfg(test)]
mod tests;
