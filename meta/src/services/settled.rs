//! Waits for a client-requested change that takes two commits, so that the reply is sent after the second.
//!
//! The first commit begins a migration of slots that are being served. Their owner stops serving them, and
//! the planner ends the migration. The caller then gets the migration's outcome.

use crate::host::GroupMember;
use crate::state::{ClusterRequest, Done, Outcome, Rejection};
use capstan_proto::migration::MigrationId;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tonic::Status;

/// How long to wait for the migration to end. The planner normally aborts a stalled migration sooner.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(8);

/// Returns the final outcome of `ask`. If it began a migration, waits for that migration and returns its
/// outcome.
pub(super) async fn settled(
    member: &GroupMember,
    ask: &ClusterRequest,
    outcome: Outcome,
) -> Result<Outcome, Status> {
    let Outcome::Done { done: Done::MigrationBegun { migration }, .. } = outcome else { return Ok(outcome) };
    let late = |_| Status::unknown(format!("migration {migration} is still under way: ask for its outcome"));
    tokio::time::timeout(MIGRATION_TIMEOUT, wait_for_end(member, migration)).await.map_err(late)?;
    // If this leader aborted the migration, it knows why. Otherwise the current owners of the slots show
    // whether the migration completed.
    let state = member.raft.state();
    Ok(match member.controller.why_undone(migration) {
        Some(why) => Outcome::Rejected(why),
        None if ask.is_fulfilled(&state) => {
            Outcome::Done { version: state.version(), done: Done::MigrationEnded }
        }
        None => Outcome::Rejected(Rejection::Undone { migration, why: "see `capstan history`".to_owned() }),
    })
}

async fn wait_for_end(member: &GroupMember, id: MigrationId) {
    let mut changes = member.raft.watch();
    while member.raft.state().topology().migrations.contains_key(&id) {
        if let Err(RecvError::Closed) = changes.recv().await {
            return;
        }
    }
}
