//! Waits until no node can execute a command under outdated ACL users.
//!
//! The reply to a heartbeat carries the version of the cluster state that the leader read after the heartbeat
//! arrived. A node trusts the ACL users of that version for the failure timeout, from when it sent the
//! heartbeat. A node that does not confirm a change has therefore stopped trusting the older users one
//! failure timeout after its last heartbeat before the change.
//!
//! On a primary, promises extend that trust until one of its witnesses has newer users. So a silent primary
//! is also waited for until the last promise that such a witness gave before the change has expired. A
//! primary without slots is an exception, so that its shard can be removed without a fence.
//!
//! A new leader waits out its grace period for nodes that have not reported. It does not wait for a process
//! that was removed or replaced less than one failure timeout before its election; such a process has no
//! shard.

use super::Controller;
use super::leader_state::LeaderState;
use super::propagation::{PAUSE_MAX, PAUSE_MIN, leadership_lost, not_in_force};
use crate::planner::witnesses::COUNTED_PROMISE;
use crate::state::Rejection;
use crate::state::witnesses::served_by;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Incarnation, NodeId, Version};
use capstan_proto::in_sync::Member;
use capstan_proto::level::Level;
use capstan_proto::timing::counted_by_leader;
use capstan_proto::topology::Topology;
use capstan_proto::witness::WitnessStatus;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tonic::Status;

/// How long the first change of the `default` ACL user waits for all nodes to confirm that the cluster uses
/// cluster-wide ACL users.
const ALL_NODES_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks which nodes may still apply outdated ACL users. For each incarnation, registered or not, it records
/// when its last heartbeat arrived, and which version of the ACL users that heartbeat reported.
#[derive(Debug, Default)]
pub(super) struct UserLeases {
    last_heartbeat: BTreeMap<(NodeId, Incarnation), (BootInstant, Version)>,
    pruned: BootInstant,
}

impl UserLeases {
    /// Records a heartbeat. `ttl_max` is the longest time for which any node may trust its users.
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

    /// Returns whether this incarnation has reported having the ACL users of `version` or a later one.
    fn has(&self, sender: (NodeId, Incarnation), version: Version) -> bool {
        self.last_heartbeat.get(&sender).is_some_and(|(_, reported)| *reported >= version)
    }

    /// Returns the registered nodes that have not reported having the ACL users of `version` or a later one.
    fn behind(&self, topology: &Topology, version: Version) -> BTreeSet<NodeId> {
        let behind = topology.nodes.values().filter(|node| !self.has((node.id, node.incarnation), version));
        behind.map(|node| node.id).collect()
    }

    /// Returns the registered nodes that have sent no heartbeat at or after `since`.
    fn silent(&self, topology: &Topology, since: BootInstant) -> BTreeSet<NodeId> {
        let heard_at = |sender| self.last_heartbeat.get(&sender).map(|(at, _)| *at);
        let silent = topology
            .nodes
            .values()
            .filter(|node| heard_at((node.id, node.incarnation)).is_none_or(|at| at < since));
        silent.map(|node| node.id).collect()
    }

