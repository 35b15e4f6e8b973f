//! A slot whose keys a tool brings together while no mark says so: whoever asks for one that is not here waits.
//!
//! `redis-cli --cluster fix` ends a half-done move by closing the slot, or by taking it, and only then fetches the keys that
//! are elsewhere. In between its owner would call them missing, and a write would make a second key of the same name. So the
//! verbs with which that begins leave the slot open on this node: for as long as their connection stays with this slot, and keys
//! move within each `hold-limit`. Nothing of it is in the cluster state: a primary that follows knows nothing of it.

use crate::engine::Engine;
use crate::store::Access;
use crate::view::View;
use crate::view::hold::Until;
use capstan_proto::settings::HOLD_LIMIT;
use capstan_proto::slot::{Slot, SlotRange};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;

/// No client waits longer, however many keys there are: from then on it is told to try again.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The slots that are being gathered on a node: one for a connection at most.
#[derive(Debug, Default)]
pub struct Gatherings {
    /// By number: the slot, and whether a key has come or left since the last look.
    slots: Mutex<BTreeMap<u64, (Slot, bool)>>,
    begun: AtomicU64,
}

impl Gatherings {
    /// A key of this slot comes from another node, or leaves for one.
    pub fn gets_on(&self, slot: Slot) {
        for (gathered, moved) in self.slots.lock().values_mut() {
            *moved |= *gathered == slot;
        }
    }

    fn has_got_on(&self, number: u64) -> bool {
        self.slots.lock().get_mut(&number).is_some_and(|(_, moved)| std::mem::take(moved))
    }

    /// Opens them in a table of what this node may do: to wait for keys, or to send them to their owner.
    pub fn open(&self, view: &View, table: &mut [Access]) {
        for (slot, _) in self.slots.lock().values() {
            match table.get_mut(slot.index()) {
                Some(access @ Access::Mine) => *access = Access::Migrating,
                Some(access @ Access::Elsewhere) if view.serves_its_shard() => *access = Access::Importing,
                Some(_) | None => {}
            }
        }
    }
}

/// A connection's part in it: it is over when this is dropped.
#[derive(Debug)]
pub struct Gathering {
    /// The slot whose keys are brought together.
    pub slot: Slot,
    _goes_on: oneshot::Sender<()>,
}

impl Gathering {
    /// In force when this returns. Nothing on a node without a cluster.
    pub fn begin(core: &Arc<Engine>, slot: Slot) -> Self {
        let shared = Arc::clone(core);
        let number = core.gatherings.begun.fetch_add(1, Ordering::Relaxed);
        let (until, slots) = (Until::Gathered(number), Arc::from([SlotRange { first: slot, last: slot }]));
        core.hold.begin_slots(core.env.clock.boot(), WAIT_MAX, until, slots);
        core.gatherings.slots.lock().insert(number, (slot, false));
        core.put_access_in_force();
        let (_goes_on, dropped) = oneshot::channel();
        core.spawn(async move {
            tokio::select! {
                biased;
                _ = dropped => {}
                () = stands_still(&shared, number) => {
                    tracing::warn!(%slot, "the migration of this slot has made no progress for hold-limit: keys on the other shard count as missing");
                }
            }
            shared.gatherings.slots.lock().remove(&number);
            shared.put_access_in_force();
            shared.hold.end(until);
        });
        Self { slot, _goes_on }
    }
}

/// Returns when no key has come or left for one `hold-limit`.
async fn stands_still(core: &Engine, number: u64) {
    loop {
        let limit = core.topology().setting_number(HOLD_LIMIT);
        tokio::time::sleep(Duration::from_millis(limit)).await;
        if !core.gatherings.has_got_on(number) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_moves_keeps_the_gathering_of_its_slot_going_for_one_more_look() {
        let gatherings = Gatherings::default();
        let [one, other] = [5, 9].map(|n| Slot::new(n).expect("a slot"));
        gatherings.slots.lock().insert(0, (one, false));
        gatherings.slots.lock().insert(1, (other, false));
        gatherings.gets_on(one);
        assert_eq!([0, 1, 0].map(|number| gatherings.has_got_on(number)), [true, false, false]);
    }
}
