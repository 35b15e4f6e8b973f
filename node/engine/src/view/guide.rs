//! Lets a node that has left its cluster keep redirecting clients. It does no I/O.
//!
//! Some clients refresh their slot map only after a redirection. If told that a slot is not served, they fail
//! until their own timer expires. So the node answers redirections, CLUSTER SLOTS and CLUSTER SHARDS like a
//! member without slots. To tools, which use CLUSTER NODES and CLUSTER INFO, it appears as a cluster of one
//! node that can join again.

use super::View;
use capstan_proto::topology::{NodeRow, Row, Topology};
use std::sync::Arc;

impl View {
    /// Returns the view to use for redirecting clients.
    #[must_use]
    pub fn for_redirects(&self) -> &Self {
        self.cached.guide.as_deref().filter(|guide| guide.is_up()).unwrap_or(self)
    }

    /// Prepares this view to replace `before`. If the node has left its cluster, adds a second view with
    /// which it keeps redirecting clients, until slots are assigned to it for joining a cluster again.
    pub(crate) fn after(mut self, before: &Self) -> Self {
        let was_member = before.shard().is_some() || before.cached.guide.is_some();
        if was_member && self.shard().is_none() && self.staged().is_none() {
            self.cached.guide = self.as_a_member().map(Box::new);
        }
        self
    }

    /// Returns a view in which this node appears to belong to an arbitrary shard, without being its primary
    /// or a replica. With that view, a node that has left still sees the whole cluster and can redirect
    /// clients.
    fn as_a_member(&self) -> Option<Self> {
        let (row, any) = (self.topology.nodes.get(&self.me)?, self.topology.shards.values().next()?);
        let mut topology = Topology::clone(&self.topology);
        topology.set(Row::Node(NodeRow { shard: Some(any.id), ..row.clone() }));
        Some(self.next(Arc::new(topology), self.me, self.incarnation, self.source, self.installed))
    }
}
