//! Waits until no node can execute a command under outdated ACL users
//! (docs/internals/decisions/0053-users-are-leased.md).
//!
//! The reply to a heartbeat carries the version of the cluster state that the leader read after the heartbeat
//! arrived. A node
//! trusts the ACL users of that version for one lease TTL from when it sent the heartbeat. A node that does
//! not confirm
//! a change has therefore stopped trusting the older users one TTL after its last heartbeat before the
//! change.

use super::Controller;
use super::leader_state::LeaderState;
use crate::state::Rejection;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Incarnation, NodeId, Version};
use capstan_proto::timing::counted_by_leader;
use capstan_proto::topology::Topology;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tonic::Status;

/// How long the first change of the `default` ACL user waits for all nodes to confirm that the cluster uses
/// cluster-wide ACL users.
const ALL_NODES_TIMEOUT: Duration = Duration::from_secs(5);
/// The initial delay between polls. It doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Tracks which nodes may still apply outdated ACL users. For each incarnation, registered or not, it records
/// when its last heartbeat arrived, and which version of the ACL users that heartbeat reported.
#[derive(Debug, Default)]
pub(super) struct UserLeases {
    last_heartbeat: BTreeMap<(NodeId, Incarnation), (BootInstant, Version)>,
    pruned: BootInstant,
}

impl UserLeases {
    /// Records a heartbeat. `ttl_max` is the longest TTL of any lease that may still be running.
    pub(super) fn record(
        &mut self,
        sender: (NodeId, Incarnation),
        version: Version,
        ttl_max: Duration,
        now: BootInstant,
    ) {
        self.last_heartbeat.insert(sender, (now, version));
        let lasts = counted_by_leader(ttl_max);
        if now.since(self.pruned) >= lasts {
            self.pruned = now;
            self.last_heartbeat.retain(|_, (at, _)| now.since(*at) < lasts);
        }
    }

    /// Returns the registered nodes that have not reported having the ACL users of `version` or a later one.
    fn behind(&self, topology: &Topology, version: Version) -> BTreeSet<NodeId> {
        let has = |incarnation| {
            self.last_heartbeat.get(&incarnation).is_some_and(|(_, reported)| *reported >= version)
        };
        topology.nodes.values().filter(|node| !has((node.id, node.incarnation))).map(|node| node.id).collect()
    }

    /// Returns the nodes that may still apply ACL users older than `version`. `applied` is the time at which
    /// this leader applied `version`.
    fn trusting(
        &self,
        topology: &Topology,
        (version, applied): (Version, BootInstant),
        ttl_max: Duration,
        now: BootInstant,
    ) -> BTreeSet<NodeId> {
        let has_exited = |(node, incarnation): &(NodeId, Incarnation)| {
            topology.nodes.get(node).is_some_and(|row| row.dead && row.incarnation == *incarnation)
        };
        let trusting = self.last_heartbeat.iter().filter(|(sender, (at, reported))| {
            *reported < version
                && now.since(applied.min(*at)) < counted_by_leader(ttl_max)
                && !has_exited(sender)
        });
        trusting.map(|((node, _), _)| *node).collect()
    }
}

impl Controller {
    /// Waits until every node either has the ACL users of `version`, or refuses commands because its older
    /// ones have expired. Fails if this server loses leadership; the client then retries with the next
    /// leader, under the same request id.
    pub(crate) async fn until_users_apply(&self, version: Version) -> Result<(), Status> {
        let mut applied = None;
        let awaited = |leader: &LeaderState, now: BootInstant| {
            let state = self.raft.state();
            if state.version() < version {
                return state.topology().nodes.values().map(|node| node.id).collect();
            }
            let (topology, ttl_max) = (state.topology(), self.ttl_max(&state));
            let change = (version, *applied.get_or_insert(now));
            let mut nodes = leader.users.trusting(topology, change, ttl_max, now);
            if !leader.table.grace_left(ttl_max, now).is_zero() {
                // For one lease duration after an election, any node may still use old ACL users that an
                // earlier leader confirmed. Wait for all nodes that have not reported the new ones.
                let behind = leader.users.behind(topology, version).into_iter();
                nodes.extend(behind.filter(|node| topology.nodes.get(node).is_some_and(|row| !row.dead)));
            }
            nodes
        };
        self.until_none(Duration::MAX, awaited).await.map(drop)
    }

    /// Waits until every registered node has stored the ACL users of `version`, and rejects the change after
    /// a timeout. Waiting for one lease would not be enough: a node that has never learnt of cluster-wide ACL
    /// users keeps serving with its own `default` user while it is cut off.
    pub(crate) async fn until_all_know_of_users(
        &self,
        version: Version,
    ) -> Result<Result<(), Rejection>, Status> {
        let behind = |leader: &LeaderState, _| leader.users.behind(self.raft.state().topology(), version);
        let Some(node) = self.until_none(ALL_NODES_TIMEOUT, behind).await? else { return Ok(Ok(())) };
        let text = format!(
            "the default user is unchanged: its first change needs every node, and {} does not confirm. Start that node \
             or remove it from the cluster, and try again",
            self.raft.state().topology().node_name(node)
        );
        Ok(Err(Rejection::InWords { code: "NODESILENT".to_owned(), redis: Some(text.clone()), text }))
    }

    /// Requests heartbeats from the `awaited` nodes until that set is empty. If `limit` expires first,
    /// returns one of the remaining nodes.
    async fn until_none(
        &self,
        limit: Duration,
        mut awaited: impl FnMut(&LeaderState, BootInstant) -> BTreeSet<NodeId>,
    ) -> Result<Option<NodeId>, Status> {
        let (began, mut pause) = (self.env.clock.boot(), PAUSE_MIN);
        loop {
            let lost = || Status::unknown("the meta leader has changed: ask for the outcome again");
            let mine = self.raft.leads().ok_or_else(lost)?;
            let nodes = self.with_leader(mine, |leader, now| awaited(leader, now)).ok_or_else(lost)?;
            if nodes.is_empty() || self.env.clock.boot().since(began) >= limit {
                return Ok(nodes.first().copied());
            }
            self.request_heartbeats(mine, &nodes);
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::SpawnToken;

    #[test]
    fn node_is_awaited_until_it_confirms_or_its_user_lease_expires() {
        let incarnation = |n| (NodeId([n; 20]), Incarnation { counter: 1, token: SpawnToken([n; 16]) });
        let (at, version) =
            (|s: u64| BootInstant(s * 1_000_000_000), |index| Version { generation: 0, index });
        let (mut leases, ttl) = (UserLeases::default(), Duration::from_secs(5));
        leases.record(incarnation(1), version(1), ttl, at(8));
        leases.record(incarnation(2), version(1), ttl, at(11));
        leases.record(incarnation(3), version(2), ttl, at(11));
        let awaited = |now| leases.trusting(&Topology::default(), (version(2), at(10)), ttl, at(now)).len();
        assert_eq!([13, 14, 15, 16].map(awaited), [2, 1, 1, 0]);
    }
}
