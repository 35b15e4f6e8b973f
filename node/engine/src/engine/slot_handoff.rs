//! Slots that this primary is to give up: it stops serving them, tells the meta group so, and serves them again only when it
//! has seen committed that they stay (rules `owner-stops-first`, `commit-ends-attempt`).
//!
//! The intuition: whoever may serve the slots next waits for a word of this node, so that word must be true for ever. It is
//! given once every lane was taken since the slots were held, and what it rests on ends by a newer cluster state alone. A
//! migration whose slots are copied first is held when its target has all but the last (`migration/source.rs`); the others
//! from the moment in which this node hears of them. The target holds its own clients meanwhile: they may know of the new
//! owner before it does.

use crate::engine::Engine;
use crate::store::{Access, Lane};
use crate::view::View;
use crate::view::hold::Until;
use crate::view::lease::Lead;
use crate::view::report::Held;
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::migration::{Migration, MigrationId, Way};
use capstan_proto::rules::Rule;
use capstan_proto::settings::HOLD_LIMIT;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{ShardPhase, ShardVersions, Topology};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// What is held, and on whose word. One for a node.
#[derive(Debug, Default)]
pub struct SlotHandoff(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Migrations whose targets have everything but the last, and the epoch under which that is so: nobody else's word
    /// counts in the next.
    asked: BTreeMap<MigrationId, Lead>,
    /// What whoever takes a lane from now on finds held.
    in_force: Option<(Lead, Vec<Migration>)>,
}

impl State {
    /// The migrations whose slots this node holds as the primary of their owner.
    fn held<'a>(&'a self, view: &'a View) -> impl Iterator<Item = &'a Migration> {
        let due = move |migration: &&Migration| {
            let source = view.topology().shards.get(&migration.id.source).filter(|shard| view.leads(shard));
            let lead = source.map(|shard| Lead { shard: shard.id, epoch: shard.epoch });
            let asked = || self.asked.get(&migration.id) == lead.as_ref();
            lead.is_some() && (migration.way != Way::Copied || asked())
        };
        view.topology().migrations.values().filter(due)
    }
}

impl SlotHandoff {
    /// Whether the slots of a copied migration are held under this epoch.
    #[must_use]
    pub(crate) fn has(&self, id: MigrationId, lead: Lead) -> bool {
        self.0.lock().asked.get(&id) == Some(&lead)
    }
}

impl Engine {
    /// Whoever takes a lane from now on goes by the newest view, and by what is being let go.
    pub(super) fn put_access_in_force(&self) {
        let mut state = self.slot_handoff.0.lock();
        let view = self.view_snapshot();
        let held: Vec<Migration> = state.held(&view).cloned().collect();
        let mut table = crate::view::access_table(&view);
        self.gatherings.open(&view, &mut table);
        for slot in held.iter().flat_map(|migration| migration.slots.iter().flat_map(SlotRange::slots)) {
            if let Some(access) = table.get_mut(slot.index()).filter(|access| **access != Access::Elsewhere) {
                *access = Access::Held;
            }
        }
        let access = |slot: Slot| table.get(slot.index()).copied().unwrap_or_default();
        self.lanes.put_standing_in_force(access, wanted_versions(self, &view));
        let lead = view.shard().filter(|shard| view.leads(shard));
        state.in_force = lead.map(|shard| (Lead { shard: shard.id, epoch: shard.epoch }, held));
    }

    /// The target of a migration has everything but the last: whoever takes a lane from now on finds its slots held. They
    /// are let go once each of their lanes was taken: [`has_let_go`]. False: those of another one are held, or the
    /// migration is over. A heartbeat tells of one hold, so they come one after the other.
    pub(crate) fn hold_for(&self, migration: &Migration, lead: Lead) -> bool {
        let mut state = self.slot_handoff.0.lock();
        // Under the lock that `end` takes: what it has cleared away does not come back.
        if state.asked.values().any(|of| *of == lead)
            || !self.topology().migrations.contains_key(&migration.id)
        {
            return false;
        }
        self.expect_end_of(migration);
        state.asked.insert(migration.id, lead);
        drop(state);
        self.put_access_in_force();
        true
    }

    /// Everything of a migration has come here: clients of its slots wait for its end, unless that has come, too.
    pub(crate) fn expect_arrival_of(&self, migration: &Migration) {
        let _as_in_hold_for = self.slot_handoff.0.lock();
        if self.topology().migrations.contains_key(&migration.id) {
            self.expect_end_of(migration);
        }
    }

    /// A migration is about to end: clients of its slots wait for that.
    pub(crate) fn expect_end_of(&self, migration: &Migration) {
        let limit = limit(&self.topology());
        let (now, slots) = (self.env.clock.boot(), Arc::from(&migration.slots[..]));
        self.hold.begin_slots(now, limit, Until::Migrated(migration.id), slots);
    }
}

