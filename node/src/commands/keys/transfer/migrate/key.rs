//! One key of a running MIGRATE.

use capstan_node_resp::key::Key;
use capstan_node_store::watch::Watched;
use capstan_proto::env::UnixMs;
use capstan_proto::slot::Slot;

/// A key that is being migrated.
pub(super) struct MigratingKey {
    pub(super) key: Box<[u8]>,
    pub(super) slot: Slot,
    pub(super) hash: u64,
    pub(super) expires: Option<UnixMs>,
    pub(super) is_protected: bool,
    /// Whether the key has a link to another one, without which it must not leave.
    pub(super) is_linked: bool,
    /// Detects changes to the key after it was read.
    pub(super) watched: Watched,
    pub(super) progress: Progress,
}

/// How far a key has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// The key was not sent, or the target has refused it.
    OnlyHere,
    /// The key was sent, and may have arrived.
    Sent,
    /// The target has acknowledged the key.
    Arrived,
    Removed,
}

impl MigratingKey {
    /// Returns whether the key may exist both here and on the target.
    pub(super) const fn is_doubtful(&self) -> bool {
        matches!(self.progress, Progress::Sent | Progress::Arrived)
    }

    pub(super) fn key(&self) -> Key<'_> {
        Key { bytes: &self.key, slot: self.slot, hash: self.hash }
    }
}
