//! Replica migration: the leader checks for primaries without a replica, and proposes the moves that
//! `planner/orphans` chooses.
//!
//! Nothing depends on the outcome. A move that was rejected, or whose outcome is unknown, is reconsidered in
//! the next pass.

use super::Controller;
use crate::planner::orphans::{Orphans, POLL_INTERVAL, PollInput};
use crate::state::Operation;
use capstan_proto::ids::LeaderId;

impl Controller {
    /// Moves spare replicas to primaries without one, for as long as this server is the leader under
    /// `leader_id`.
    pub(super) async fn migrate_replicas(&self, leader_id: LeaderId) {
        let mut orphans = Orphans::default();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let due = self.with_leader(leader_id, |leader, now| {
                let due = orphans.poll(PollInput {
                    topology: self.raft.state().topology(),
                    heartbeats: &leader.heartbeats,
                    now,
                });
                // Do nothing during a rolling restart, whose stopped nodes will return, or while the plan of
                // a declared layout is assigning replicas itself.
                due.filter(|_| !leader.restarts.is_under_way(now) && self.active_plan().is_none())
            });
            let Some(what) = due.flatten().filter(|_| !self.has_member_ahead()) else { continue };
            let (node, shard) = (what.node, what.to);
            let outcome = self.raft.propose(self.command(leader_id, Operation::MoveReplica(what))).await;
            let why = match outcome {
                Ok(crate::state::Outcome::Done { .. }) => None,
                Ok(crate::state::Outcome::Rejected(why)) => Some(self.named(why)),
                Err(error) => Some(error.to_string()),
            };
            let what = self.named(format!("replica {node} to shard {shard}, which had none"));
            match why {
                None => tracing::info!("moved {what}"),
                Some(why) => tracing::info!(why, "could not move {what}"),
            }
        }
    }
}
