//! Locks the lanes and checks the slots of keys that a script has not declared.
//!
//! The node cannot know beforehand which keys a script will touch or how long it will run, and cannot run it
//! again once it has written. So a lane is locked when a command first needs it, and is held until the script
//! ends. Owner, role and lease are checked once for each slot, under its lane's lock (rule
//! `check-under-lane-lock`). While a slot is paused or its keys are being moved, the script waits without
//! holding that lane. A planned failover and a switchover are the exceptions: they wait for any script that
//! already holds a slot, so such a script continues.
//!
//! In a plain group, only the first slot is checked. All slots have the same owner there, and every change of
//! role waits for a script that holds a lane, so a script or transaction that has begun on the primary always
//! runs to its end.
//!
//! Refusing undeclared keys would break BullMQ, Sidekiq and asynq, which compute key names in their scripts.
//! Locking all lanes would cost 64 locks for each script, and a long script would stop the node. Undoing a
//! script after a conflict would need an undo record for every write. So on a standalone node every script
//! takes the gate first (`reach.rs`), and scripts run one at a time, beside plain commands on other lanes.
//! Lua 5.1 cannot yield across `pcall`, so a long script stays on its thread and hands the worker's other
//! tasks to another.

use super::long;
use super::run::Run;
use crate::clients::peer::PeerState;
use crate::clients::scripts::GateGuard;
use crate::commands::framework::invoke::following;
use crate::commands::framework::invoke::links;
use crate::commands::framework::invoke::locks::{self, Now, Refused, WaitReason};
use crate::commands::framework::invoke::open_slot;
use crate::commands::framework::invoke::pubsub;
use crate::commands::keys::sort_needs_all_lanes;
use crate::commands::{Args, Ctx, Flags, Spec};
use crate::core::NodeCore;
use capstan_node_engine::config::Mode;
use capstan_node_engine::scripting::{Reach, Script};
use capstan_node_resp::Error;
use capstan_node_resp::key::{Key, KeyAt};
use capstan_node_store::moving;
use capstan_node_store::{Access, Lane, LaneGuard};
use capstan_proto::slot::Slot;
use std::collections::BTreeSet;

/// The slots that a running script has passed the access check for. Used on a cluster node.
pub(super) struct Slots<'r, 'c> {
    /// The script's cache entry, in which to record that the script uses several slots. `None` for a
    /// function.
    pub(super) script: Option<&'r Script>,
    /// The slot of the declared keys or, if there are none, of the first key that the script accessed.
    pub(super) first: Option<Slot>,
    /// The other slots accessed. `None` if the script may use only one slot: it has a `#!` line without
    /// `allow-cross-slot-keys`.
    others: Option<BTreeSet<Slot>>,
    /// The slots in use that a failover has taken from clients, each with its access. They are marked as
    /// served in their lanes so that the script can finish, and get that access back when it ends.
    forced_to_serve: Vec<(Slot, Access)>,
    /// Holds the `Gate`, the lock that lets a script take lanes out of order. `None` if the script has not
    /// needed it, or if `dispatch` took it before the script started.
    pub(super) gate: Option<GateGuard<'c>>,
}

impl Slots<'_, '_> {
    pub(super) fn new(args: Args<'_>, home: Option<Slot>, may_cross: bool) -> Self {
        Self {
            script: None,
            first: args.keys().next().map(|key| key.slot).or(home),
            others: may_cross.then(BTreeSet::new),
            forced_to_serve: Vec::new(),
            gate: None,
        }
    }

    /// Records that the script uses several slots, so that its later runs take the gate before locking any
    /// lane.
    fn record_several_slots(&self) {
        if let Some(script) = self.script {
            script.record_reach(Reach::SeveralSlots);
        }
    }

    /// Returns whether this node serves the script's first slot as the primary. Returns `false` if the script
    /// has no slot yet.
    #[inline]
    pub(super) fn is_primary_for(&self, ctx: &Ctx<'_>) -> bool {
        self.first.and_then(|slot| access(ctx, slot)).is_some_and(Access::is_served)
    }

    /// Returns whether the script has begun on a slot that only the source of a standby may change.
    pub(super) fn is_following(&self, ctx: &Ctx<'_>) -> bool {
        self.first.and_then(|slot| access(ctx, slot)) == Some(Access::Following)
    }
}

#[inline]
fn access(ctx: &Ctx<'_>, slot: Slot) -> Option<Access> {
    ctx.data.locked().lane(ctx.core.lanes().of(slot)).map(|lane| lane.slot(slot).access())
}

