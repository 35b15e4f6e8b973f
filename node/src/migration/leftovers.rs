//! Keys in slots that belong to another shard: what a migration has left behind is freed.
//!
//! The owner that was, and a target whose import was undone, free the slots at once. It is a change like any other, so replicas
//! follow; they keep the same list, and one that is promoted frees what its primary has not. Nobody who lives may have seen a
//! slot leave, so keys that nothing explains are freed too, a minute after they were noticed. Slots that are open here, or on
//! their way here, are left alone, and so are those that were given up with their keys (DELSLOTS) while nobody owns them, and
//! those that a file has filled (`files/strays.rs`).
//!
//! A primary frees nothing without a lease, unless a slot comes back before it has one ([`before`]).

use crate::cluster::lease::Lead;
use crate::cluster::life::Life;
use crate::core::NodeCore;
use crate::replication::taking::hold;
use crate::store::{Access, Lane};
use capstan_proto::env::Boot;
use capstan_proto::ids::ShardId;
use capstan_proto::level::Level;
use capstan_proto::migration::Way;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::Topology;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Keys that nothing explains are kept for so long.
const KEPT: Duration = Duration::from_secs(60);
/// How often is looked for such keys.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// How often a primary without a lease tries to free what is due: a new one is about to get its first.
const AGAIN_EVERY: Duration = Duration::from_millis(20);

/// Whether a shard has a reason to hold keys in a slot.
fn is_explained(topology: &Topology, shard: ShardId, slot: Slot) -> bool {
    topology.owner(slot) == Some(shard)
        || topology.open.contains_key(&(slot, shard))
        || topology.migration_of(slot).is_some_and(|migration| migration.target == Some(shard))
}

/// Whether it has none, and the slot's keys are at another.
pub(crate) fn is_elsewhere(topology: &Topology, shard: ShardId, slot: Slot) -> bool {
    topology.owner(slot).is_some() && !is_explained(topology, shard, slot)
}

/// Which slots a shard has to keep empty, by the states that a node of it has seen. Pure.
#[derive(Debug, Default)]
pub(crate) struct Left {
    shard: Option<ShardId>,
    /// What was being copied from it or to it in the last state.
    had: Vec<SlotRange>,
    /// Slots whose keys are elsewhere, whatever has become of them there.
    due: BTreeSet<Slot>,
    /// How often one has become due.
    owed: u64,
    /// All that were due by that count were emptied under this lead.
    freed: Option<(Lead, u64)>,
    /// Since when others hold keys that nothing explains.
    noticed: BTreeMap<Slot, Boot>,
}

impl Left {
    /// Takes note of a state. Those before it may have been passed over.
    pub(crate) fn follow(&mut self, topology: &Topology, shard: Option<ShardId>) {
        if self.shard != shard {
            *self = Self { shard, ..Self::default() };
        }
        let Some(shard) = shard else { return };
        // Only a copy shows that the keys are elsewhere: `redis-cli --cluster fix` takes a slot first, and its keys afterwards.
        let copied = topology.migrations.values().filter(|it| it.way == Way::Copied);
        let ours = copied.filter(|it| it.id.source == shard || it.target == Some(shard));
        let has = ours.flat_map(|migration| migration.slots.iter().copied()).collect();
        let had = std::mem::replace(&mut self.had, has);
        self.due.retain(|slot| !is_explained(topology, shard, *slot));
        let gone = had.iter().flat_map(SlotRange::slots).filter(|slot| is_elsewhere(topology, shard, *slot));
        gone.for_each(|slot| self.owe(slot));
    }

    /// These slots hold keys that nothing explains.
    fn notice(&mut self, strays: Vec<Slot>, now: Boot) {
        let before = std::mem::take(&mut self.noticed);
        for slot in strays {
            let since = before.get(&slot).copied().unwrap_or(now);
            self.noticed.insert(slot, since);
            if now.since(since) >= KEPT {
                self.owe(slot);
            }
        }
    }

    fn owe(&mut self, slot: Slot) {
        self.due.insert(slot);
        self.owed += 1;
    }

    /// Those that may still hold keys.
    fn unfreed(&self, lead: Lead) -> impl Iterator<Item = Slot> {
        (self.freed != Some((lead, self.owed))).then_some(&self.due).into_iter().flatten().copied()
    }
}

/// Before a state is in force in which this node goes on leading: slots that come back with it are emptied of what was left, by
/// whoever takes their lane next.
///
/// Only who has led while a slot was away knows that all its keys are old. A replica may have got newer ones from a primary that
/// heard of the slot's return before it did.
pub(crate) fn before(life: &Life, topology: &Topology, lead: Lead) {
    let is_back = |slot: &Slot| is_explained(topology, lead.shard, *slot);
    let back: Vec<Slot> = life.left.lock().unfreed(lead).filter(is_back).collect();
    if !back.is_empty() && life.core.lanes.tagging().level() >= Level::THIRD {
        life.core.lanes.empty_when_taken(back);
    }
}

