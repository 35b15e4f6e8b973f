//! Tells the owner of a slot when the other shards have no keys left in it.
//!
//! `redis-cli --cluster fix` claims a half-moved slot before it fetches the keys. Until they have all arrived, the
//! owner must neither report a key as missing, nor let a client change a key of which another shard has a copy
//! (`engine/gathering.rs`).

use super::durable::POLL_INTERVAL;
use super::{KeyMove, KeyMoves};
use crate::engine::gathering::Gathering;
use crate::view::lease::PrimaryRole;
use capstan_proto::env::BoxFuture;
use capstan_proto::ids::ShardId;
use capstan_proto::migration::Mark;
use capstan_proto::slot::Slot;
use capstan_proto::topology::Topology;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The time within which a shard that has claimed a slot becomes its owner, if it does at all.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(10);
/// A new primary continues at most this many gatherings. The tool works on one slot at a time, so a larger number of
/// such slots comes from Redis files, whose keys no client has written in this cluster.
const INHERITED_SLOTS_MAX: usize = 16;

impl KeyMoves {
    /// Returns a future that completes when the shards `others` have no keys in `slot`, which this node's shard is
    /// claiming. It also completes if the slot belongs to another shard after all, or is marked as migrating again.
    pub fn until_claim_is_gathered(
        self: &Arc<Self>,
        slot: Slot,
        others: BTreeSet<ShardId>,
    ) -> Option<BoxFuture<'static, ()>> {
        let role = self.state.lock().as_ref().map(|state| state.role)?;
        let moves = Arc::clone(self);
        let gathering = async move {
            let until_all_empty = async {
                for other in others {
                    moves.until_empty(role, slot, other).await;
                }
            };
            let until_not_owned = async {
                tokio::time::sleep(CLAIM_TIMEOUT).await;
                moves.until_state(|topology| topology.owner(slot) != Some(role.shard)).await;
            };
            tokio::select! {
                biased;
                () = until_all_empty => {}
                () = until_not_owned => {}
                () = moves.until_state(|topology| is_migrating(topology, slot, role.shard)) => {}
            }
        };
        Some(Box::pin(gathering))
    }

    /// Continues the gatherings that the predecessor of a new primary may have had: those of the slots that its shard
    /// owns, and that are open only at another shard. A failed shard keeps its mark even after a repair, so it does not
    /// count.
    pub(super) fn inherit_gatherings(self: &Arc<Self>, topology: &Topology, role: PrimaryRole) {
        let is_inherited = move |topology: &Topology, slot, other| {
            other != role.shard
                && topology.open.contains_key(&(slot, other))
                && topology.owner(slot) == Some(role.shard)
                && !is_migrating(topology, slot, role.shard)
        };
        let open = topology.open.keys().copied().filter(|(_, other)| has_live_primary(topology, *other));
        let inherited = Vec::from_iter(open.filter(|(slot, other)| is_inherited(topology, *slot, *other)));
        if inherited.len() > INHERITED_SLOTS_MAX {
            return;
        }
        for (slot, other) in inherited {
            let (moves, version) = (Arc::clone(self), topology.version);
            let until_gathered = async move {
                // The cluster state with the new role has not taken effect yet.
                moves.until_state(|topology| topology.version >= version).await;
                tokio::select! {
                    biased;
                    () = moves.until_empty(role, slot, other) => {}
                    () = moves.until_state(|topology| !is_inherited(topology, slot, other)) => {}
                }
            };
            drop(Gathering::begin(&self.engine, slot, BTreeSet::new(), Some(Box::pin(until_gathered))));
        }
    }

    /// Waits until the shard `other` has no keys in `slot`. Also returns if `role` ends, or `other` leaves the cluster.
    async fn until_empty(self: &Arc<Self>, role: PrimaryRole, slot: Slot, other: ShardId) {
        while self.with_state(role, |_| ()).is_some() {
            let Some(epoch) = self.engine.topology().shards.get(&other).map(|shard| shard.epoch) else {
                return;
            };
            // A move without keys, which only carries the request.
            let key_move = KeyMove::new(self, role, PrimaryRole { shard: other, epoch }, slot);
            if key_move.until_receiver_is_empty().await.is_some() {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn until_state(&self, holds: impl Fn(&Topology) -> bool) {
        while !holds(&self.engine.topology()) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn is_migrating(topology: &Topology, slot: Slot, shard: ShardId) -> bool {
    matches!(topology.open.get(&(slot, shard)), Some(Mark::Migrating { .. }))
}

fn has_live_primary(topology: &Topology, shard: ShardId) -> bool {
    let primary = topology.shards.get(&shard).and_then(|shard| topology.nodes.get(&shard.primary));
    primary.is_some_and(|primary| !primary.is_failed())
}
