//! Transfers the leadership to another voter, which starts an election at once and without a pre-vote.

use super::wire::{Addressing, MemberIdentity};
use super::{MemberRow, MetaNode, MetaRaft};
use capstan_proto::timing::{ELECTION_MAX_MS, election_window_ms};
use openraft::RaftMetrics;
use std::time::Duration;

/// How long a meta leader waits for another server to take over its leadership: twice the longest election
/// timeout, plus time for the successor to catch up.
const HAND_OVER_TIMEOUT: Duration = Duration::from_millis(2 * ELECTION_MAX_MS + 1500);

impl MetaRaft {
    /// Transfers leadership to the voter `to`, or to the most advanced voter, and continues as a follower.
    /// Returns whether another server is now the leader.
    pub(crate) async fn hand_over_to(&self, to: Option<u64>) -> bool {
        let _ = tokio::time::timeout(HAND_OVER_TIMEOUT, self.hand_over(to)).await;
        self.shared.raft.runtime_config().heartbeat(true);
        self.metrics().current_leader.is_some_and(|leader| leader != self.me().0)
    }

    /// Ranks a voter: first by whether it answers, then by its log, and then by whether it answers at its
    /// recorded address, which is the one that the data nodes know.
    fn rank_as_successor(&self, row: &MemberRow) -> (bool, Option<u64>, bool, u64) {
        let route = self.shared.links.route(row.id.0, &row.node.address);
        (self.shared.links.is_reachable(&route), row.matched, route == row.node.address, row.id.0)
    }

    /// Makes the voter `to`, or the most advanced voter, start an election, and waits until another server is
    /// the leader.
    async fn hand_over(&self, to: Option<u64>) {
        let others = || self.members().into_iter().filter(|row| row.voter && row.id != self.me());
        let count = others().count();
        let able = others().filter(|row| to.is_none_or(|to| row.id.0 == to));
        let Some(successor) = able.max_by_key(|row| self.rank_as_successor(row)) else { return };
        let mut metrics = self.shared.raft.metrics();
        let level = |metrics: &RaftMetrics<u64, MetaNode>| {
            let matched =
                metrics.replication.as_ref().and_then(|all| all.get(&successor.id.0).copied().flatten());
            metrics.last_log_index.is_none_or(|last| matched.is_some_and(|matched| matched.index >= last))
        };
        if metrics.wait_for(level).await.is_err() {
            return;
        }
        // For one election timeout after its own election (openraft's leader lease), a leader refuses to vote
        // for another server. Wait until that has passed.
        let (_, lease) = election_window_ms(self.shared.me.id);
        tokio::time::sleep(Duration::from_millis(lease).saturating_sub(self.shared.lead.age())).await;
        // With 3 voters, the successor's vote and this server's form a quorum. A larger group needs a third
        // vote, and followers grant it only once they have had no Raft heartbeat for an election timeout. So
        // stop the heartbeats and wait that long.
        if count + 1 > 3 {
            self.shared.raft.runtime_config().heartbeat(false);
            tokio::time::sleep(Duration::from_millis(ELECTION_MAX_MS)).await;
        }
        let to = MemberIdentity { id: successor.id.0, store: successor.node.store };
        let ends = Addressing { from: self.shared.me, to };
        if let Err(status) = self.shared.links.campaign(ends, &successor.node.address).await {
            tracing::warn!(to = %successor.id, why = status.message(), "the successor did not answer");
            return;
        }
        let me = self.shared.me.id;
        let _ = metrics.wait_for(|metrics| metrics.current_leader.is_some_and(|leader| leader != me)).await;
        tracing::info!(successor = %successor.id, "leadership handed over");
    }
}
