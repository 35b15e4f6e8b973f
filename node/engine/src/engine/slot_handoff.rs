//! Hands slots over to another shard. The primary pauses the slots, confirms that to the meta group, and
//! serves them again only after it sees a commit that leaves them here (rules `owner-stops-first`,
//! `commit-ends-attempt`).
//!
//! The next owner relies on that confirmation, so it must never become false. It is sent only after every
//! affected lane has been locked once since the pause began, and only a newer cluster state ends the pause.
//!
//! A migration that copies its slots pauses them when the target has nearly caught up
//! (`migration/source.rs`). Other migrations pause them as soon as this node sees the migration. The target
//! also pauses its own clients of these slots, because they may learn of the new owner before it does.

use crate::engine::Engine;
use crate::view::View;
use crate::view::lease::PrimaryRole;
use crate::view::report::FailoverPause;
use crate::view::slot_pause::PauseUntil;
use capstan_node_store::{Access, Lane};
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::migration::{Migration, MigrationId, MigrationKind};
use capstan_proto::rpc::v1;
use capstan_proto::rules::Rule;
use capstan_proto::settings::HOLD_LIMIT;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_proto::topology::{ShardPhase, ShardVersions, Topology};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The node's record of slots that are paused for a handoff.
#[derive(Debug, Default)]
pub struct SlotHandoff(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The migrations whose copy has nearly finished, so that their slots are to be paused. Each has the
    /// shard and epoch in which that was requested, and is ignored in any other epoch.
    requested: BTreeMap<MigrationId, PrimaryRole>,
    /// This primary's shard and epoch, and the migrations whose slots are paused for every command that locks
    /// a lane from now on. `None` if this node is not a primary.
    in_force: Option<(PrimaryRole, Vec<Migration>)>,
}

impl State {
    /// Returns the migrations whose slots this node must pause as the source's primary.
    fn paused<'a>(&'a self, view: &'a View) -> impl Iterator<Item = &'a Migration> {
        let due = move |migration: &&Migration| {
            let source = view.topology().shards.get(&migration.id.source).filter(|shard| view.leads(shard));
            let primary_role = source.map(|shard| PrimaryRole { shard: shard.id, epoch: shard.epoch });
            let asked = || self.requested.get(&migration.id) == primary_role.as_ref();
            primary_role.is_some() && (migration.way != MigrationKind::Copied || asked())
        };
        view.topology().migrations.values().filter(due)
    }
}

impl SlotHandoff {
    /// Returns whether this node has paused the slots of migration `id` to finish copying them, in the shard
    /// and epoch `primary_role`.
    #[must_use]
    pub(crate) fn is_paused(&self, id: MigrationId, primary_role: PrimaryRole) -> bool {
        self.0.lock().requested.get(&id) == Some(&primary_role)
    }
}

impl Engine {
    /// Recomputes which slots commands may access, from the current view and the paused slots. The result
    /// applies to every command that locks a lane afterwards.
    pub(super) fn update_slot_access(&self) {
        let mut state = self.slot_handoff.0.lock();
        let view = self.view_snapshot();
        let held: Vec<Migration> = state.paused(&view).cloned().collect();
        let mut table = crate::view::access_table(&view);
        self.gatherings.open(&view, &mut table);
        let announced = self.announcements.stopped_slots(&view);
        let paused = held.iter().flat_map(|migration| &migration.slots).chain(&announced);
        for slot in paused.flat_map(SlotRange::slots) {
            if let Some(access) = table.get_mut(slot.index()).filter(|access| **access != Access::Elsewhere) {
                *access = Access::Paused;
            }
        }
        let access = |slot: Slot| table.get(slot.index()).copied().unwrap_or_default();
        self.lanes.put_access_and_versions_in_force(access, wanted_versions(self, &view));
        let primary_role = view.shard().filter(|shard| view.leads(shard));
        state.in_force =
            primary_role.map(|shard| (PrimaryRole { shard: shard.id, epoch: shard.epoch }, held));
    }