/// Returns whether a script may access `slot` although the slot is paused, or although `lane` has not yet
/// applied a change of this node's access. `has_slot` is true if the script already holds a slot that this
/// node serves as the primary.
///
/// The lane is locked, so any later change waits for the script: a slot that the lane marks as served cannot
/// move to another node meanwhile. A paused slot is allowed only with `has_slot`: a planned failover locks
/// all lanes to close the log, so it waits for the script, and the new primary gets all its writes. A
/// migration locks only the lanes of its own slots, so a slot that it has paused may already be handed over,
/// and is refused. A switchover locks all lanes too, so a following slot counts as a paused one.
#[cold]
fn is_still_ours(core: &NodeCore, lane: &LaneGuard<'_>, slot: Slot, has_slot: bool, now: Now) -> bool {
    // Check the lease before loading the view, so that the view is at least as new as the state for which the
    // lease was granted.
    if !core.engine.serving.covers(now.boot) {
        return false;
    }
    let view = core.engine.view();
    if !matches!(view.access(slot), Access::Mine | Access::Migrating | Access::Paused | Access::Following) {
        return false;
    }
    let (table, topology) = (lane.slot(slot), view.topology());
    match (table.access(), view.shard()) {
        (Access::Mine | Access::Migrating, _) => true,
        (Access::Paused | Access::Following, Some(shard)) if has_slot => {
            let mut moving = topology.migrations.values().flat_map(|migration| &migration.slots);
            !moving.any(|range| range.has(slot))
                && !topology.open.contains_key(&(slot, shard.id))
                && !topology.is_being_emptied(slot)
                && !table.version.is_released_by(topology.slot_versions.of(shard.id).of(slot))
        }
        _ => false,
    }
}

