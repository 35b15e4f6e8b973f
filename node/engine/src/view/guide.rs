//! A node that has left its cluster still shows clients the way. Pure.
//!
//! Clients come with the slots that they last read, and some read them anew only when they are sent elsewhere: told that a slot
//! is not served, they fail until a timer of theirs runs out. So redirections, CLUSTER SLOTS and CLUSTER SHARDS are those of a
//! member that has no part. To tools, which ask CLUSTER NODES and CLUSTER INFO, it is a cluster of one that can join again.

use super::View;
use capstan_proto::topology::{NodeRow, Row, Topology};
use std::sync::Arc;

impl View {
    /// The view by which clients are told where slots are.
    #[must_use]
    pub fn guide(&self) -> &Self {
        self.cached.guide.as_deref().filter(|guide| guide.is_up()).unwrap_or(self)
    }

    /// This view in the place of an earlier one. A node that is given slots to bring along has a new beginning.
    pub(crate) fn after(mut self, before: &Self) -> Self {
        let was_member = before.shard().is_some() || before.cached.guide.is_some();
        if was_member && self.shard().is_none() && self.staged().is_none() {
            self.cached.guide = self.as_a_member().map(Box::new);
        }
        self
    }

    /// Its row names a shard, and no shard names it: so it sees everybody, and neither leads nor follows.
    fn as_a_member(&self) -> Option<Self> {
        let (row, any) = (self.topology.nodes.get(&self.me)?, self.topology.shards.values().next()?);
        let mut topology = Topology::clone(&self.topology);
        topology.set(Row::Node(NodeRow { shard: Some(any.id), ..row.clone() }));
        Some(self.next(Arc::new(topology), self.me, self.incarnation, self.standing, self.installed))
    }
}