/// Frees what is left until the life ends.
pub(crate) async fn run(life: Arc<Life>) {
    let (core, mut in_force) = (&life.core, life.in_force.subscribe());
    let (left, mut looked, mut pause) = (&life.left, Boot::default(), LOOK_EVERY);
    in_force.mark_changed();
    loop {
        // The sender lives in `life`: its error cannot happen while this is awaited.
        let _ = tokio::time::timeout(pause, in_force.changed()).await;
        pause = LOOK_EVERY;
        let Some(lead) = life.duty.borrow().lead() else {
            left.lock().noticed.clear();
            continue;
        };
        // No lane is ever taken on the control path's own thread.
        let now = core.env.clock.boot();
        if now.since(looked) >= LOOK_EVERY {
            looked = now;
            let strays = core.replication.spawn(strays(Arc::clone(core)));
            let mut strays = strays.await.unwrap_or_default();
            // A state may have come into force meanwhile.
            strays.retain(|slot| is_elsewhere(&core.topology.load(), lead.shard, *slot));
            left.lock().notice(strays, now);
        }
        let owed = left.lock().owed;
        let due: BTreeSet<Slot> = left.lock().unfreed(lead).collect();
        if !due.is_empty() {
            match core.replication.spawn(free(Arc::clone(core), lead, due)).await {
                Ok(Some(())) => left.lock().freed = Some((lead, owed)),
                Ok(None) | Err(_) => pause = AGAIN_EVERY,
            }
        }
    }
}

/// The slots of other shards that hold keys here.
async fn strays(core: Arc<NodeCore>) -> Vec<Slot> {
    let mut found = Vec::new();
    let has_keys =
        |lane: &usize| (0..core.lanes.databases()).any(|db| core.lanes.keys_of(*lane, db as u8) > 0);
    for lane in (0..core.lanes.count()).filter(has_keys) {
        let look = |lane: &mut Lane| {
            let filled =
                lane.slots().filter(|(_, table)| !table.is_empty() && table.access() == Access::Elsewhere);
            found.extend(filled.map(|(slot, _)| slot));
        };
        hold(&core.lanes, lane, look).await;
    }
    found.retain(|slot| !core.strays.has(*slot));
    found
}

/// Empties slots, one at a time; nothing if it has to be tried again.
pub(super) async fn free(core: Arc<NodeCore>, lead: Lead, slots: BTreeSet<Slot>) -> Option<()> {
    let mut keys = 0;
    for slot in slots {
        keys += hold(&core.lanes, core.lanes.of(slot), |lane| empty(&core, lead, lane, slot)).await?;
    }
    if keys > 0 {
        // A next life would not know that they were left by a move.
        core.log.journal().urge(core.lanes.tagging().newest());
        tracing::info!(keys, "keys in slots of other shards are freed");
    }
    Some(())
}

/// Empties a slot unless its keys have a reason by now, and says how many they were; nothing if this node may not at present.
fn empty(core: &NodeCore, lead: Lead, lane: &mut Lane, slot: Slot) -> Option<usize> {
    let (keys, access) = (lane.slot(slot).len(), lane.slot(slot).access());
    let is_read = core.lanes.tagging().level() >= Level::THIRD;
    if keys == 0 || !is_read || is_explained(&core.topology.load(), lead.shard, slot) {
        return Some(0);
    }
    let now = core.serving.now(&*core.env.clock);
    let leads = core.serving.covers(now) && core.serving.tenure(now).epoch == lead.epoch;
    (leads && matches!(access, Access::Elsewhere | Access::Unassigned)).then(|| {
        lane.empty(slot);
        keys
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::view::tests::{cluster, node, slot};
    use capstan_proto::ids::AttemptId;
    use capstan_proto::migration::{Migration, MigrationId};
    use capstan_proto::topology::{Row, SlotRun};

    /// Whether a slot of the first shard is due there after it has left this way, for the shards of these nodes in turn; 0: none.
    fn is_due_after(way: Way, owners: &[u8]) -> bool {
        let (mut topology, mut left, slot) = (cluster(), Left::default(), slot(200));
        let ours = topology.owner(slot);
        let id = MigrationId { source: ours.expect("it is owned"), attempt: AttemptId(1) };
        let target = topology.led_by(node(owners[0])).map(|shard| shard.id);
        let slots = vec![SlotRange { first: slot, last: slot }];
        topology.set(Row::Migration(Migration { id, target, slots, way }));
        left.follow(&topology, ours);
        topology.set(Row::MigrationGone(id));
        for byte in owners {
            let owner = topology.led_by(node(*byte)).map(|shard| shard.id);
            topology.set(Row::Slots(SlotRun { first: slot, last: slot, owner }));
            left.follow(&topology, ours);
        }
        left.due.contains(&slot)
    }

    #[test]
    fn a_slot_that_has_moved_is_due_until_it_is_back_and_one_that_was_given_up_is_not() {
        assert!(is_due_after(Way::Copied, &[2]));
        assert!(is_due_after(Way::Copied, &[2, 0]), "DELSLOTS at its new owner");
        assert!(!is_due_after(Way::Copied, &[2, 1]));
        assert!(!is_due_after(Way::Left, &[0]), "ADDSLOTS finds the keys that DELSLOTS has left");
        assert!(!is_due_after(Way::Left, &[2]), "`redis-cli --cluster fix` has a minute to move them");
    }

    #[test]
    fn keys_that_nothing_explains_are_due_a_minute_after_they_were_noticed() {
        let mut left = Left::default();
        left.notice(vec![slot(1), slot(2)], Boot(0));
        left.notice(vec![slot(2), slot(3)], Boot(0).after(KEPT));
        assert_eq!(left.due, BTreeSet::from([slot(2)]));
    }
}
