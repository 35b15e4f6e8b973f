//! Makes the owner of a slot wait for the keys at each shard that is marked as emptying it.
//!
//! `redis-cli --cluster fix` closes or claims a half-moved slot before it fetches the keys. Until they have all arrived,
//! the owner must neither report a key as missing, nor let a client change a key of which another shard has a copy
//! (`engine/gathering.rs`). The mark is in the cluster state, so the wait outlasts the tool and the primary.

use super::durable::POLL_INTERVAL;
use super::{EpochState, KeyMove, KeyMoves};
use crate::engine::gathering;
use crate::view::lease::PrimaryRole;
use capstan_proto::ids::{ShardId, Version};
use capstan_proto::slot::Slot;
use capstan_proto::topology::Topology;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The pause after the first answer that a shard still has keys. It doubles up to [`POLL_INTERVAL`].
const FIRST_PAUSE: Duration = Duration::from_millis(2);

/// A slot that this node's shard owns, and another shard that is emptying it.
pub(super) type AwaitedSlot = (Slot, ShardId);

impl EpochState {
    /// Records the slots that other shards are emptying in `topology`, and returns the new ones. Also returns those
    /// that are migrating to the other shard again.
    pub(super) fn follow_awaited_slots(
        &mut self,
        topology: &Topology,
    ) -> (Vec<AwaitedSlot>, Vec<AwaitedSlot>) {
        let is_awaited = |(slot, other): AwaitedSlot| {
            other != self.role.shard && topology.owner(slot) == Some(self.role.shard)
        };
        let marked = topology.open.iter().filter(|(_, mark)| mark.is_emptying());
        let awaited = BTreeSet::from_iter(marked.map(|(place, _)| *place).filter(|place| is_awaited(*place)));
        let new = awaited.difference(&self.awaited_slots).copied().collect();
        let ended = self.awaited_slots.difference(&awaited).copied();
        let resumed = ended
            .filter(|&(slot, other)| is_awaited((slot, other)) && topology.is_migrating_to(slot, other))
            .collect();
        self.awaited_slots = awaited;
        (new, resumed)
    }
}

impl KeyMoves {
    /// Holds the slot until the other shard has no keys left in it. `version` is that of the cluster state which has
    /// the mark, and which is about to take effect.
    pub(super) fn await_keys(self: &Arc<Self>, role: PrimaryRole, awaited: AwaitedSlot, version: Version) {
        tracing::info!(slot = %awaited.0, shard = %awaited.1, "writes to the slot wait until the other shard has no keys left in it");
        let moves = Arc::clone(self);
        gathering::hold_until(&self.engine, awaited.0, async move {
            moves.until_state(|topology| topology.version >= version, FIRST_PAUSE).await;
            let is_over = |topology: &Topology| {
                let has_role =
                    topology.shards.get(&role.shard).is_some_and(|shard| shard.epoch == role.epoch);
                !has_role || is_wait_needless(topology, role.shard, awaited)
            };
            tokio::select! {
                biased;
                () = moves.until_state(is_over, POLL_INTERVAL) => {}
                () = moves.until_empty(role, awaited) => {}
            }
        });
    }

    /// Waits until the other shard says that it has no keys for this one.
    async fn until_empty(self: &Arc<Self>, role: PrimaryRole, (slot, other): AwaitedSlot) {
        let mut pause = FIRST_PAUSE;
        loop {
            let epoch =
                self.engine.topology().shards.get(&other).map(|shard| shard.epoch).unwrap_or_default();
            // A move without keys, which only carries the request.
            let key_move = KeyMove::new(self, role, PrimaryRole { shard: other, epoch }, slot);
            if key_move.is_receiver_empty().await {
                return;
            }
            tokio::time::sleep(pause).await;
            pause = POLL_INTERVAL.min(2 * pause);
        }
    }

    async fn until_state(&self, holds: impl Fn(&Topology) -> bool, interval: Duration) {
        while !holds(&self.engine.topology()) {
            tokio::time::sleep(interval).await;
        }
    }
}

/// Returns whether `owner` can stop waiting without an answer from the other shard.
fn is_wait_needless(topology: &Topology, owner: ShardId, (slot, other): AwaitedSlot) -> bool {
    let Some(other_row) = topology.shards.get(&other) else { return true };
    // A shard loses its mark only if it has no keys in the slot, or is lost.
    let is_closed_and_down =
        !topology.open.contains_key(&(slot, other)) && topology.has_failed_primary(other);
    let is_lost = |node| topology.nodes.get(node).is_none_or(|row| topology.is_declared_lost(row));
    topology.owner(slot) != Some(owner)
        || topology.is_migrating_to(slot, other)
        || is_closed_and_down
        || other_row.replicas.iter().chain([&other_row.primary]).all(is_lost)
}
