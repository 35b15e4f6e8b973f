//! Replication within a shard: the peer protocol, the primary's sessions and the replica's receiver.
//!
//! 1. The replica connects to the primary of the newest epoch that it knows (`receiver.rs`, I5) and sends its
//!    log position.
//! 2. The primary checks the replica (`admission.rs`), and then continues from that position or runs a full
//!    sync (`session.rs`, `full_sync_primary.rs`, rule `marker-begins-copy`). If the logs have diverged, it
//!    sends the keys that the replica's tail has touched (`rewind_primary.rs`, `rewind_replica.rs`, rule
//!    `rewind-diverged-log`). It then sends the batches that the replica lacks (`catch_up.rs`).
//! 3. The replica logs and applies what it receives (`intake.rs`, `apply/`). A full sync goes into a shadow
//!    (`full_sync_replica.rs`). Old data that the primary may lack is set aside first (`replaced.rs`, rule
//!    `set-aside-only-copy`). A starting node may take its full sync without loading its files (`sync_at_start.rs`).
//! 4. The replica acknowledges at most once a millisecond, or immediately on request. The primary's log
//!    tracks the acknowledgements (`log/follower/`).
//!
//! This module does not decide which node is the primary. Roles come from the cluster state, and
//! `view/role/` decides when the receiver starts and stops.

pub(crate) mod admission;
pub mod applied;
pub(crate) mod apply;
mod catch_up;
pub mod facts;
pub mod feed;
mod full_sync_primary;
mod full_sync_replica;
mod intake;
mod lag;
mod own_copy;
mod read_coalescing;
pub(crate) mod receiver;
pub mod replaced;
mod rewind_primary;
mod rewind_replica;
pub(crate) mod scripts;
pub(crate) mod session;
pub mod status;
pub mod sync_at_start;
pub(crate) mod wire;

pub use receiver::Receiver;
pub use status::Replication;

use std::time::Duration;

/// A link counts as dead if nothing is received for this long.
pub const LINK_TIMEOUT: Duration = Duration::from_secs(5);
/// Default interval between a primary's echoes, which its replica answers. They also serve as keepalives.
pub const ECHO_INTERVAL: Duration = Duration::from_millis(500);
/// Several echoes must fit into the link timeout.
const _: () = assert!(LINK_TIMEOUT.as_millis() > 4 * ECHO_INTERVAL.as_millis());
/// A frame of this size may take seconds to apply. The replica applies it on a blocking thread, and keeps its
/// link alive meanwhile.
const HUGE_FRAME_BYTES: usize = 4 << 20;
/// The flow-control window of a copy: the most bytes of pieces that may be sent but not yet applied by the
/// receiver.
pub const COPY_WINDOW_BYTES: u64 = 4 << 20;

/// Returns the message that makes a replica fsync what it has applied, or `None` below feature level 5, which
/// introduced that message.
#[must_use]
pub fn fsync_request(core: &crate::engine::Engine) -> Option<bytes::Bytes> {
    let is_known = core.lanes.open_batch().level() >= capstan_proto::level::Level::PERSISTENCE;
    wire::Message::RequestFsync.to_bytes().ok().filter(|_| is_known)
}

/// Asks the replicas to fsync what they have received, regardless of their `appendfsync` policy.
pub(crate) fn urge_replicas(core: &crate::engine::Engine) {
    if let Some(request) = fsync_request(core) {
        core.log.ask_all(&request);
    }
}

/// Keeps the links to the replicas alive while their sessions, which normally send echoes, wait for a worker
/// thread. Never waits.
pub fn send_keepalives(core: &crate::engine::Engine) {
    if let Ok(request) = wire::Message::RequestAck.to_bytes() {
        core.log.ask_all(&request);
    }
}

#[cfg(test)]
pub(crate) mod tests;
