//! Adds the function libraries that this node has imported to the cluster state, once the node is a member of
//! a shard.
//!
//! Every node of a Redis cluster brings the same libraries, so loading an identical one again succeeds. A
//! library that conflicts with one of the cluster is kept in a file: an import never replaces what the
//! cluster has.

use super::admin::{AdminError, MetaRequest};
use super::incarnation::IncarnationContext;
use capstan_node_engine::persistence::libraries;
use capstan_proto::level::Level;
use capstan_proto::library::{Libraries, Library, LibraryChange, Policy, Scope};
use std::sync::Arc;
use std::time::Duration;

/// The delay before a proposal to the meta group is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Proposes the function libraries that this node has imported, if any, to the meta group. Never returns.
pub(crate) async fn run(incarnation: Arc<IncarnationContext>) {
    let pending = libraries::pending(&incarnation.core.services.disk);
    if !pending.is_empty() {
        propose_pending(&incarnation, &pending).await;
    }
    std::future::pending().await
}

async fn propose_pending(incarnation: &IncarnationContext, pending: &Libraries) {
    let is_ready = || {
        let topology = incarnation.core.engine.topology();
        topology.level >= Level::FUNCTIONS
            && topology.nodes.get(&incarnation.node).is_some_and(|row| row.shard.is_some())
    };
    let mut in_force = incarnation.in_force.subscribe();
    // This cannot fail: `incarnation` owns the sender.
    let _ = in_force.wait_for(|_| is_ready()).await;
    let mut refused = Libraries::default();
    for library in pending.iter() {
        if let Err(why) = propose(incarnation, library).await {
            tracing::warn!(
                library = library.name,
                why,
                "the cluster has refused an imported function library"
            );
            refused.put(Arc::clone(library));
        }
    }
    let (disk, added) = (Arc::clone(&incarnation.core.services.disk), pending.len() - refused.len());
    match incarnation.offload.run(move || libraries::clear_pending(&disk, &refused)).await {
        Some(Ok(None)) => {
            tracing::info!(libraries = added, "the cluster has the imported function libraries")
        }
        Some(Ok(Some(file))) => {
            tracing::warn!(file = %file.display(), "the refused function libraries are kept as a payload for FUNCTION RESTORE");
        }
        Some(Err(error)) => {
            tracing::warn!(%error, "cannot update the file `functions`: the next start imports its libraries again");
        }
        None => {}
    }
}

/// Proposes `library`, retrying until the meta group accepts or rejects it. The error is the reason for the
/// rejection.
async fn propose(incarnation: &IncarnationContext, library: &Arc<Library>) -> Result<(), String> {
    let change = LibraryChange::Load { libraries: vec![Arc::clone(library)], policy: Policy::Append };
    Libraries::default().after(&change, Scope::Cluster).map_err(|conflict| conflict.to_string())?;
    loop {
        if let Some(admin) = incarnation.core.admin.get() {
            match admin.change(MetaRequest::Libraries(change.clone())).await {
                Ok(_) | Err(AdminError::NotInForce(_)) => return Ok(()),
                Err(AdminError::Rejected { why, redis: Some(_) }) => return Err(why),
                Err(error) => tracing::debug!(%error, "cannot add an imported function library yet"),
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
