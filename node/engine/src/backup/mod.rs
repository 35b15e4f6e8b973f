//! What `capstan backup` and `capstan verify` ask of a node on its peer port (decision 0024).
//!
//! The verb asks and the node answers, one bounded step at a time (`wire.rs`), so nothing queues on either side. All that a verb
//! has begun belongs to its connection (`session.rs`), and ends with it.
//!
//! * `export.rs`: a copy of the slots, the log behind it, and the cut.
//! * `restoring.rs`: a backup grows in a shadow, and then enters the slots as writes.
//! * `stamps.rs`: which batch was when, for a restore to a time. The log for that is in `persistence/retention.rs`.
//! * `sums.rs`: checksums of slots, which a replica takes at the position of its primary's.
//! * `account.rs`: what `capstan adopt` has to know.

pub mod account;
mod export;
mod restoring;
pub(crate) mod session;
pub mod stamps;
mod sums;
pub mod wire;

use crate::engine::Engine;
use crate::engine::allegiance::NotAdopted;
use crate::engine::offload::Offload;
use crate::log::{FrameError, Gone};
use crate::store::codec::DecodeError;
use crate::store::{Access, Lane};
use capstan_proto::slot::Slot;
use std::sync::Arc;
use std::time::Duration;

/// A step is answered once it has dealt with so many bytes.
const STEP_BYTES: usize = 4 << 20;
/// Or after so long: the other shards wait for their next one.
const STEP_TIME: Duration = Duration::from_millis(50);

/// Why a node does not do what it is asked.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("it is still loading its data")]
    Loading,
    #[error("it is stopping")]
    Stopping,
    #[error("it cannot be adopted: {0}")]
    Adoption(#[from] NotAdopted),
    #[error("the request has no place here")]
    OutOfPlace,
    #[error("it is not the primary that it was, or has no lease")]
    NotPrimary,
    #[error("slot {0} is moving, has moved, or is not served (`capstan check`)")]
    Slot(Slot),
    #[error(
        "clients write faster than this is copied ({0}): raise repl-backlog-size, or choose a quieter time"
    )]
    Outrun(#[from] Gone),
    #[error("its log cannot be read: {0}")]
    Log(#[from] FrameError),
    #[error("its directory cannot be read: {0}")]
    Folder(#[from] std::io::Error),
    #[error("it cannot read what it is sent: {0}")]
    Effect(#[from] DecodeError),
    #[error("the backup does not fit into maxmemory ({limit} bytes): raise maxmemory, or add shards")]
    Memory { limit: usize },
    #[error(
        "the backup does not fit into maxmemory ({limit} bytes) beside {kept_bytes} bytes of existing keys: raise \
         maxmemory, add shards, or back up these keys and run FLUSHALL"
    )]
    MemoryBesideKeys { limit: usize, kept_bytes: usize },
    #[error("the backup has values that need feature level {0}: finish the upgrade of the cluster first")]
    Level(capstan_proto::level::Level),
    #[error("another restore is under way: wait for its end, or stop it")]
    Restoring,
    #[error("a client has written to slot {0} meanwhile, which --replace would remove")]
    Written(Slot),
}

/// Makes a call that may wait for lanes, or hold one for long.
async fn aside<T: Send + 'static>(
    core: &Arc<Backups>,
    call: impl FnOnce(&Backups) -> Result<T, Refusal> + Send + 'static,
) -> Result<T, Refusal> {
    let of = Arc::clone(core);
    Offload::of(&core.engine.env).run(move || call(&of)).await.ok_or(Refusal::Stopping)?
}

fn has_lease(core: &Backups) -> bool {
    core.engine.serving.covers(core.engine.now())
}

/// All of a slot whose lane is held is here, and nobody else serves it (rule `check-under-lane-lock`).
fn serves(core: &Backups, lane: &Lane, slot: Slot) -> Result<(), Refusal> {
    has_lease(core).then_some(()).ok_or(Refusal::NotPrimary)?;
    (lane.slot(slot).access() == Access::Mine).then_some(()).ok_or(Refusal::Slot(slot))
}

/// What the sessions of backups and restores share.
#[allow(missing_debug_implementations)]
pub struct Backups {
    pub(crate) engine: Arc<Engine>,
    pub(crate) disk: Arc<crate::persistence::Persistence>,
    /// Held by the one backup that is being restored.
    pub(crate) restoring: Arc<tokio::sync::Mutex<()>>,
}

#[cfg(test)]
mod tests;
