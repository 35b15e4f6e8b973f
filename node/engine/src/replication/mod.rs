//! How a shard's replicas get its data: the peer port, the sessions of a primary, the receiver of a replica.
//!
//! 1. The replica dials the primary of the newest epoch it knows (`receiver.rs`, I5) and says how far its log goes.
//! 2. The primary judges who asks (`admission.rs`), then goes on from that position or copies everything (`session.rs`,
//!    `source.rs`, rule `marker-begins-copy`). Where the two logs part, it sends the keys that the replica's tail has touched (`fork.rs`, `rewinding.rs`, rule `rewind-diverged-log`).
//! 3. The replica keeps and applies what comes (`intake.rs`, `apply.rs`), a copy in a shadow (`copying.rs`).
//!    What the primary may lack of the old data is set aside first (`replaced.rs`, rule `set-aside-only-copy`).
//! 4. It acknowledges at most once a millisecond, or at once when asked; the log of the primary counts (`log/follower.rs`).
//!
//! Nothing in here decides who is primary: roles come from the cluster state, and `view/role.rs` starts and stops the
//! receiver with them.

pub(crate) mod admission;
pub(crate) mod apply;
mod copying;
pub mod facts;
mod fork;
mod intake;
mod lag;
mod moderation;
pub(crate) mod receiver;
pub mod replaced;
mod rewinding;
pub(crate) mod scripts;
pub(crate) mod session;
pub mod snapshot;
mod source;
pub mod status;
pub(crate) mod wire;

pub use receiver::Receiver;
pub use status::Replication;

use std::time::Duration;

/// A link on which nothing came for so long is dead.
pub const LINK_TIMEOUT: Duration = Duration::from_secs(5);
/// A primary sends a sign of life this often, which its replica answers.
pub const ECHO_EVERY: Duration = Duration::from_millis(500);
/// Several of them fit into the time after which a link is dead.
const _: () = assert!(LINK_TIMEOUT.as_millis() > 4 * ECHO_EVERY.as_millis());
/// Bytes of pieces of a copy that are under way: sent, and not taken in yet.
pub const WINDOW: u64 = 4 << 20;

/// Returns the message that makes a replica fsync what it has applied, or `None` below the feature level that has it.
#[must_use]
pub fn fsync_request(core: &crate::engine::Engine) -> Option<bytes::Bytes> {
    let is_known = core.lanes.tagging().level() >= capstan_proto::level::Level::FIFTH;
    wire::Message::Urge.to_bytes().ok().filter(|_| is_known)
}

/// Has the replicas sync what they were sent, whatever their policy.
pub(crate) fn urge_replicas(core: &crate::engine::Engine) {
    if let Some(request) = fsync_request(core) {
        core.log.ask_all(&request);
    }
}

#[cfg(test)]
pub(crate) mod tests;