    /// Pauses the slots of a migration whose target has nearly caught up. The caller must then lock each of
    /// their lanes once and call [`confirm_stopped`].
    ///
    /// Returns `false` if the migration is over or another one is paused. A heartbeat reports only one pause,
    /// so migrations take turns.
    pub(crate) fn pause_for_migration(&self, migration: &Migration, primary_role: PrimaryRole) -> bool {
        let mut state = self.slot_handoff.0.lock();
        // Check under the lock that `end` also takes. Otherwise this could pause the slots again just after
        // `end` has resumed them.
        if state.requested.values().any(|of| *of == primary_role)
            || !self.topology().migrations.contains_key(&migration.id)
        {
            return false;
        }
        self.pause_clients_of(migration);
        state.requested.insert(migration.id, primary_role);
        drop(state);
        self.update_slot_access();
        true
    }

    /// Makes clients of the slots wait for the end of the migration, unless it has already ended. Called on
    /// the target once all data has arrived.
    pub(crate) fn expect_arrival_of(&self, migration: &Migration) {
        // Check under the lock that `end` also takes, as in `pause_for_migration`.
        let _guard = self.slot_handoff.0.lock();
        if self.topology().migrations.contains_key(&migration.id) {
            self.pause_clients_of(migration);
        }
    }

    /// Makes clients of the migration's slots wait until it ends.
    pub(crate) fn pause_clients_of(&self, migration: &Migration) {
        let limit = limit(&self.topology());
        let (now, slots) = (self.env.clock.boot(), Arc::from(&migration.slots[..]));
        self.pauses.begin_slots(now, limit, PauseUntil::Migrated(migration.id), slots);
    }
}

/// Returns how long clients wait for a paused slot.
pub(super) fn limit(topology: &Topology) -> Duration {
    Duration::from_millis(topology.setting_number(HOLD_LIMIT))
}

/// Pauses clients for the migrations in `topology` that copy no keys and only change the slots' owner, if
/// this node is the primary of their source or target. Called before `topology` takes effect.
pub fn begin(core: &Engine, topology: &Topology, me: NodeId) {
    let led = topology.led_by(me).map(|shard| shard.id);
    let concerned = |migration: &&Migration| {
        migration.way != MigrationKind::Copied
            && led.is_some_and(|led| migration.id.source == led || migration.target == Some(led))
    };
    topology.migrations.values().filter(concerned).for_each(|migration| core.pause_clients_of(migration));
}

/// Resumes the clients of migrations that have ended. Called after `topology` has taken effect.
pub fn end(core: &Engine, topology: &Topology) {
    let over = |id: &MigrationId| !topology.migrations.contains_key(id);
    let mut state = core.slot_handoff.0.lock();
    for id in core.pauses.migrations().into_iter().filter(over) {
        let Some(since) = core.pauses.end(PauseUntil::Migrated(id)) else { continue };
        let hold = core.env.clock.boot().since(since);
        tracing::info!(
            migration = topology.migration_name(id),
            paused_us = hold.as_micros() as u64,
            "clients of the migrating slots are resumed"
        );
        if state.requested.contains_key(&id) {
            core.report.set_last_pause(FailoverPause {
                shard: id.source,
                attempt: id.attempt,
                duration: hold,
            });
            core.moves().record_pause(id, hold);
        }
    }
    state.requested.retain(|id, _| !over(id));
}

/// Locks every lane once, so that commands that began before a pause have finished. Then reports to the meta
/// group that the paused slots are no longer served, for migrations that copy no keys. Blocking.
pub fn settle(core: &Engine) {
    let held = core.slot_handoff.0.lock().in_force.clone();
    core.lanes.settle_access();
    let Some((primary_role, held)) = held else {
        // This node was not a primary, so clear the report of stopped slots, unless it has become one
        // meanwhile and may have made a new report.
        let state = core.slot_handoff.0.lock();
        if state.in_force.is_none() {
            core.report.set_stopped_serving(None);
        }
        return;
    };
    // Skip the migrations that copy keys: `confirm_stopped` reports those, and counting their keys here would
    // be slow.
    let counted = held.iter().filter(|migration| migration.way != MigrationKind::Copied);
    report_stopped(
        core,
        primary_role,
        counted.map(|migration| (migration.id, count_live_keys(core, migration))).collect(),
    );
}

