//! Protects a slot while an external tool gathers its keys on one node that has no mark for the slot.
//! Commands for a key that is not on this node wait.
//!
//! `redis-cli --cluster fix` finishes an interrupted move by closing or claiming the slot, and only then
//! fetches the keys from other nodes. In between, the owner would report those keys as missing, and a write
//! would create a duplicate key. So the commands that start this sequence keep the slot open on this node,
//! for as long as their connection keeps working on that slot and a key moves within each `hold-limit`.
//!
//! If the slot was half moved, the cluster state also records which shards have keys of it. The owner then holds the slot
//! until they have none left, even without the tool (`key_moves/gathered.rs`). All writes wait too, so that two copies
//! of a key stay equal.

use crate::engine::Engine;
use crate::view::View;
use crate::view::slot_pause::PauseUntil;
use capstan_node_store::Access;
use capstan_proto::settings::HOLD_LIMIT;
use capstan_proto::slot::{Slot, SlotRange};
use parking_lot::Mutex;
use std::collections::BTreeMap;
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
    cause: Cause,
}

/// Why a slot is kept open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// A tool has sent a command that starts a gathering.
    Tool,
    /// Another shard is emptying the slot.
    KeysElsewhere,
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
        self.slots
            .lock()
            .values()
            .any(|gathered| gathered.slot == slot && gathered.cause == Cause::KeysElsewhere)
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
    _keep_alive: oneshot::Sender<()>,
}

impl Gathering {
    /// Treats `slot` as open, so that commands for its missing keys wait, until the guard is dropped or no
    /// key has moved for `hold-limit`. It has no effect on a standalone node.
    pub fn begin(engine: &Arc<Engine>, slot: Slot) -> Self {
        let number = begin(engine, slot, Cause::Tool);
        let (shared, (keep_alive, dropped)) = (Arc::clone(engine), oneshot::channel());
        engine.spawn(async move {
            tokio::select! {
                biased;
                _ = dropped => {}
                () = until_stalled(&shared, number) => {
                    tracing::warn!(%slot, "the migration of this slot has made no progress for hold-limit: `capstan repair` finishes it");
                }
            }
            end(&shared, number);
        });
        Self { slot, _keep_alive: keep_alive }
    }
}

/// Makes writes to `slot`, and commands for its missing keys, wait until `gathered` completes.
pub(crate) fn hold_until(
    engine: &Arc<Engine>,
    slot: Slot,
    gathered: impl Future<Output = ()> + Send + 'static,
) {
    let (shared, number) = (Arc::clone(engine), begin(engine, slot, Cause::KeysElsewhere));
    engine.spawn(async move {
        gathered.await;
        end(&shared, number);
    });
}

/// Opens `slot`, and returns the number of the new gathering.
fn begin(engine: &Engine, slot: Slot, cause: Cause) -> u64 {
    let number = engine.gatherings.begun.fetch_add(1, Ordering::Relaxed);
    let slots = Arc::from([SlotRange { first: slot, last: slot }]);
    engine.pauses.begin_slots(engine.now(), WAIT_MAX, PauseUntil::Gathered(number), slots);
    engine.gatherings.slots.lock().insert(number, GatheredSlot { slot, has_progressed: false, cause });
    engine.update_slot_access();
    number
}

fn end(engine: &Engine, number: u64) {
    engine.gatherings.slots.lock().remove(&number);
    engine.update_slot_access();
    engine.pauses.end(PauseUntil::Gathered(number));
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
        let gathered = |slot| GatheredSlot { slot, has_progressed: false, cause: Cause::KeysElsewhere };
        gatherings.slots.lock().extend([(0, gathered(one)), (1, gathered(other))]);
        gatherings.record_progress(one);
        assert_eq!([0, 1, 0].map(|number| gatherings.take_progress(number)), [true, false, false]);
    }
}
