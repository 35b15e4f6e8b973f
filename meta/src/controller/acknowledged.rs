//! Commits up to which positions the primaries with a WAL have acknowledged writes, so that the next leader knows them too
//! (`state/acknowledged.rs`).

use super::Controller;
use crate::state::{AcknowledgedPositions, Operation};
use capstan_proto::ids::LeaderId;
use capstan_proto::level::Level;
use std::time::Duration;

/// The time between two commits while clients write. A disk snapshot that lacks only the writes of this time can
/// pass for an intact WAL under a new leader.
const COMMIT_INTERVAL: Duration = Duration::from_secs(2);

impl Controller {
    /// Commits the primaries' new positions, for as long as this server is the leader under `leader_id`.
    pub(super) async fn record_acknowledged(&self, leader_id: LeaderId) {
        loop {
            tokio::time::sleep(COMMIT_INTERVAL).await;
            let Some(positions) = self.unrecorded_positions(leader_id).filter(|it| !it.is_empty()) else {
                continue;
            };
            let command = self.command(leader_id, Operation::RecordAcknowledged(positions));
            if let Err(error) = self.raft.propose(command).await {
                tracing::debug!(%error, "the primaries' positions are not committed yet: retrying");
            }
        }
    }

    fn unrecorded_positions(&self, leader_id: LeaderId) -> Option<AcknowledgedPositions> {
        let state = Some(self.raft.state())
            .filter(|state| state.topology().level >= Level::ACKNOWLEDGED_POSITIONS)?;
        self.with_leader(leader_id, |leader, _| {
            let reported = state.topology().shards.values().filter_map(|shard| {
                let position = leader.heartbeats.get(&shard.primary)?.reached?.acknowledged?;
                let is_new =
                    position.epoch == shard.epoch && Some(&position) > state.acknowledged().get(&shard.id);
                is_new.then_some((shard.id, position))
            });
            reported.collect()
        })
    }
}
