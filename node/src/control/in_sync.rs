//! Periodically reviews the in-sync set of a primary in strict mode, and sends each new proposal in an
//! immediate heartbeat (rule `wait-before-proposing`).

use super::incarnation::IncarnationContext;
use capstan_proto::rpc::v1;
use std::sync::Arc;
use std::time::Duration;

/// How often a strict primary checks whether its in-sync set should change. A replica that has caught up is
/// proposed for the set at the third check.
const REVIEW_INTERVAL: Duration = Duration::from_millis(10);

/// Periodically checks whether the in-sync set should change, and triggers a heartbeat for each new proposal.
/// Runs until the incarnation ends.
pub(crate) async fn run(incarnation: Arc<IncarnationContext>) {
    let (log, mut in_force, mut proposed) =
        (&incarnation.core.engine.log, incarnation.in_force.subscribe(), None);
    loop {
        if !log.in_sync().is_strict() {
            if in_force.changed().await.is_err() {
                return;
            }
            continue;
        }
        // Acknowledgements that wait for a worker thread must not count against their replicas.
        if !incarnation.core.engine.workers.are_late(incarnation.core.engine.now()) {
            log.review_in_sync();
        }
        let proposal = log.in_sync().proposal();
        if proposal.is_some() && proposal != proposed {
            incarnation.heartbeat_now.notify_one();
        }
        proposed = proposal;
        tokio::time::sleep(REVIEW_INTERVAL).await;
    }
}

/// Returns the new in-sync set that this primary proposes in its heartbeats, if there is one.
pub(super) fn current_proposal(incarnation: &IncarnationContext) -> Option<v1::InSyncProposal> {
    let (epoch, set) = incarnation.core.engine.log.in_sync().proposal()?;
    Some(v1::InSyncProposal { epoch: epoch.0, set: Some((&set).into()) })
}
