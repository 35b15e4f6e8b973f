//! Takes a full sync instead of loading the stored copy, if the primary would replace that copy anyway. This
//! saves the time for loading, and the memory for a second copy.
//!
//! The stored log must be a prefix of the primary's, so that nothing has to be set aside (rule
//! `set-aside-only-copy`). The files stay as they are until the new copy has a checkpoint, and the node loads them
//! if the sync fails. It reports that it is loading throughout, so a failover that needs its copy waits for it
//! (rule `wait-for-holders`).

use super::Replication;
use super::receiver::{self, Link, LinkError, Target};
use super::wire::Hello;
use crate::engine::offload::Offload;
use crate::log::wal::error::DiskError;
use crate::persistence::{self, Replacement, StoredCopy};
use capstan_proto::ids::Incarnation;
use capstan_proto::topology::Topology;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long loading is delayed at most for the node's registration, and again for the connection to its primary.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The primary refuses this incarnation until it has seen the registration, so it is asked several times.
const ATTEMPTS_MAX: usize = 10;
/// How often a sync whose link has broken begins again. If the primary cannot be reached, the node loads its files at once.
const SYNC_RETRIES_MAX: usize = 2;
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Returns a copy from the primary, or `None` if the node should load its files. `registered` yields this
/// incarnation, and a cluster state that lists it.
pub async fn fetch(
    core: &Arc<Replication>,
    registered: impl Future<Output = Option<(Incarnation, Arc<Topology>)>>,
) -> Option<Replacement> {
    let disk = Arc::clone(&core.disk);
    let stored = Offload::of(&core.engine.env).run(move || persistence::replaceable_copy(&disk)).await??;
    core.disk.begin_loading(stored.bytes);
    let (incarnation, topology) = tokio::time::timeout(WAIT_MAX, registered).await.ok()??;
    // The copy is built on a worker thread. Dropping `_running` stops it.
    let ((_running, stop), (result, fetched)) = (watch::channel(false), tokio::sync::oneshot::channel());
    let owned_core = Arc::clone(core);
    core.engine.spawn(async move {
        let _ = result.send(copy_from_primary(&owned_core, stored, incarnation, &topology, stop).await);
    });
    let replacement = fetched.await.ok().flatten();
    core.with_link(|link| *link = Default::default());
    replacement
}

async fn copy_from_primary(
    core: &Arc<Replication>,
    StoredCopy { shard, position, bytes }: StoredCopy,
    incarnation: Incarnation,
    topology: &Topology,
    mut stop: watch::Receiver<bool>,
) -> Option<Replacement> {
    let (group, node) = (topology.group?, *core.engine.id()?);
    let row = topology.shards.get(&shard).filter(|row| row.replicas.contains(&node))?;
    let (primary, epoch) = (row.primary, row.epoch);
    let (address, starts) =
        (receiver::address_in(topology, primary)?, vec![(position.epoch.0, position.batch.0)]);
    let promoted = Hello::primary_in(topology, shard, epoch);
    let hello =
        Hello { group, shard, node, incarnation, epoch, position: Some(position), starts, primary: promoted };
    let mut retries = 0;
    for _ in 0..ATTEMPTS_MAX {
        let stream =
            tokio::time::timeout(WAIT_MAX, receiver::connect(core, &address, hello.clone())).await.ok()?;
        let mut link = Link::new(core, Target { shard, primary, epoch }, stream.ok()?);
        link.intake.unloaded = Some(position);
        match link.run(&mut stop).await {
            Ok(()) => {
                let (copy, engine) = (link.intake.take_complete_copy()?, Arc::clone(&core.engine));
                let install = Box::new(move || {
                    let swapped = copy.swap(&engine.lanes, &engine.log, engine.now());
                    swapped
                        .map(drop)
                        .map_err(|error| DiskError::Refused(format!("the full sync has failed: {error}")))
                });
                tracing::info!(%position, "the stored copy is not loaded, because a full sync replaces it");
                return Some(Replacement { shard, install });
            }
            Err(LinkError::Refused(_)) => tokio::time::sleep(RETRY_DELAY).await,
            Err(LinkError::NeedsStoredCopy(reason)) => {
                tracing::info!(reason, "loading the stored copy");
                break;
            }
            Err(error) if retries < SYNC_RETRIES_MAX && !matches!(error, LinkError::Stopping) => {
                tracing::warn!(%error, "the sync with the primary has failed: trying again");
                retries += 1;
                core.disk.begin_loading(bytes);
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(error) => {
                tracing::warn!(%error, "the sync with the primary has failed: loading the stored copy");
                break;
            }
        }
    }
    None
}
