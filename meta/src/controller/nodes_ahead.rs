//! Refuses the nodes that have seen a cluster state which this meta group lacks (rule `same-lineage`), and
//! remembers them for `capstan status`.
//!
//! Their heartbeats reach neither the lease table nor the planner, so they count as silent. But the leader begins no
//! failover of their shards, and moves no replica or slot, because the operator has yet to decide whose data to keep.
//! That lasts while such a node is down, until the operator gives it up, or it returns with a state that the group has.
//! The record is kept in memory, so a new leader learns of a node from that node's next call.

use super::Controller;
use crate::lease::StreamId;
use crate::state::NODES_MAX;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Incarnation, NodeId, ShardId, Version};
use capstan_proto::rpc::convert::BadMessage;
use capstan_proto::rpc::v1;
use capstan_proto::topology::{Addresses, NodeRow, Topology};
use std::collections::BTreeMap;
use std::time::Duration;

/// A node without a shard that has not called for this long has stopped, or belongs to another meta group by now.
const FORGET_AFTER: Duration = Duration::from_secs(5);

/// The nodes that are ahead of the meta group.
#[derive(Debug, Default)]
pub(super) struct NodesAhead(BTreeMap<NodeId, LastCall>);

#[derive(Debug)]
struct LastCall {
    report: v1::NodeAhead,
    at: BootInstant,
    /// The node's incarnation in the cluster state at that time. It changes only if the group accepts the node again.
    incarnation: Option<Incarnation>,
}

impl NodesAhead {
    /// Forgets the silent nodes whose data no longer matters.
    fn forget_silent(&mut self, topology: &Topology, now: BootInstant) {
        self.0.retain(|node, call| {
            let is_unchanged_member = |row: &NodeRow| {
                row.shard.is_some()
                    && Some(row.incarnation) == call.incarnation
                    && !topology.is_declared_lost(row)
            };
            now.since(call.at) < FORGET_AFTER || topology.nodes.get(node).is_some_and(is_unchanged_member)
        });
    }

    /// Forgets `node`, because the group has the state that its heartbeat names.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }
}

impl Controller {
    /// Records that `node` has seen version `seen` of a cluster state that this group lacks. Returns the reason
    /// for its refusal.
    pub(crate) fn note_node_ahead(&self, node: NodeId, addresses: &Addresses, seen: Version) -> String {
        let (state, now) = (self.raft.state(), self.env.clock.boot());
        let mut ahead = self.nodes_ahead.lock();
        if ahead.0.len() >= NODES_MAX {
            ahead.forget_silent(state.topology(), now);
        }
        if ahead.0.len() < NODES_MAX || ahead.0.contains_key(&node) {
            let (addresses, version) = (Some(addresses.into()), Some((&seen).into()));
            let report = v1::NodeAhead { node: node.0.to_vec().into(), addresses, version };
            let incarnation = state.topology().nodes.get(&node).map(|row| row.incarnation);
            if ahead.0.insert(node, LastCall { report, at: now, incarnation }).is_none() {
                tracing::error!(%node, %seen, "a data node has seen a cluster state that this meta group lacks: see `capstan check`");
            }
        }
        crate::group_fencing::why_ahead(seen)
    }

    /// Returns the nodes that are ahead of the meta group.
    pub(crate) fn nodes_ahead(&self) -> Vec<v1::NodeAhead> {
        let state = self.raft.state();
        let mut ahead = self.nodes_ahead.lock();
        ahead.forget_silent(state.topology(), self.env.clock.boot());
        ahead.0.values().map(|call| call.report.clone()).collect()
    }

    /// Returns the shards that have a member which is ahead of the meta group, and which the operator has not given up.
    pub(super) fn shards_ahead(&self, topology: &Topology) -> Vec<ShardId> {
        let mut ahead = self.nodes_ahead.lock();
        ahead.forget_silent(topology, self.env.clock.boot());
        let rows = ahead.0.keys().filter_map(|node| topology.nodes.get(node));
        rows.filter(|row| !topology.is_declared_lost(row)).filter_map(|row| row.shard).collect()
    }

    /// Returns whether the leader must start no repair or move, because the operator has yet to decide whose data to keep.
    pub(super) fn has_member_ahead(&self) -> bool {
        !self.shards_ahead(self.raft.state().topology()).is_empty()
    }

    /// Answers the heartbeat of a node that has seen version `seen` of a cluster state that this group lacks.
    pub(super) fn refuse_node_ahead(
        &self,
        stream: StreamId,
        request: v1::HeartbeatRequest,
        seen: Version,
    ) -> Result<(), BadMessage> {
        let parsed = super::heartbeat::parse_heartbeat(stream, request)?;
        let refused_why = self.note_node_ahead(parsed.heartbeat.node, &parsed.reported.addresses, seen);
        let sequence = parsed.heartbeat.sequence;
        let reply =
            v1::HeartbeatReply { sequence, refused_why, is_node_ahead: Some(true), ..Default::default() };
        self.streams.lock().reply(stream, reply);
        Ok(())
    }
}
