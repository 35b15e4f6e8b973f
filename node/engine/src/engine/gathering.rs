//! Protects a slot while an external tool gathers its keys on one node without a MIGRATING or IMPORTING mark.
//! Commands for a key that is not on this node wait.
//!
//! `redis-cli --cluster fix` finishes an interrupted move by closing or claiming the slot, and only then
//! fetches the keys from other nodes. In between, the owner would report those keys as missing, and a write
//! would create a duplicate key. So the commands that start this sequence keep the slot open on this node,
//! for as long as their connection keeps working on that slot and a key moves within each `hold-limit`.
//!
//! Once the tool has claimed the slot, all writes to it wait too, so that two copies of a key stay equal. That lasts
//! until the other shards have no keys left in the slot, even without the tool (`key_moves/gathered.rs`).

use crate::engine::Engine;
use crate::view::View;
use crate::view::slot_pause::PauseUntil;
use capstan_node_store::Access;
use capstan_proto::env::BoxFuture;
use capstan_proto::ids::ShardId;
use capstan_proto::settings::HOLD_LIMIT;
use capstan_proto::slot::{Slot, SlotRange};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;

/// Maximum time that clients wait while a tool moves a slot's keys to one node, however many keys remain.
/// After that they are told to retry.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The slots whose keys an external tool, such as `redis-cli --cluster fix`, is moving to one node. Each
/// connection has at most one such slot.
#[derive(Debug, Default)]
pub struct Gatherings {
    /// The state of each `Gathering`, by its sequence number.
    slots: Mutex<BTreeMap<u64, GatheredSlot>>,
    begun: AtomicU64,
}

#[derive(Debug)]
struct GatheredSlot {
    slot: Slot,
    /// Whether a key of the slot has moved since the last check for progress.
    has_progressed: bool,
    holds_writes: bool,
}

impl Gatherings {
    /// Records that a key of `slot` has moved to or from another node.
    pub fn record_progress(&self, slot: Slot) {
        for gathered in self.slots.lock().values_mut() {
            gathered.has_progressed |= gathered.slot == slot;
        }
    }

    fn take_progress(&self, number: u64) -> bool {
        self.slots
            .lock()
            .get_mut(&number)
            .is_some_and(|gathered| std::mem::take(&mut gathered.has_progressed))
    }

    /// Returns whether writes to the keys of `slot` that are on this node must wait too.
    #[must_use]
    pub fn holds_writes(&self, slot: Slot) -> bool {
        self.slots.lock().values().any(|gathered| gathered.slot == slot && gathered.holds_writes)
    }

    /// Marks the slots whose keys a tool is moving as open in the access table `table`: `Migrating` if this
    /// node owns the slot, and `Importing` if another shard does and this node is a serving primary.
    pub fn open(&self, view: &View, table: &mut [Access]) {
        for GatheredSlot { slot, .. } in self.slots.lock().values() {
            match table.get_mut(slot.index()) {
                Some(access @ Access::Mine) => *access = Access::Migrating,
                Some(access @ Access::Elsewhere) if view.serves_its_shard() => *access = Access::Importing,
                Some(_) | None => {}
            }
        }
    }
}

/// A guard that keeps a slot open while a tool's connection moves the slot's keys to one node. Dropping it
/// ends that.
#[derive(Debug)]
pub struct Gathering {
    pub slot: Slot,
    /// The other shards that could have keys of the slot when the tool began.
    pub other_shards: BTreeSet<ShardId>,
    _keep_alive: oneshot::Sender<()>,
}

impl Gathering {
    /// Treats `slot` as open, so that commands for its missing keys wait, until the guard is dropped or no
    /// key has moved for `hold-limit`, and then until `until_gathered` completes. With `until_gathered`, writes
    /// wait too. It has no effect on a standalone node.
    pub fn begin(
        core: &Arc<Engine>,
        slot: Slot,
        other_shards: BTreeSet<ShardId>,
        until_gathered: Option<BoxFuture<'static, ()>>,
    ) -> Self {
        let shared = Arc::clone(core);
        let number = core.gatherings.begun.fetch_add(1, Ordering::Relaxed);
        let (until, slots) =
            (PauseUntil::Gathered(number), Arc::from([SlotRange { first: slot, last: slot }]));
        core.pauses.begin_slots(core.env.clock.boot(), WAIT_MAX, until, slots);
        core.gatherings.slots.lock().insert(
            number,
            GatheredSlot { slot, has_progressed: false, holds_writes: until_gathered.is_some() },
        );
        core.update_slot_access();
        let (_goes_on, dropped) = oneshot::channel();
        core.spawn(async move {
            tokio::select! {
                biased;
                _ = dropped => {}
                () = until_stalled(&shared, number) => {
                    tracing::warn!(%slot, "the migration of this slot has made no progress for hold-limit: `capstan repair` finishes it");
                }
            }
            if let Some(until_gathered) = until_gathered {
                until_gathered.await;
            }
            shared.gatherings.slots.lock().remove(&number);
            shared.update_slot_access();
            shared.pauses.end(until);
        });
        Self { slot, other_shards, _keep_alive: _goes_on }
    }
}

/// Completes when no key has moved for one `hold-limit`.
async fn until_stalled(core: &Engine, number: u64) {
    loop {
        let limit = core.topology().setting_number(HOLD_LIMIT);
        tokio::time::sleep(Duration::from_millis(limit)).await;
        if !core.gatherings.take_progress(number) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moved_key_counts_as_progress_for_one_check() {
        let gatherings = Gatherings::default();
        let [one, other] = [5, 9].map(|n| Slot::new(n).expect("a slot"));
        let gathered = |slot| GatheredSlot { slot, has_progressed: false, holds_writes: false };
        gatherings.slots.lock().extend([(0, gathered(one)), (1, gathered(other))]);
        gatherings.record_progress(one);
        assert_eq!([0, 1, 0].map(|number| gatherings.take_progress(number)), [true, false, false]);
    }
}
