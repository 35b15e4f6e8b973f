//! Decides which shard channels a node serves, and ends the subscriptions to all others.

use super::{Kind, PubSub};
use crate::clients::ClientKind;
use capstan_node_engine::view::View;
use capstan_node_resp::{Reply, Resp};
use capstan_proto::migration::Mark;
use capstan_proto::slot::Slot;
use std::sync::Arc;

/// How a slot relates to a node's shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    /// The shard owns it.
    Own,
    /// A migration is moving the slot to the shard.
    Arriving,
    /// It is marked as importing at the shard.
    Importing,
    /// None of these, or the node has no shard.
    Foreign,
}

impl Relation {
    /// Returns how `slot` relates to the shard of the node that `view` belongs to.
    #[must_use]
    pub fn of(view: &View, slot: Slot) -> Self {
        let (Some(own), topology) = (view.shard(), view.topology()) else { return Self::Foreign };
        if topology.owner(slot) == Some(own.id) {
            Self::Own
        } else if topology.migrations.values().any(|it| it.target == Some(own.id) && it.has(slot)) {
            Self::Arriving
        } else if matches!(
            topology.open.get(&(slot, own.id)),
            Some(Mark::Importing { .. } | Mark::Emptying { .. })
        ) {
            Self::Importing
        } else {
            Self::Foreign
        }
    }
}

impl PubSub {
    /// Updates subscriptions and links after each change of the view. Never returns.
    pub async fn follow_cluster(self: Arc<Self>) {
        loop {
            self.core.engine.view_changed().await;
            self.end_foreign_subscriptions();
            self.outgoing.iter().for_each(|links| links.follow_topology(&self.core, &self.traffic));
        }
    }

    /// Sends `sunsubscribe` for every shard channel whose slot this node's shard no longer has. Gateway
    /// clients stay subscribed.
    pub fn end_foreign_subscriptions(&self) {
        let is_foreign =
            |view: &View, name: &[u8]| Relation::of(view, Slot::of_key(name)) == Relation::Foreign;
        let foreign: Vec<Arc<[u8]>> = {
            let (view, registry) = (self.core.engine.view(), self.registry.read());
            registry
                .all(Kind::Shard)
                .map(|(name, _)| name)
                .filter(|name| is_foreign(&view, name))
                .cloned()
                .collect()
        };
        let mut push = Reply::over(Vec::new(), Resp::Three);
        for name in foreign {
            let mut registry = self.registry.write();
            if !is_foreign(&self.core.engine.view(), &name) {
                continue;
            }
            let members = registry.members(Kind::Shard, &name);
            for client in members.into_iter().filter(|client| client.kind == ClientKind::Direct) {
                let count = self.remove(&mut registry, &client, Kind::Shard, &name);
                push.truncate(0);
                super::confirm(&mut push, Kind::Shard.unsubscribed(), Some(&name), count);
                client.push(&self.core.engine, push.bytes());
            }
        }
    }
}
