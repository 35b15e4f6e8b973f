//! The gateway at the other end of a link, and what the cluster state says about it.
//!
//! A gateway checks passwords against its own copy of the ACL users, and the meta group keeps that copy current only
//! on the nodes of the cluster. A node that was removed while it was cut off cannot know that, so the nodes that run
//! its commands must refuse them.

use capstan_node_engine::view::View;
use capstan_proto::ids::{Incarnation, NodeId, Version};
use capstan_proto::topology::NodeRow;
use serde::{Deserialize, Serialize};

/// The process that has opened a link.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Origin {
    node: NodeId,
    incarnation: Incarnation,
    /// The version of its cluster state when it opened the link.
    version: Version,
}

impl Origin {
    /// Returns the origin of the links of the node that has `view`, or `None` before that node has registered.
    pub(super) fn of(view: &View) -> Option<Self> {
        Some(Self { node: view.me(), incarnation: view.incarnation()?, version: view.topology().version })
    }

    /// Returns whether the process is no longer a member of a shard. A `view` that is older than the gateway's
    /// proves nothing, because the gateway's node may have joined or restarted since.
    pub(crate) fn has_left(&self, view: &View) -> bool {
        view.topology().version >= self.version
            && view
                .node(self.node)
                .is_none_or(|row| row.shard.is_none() || row.incarnation != self.incarnation)
    }

    /// Returns whether the process has left, or the meta group no longer hears it.
    pub(crate) fn may_be_gone(&self, view: &View) -> bool {
        self.has_left(view) || view.node(self.node).is_some_and(NodeRow::is_failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_node_engine::view::samples::{change, cluster, seen_by};

    fn origin(node: u8) -> Origin {
        Origin::of(&seen_by(node, cluster())).unwrap()
    }

    #[test]
    fn gateway_has_left_if_its_node_is_unknown_in_no_shard_or_restarted() {
        let view = seen_by(1, cluster());
        assert_eq!([4, 5, 6].map(|node| origin(node).has_left(&view)), [false, true, true]);
        let mut restarted = cluster();
        change(&mut restarted, 4, |row| row.incarnation.counter += 1);
        assert!(origin(4).has_left(&seen_by(1, restarted)));
    }

    #[test]
    fn node_with_an_older_view_accepts_a_gateway_that_it_does_not_know() {
        let mut older = cluster();
        older.version.index -= 1;
        assert!(!origin(6).has_left(&seen_by(1, older)));
    }
}