/// Reports to the meta group that the slots of a migration that copies keys are no longer served. `let_go` is
/// the migration and its key count. The caller must have locked each lane of these slots since their pause
/// began.
pub(crate) fn confirm_stopped(core: &Engine, primary_role: PrimaryRole, let_go: (MigrationId, u64)) {
    report_stopped(core, primary_role, vec![let_go]);
}

/// Returns the heartbeat's list of migrations whose slots this node has stopped serving as the primary in `claim`.
#[must_use]
pub fn stopped_migrations(core: &Engine, claim: Option<PrimaryRole>) -> Vec<v1::LetGo> {
    let describe = |(id, keys): (MigrationId, u64)| {
        let topology = core.topology();
        let mut slots =
            topology.migrations.get(&id).into_iter().flat_map(|it| &it.slots).flat_map(SlotRange::slots);
        let has_pinned_keys =
            core.lanes.has_pinned_keys() && slots.any(|slot| core.lanes.occupant(slot).is_some());
        v1::LetGo { id: Some((&id).into()), keys, broken: core.report.is_broken(id, claim), has_pinned_keys }
    };
    core.report.stopped_serving(claim).into_iter().map(describe).collect()
}

/// Cancels the pause of migration `id` that was requested in the shard and epoch `primary_role` but never
/// took effect, and resumes its clients.
pub(crate) fn cancel_pause(core: &Engine, primary_role: PrimaryRole, id: MigrationId) {
    let mut state = core.slot_handoff.0.lock();
    if state.requested.get(&id) == Some(&primary_role) {
        state.requested.remove(&id);
        core.pauses.end(PauseUntil::Migrated(id));
    }
}

/// Updates the heartbeat's list of migrations whose slots this node no longer serves. Adds `let_go`
/// (migrations with their key counts) if `primary_role` is still current, and removes the migrations that are
/// no longer paused.
fn report_stopped(core: &Engine, primary_role: PrimaryRole, let_go: Vec<(MigrationId, u64)>) {
    let state = core.slot_handoff.0.lock();
    let Some((present, held)) = &state.in_force else { return core.report.set_stopped_serving(None) };
    let mut told: BTreeMap<MigrationId, u64> =
        core.report.stopped_serving(Some(*present)).into_iter().collect();
    if primary_role == *present {
        told.extend(let_go);
    }
    told.retain(|id, _| held.iter().any(|migration| migration.id == *id));
    core.report.set_stopped_serving((!told.is_empty()).then(|| (*present, told.into_iter().collect())));
}

/// Counts the unexpired keys in the slots of a migration.
pub(super) fn count_live_keys(core: &Engine, migration: &Migration) -> u64 {
    let now = core.env.clock.wall();
    let live = |slot: Slot| {
        let lane = core.lanes.lock(core.lanes.of(slot));
        let entries = lane.slot(slot).entries();
        entries.filter(|entry| !Lane::has_expired(entry, now)).count() as u64
    };
    migration.slots.iter().flat_map(SlotRange::slots).map(live).sum()
}

/// Returns the cluster state's version of each slot of this shard, which tells a lane to free the keys of
/// released slots. Returns `None` if releases are not in use, or this node must not write to the log: it is
/// not the primary, or a planned failover may already have fixed the last batch (rule `commit-ends-attempt`).
fn wanted_versions(core: &Engine, view: &View) -> Option<ShardVersions> {
    let shard = view.shard().filter(|shard| view.leads(shard) && shard.phase == ShardPhase::Steady)?;
    let topology = view.topology();
    (topology.level >= Level::SLOT_RELEASES && core.env.rules.on(Rule::KeysGoByRelease))
        .then(|| topology.slot_versions.of(shard.id))
}
