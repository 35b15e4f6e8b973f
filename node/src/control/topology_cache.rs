//! The last cluster state that this node saw, on its disk: whom to ask at the next start.
//!
//! A cache and nothing more, so nothing waits for it: a disk that hangs stops neither the lease nor the next state. Only the
//! newest is written, and the larger it is the more seldom. What hangs is told in the heartbeats.

use super::backoff::jittered;
use super::life::Life;
use capstan_proto::env::{Boot, Clock};
use capstan_proto::topology::Topology;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::watch;

/// A cluster of so many nodes has every state written at once.
const FEW: usize = 32;
/// What each further node adds to the wait before a write. It adds some 250 bytes too, so the disk gets a few KB a second
/// however large the cluster is and however often it changes.
const WAIT_PER_NODE: Duration = Duration::from_millis(100);
/// So many open slots count as a node: files of a Redis open thousands, and each is closed by versions of its own.
const OPEN_PER_NODE: usize = 20;

/// Since when a write has been under way.
#[derive(Debug, Default)]
pub struct Writing(AtomicU64);

impl Writing {
    /// How long the disk has been busy with it; zero: it is not.
    #[must_use]
    pub fn lasts(&self, clock: &dyn Clock) -> Duration {
        match self.0.load(Relaxed) {
            0 => Duration::ZERO,
            since => clock.boot().since(Boot(since)),
        }
    }
}

/// Writes what the watch brings, until that ends.
pub(crate) async fn run(life: Arc<Life>, mut states: watch::Receiver<Arc<Topology>>) {
    while states.changed().await.is_ok() {
        let size = |state: &Topology| state.nodes.len() + state.open.len() / OPEN_PER_NODE;
        let further = size(&states.borrow()).saturating_sub(FEW) as u32;
        if further > 0 {
            tokio::time::sleep(jittered(WAIT_PER_NODE * further, life.core.engine.env.random.u64())).await;
        }
        let topology = Arc::clone(&states.borrow_and_update());
        let folder = life.folder.clone();
        life.writing.0.store(life.core.engine.now().0.max(1), Relaxed);
        let kept = life.offload.run(move || folder.keep_cluster_state(&topology)).await;
        life.writing.0.store(0, Relaxed);
        if let Some(Err(error)) = kept {
            // A copy for the next start only: the node goes on, the next state is tried again.
            tracing::error!(%error, "cannot write the cluster state to disk");
        }
    }
}
