//! At which version each shard last changed in what its primary may serve: the version that a grant names (rule `grant-waits-for-version`).
//!
//! The intuition: a grant is computed from the newest state, and its holder may use it once the holder's own copy shows
//! every commit that gave or took something of what it serves. That is
//! * the shard's row: who leads it, in which life and epoch, who its replicas are, what it is in the middle of;
//! * slots that are open at the shard, and slots that it has released;
//! * slots that join the shard, and slots that leave it: a slot that moves concerns the old owner as much as the new one;
//! * the row of its primary: the life that the grant is for.
//!
//! Nothing else binds a holder: a lease's length travels in the grant, every other setting is followed whenever it is
//! learnt, and the rows of replicas and of other shards say nothing of what this one may execute. So a change elsewhere
//! asks no primary to have seen it first.
//!
//! And at which version the lease's length was last set, so that two settings of the same are told apart (rule `delay-shorter-lease`).
//!
//! Derived, and in no format: after a start from a snapshot the snapshot's version stands for every shard, which only
//! asks for more than is needed.

use capstan_proto::ids::{ShardId, Version};
use capstan_proto::settings::NODE_TIMEOUT;
use capstan_proto::slot::Slot;
use capstan_proto::topology::{Row, Topology};
use std::collections::{BTreeMap, BTreeSet};

/// *Invariant:* neither a shard, in what its primary may serve, nor the TTL has changed after the version that is known
/// for it.
#[derive(Debug, Clone, Default)]
pub(super) struct Touched {
    since: Version,
    ttl: Version,
    shards: BTreeMap<ShardId, Version>,
}

/// It follows from the log and from where the reading of it began, so equal states may differ in it.
impl PartialEq for Touched {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Touched {}

impl Touched {
    /// For a state that was read whole at this version.
    pub(super) fn since(version: Version) -> Self {
        Self { since: version, ttl: version, shards: BTreeMap::new() }
    }

    /// A row was taken over that concerns these shards.
    pub(super) fn note(&mut self, row: &Row, shards: &[ShardId], version: Version) {
        self.shards.extend(shards.iter().map(|shard| (*shard, version)));
        if matches!(row, Row::Setting { name, .. } if name == NODE_TIMEOUT) {
            self.ttl = version;
        }
    }

    pub(super) fn ttl(&self) -> Version {
        self.ttl
    }

    pub(super) fn at(&self, shard: ShardId) -> Version {
        self.shards.get(&shard).copied().unwrap_or(self.since)
    }
}

/// The shards whose primaries a row concerns, by the topology before it is taken over.
pub(super) fn concerned(before: &Topology, row: &Row) -> Vec<ShardId> {
    match row {
        Row::Shard(shard) => vec![shard.id],
        Row::Slots(run) => {
            let slots = (run.first.number()..=run.last.number()).filter_map(Slot::new);
            let owners: BTreeSet<ShardId> =
                slots.filter_map(|slot| before.owner(slot)).chain(run.owner).collect();
            owners.into_iter().collect()
        }
        // Who leads a shard with an open slot must know of it: a key that is missing there may be elsewhere.
        Row::Open { shard, .. } => vec![*shard],
        Row::SlotVersion { shard, .. } => vec![*shard],
        Row::Node(node) => before.led_by(node.id).map(|shard| shard.id).into_iter().collect(),
        Row::NodeGone(_)
        | Row::ShardGone(_)
        | Row::Setting { .. }
        | Row::Cluster { .. }
        | Row::Layout(_)
        | Row::Drain { .. }
        | Row::Level(_)
        | Row::Library(_)
        | Row::LibraryGone(_)
        | Row::User(_)
        // Its slots are the owner's until they leave, which it has to confirm.
        | Row::Migration(_)
        | Row::MigrationGone(_)
        | Row::Staged { .. } => Vec::new(),
    }
}
