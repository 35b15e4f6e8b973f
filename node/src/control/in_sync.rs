//! A strict primary reviews its in-sync set, and has a heartbeat carry each new proposal at once (rule `wait-before-proposing`).

use super::life::Life;
use capstan_proto::rpc::v1;
use std::sync::Arc;
use std::time::Duration;

/// How often the replicas are looked at. One that catches up is proposed at the third look.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Runs until the life ends.
pub(crate) async fn run(life: Arc<Life>) {
    let (log, mut in_force, mut proposed) = (&life.core.engine.log, life.in_force.subscribe(), None);
    loop {
        if !log.in_sync().is_strict() {
            if in_force.changed().await.is_err() {
                return;
            }
            continue;
        }
        log.review_in_sync();
        let proposal = log.in_sync().proposal();
        if proposal.is_some() && proposal != proposed {
            life.urge.notify_one();
        }
        proposed = proposal;
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// The proposal, for a heartbeat.
pub(super) fn told(life: &Life) -> Option<v1::InSyncProposal> {
    let (epoch, set) = life.core.engine.log.in_sync().proposal()?;
    Some(v1::InSyncProposal { epoch: epoch.0, set: Some((&set).into()) })
}
