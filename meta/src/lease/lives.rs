//! Whole lives in the lease table: one that is about to be replaced, or declared dead, is stopped in every role.
//!
//! The intuition: a registration "by a lease's end" rests on a life that holds no lease *now*. Were that life promoted
//! before the registration commits, and given a lease, the next life would be taken as proof that nobody serves. So it
//! gets none from the look at its lease until the outcome is known (rules `stop-granting-first`, `death-needs-proof`).

use super::{Holder, LeaseTable};
use capstan_proto::env::Boot;
use capstan_proto::ids::{Incarnation, NodeId, ShardEpoch, ShardId, SpawnToken, Version};
use std::time::Duration;

impl LeaseTable {
    /// How long a life of a node may still be serving anything.
    #[must_use]
    pub fn left_of_life(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        ttl_max: Duration,
        now: Boot,
    ) -> Duration {
        self.left(|holder| holder.node == node && holder.incarnation == incarnation, ttl_max, now)
    }

    /// rule `stop-granting-first` for a life in every role, those included that it does not have yet: if it holds no lease, it gets none until
    /// [`LeaseTable::life_stays`] was called as often as this was; otherwise says how long it has left.
    pub fn stop_life(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        ttl_max: Duration,
        now: Boot,
    ) -> Result<(), Duration> {
        let left = self.left_of_life(node, incarnation, ttl_max, now);
        if !left.is_zero() {
            return Err(left);
        }
        *self.leaving.entry((node, incarnation)).or_default() += 1;
        Ok(())
    }

    /// What a life was stopped for is settled, and applied at this version. If the life is still the present one, and
    /// nothing else is under way against it, it may get grants again.
    pub fn life_stays(&mut self, node: NodeId, incarnation: Incarnation, after: Version) {
        self.floor = self.floor.max(after);
        if let Some(count) = self.leaving.get_mut(&(node, incarnation)) {
            *count -= 1;
            if *count == 0 {
                self.leaving.remove(&(node, incarnation));
            }
        }
    }

    /// Whether a life is about to be replaced or declared dead: nobody is to rely on it.
    #[must_use]
    pub fn is_leaving(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.leaving.contains_key(&(node, incarnation))
    }

    /// A life whose end is proved (rule `death-needs-proof`) holds no lease.
    pub fn life_ended(&mut self, node: NodeId, incarnation: Incarnation) {
        let holders = self.leases_of(node).map(|(holder, _)| *holder);
        for ended in holders.filter(|holder| holder.incarnation == incarnation).collect::<Vec<_>>() {
            self.leases.remove(&ended);
        }
    }

    /// The leases of all lives of a node: holders are ordered by their nodes first.
    pub(super) fn leases_of(&self, node: NodeId) -> impl Iterator<Item = (&Holder, &Boot)> {
        let incarnation = Incarnation { counter: 0, token: SpawnToken([0; 16]) };
        let lowest = Holder { node, incarnation, shard: ShardId([0; 20]), epoch: ShardEpoch(0) };
        self.leases.range(lowest..).take_while(move |(holder, _)| holder.node == node)
    }
}
