//! Caches the latest cluster state on disk, so that the node knows which servers to contact at its next
//! start.
//!
//! Nothing waits for the cache: a stalled disk blocks neither the lease nor the next state. Only the newest
//! state is written, and less often the larger it is. Heartbeats report a stalled write.

use super::backoff::jittered;
use super::incarnation::IncarnationContext;
use capstan_proto::env::{BootInstant, Clock};
use capstan_proto::topology::Topology;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::watch;

/// In a cluster of up to this many nodes, each new cluster state is cached on disk without delay.
const SMALL_CLUSTER_NODES: usize = 32;
/// Extra delay before the cache is written, for each node beyond `SMALL_CLUSTER_NODES`. Each node adds about
/// 250 bytes to the file, so the write rate stays at a few KB per second for any cluster size and change
/// rate.
const WAIT_PER_NODE: Duration = Duration::from_millis(100);
/// When the delay before the cluster state is cached is computed, this many open slots count as one node.
/// Importing Redis files can open thousands of slots, and closing each one creates new versions.
const OPEN_SLOTS_PER_NODE: usize = 20;

/// When the current write of the cached cluster state began, or 0 if none is running.
#[derive(Debug, Default)]
pub struct WriteTimer(AtomicU64);

impl WriteTimer {
    /// Returns how long the current write has taken so far, or zero if there is none.
    #[must_use]
    pub fn elapsed(&self, clock: &dyn Clock) -> Duration {
        match self.0.load(Relaxed) {
            0 => Duration::ZERO,
            since => clock.boot().since(BootInstant(since)),
        }
    }
}

/// Writes the newest state in `states` to disk after each change, until the channel closes.
pub(crate) async fn run(incarnation: Arc<IncarnationContext>, mut states: watch::Receiver<Arc<Topology>>) {
    while states.changed().await.is_ok() {
        let size = |state: &Topology| state.nodes.len() + state.open.len() / OPEN_SLOTS_PER_NODE;
        let further = size(&states.borrow()).saturating_sub(SMALL_CLUSTER_NODES) as u32;
        if further > 0 {
            tokio::time::sleep(jittered(WAIT_PER_NODE * further, incarnation.core.engine.env.random.u64()))
                .await;
        }
        let topology = Arc::clone(&states.borrow_and_update());
        let dir = incarnation.dir.clone();
        incarnation.cache_write.0.store(incarnation.core.engine.now().0.max(1), Relaxed);
        let kept = incarnation.offload.run(move || dir.save_cluster_state(&topology)).await;
        incarnation.cache_write.0.store(0, Relaxed);
        if let Some(Err(error)) = kept {
            // The cache is only for the next start, so the node continues and tries again with the next
            // state.
            tracing::error!(%error, "cannot write the cluster state to disk");
        }
    }
}
