//! Lease table operations on whole incarnations. An incarnation that is about to be replaced or declared dead
//! is stopped in every role.
//!
//! A registration that relies on lease expiry assumes that the old incarnation holds no lease *now*. If that
//! incarnation were promoted and granted a lease before the registration commits, the new one would wrongly
//! be taken as proof that the old one has stopped serving. The old incarnation therefore gets no lease from
//! the check until the outcome is known (rules `stop-granting-first` and `death-needs-proof`).

use super::{LeaseHolder, LeaseTable};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Incarnation, NodeId, ShardEpoch, ShardId, SpawnToken, Version};
use std::time::Duration;

impl LeaseTable {
    /// Returns the time until the last lease that this incarnation may hold expires.
    #[must_use]
    pub fn remaining_lease(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        ttl_max: Duration,
        now: BootInstant,
    ) -> Duration {
        self.left(|holder| holder.node == node && holder.incarnation == incarnation, ttl_max, now)
    }

    /// Stops granting to an incarnation for any shard and epoch, even if it is promoted later (rule
    /// `stop-granting-first`). If it may still hold a lease, returns the remaining time instead. Each
    /// successful call must be matched by a call to [`LeaseTable::resume_incarnation`].
    pub fn stop_incarnation(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        ttl_max: Duration,
        now: BootInstant,
    ) -> Result<(), Duration> {
        let left = self.remaining_lease(node, incarnation, ttl_max, now);
        if !left.is_zero() {
            return Err(left);
        }
        *self.leaving.entry((node, incarnation)).or_default() += 1;
        Ok(())
    }

    /// Undoes one call of `stop_incarnation`, once the outcome of its proposal has been applied at version
    /// `after`. If the incarnation is still current and no other such call remains, it may get grants again.
    pub fn resume_incarnation(&mut self, node: NodeId, incarnation: Incarnation, after: Version) {
        self.min_version = self.min_version.max(after);
        if let Some(count) = self.leaving.get_mut(&(node, incarnation)) {
            *count -= 1;
            if *count == 0 {
                self.leaving.remove(&(node, incarnation));
            }
        }
    }

    /// Returns whether an incarnation is about to be replaced or declared dead, so that no decision may rely
    /// on it.
    #[must_use]
    pub fn is_leaving(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.leaving.contains_key(&(node, incarnation))
    }

    /// Removes the leases of an incarnation whose exit has been proved (rule `death-needs-proof`).
    pub fn incarnation_exited(&mut self, node: NodeId, incarnation: Incarnation) {
        let holders = self.leases_of(node).map(|(holder, _)| *holder);
        for ended in holders.filter(|holder| holder.incarnation == incarnation).collect::<Vec<_>>() {
            self.leases.remove(&ended);
        }
    }

    /// Returns the leases of all incarnations of `node`. This is a range scan, because holders sort by node
    /// first.
    pub(super) fn leases_of(&self, node: NodeId) -> impl Iterator<Item = (&LeaseHolder, &BootInstant)> {
        let incarnation = Incarnation { counter: 0, token: SpawnToken([0; 16]) };
        let lowest = LeaseHolder { node, incarnation, shard: ShardId([0; 20]), epoch: ShardEpoch(0) };
        self.leases.range(lowest..).take_while(move |(holder, _)| holder.node == node)
    }
}
