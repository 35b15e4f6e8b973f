//! A slot whose keys a tool brings together while no mark says so: whoever asks for one that is not here waits.
//!
//! `redis-cli --cluster fix` ends a half-done move by closing the slot, or by taking it, and only then fetches the keys that
//! are elsewhere. In between its owner would call them missing, and a write would make a second key of the same name. So the
//! verbs with which that begins leave the slot open on this node: for as long as their connection stays with this slot, and keys
//! move within each `hold-limit`. Nothing of it is in the cluster state: a primary that follows knows nothing of it.

use super::hold::Until;
use super::view::View;
use crate::core::NodeCore;
use crate::replication::taking::hold;
use crate::store::{Access, Lane};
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
pub(crate) struct Gatherings {
    slots: Mutex<BTreeMap<u64, Slot>>,
    begun: AtomicU64,
}

impl Gatherings {
    /// Opens them in a table of what this node may do: to wait for keys, or to send them to their owner.
    pub(super) fn open(&self, view: &View, table: &mut [Access]) {
        for slot in self.slots.lock().values() {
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
    pub(crate) slot: Slot,
    _goes_on: oneshot::Sender<()>,
}

impl Gathering {
    /// In force when this returns. Nothing on a node without a cluster.
    pub(crate) fn begin(core: &NodeCore, slot: Slot) -> Option<Self> {
        let shared = core.admin.get()?.core().ok()?;
        let number = core.gatherings.begun.fetch_add(1, Ordering::Relaxed);
        let (until, slots) = (Until::Gathered(number), Arc::from([SlotRange { first: slot, last: slot }]));
        core.hold.begin_slots(core.env.clock.boot(), WAIT_MAX, until, slots);
        core.gatherings.slots.lock().insert(number, slot);
        core.put_access_in_force();
        let (_goes_on, dropped) = oneshot::channel();
        core.replication.spawn(async move {
            tokio::select! {
                biased;
                _ = dropped => {}
                () = stands_still(&shared, slot) => {}
            }
            shared.gatherings.slots.lock().remove(&number);
            shared.put_access_in_force();
            shared.hold.end(until);
        });
        Some(Self { slot, _goes_on })
    }
}

/// Returns when for one `hold-limit` the keys have not become more at the slot's owner, or fewer at another node.
async fn stands_still(core: &NodeCore, slot: Slot) {
    let look = |lane: &mut Lane| (lane.slot(slot).access(), lane.slot(slot).len());
    let (_, mut before) = hold(&core.lanes, core.lanes.of(slot), look).await;
    loop {
        let limit = core.topology.load().setting_number(HOLD_LIMIT);
        tokio::time::sleep(Duration::from_millis(limit)).await;
        let (access, keys) = hold(&core.lanes, core.lanes.of(slot), look).await;
        let gets_on = if access == Access::Importing { keys < before } else { keys > before };
        if !gets_on {
            return;
        }
        before = keys;
    }
}
