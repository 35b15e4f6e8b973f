//! The settings of openraft.
//!
//! Of two candidates in one term, openraft lets the one with the higher id win, so votes do not split.

use capstan_proto::timing::{ELECTION_MAX_MS, ELECTION_MIN_MS, META_FAILOVER_MAX_MS, RAFT_HEARTBEAT_MS};
use openraft::{Config, SnapshotPolicy};

/// The base number of log entries between snapshots. Each server adds a multiple of `SNAPSHOT_STEP` that
/// depends on its id, because a snapshot keeps the disk busy and must not happen on all servers at once.
const SNAPSHOT_EVERY: u64 = 1000;
const SNAPSHOT_STEP: u64 = 130;
const SNAPSHOT_STEPS: u64 = 5;
/// The number of log entries kept after a snapshot, for followers that lag slightly.
const LOG_ENTRIES_KEPT: u64 = 100;

/// Returns the settings for the meta server with this id.
pub(super) fn for_server(id: u64) -> Config {
    Config {
        cluster_name: "capstan".to_owned(),
        heartbeat_interval: RAFT_HEARTBEAT_MS,
        election_timeout_min: ELECTION_MIN_MS,
        election_timeout_max: ELECTION_MAX_MS,
        enable_pre_vote: Some(true),
        // A leader without a quorum falls silent for this long at a time. Otherwise a follower that still
        // hears it would refuse the pre-votes of a majority that does not.
        quorum_loss_probe_interval: Some(META_FAILOVER_MAX_MS),
        // A restarted leader would otherwise campaign without a pre-vote, and depose its successor. It never
        // resumes its old term, which rule `decision-names-leader` relies on: its lease table is gone.
        enable_leader_restore: Some(false),
        broadcast_submitted_on_append: Some(true),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_EVERY + id % SNAPSHOT_STEPS * SNAPSHOT_STEP),
        max_in_snapshot_log_to_keep: LOG_ENTRIES_KEPT,
        ..Config::default()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn openraft_accepts_the_settings() {
        super::for_server(1).validate().expect("valid");
    }
}
