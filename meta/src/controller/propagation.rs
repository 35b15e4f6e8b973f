//! Waits until a committed version has reached every live member, so that a client may use a change on any
//! node.

use super::Controller;
use super::leader_state::LeaderState;
use capstan_proto::ids::{NodeId, Version};
use capstan_proto::topology::{NodeRow, Topology};
use std::collections::BTreeSet;
use std::time::Duration;
use tonic::Status;

/// The longest wait for all data nodes in shards to report a version. It limits the delay caused by a node
/// that is down but not yet marked as failed.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The initial delay between polls. It doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Returns the shard members that are not marked as failed and have not yet reported `version` or a later
/// one.
fn behind(leader: &LeaderState, topology: &Topology, version: Version) -> BTreeSet<NodeId> {
    let reached = |node: &NodeRow| {
        let reported = leader.reports.get(&node.id).and_then(|report| report.last.version);
        reported.and_then(|reported| Version::try_from(reported).ok()).unwrap_or_default()
    };
    let live = topology.nodes.values().filter(|node| node.shard.is_some() && !node.is_failed());
    live.filter(|node| reached(node) < version).map(|node| node.id).collect()
}

impl Controller {
    /// Waits, for at most [`WAIT_TIMEOUT`], until every shard member that is not marked as failed has
    /// `version`. Fails if this server loses leadership; the client then retries with the next leader, under
    /// the same request id.
    pub(crate) async fn until_spread(&self, version: Version) -> Result<(), Status> {
        let (began, mut pause) = (self.env.clock.boot(), PAUSE_MIN);
        loop {
            let lost = || Status::unknown("the meta leader has changed: ask for the outcome again");
            let (mine, state) = (self.raft.leads().ok_or_else(lost)?, self.raft.state());
            let nodes = self.with_leader(mine, |leader, _| behind(leader, state.topology(), version));
            let nodes = nodes.ok_or_else(lost)?;
            let Some(first) = nodes.first() else { return Ok(()) };
            if self.env.clock.boot().since(began) >= WAIT_TIMEOUT {
                let (node, nodes) = (state.topology().node_name(*first), nodes.len());
                tracing::warn!(%version, %node, nodes, "a change of the function libraries has not reached every node");
                return Ok(());
            }
            self.request_heartbeats(mine, &nodes);
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }
}