    /// Returns the nodes that may still apply ACL users older than `version`. `applied` is the time at which
    /// this leader applied `version`.
    fn trusting(
        &self,
        topology: &Topology,
        version: Version,
        applied: BootInstant,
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

/// Tracks, during the wait for one change of ACL users, the primaries that may still trust the older users
/// because of promises.
#[derive(Debug, Default)]
struct PromisedUsers {
    /// The primaries that have the change, or can no longer trust older users on promises.
    settled: BTreeSet<(NodeId, Incarnation)>,
    /// For each primary, the witnesses that have the change or have exited, and when that was first seen.
    informed: BTreeMap<(NodeId, Member), BootInstant>,
}

impl PromisedUsers {
    /// Returns the primaries that may still apply ACL users older than `version` because of promises.
    fn trusting(
        &mut self,
        leases: &UserLeases,
        topology: &Topology,
        version: Version,
        now: BootInstant,
    ) -> Vec<NodeId> {
        let mut trusting = Vec::new();
        for shard in topology.nodes.values().filter_map(|node| served_by(topology, node)) {
            let primary = (shard.primary, shard.incarnation);
            // Nodes of older releases extend their trust without slots too.
            let is_exempt =
                || topology.level >= Level::SLOTLESS_PRIMARIES && topology.runs_of(shard.id).is_empty();
            if !shard.witness_set.may_serve() || self.settled.contains(&primary) || is_exempt() {
                continue;
            }
            let mut informed = shard.witness_set.listed().iter().filter(|witness| {
                witness.status == WitnessStatus::Exited
                    || leases.has((witness.node, witness.incarnation), version)
            });
            let is_settled = leases.has(primary, version)
                || informed.any(|witness| {
                    now.since(*self.informed.entry((shard.primary, witness.member())).or_insert(now))
                        >= COUNTED_PROMISE
                });
            if is_settled {
                self.settled.insert(primary);
            } else {
                trusting.push(shard.primary);
            }
        }
        trusting
    }
}

impl Controller {
    /// Waits until every node either has the ACL users of `version`, or refuses commands because its older
    /// ones have expired. Returns a rejection if a primary and all its witnesses stay silent, because that
    /// primary may serve on with the older users. Fails if this server loses leadership; the client then
    /// retries with the next leader, under the same request id.
    pub(crate) async fn until_users_apply(&self, version: Version) -> Result<Result<(), Rejection>, Status> {
        let (mut applied, mut promised) = (None, PromisedUsers::default());
        let awaited = |leader: &LeaderState, now: BootInstant| {
            let state = self.raft.state();
            if state.version() < version {
                return state.topology().nodes.values().map(|node| node.id).collect();
            }
            let (topology, ttl_max) = (state.topology(), self.users_ttl_max(&state));
            let applied = *applied.get_or_insert(now);
            let mut nodes = leader.users.trusting(topology, version, applied, ttl_max, now);
            nodes.extend(promised.trusting(&leader.users, topology, version, now));
            if !leader.table.grace_left(ttl_max, now).is_zero() {
                // For the failure timeout after an election, any node may still use old ACL users that an
                // earlier leader confirmed. Wait for all nodes that have not reported the new ones.
                let behind = leader.users.behind(topology, version).into_iter();
                nodes.extend(behind.filter(|node| topology.nodes.get(node).is_some_and(|row| !row.dead)));
            }
            nodes
        };
        // Only promises can keep a node on older users for longer than this.
        let limit = counted_by_leader(self.users_ttl_max(&self.raft.state())) + COUNTED_PROMISE;
        let Some(node) = self.until_none(limit, awaited).await? else { return Ok(Ok(())) };
        let state = self.raft.state();
        let name = state.topology().node_name(node);
        let place = state
            .topology()
            .led_by(node)
            .map_or_else(|| format!("node {name}"), |it| format!("shard {}", it.number));
        let why =
            format!("{name} and its witnesses are unreachable, and it may be serving with the old users");
        Ok(Err(not_in_force(&place, &why)))
    }

    /// Waits until every registered node has stored the ACL users of `version`, and rejects the change after
    /// a timeout. Waiting for one lease would not be enough: a node that has never learnt of cluster-wide ACL
    /// users keeps serving with its own `default` user while it is cut off.
    pub(crate) async fn until_all_know_of_users(
        &self,
        version: Version,
    ) -> Result<Result<(), Rejection>, Status> {
        let behind = |leader: &LeaderState, _| leader.users.behind(self.raft.state().topology(), version);
        self.require_all(behind).await
    }

    /// Waits for a new heartbeat of every registered node. Returns a rejection if one stays silent.
    pub(crate) async fn until_all_are_heard(&self) -> Result<Result<(), Rejection>, Status> {
        let began = self.env.clock.boot();
        self.require_all(|leader: &LeaderState, _| leader.users.silent(self.raft.state().topology(), began))
            .await
    }

    /// Waits until no node is `awaited`, and otherwise rejects the first change of the default user.
    async fn require_all(
        &self,
        awaited: impl FnMut(&LeaderState, BootInstant) -> BTreeSet<NodeId>,
    ) -> Result<Result<(), Rejection>, Status> {
        let Some(node) = self.until_none(ALL_NODES_TIMEOUT, awaited).await? else { return Ok(Ok(())) };
        let text = format!(
            "the default user is unchanged: its first change needs every node, and {} does not confirm. Start that node, \
             or give it up with `capstan lost` and `capstan remove-node`, and try again",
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
            let leader_id = self.raft.leads().ok_or_else(leadership_lost)?;
            let nodes = self
                .with_leader(leader_id, |leader, now| awaited(leader, now))
                .ok_or_else(leadership_lost)?;
            if nodes.is_empty() || self.env.clock.boot().since(began) >= limit {
                return Ok(nodes.first().copied());
            }
            self.request_heartbeats(leader_id, &nodes);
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
        let awaited = |now| leases.trusting(&Topology::default(), version(2), at(10), ttl, at(now)).len();
        assert_eq!([13, 14, 15, 16].map(awaited), [2, 1, 1, 0]);
    }

    #[test]
    fn a_silent_primary_is_awaited_until_one_promise_after_a_witness_has_the_change() {
        use crate::planner::scene::{PRIMARY, REPLICA, Scene, nth_incarnation};
        let (mut scene, incarnation) = (Scene::new(&[REPLICA]), nth_incarnation(1));
        let witness =
            capstan_proto::witness::Witness { node: REPLICA, incarnation, status: WitnessStatus::Running };
        scene.shard().witness_set.witnesses = Some(vec![witness]);
        let (at, version) = (|ms: u64| BootInstant(ms * 1_000_000), |index| Version { generation: 0, index });
        let (mut leases, mut promised) = (UserLeases::default(), PromisedUsers::default());
        let mut awaited = |reported, now| {
            leases.record((REPLICA, incarnation), version(reported), Duration::from_secs(5), at(now));
            promised.trusting(&leases, &scene.topology, version(2), at(now))
        };
        assert_eq!(
            [awaited(1, 0), awaited(1, 60_000), awaited(2, 61_000), awaited(2, 62_000)],
            [[PRIMARY]; 4]
        );
        assert_eq!(awaited(2, 62_200), []);
    }
}