fn limit(topology: &Topology) -> Duration {
    Duration::from_millis(topology.setting_number(HOLD_LIMIT))
}

/// Before a state is in force: clients wait for the end of what it begins, at its owner and where it is to be.
pub fn begin(core: &Engine, topology: &Topology, me: NodeId) {
    let led = topology.led_by(me).map(|shard| shard.id);
    let concerned = |migration: &&Migration| {
        migration.way != Way::Copied
            && led.is_some_and(|led| migration.id.source == led || migration.target == Some(led))
    };
    topology.migrations.values().filter(concerned).for_each(|migration| core.expect_end_of(migration));
}

/// Once a state is in force: whoever waited for the end of what is over looks again.
pub fn end(core: &Engine, topology: &Topology) {
    let over = |id: &MigrationId| !topology.migrations.contains_key(id);
    let mut state = core.slot_handoff.0.lock();
    for id in core.hold.migrations().into_iter().filter(over) {
        let Some(since) = core.hold.end(Until::Migrated(id)) else { continue };
        let hold = core.env.clock.boot().since(since);
        tracing::info!(
            migration = topology.migration_name(id),
            paused_us = hold.as_micros() as u64,
            "clients of the migrating slots are resumed"
        );
        if state.asked.contains_key(&id) {
            core.report.set_held(Held { shard: id.source, attempt: id.attempt, hold });
            core.moves().held(id, hold);
        }
    }
    state.asked.retain(|id, _| !over(id));
}

/// Takes every lane once, so that nothing runs any more that was let in before, and tells what was let go. Blocks.
pub fn settle(core: &Engine) {
    let held = core.slot_handoff.0.lock().in_force.clone();
    core.lanes.settle_access();
    let Some((lead, held)) = held else {
        // A newer state may have come into force meanwhile, and its word been given.
        let state = core.slot_handoff.0.lock();
        if state.in_force.is_none() {
            core.report.set_let_go(None);
        }
        return;
    };
    // How many keys are copied matters to nobody, and counting them takes long.
    let counted = held.iter().filter(|migration| migration.way != Way::Copied);
    tell(core, lead, counted.map(|migration| (migration.id, keys(core, migration))).collect());
}

/// Every lane of a copied migration's slots was taken since they are held under this epoch.
pub(crate) fn has_let_go(core: &Engine, lead: Lead, let_go: (MigrationId, u64)) {
    tell(core, lead, vec![let_go]);
}

/// The slots of a copied migration were never held under this epoch: nobody has to wait for its end.
pub(crate) fn keeps(core: &Engine, lead: Lead, id: MigrationId) {
    let mut state = core.slot_handoff.0.lock();
    if state.asked.get(&id) == Some(&lead) {
        state.asked.remove(&id);
        core.hold.end(Until::Migrated(id));
    }
}

/// Tells what was let go, beside what was told before and is still held.
fn tell(core: &Engine, lead: Lead, let_go: Vec<(MigrationId, u64)>) {
    let state = core.slot_handoff.0.lock();
    let Some((present, held)) = &state.in_force else { return core.report.set_let_go(None) };
    let mut told: BTreeMap<MigrationId, u64> = core.report.let_go(Some(*present)).into_iter().collect();
    if lead == *present {
        told.extend(let_go);
    }
    told.retain(|id, _| held.iter().any(|migration| migration.id == *id));
    core.report.set_let_go((!told.is_empty()).then(|| (*present, told.into_iter().collect())));
}

/// What is left in the slots of a migration. What has expired does not count: nobody sees it any more.
fn keys(core: &Engine, migration: &Migration) -> u64 {
    let now = core.env.clock.wall();
    let live = |slot: Slot| {
        let lane = core.lanes.lock(core.lanes.of(slot));
        let entries = lane.slot(slot).entries();
        entries.filter(|entry| !Lane::has_expired(entry, now)).count() as u64
    };
    migration.slots.iter().flat_map(SlotRange::slots).map(live).sum()
}

/// The versions that this node brings its slots to. None unless it may write to its shard's log: during a planned failover that
/// log may have its last batch already (rule `commit-ends-attempt`).
fn wanted_versions(core: &Engine, view: &View) -> Option<ShardVersions> {
    let shard = view.shard().filter(|shard| view.leads(shard) && shard.phase == ShardPhase::Steady)?;
    let topology = view.topology();
    (topology.level >= Level::SIXTH && core.env.rules.on(Rule::KeysGoByRelease))
        .then(|| topology.slot_versions.of(shard.id))
}