impl<'c> Run<'_, 'c> {
    /// Restores the access to the slots that were marked as served only so that this script could finish.
    /// Called when the script ends.
    #[inline]
    pub(super) fn restore_slot_access(&mut self) {
        while let Some((slot, access)) = self.slots.forced_to_serve.pop() {
            self.ctx.data.lane(slot).set_access(slot, access);
        }
    }

    /// Locks the lanes that a command needs, and checks that it may access its keys.
    #[inline]
    pub(super) fn take_lanes(
        &mut self,
        spec: &'static Spec,
        args: Args<'_>,
        keys: &[KeyAt],
    ) -> Result<(), Error> {
        // INFO only reads counters, so it needs no lanes.
        if (spec.flags.contains(Flags::WHOLE_NODE) && spec.name != "info")
            || sort_needs_all_lanes(self.ctx.core, spec, args)
        {
            self.take_all_lanes(spec)?;
        }
        let Some(first) = keys.first() else { return self.route_channel(spec, args) };
        if self.ctx.core.engine.mode == Mode::Emulated {
            for key in keys {
                if !self.ctx.data.holds(key.slot) {
                    self.take_slot(spec, key)?;
                }
            }
            return self.take_linked_lanes(spec, args);
        }
        if !self.ctx.core.engine.is_sharded {
            keys.iter().try_for_each(|key| self.take_key(spec, args, key))?;
            return self.take_linked_lanes(spec, args);
        }
        if keys.iter().any(|key| key.slot != first.slot) {
            return Err(Error::err(format!(
                "Command '{}' in script attempted to access keys that don't hash to the same slot",
                spec.full_name()
            )));
        }
        self.take_key(spec, args, first)
    }

    /// Locks the lanes of the keys to which the command's keys have links, outside a sharded cluster.
    #[inline]
    fn take_linked_lanes(&mut self, spec: &Spec, args: Args<'_>) -> Result<(), Error> {
        if spec.flags.contains(Flags::LINKED)
            && let Some(missing) = links::missing_lanes(self.ctx.core, self.ctx.data.locked(), args.keys())
        {
            self.slots.record_several_slots();
            for number in missing.iter() {
                let lane = self.lock(number)?;
                self.add_lane(lane);
            }
        }
        Ok(())
    }

    /// Locks the lane of `key` on a node with a meta group, and checks that the command may access its slot.
    #[inline]
    pub(super) fn take_key(&mut self, spec: &'static Spec, args: Args<'_>, key: &KeyAt) -> Result<(), Error> {
        if self.slots.first != Some(key.slot) {
            self.add_slot(spec, key)?;
        }
        match access(self.ctx, key.slot) {
            Some(Access::Mine) => Ok(()),
            Some(access) if access.is_open() => self.may_touch_open(spec, args),
            _ if spec.flags.contains(Flags::WRITE) => Err(Error::ReadOnly),
            _ => Ok(()),
        }
    }

    /// Returns whether the script, or its transaction, has begun on the primary of a plain group, and needs
    /// no further check.
    fn runs_to_its_end(&self) -> bool {
        let checked_slot = self.ctx.session.scripts.checked_slot.or(self.slots.first);
        self.ctx.core.engine.is_in_plain_group()
            && checked_slot.and_then(|slot| access(self.ctx, slot)).is_some_and(Access::is_served)
    }

    /// Checks the routing of SPUBLISH, which has a slot but no key.
    pub(super) fn route_channel(&self, spec: &Spec, args: Args<'_>) -> Result<(), Error> {
        let routed =
            (spec.name == "spublish").then(|| pubsub::admit(self.ctx.core, self.ctx.session, spec, args));
        if matches!(routed, Some(Err(Error::Moved { .. } | Error::Ask { .. }))) {
            Err(not_local())
        } else {
            Ok(())
        }
    }

    fn add_slot(&mut self, spec: &'static Spec, key: &KeyAt) -> Result<(), Error> {
        match (self.slots.first, &self.slots.others) {
            (Some(_), None) => {
                let is_local = self.ctx.core.engine.view().access(key.slot).serves_reads();
                let text = "Script attempted to access keys that do not hash to the same slot";
                return Err(if is_local { Error::err(text) } else { not_local() });
            }
            (_, Some(others)) if others.contains(&key.slot) => return Ok(()),
            (Some(_), Some(_)) => self.slots.record_several_slots(),
            (None, _) => {}
        }
        self.take_slot(spec, key)?;
        let must_borrow = |access: &Access| {
            *access == Access::Paused
                || *access == Access::Following && self.slots.is_primary_for(self.ctx)
                || self.runs_to_its_end() && !access.is_served()
        };
        if let Some(access) = access(self.ctx, key.slot).filter(must_borrow) {
            // A slot that is not served does not remove expired keys, so a write would modify an expired
            // value instead of starting afresh.
            self.ctx.data.lane(key.slot).set_access(key.slot, Access::Mine);
            self.slots.forced_to_serve.push((key.slot, access));
        }
        match (self.slots.first, &mut self.slots.others) {
            (Some(_), Some(others)) => _ = others.insert(key.slot),
            _ => self.slots.first = Some(key.slot),
        }
        if self.ctx.core.engine.is_in_plain_group() {
            self.ctx.session.scripts.checked_slot =
                self.ctx.session.scripts.checked_slot.or(self.slots.first);
        }
        self.ctx.session.scripts.under_lease |= access(self.ctx, key.slot).is_some_and(Access::serves_reads);
        Ok(())
    }

    /// Checks access to undeclared keys in an open slot, where a missing key may be on the other node.
    /// Declared keys were checked when the script started.
    #[cold]
    fn may_touch_open(&self, spec: &Spec, args: Args<'_>) -> Result<(), Error> {
        let ctx = &*self.ctx;
        let undeclared =
            || args.keys().filter(|key| !self.args.keys().any(|declared| declared.bytes == key.bytes));
        // A key that is still here cannot be migrated while its lane is held, whatever else has changed in
        // the cluster.
        let find = |key: Key<'_>| {
            let lane = ctx.data.locked().lane(ctx.core.lanes().of(key.slot))?;
            let is_here =
                lane.find(ctx.session.db, key).is_some_and(|entry| !Lane::has_expired(entry, ctx.now));
            Some((lane.slot(key.slot).access(), is_here))
        };
        let is_held =
            |slot| spec.flags.contains(Flags::WRITE) && ctx.core.engine.gatherings.holds_writes(slot);
        if undeclared().all(|key| find(key) == Some((Access::Migrating, true)) && !is_held(key.slot)) {
            return Ok(());
        }
        // The source has redirected the script because of its declared keys, and may still have the others.
        if undeclared().any(|key| find(key) == Some((Access::Importing, false))) {
            return Err(script_error(ctx.core, Error::TryAgain.into()));
        }
        let now = Now { wall: ctx.now, boot: ctx.core.now() };
        open_slot::may_run(ctx.core, ctx.session, Some(spec), ctx.data.locked(), undeclared(), now)
            .map_err(|refused| script_error(ctx.core, refused))
    }

    /// Locks the lane of `key` and checks its slot. On success, the lane stays locked until the script ends.
    fn take_slot(&mut self, spec: &'static Spec, key: &KeyAt) -> Result<(), Error> {
        let core = self.ctx.core;
        let number = core.lanes().of(key.slot);
        let has_slot = self.slots.is_primary_for(self.ctx);
        let is_unchecked = core.engine.mode == Mode::Emulated || self.runs_to_its_end();
        let check = |ctx: &Ctx<'_>, lane: &LaneGuard<'_>| {
            if is_unchecked && lane.moving.is_empty() {
                return Ok(());
            }
            let now = Now::read(core);
            if let Err(refused) = locks::may_touch(core, ctx.session, spec, lane, key, now)
                && !(core.engine.mode == Mode::Cluster && is_still_ours(core, lane, key.slot, has_slot, now))
            {
                return Err(refused);
            }
            if lane.slot(key.slot).access().is_open() {
                locks::check_reconciled(core, ctx.session, key.slot)?;
            }
            locks::has_no_moving_keys(ctx.session, lane, Some(key.slot), now)
        };
        if let Some(lane) = self.ctx.data.locked().lane(number) {
            return check(self.ctx, lane).map_err(|refused| script_error(core, refused));
        }
        let mut moving_deadline = None;
        loop {
            let lane = self.lock_between_batches(number)?;
            let stop = match check(self.ctx, &lane) {
                Ok(()) => {
                    self.add_lane(lane);
                    return Ok(());
                }
                Err(Refused::Wait(stop)) => stop,
                Err(refused) => return Err(script_error(core, refused)),
            };
            drop(lane);
            // A pause, a gap and a MIGRATE each have their own deadline, after which the check passes or the
            // script gets an error, so this loop ends.
            self.prepare_wait()?;
            let is_first_slot = self.ctx.data.locked().all().next().is_none();
            let has_waited = match &stop {
                WaitReason::Paused => long::block_on(core.engine.pauses.changed(&*core.engine.env.clock)),
                // A script that holds lanes would delay the role change that may end the gap.
                WaitReason::Lease => {
                    is_first_slot
                        && long::block_on(core.engine.serving.until_gap_ends(&*core.engine.env.clock))
                }
                WaitReason::Moving(transfer) => {
                    core.now() < *moving_deadline.get_or_insert_with(|| core.now().after(moving::WAIT_MAX))
                        && long::block_on(async { _ = transfer.wait(&*core.engine.env.clock).await })
                }
                // The lane had not yet applied a change of this node's access. Locking it again applies the
                // change, so there is nothing to wait for.
                WaitReason::Busy(_) | WaitReason::Long => true,
            };
            let is_abandoned = is_first_slot
                && matches!(stop, WaitReason::Paused | WaitReason::Lease)
                && self.has_client_left();
            if !has_waited || is_abandoned {
                return Err(script_error(core, stop.into()));
            }
        }
    }

    /// Returns whether the script's connection has been closed. Its client may have sent newer commands on
    /// another one (`connection/paused.rs`).
    fn has_client_left(&self) -> bool {
        let client = self.ctx.session.client.as_ref();
        client.is_some_and(|client| client.is_killed() || client.peer_state() == PeerState::Closed)
    }

    #[cold]
    fn take_all_lanes(&mut self, spec: &Spec) -> Result<(), Error> {
        let core = self.ctx.core;
        self.slots.record_several_slots();
        self.take_gate()?;
        self.ctx.data.spread();
        for number in 0..core.lanes().count() {
            if self.ctx.data.locked().lane(number).is_none() {
                let lane = self.lock_between_batches(number)?;
                self.add_lane(lane);
            }
        }
        if self.runs_to_its_end() {
            return Ok(());
        }
        if spec.flags.contains(Flags::WRITE) {
            locks::may_write_node_wide(core, self.ctx.data.locked(), Now::read(core))
                .map_err(|refused| script_error(core, refused))?;
        }
        if spec.flags.contains(Flags::READONLY) {
            following::check_read(core, None)?;
        }
        let is_leased = core.engine.serving.covers(core.now());
        self.ctx.session.scripts.under_lease |= is_leased;
        // Without a lease, the node may have writes that its in-sync set lacks, which strict mode must not
        // expose (I8).
        if !is_leased && core.engine.log.in_sync().is_strict() { Err(Error::ClusterDown) } else { Ok(()) }
    }

    fn add_lane(&mut self, lane: LaneGuard<'c>) {
        self.ctx.data.add_lane(lane);
        self.publish_held_locks();
    }
}

fn not_local() -> Error {
    Error::err("Script attempted to access a non local key in a cluster node")
}

/// Converts a refusal into the error that a script sees. The error is never a redirection, because the script
/// may have written and must not be retried on another node.
#[cold]
fn script_error(core: &NodeCore, refused: Refused) -> Error {
    match refused {
        // A plain group has no redirections, so the script gets what other commands get.
        Refused::Error(error) if core.engine.is_in_plain_group() => error,
        Refused::Wait(WaitReason::Lease) if core.engine.is_in_plain_group() => Error::ClusterDown,
        Refused::Error(Error::Moved { .. } | Error::Ask { .. }) => not_local(),
        Refused::Error(Error::ClusterDown | Error::ClusterDownReadsOnly)
        | Refused::Wait(WaitReason::Lease) => {
            Error::err("Script attempted to execute a command while the cluster is down")
        }
        Refused::Error(Error::SlotNotServed) => Error::err("Script attempted to access a slot not served"),
        Refused::Error(Error::TryAgain | Error::StillPaused) | Refused::Wait(_) => {
            Error::err("Script attempted to access undeclared keys during rehashing of the slot")
        }
        Refused::Error(error) => error,
    }
}
