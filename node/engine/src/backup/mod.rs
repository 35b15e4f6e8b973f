//! The node's side of backup, restore, `capstan verify` and `capstan adopt`, served on the peer port.
//!
//! The CLI sends requests and the node answers, one bounded step at a time (`wire.rs`), so nothing queues on
//! either side. All work in progress belongs to the CLI's connection (`session.rs`) and ends with it.
//!
//! * `export.rs`: copies the slots, then the log, up to the cut that all shards share.
//! * `restoring.rs`: loads a backup into a shadow, then writes it into the slots.
//! * `stamps.rs`: timestamps in the log, for a point-in-time restore. `persistence/retention.rs` retains that
//!   log.
//! * `sums.rs`: checksums of slots, which a replica computes at the same log position as its primary.
//! * `adoption_report.rs`: the node's report for `capstan adopt`.
//!
//! A backup captures one instant, because shards that are copied one after another can hold a write without
//! the write that caused it. The cut pauses execution for two round trips, readers included. Withholding
//! replies would not do: such a write can still be read, and cause another that falls inside the cut. The cut
//! comes last, because old values would otherwise have to be kept. Checkpoints cannot serve as backups,
//! because not every node has a WAL.
//!
//! Revisit the cut if primaries are so far apart that clients notice two round trips.

pub mod adoption_report;
mod export;
mod restoring;
pub(crate) mod session;
pub mod stamps;
mod sums;
pub mod wire;

use crate::engine::Engine;
use crate::engine::group_binding::AdoptionError;
use crate::engine::offload::Offload;
use crate::export::LogReadError;
use crate::log::FrameError;
use capstan_node_store::codec::DecodeError;
use capstan_node_store::{Access, Lane};
use capstan_proto::slot::Slot;
use std::sync::Arc;
use std::time::Duration;

/// The node answers a backup or restore request once it has processed this many bytes for it. The CLI then
/// requests the next step.
const STEP_BYTES: usize = 4 << 20;
/// The node answers a backup or restore request after about this time even if it has processed fewer than
/// `STEP_BYTES`, because the other shards are waiting for their next request.
const STEP_TIME: Duration = Duration::from_millis(50);

/// The reason why the node refuses a request.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("it is still loading its data")]
    Loading,
    #[error("it is stopping")]
    Stopping,
    #[error("it cannot be adopted: {0}")]
    Adoption(#[from] AdoptionError),
    #[error("it did not expect this request")]
    UnexpectedRequest,
    #[error("it is no longer the primary, or has no lease")]
    NotPrimary,
    #[error("slot {0} is moving, has moved, or is not served (`capstan check`)")]
    Slot(Slot),
    #[error("its cluster is a standby that has not copied all slots yet (`capstan standby`)")]
    Uncopied,
    #[error(
        "its cluster takes no writes (`capstan standby`): restore into the active cluster, or detach this one"
    )]
    Following,
    #[error("clients write faster than this is copied: {0}")]
    Outrun(LogReadError),
    #[error("its log cannot be read: {0}")]
    Log(#[from] FrameError),
    #[error("its directory cannot be read: {0}")]
    Dir(#[from] std::io::Error),
    #[error("it cannot read what it is sent: {0}")]
    Effect(#[from] DecodeError),
    #[error("{what} does not fit into maxmemory ({limit} bytes): raise maxmemory, or add shards")]
    Memory { what: &'static str, limit: usize },
    #[error(
        "{what} does not fit into maxmemory ({limit} bytes) beside {kept_bytes} bytes of existing keys: raise \
         maxmemory, add shards, or back up these keys and run FLUSHALL"
    )]
    MemoryBesideKeys { what: &'static str, limit: usize, kept_bytes: usize },
    #[error("the backup has values that need feature level {0}: finish the upgrade of the cluster first")]
    Level(capstan_proto::level::Level),
    #[error(
        "the backup uses database {0} of a plain group, from which a cluster takes only database 0: restore it into a plain group"
    )]
    Database(u8),
    #[error(
        "the backup uses database {0} of a sharded cluster, which a plain group cannot take: restore it into a cluster"
    )]
    PinnedDatabase(u8),
    #[error("another restore is under way: wait for its end, or stop it")]
    Restoring,
    #[error("a client has written to slot {0} meanwhile, which --replace would remove")]
    Written(Slot),
}

impl From<LogReadError> for Refusal {
    fn from(error: LogReadError) -> Self {
        match error {
            LogReadError::FellBehind { .. } => Self::Outrun(error),
            LogReadError::Diverged(_) | LogReadError::RoleChanged => Self::NotPrimary,
            LogReadError::Stopping => Self::Stopping,
        }
    }
}

/// Runs `call` outside the worker threads, because it may wait for lanes or hold one for a long time.
async fn run_blocking<T: Send + 'static>(
    core: &Arc<Backups>,
    call: impl FnOnce(&Backups) -> Result<T, Refusal> + Send + 'static,
) -> Result<T, Refusal> {
    let of = Arc::clone(core);
    Offload::of(&core.engine.env).run(move || call(&of)).await.ok_or(Refusal::Stopping)?
}

fn has_lease(core: &Backups) -> bool {
    core.engine.serving.covers(core.engine.now())
}

/// Checks, under the lane lock, that this node has a lease and serves all keys of `slot` (rule
/// `check-under-lane-lock`).
fn check_serving(core: &Backups, lane: &Lane, slot: Slot) -> Result<(), Refusal> {
    has_lease(core).then_some(()).ok_or(Refusal::NotPrimary)?;
    let access = lane.slot(slot).access();
    (access != Access::Following).then_some(()).ok_or(Refusal::Following)?;
    (access == Access::Mine).then_some(()).ok_or(Refusal::Slot(slot))
}

/// The state shared by backup and restore sessions.
#[allow(missing_debug_implementations)]
pub struct Backups {
    pub(crate) engine: Arc<Engine>,
    pub(crate) disk: Arc<crate::persistence::Persistence>,
    /// Held during a restore, so that only one runs at a time.
    pub(crate) restoring: Arc<tokio::sync::Mutex<()>>,
}

#[cfg(test)]
mod tests;
