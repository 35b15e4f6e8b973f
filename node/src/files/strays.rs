//! Keys of other shards that a file has brought: they are kept, and their slots are opened as importing, where
//! `redis-cli --cluster fix` and `capstan repair` look for them.
//!
//! Once a slot is open the cluster state says so, for every later primary. Until then only this node knows that such keys are
//! no leftovers of a migration: by a file in its folder, which is there before they are in its log. So replicas wait for slots that can be opened.

use crate::cluster::admin::Verb;
use crate::cluster::life::Life;
use crate::config::Key;
use crate::core::NodeCore;
use crate::migration::leftovers::is_elsewhere;
use crate::store::Lanes;
use capstan_proto::ids::ShardId;
use capstan_proto::level::Level;
use capstan_proto::rpc::v1::{SlotRuns, asked::Ask};
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::Topology;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The meta group is asked again after so long, if nothing changes before.
const AGAIN_AFTER: Duration = Duration::from_secs(10);

/// Slots that a file has filled, and that are neither this shard's nor open here yet.
#[derive(Debug, Default)]
pub(crate) struct Strays(Mutex<BTreeSet<Slot>>);

impl Strays {
    pub(super) fn expect(&self, lanes: &Lanes) {
        let filled = Slot::all().filter(|slot| !lanes.lock(lanes.of(*slot)).slot(*slot).is_empty()).collect();
        *self.0.lock() = filled;
    }

    pub(crate) fn has(&self, slot: Slot) -> bool {
        self.0.lock().contains(&slot)
    }

    /// Whether some are about to be opened: until then another primary of this shard would take them for leftovers.
    pub(crate) fn are_untold(&self, topology: &Topology, here: ShardId) -> bool {
        let is_due =
            |slot: &Slot| is_elsewhere(topology, here, *slot) && topology.migration_of(*slot).is_none();
        topology.level >= Level::FIFTH && self.0.lock().iter().any(is_due)
    }
}

/// The file that is there for as long as there are any.
pub(super) fn note(core: &NodeCore) -> PathBuf {
    Path::new(&*core.config.text(Key::Dir)).join("slots-to-open")
}

/// Any key that is here may be one. Blocks.
pub(super) fn expect(core: &NodeCore) -> io::Result<()> {
    core.strays.expect(&core.lanes);
    match (core.has_keys(), note(core)) {
        (true, note) if !note.exists() => core.env.disk.replace(&note, b""),
        (false, note) if note.exists() => std::fs::remove_file(note),
        (true | false, _) => Ok(()),
    }
}

/// Opens their slots as soon as this node leads and they have owners. Never ends.
pub(crate) async fn run(life: Arc<Life>) {
    let (core, mut in_force) = (&life.core, life.in_force.subscribe());
    while !core.strays.0.lock().is_empty() {
        let slots = to_open(&life);
        if let Some(admin) = core.admin.get().filter(|_| !slots.is_empty()) {
            let ask = Ask::Keep(SlotRuns { runs: SlotRange::of(&slots).iter().map(Into::into).collect() });
            match admin.change(Verb::Ask { node: life.node, ask }).await {
                Ok(_) => tracing::warn!(
                    slots = slots.len(),
                    "keys of other shards are kept here: `redis-cli --cluster fix` or `capstan repair` brings them home"
                ),
                Err(why) => {
                    tracing::warn!(%why, "keys of other shards are kept here, and their slots are not open yet")
                }
            }
        }
        if core.strays.0.lock().is_empty() {
            // If it stays, the next life finds nothing to open, and tries again.
            let note = note(core);
            life.offload.run(|| std::fs::remove_file(note)).await;
        }
        let _ = tokio::time::timeout(AGAIN_AFTER, in_force.changed()).await;
    }
    std::future::pending().await
}

/// Forgets the slots that are cared for, and says which of the others can be opened now.
fn to_open(life: &Life) -> BTreeSet<Slot> {
    let lead = life.duty.borrow().lead();
    let (topology, mut slots) = (life.core.topology.load(), life.core.strays.0.lock());
    let Some(here) = lead.map(|lead| lead.shard) else {
        let row = topology.nodes.get(&life.node).filter(|row| row.incarnation == life.incarnation);
        if row.is_some_and(|row| row.whole && row.shard.is_some()) && topology.led_by(life.node).is_none() {
            tracing::warn!(
                "this node is a replica: it holds its primary's data, not that of the files it has read"
            );
            slots.clear();
        }
        return BTreeSet::new();
    };
    slots.retain(|slot| topology.owner(*slot) != Some(here) && !topology.open.contains_key(&(*slot, here)));
    slots
        .iter()
        .copied()
        .filter(|slot| topology.owner(*slot).is_some() && topology.migration_of(*slot).is_none())
        .collect()
}
