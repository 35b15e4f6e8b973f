//! Locks the lanes that a command needs. While they are locked, checks that this node may serve the command's
//! slots: that its shard owns them, and that it has the right role and a lease (rule
//! `check-under-lane-lock`).

use super::following;
use crate::commands::framework::session::{Session, own_ip};
use crate::commands::framework::{Flags, Spec};
use crate::core::NodeCore;
use capstan_node_engine::config::Mode;
use capstan_node_engine::view::route::{Intent, ReadPreference};
use capstan_node_engine::view::{route, slot_pause};
use capstan_node_resp::Error;
use capstan_node_resp::key::KeyAt;
use capstan_node_store::lanes::LANES_MAX;
use capstan_node_store::moving::KeyTransfer;
use capstan_node_store::{Access, Busy, LaneGuard, Locked, WaitPolicy};
use capstan_proto::env::{BootInstant, UnixMs};
use capstan_proto::rules::Rule;
use capstan_proto::slot::Slot;
use std::sync::Arc;

/// The error for a command whose key has been between two shards for too long.
pub(crate) const KEY_IN_TRANSIT: &str =
    "TRYAGAIN The slot is migrating, and a node of its source or its target has not answered yet";

/// A set of lanes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LaneSet([u64; LANES_MAX / 64]);

impl LaneSet {
    pub(crate) const NONE: Self = Self([0; LANES_MAX / 64]);

    /// Returns the set of lanes that contain `keys`.
    pub(crate) fn of<'k>(core: &NodeCore, keys: impl IntoIterator<Item = &'k KeyAt>) -> Self {
        let mut set = Self::NONE;
        keys.into_iter().for_each(|key| set.add(core.lanes().of(key.slot)));
        set
    }

    pub(crate) fn are_several(&self) -> bool {
        self.0.iter().map(|lanes| lanes.count_ones()).sum::<u32>() > 1
    }

    pub(crate) const fn add(&mut self, lane: usize) {
        self.0[lane / 64] |= 1 << (lane % 64);
    }

    /// Iterates over the lanes in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = usize> {
        self.0.into_iter().enumerate().flat_map(|(word, mut lanes)| {
            std::iter::from_fn(move || {
                let lowest = (lanes != 0).then(|| lanes.trailing_zeros() as usize)?;
                lanes &= lanes - 1;
                Some(word * 64 + lowest)
            })
        })
    }

    pub(crate) const fn has(&self, lane: usize) -> bool {
        self.0[lane / 64] & (1 << (lane % 64)) != 0
    }
}

/// Locks the lanes in `set` in ascending order, which prevents deadlock. With `WaitPolicy::Worker`, it does
/// not wait for a lane that a long command holds, but releases all the lanes and returns `Busy`.
pub(crate) fn claim_set<'c>(
    core: &'c NodeCore,
    set: &LaneSet,
    wait_policy: WaitPolicy,
) -> Result<Locked<'c>, Busy> {
    if wait_policy == WaitPolicy::Blocks {
        return Ok(Locked::Many(core.lanes().lock_several(|lane| set.has(lane))));
    }
    let mut guards = Vec::from_iter(std::iter::repeat_with(|| None).take(core.lanes().count()));
    for lane in set.iter() {
        guards[lane] = Some(core.lanes().enter(lane)?);
    }
    Ok(Locked::Many(guards))
}

/// Locks the lanes of `keys`, which must not be empty.
pub(crate) fn claim_keys<'c>(
    core: &'c NodeCore,
    keys: &[KeyAt],
    wait_policy: WaitPolicy,
) -> Result<Locked<'c>, Busy> {
    let first = core.lanes().of(keys[0].slot);
    if keys.iter().all(|key| core.lanes().of(key.slot) == first) {
        return Ok(Locked::One(core.lanes().claim(first, wait_policy)?));
    }
    claim_set(core, &LaneSet::of(core, keys), wait_policy)
}

/// Checks with `may_touch` that the command may run on each of `keys`, whose lanes are locked. If a key is in
/// an open slot, returns that slot's `Access`. Otherwise returns `Access::Mine`.
pub(crate) fn may_touch_all(
    core: &NodeCore,
    session: &Session,
    spec: &'static Spec,
    locked: &Locked<'_>,
    keys: &[KeyAt],
    now: Now,
) -> Result<Access, Refused> {
    let mut all = Access::Mine;
    for key in keys {
        if let Some(lane) = locked.lane(core.lanes().of(key.slot)) {
            let access = may_touch(core, session, spec, lane, key, now)?;
            all = if access.is_open() { access } else { all };
        }
    }
    Ok(all)
}

/// Checks that this node may run a command on `key`, normally as the slot's primary with a valid lease.
/// Returns this node's `Access` to the slot, or the reason for the refusal.
///
/// The lane is locked, so the result stays valid while the command runs (rule `check-under-lane-lock`). In an
/// open slot the decision also depends on which keys exist: see `open_slot.rs`.
#[inline(always)]
pub(crate) fn may_touch(
    core: &NodeCore,
    session: &Session,
    spec: &'static Spec,
    lane: &LaneGuard<'_>,
    key: &KeyAt,
    now: Now,
) -> Result<Access, Refused> {
    match lane.slot(key.slot).access() {
        access if access.is_served() && core.engine.serving.covers(now.boot) => {
            if lane.is_stale() {
                // This node's access to its slots has changed since the lane was locked, and the lease just
                // checked may be valid only for the new access. Make the caller lock the lane again, which
                // updates the lane's slots.
                return Err(Busy { lane: lane.number() }.into());
            }
            if let Some(transfer) = lane.moving.transfer_of(key.hash, now.boot)
                && spec.flags.contains(Flags::WRITE)
            {
                return Err(wait_for(session, transfer));
            }
            if access.is_open() {
                check_reconciled(core, session, key.slot)?;
            }
            core.engine.report.served(now.boot);
            Ok(access)
        }
        Access::Mine if !core.engine.env.rules.on(Rule::CheckUnderLaneLock) => Ok(Access::Mine),
        Access::Mine | Access::Migrating => Err(without_lease(core, now, Some(key.slot))),
        Access::Paused => Err(unavailable(core, now, Some(key.slot))),
        Access::Following => {
            // A script starts as a read, and each of its commands is checked.
            let intent = if spec.flags.contains(Flags::SCRIPT) { Intent::Read } else { intent_of(spec) };
            following::may_touch(core, lane, key.slot, intent, now)
        }
        // This node does not serve the slot, but the slot is paused: it was handed over and its new owner is
        // not ready for clients yet, or it is migrating to this node.
        Access::Replica | Access::Elsewhere | Access::Staged | Access::Importing
            if core.engine.pauses.action_for_slot(now.boot, Some(key.slot))
                == slot_pause::PauseAction::Wait =>
        {
            Err(Refused::Wait(WaitReason::Paused))
        }
        access @ (Access::Replica
        | Access::Elsewhere
        | Access::Staged
        | Access::Importing
        | Access::Unassigned) => {
            if session.link.is_some() && core.engine.is_in_plain_group() {
                // A gateway never reads from a replica.
                return Err(Error::ClusterDown.into());
            }
            let is_too_stale = access == Access::Replica && core.replication.is_too_stale(now.boot);
            if core.engine.is_in_plain_group() {
                super::plain::route(&core.engine.view(), access, intent_of(spec), is_too_stale)?;
                following::check_read(core, Some(key.slot))?;
                core.engine.readers.admit()?;
                return Ok(access);
            }
            // A replica's copy of a slot may be empty because the slot has moved to another shard. The
            // replica must then not report the keys as missing, but redirect to its primary, which knows the
            // new owner.
            let table = lane.slot(key.slot);
            let may_have_left =
                || table.is_freed || access == Access::Replica && core.engine.report.copy_may_be_ahead();
            let access =
                if is_too_stale || table.is_empty() && may_have_left() { Access::Elsewhere } else { access };
            check_route(core, session, spec, key.slot, access)?;
            following::check_read(core, Some(key.slot))?;
            core.engine.readers.admit()?;
            Ok(access)
        }
    }
}

/// Returns a refusal that makes a script wait, if MIGRATE is transferring any key of `lane` that may be in `slot`. A
/// script may write any key of its slots and cannot wait once it runs, so this is checked before it starts.
#[inline]
pub(crate) fn has_no_moving_keys(
    session: &Session,
    lane: &LaneGuard<'_>,
    slot: Option<Slot>,
    now: Now,
) -> Result<(), Refused> {
    lane.moving.any_transfer(slot, now.boot).map_or(Ok(()), |transfer| Err(wait_for(session, transfer)))
}

/// Checks that this node knows which keys of the open `slot` it has to serve (rule `one-copy-counts`).
#[cold]
pub(crate) fn check_reconciled(core: &NodeCore, session: &Session, slot: Slot) -> Result<(), Refused> {
    core.key_moves.unreconciled(slot).map_or(Ok(()), |hold| Err(wait_for(session, &hold)))
}

/// Makes a command wait for `transfer`, or refuses it if it has already waited in vain.
#[cold]
pub(super) fn wait_for(session: &Session, transfer: &Arc<KeyTransfer>) -> Refused {
    match session.transfer_wait_timed_out && transfer.is_binding() {
        true => Error::Custom(KEY_IN_TRANSIT.into()).into(),
        false => WaitReason::Moving(transfer.clone()).into(),
    }
}

/// Checks that a command which unlocked its lanes to wait may continue on `slot`. The lease must be valid,
/// and this node's access to the slot must be equivalent to `before`, its access when the command started.
pub(crate) fn may_resume(
    core: &NodeCore,
    lane: &LaneGuard<'_>,
    slot: Slot,
    before: Access,
    now: Now,
) -> Result<(), Refused> {
    match lane.slot(slot).access() {
        Access::Following => Err(following::refuse_write(core, [lane], now)),
        access
            if (access == before || access.is_served() && before.is_served())
                && core.engine.serving.covers(now.boot) =>
        {
            if lane.is_stale() {
                Err(Busy { lane: lane.number() }.into())
            } else {
                Ok(())
            }
        }
        Access::Mine | Access::Migrating | Access::Paused => Err(unavailable(core, now, Some(slot))),
        Access::Replica | Access::Elsewhere | Access::Staged | Access::Importing | Access::Unassigned => {
            Err(Error::SlotNotServed.into())
        }
    }
}

/// Returns the refusal for a slot that this node owns but cannot serve right now, because clients are paused
/// or the node has no lease.
#[cold]
pub(crate) fn unavailable(core: &NodeCore, now: Now, slot: Option<Slot>) -> Refused {
    match core.engine.pauses.action_for_slot(now.boot, slot) {
        slot_pause::PauseAction::Wait => Refused::Wait(WaitReason::Paused),
        slot_pause::PauseAction::TimedOut(
            slot_pause::PauseUntil::HandedOver(_)
            | slot_pause::PauseUntil::Migrated(_)
            | slot_pause::PauseUntil::Announced(_)
            | slot_pause::PauseUntil::Gathered(_)
            | slot_pause::PauseUntil::SwitchedOver(_),
        ) => Error::StillPaused.into(),
        slot_pause::PauseAction::TimedOut(slot_pause::PauseUntil::FirstLease)
        | slot_pause::PauseAction::NotPaused => Error::ClusterDown.into(),
    }
}

/// Like [`unavailable`], for a command that lacks only the lease. It waits through a short gap.
#[cold]
pub(crate) fn without_lease(core: &NodeCore, now: Now, slot: Option<Slot>) -> Refused {
    match unavailable(core, now, slot) {
        Refused::Error(Error::ClusterDown) if core.engine.serving.is_worth_waiting(now.boot) => {
            WaitReason::Lease.into()
        }
        refused @ (Refused::Error(_) | Refused::Wait(_)) => refused,
    }
}

/// Locks all lanes.
pub(crate) fn claim_all(core: &NodeCore, wait_policy: WaitPolicy) -> Result<Locked<'_>, Busy> {
    let mut set = LaneSet::NONE;
    (0..core.lanes().count()).for_each(|lane| set.add(lane));
    claim_set(core, &set, wait_policy)
}

/// Checks that a node-wide write such as FLUSHALL may run: the lease must be valid, and no slot may be
/// paused or following. The write must also wait while a migration is about to hand a staged slot to this node, because
/// that slot's keys still belong to another shard.
pub(crate) fn may_write_node_wide(core: &NodeCore, locked: &Locked<'_>, now: Now) -> Result<(), Refused> {
    let has = |access| match locked {
        Locked::Many(lanes) => {
            lanes.iter().flatten().flat_map(|lane| lane.slots()).any(|(_, slot)| slot.access() == access)
        }
        Locked::One(_) | Locked::Visiting(_) => false,
    };
    // A primary without slots has no `Following` slot, but may have bookmarks and staged keys.
    if has(Access::Following) || core.engine.is_following() && core.engine.view().shard().is_some() {
        return Err(following::refuse_write(core, locked.all(), now));
    }
    let arrives = || {
        core.engine.pauses.action_for_slot(now.boot, None) != slot_pause::PauseAction::NotPaused
            && has(Access::Staged)
    };
    let is_paused = has(Access::Paused) || arrives();
    if !is_paused && core.engine.serving.covers(now.boot) {
        let Locked::Many(lanes) = locked else { return Ok(()) };
        let stale = lanes.iter().flatten().find(|lane| lane.is_stale());
        return stale.map_or(Ok(()), |lane| Err(Busy { lane: lane.number() }.into()));
    }
    if core.engine.mode == Mode::Cluster && core.engine.view().shard().is_none() {
        // A node that is in no shard serves no clients, and no other node shares its leftover keys.
        return Ok(());
    }
    let refused = if is_paused { unavailable(core, now, None) } else { without_lease(core, now, None) };
    if matches!(refused, Refused::Error(Error::ClusterDown)) && has(Access::Replica) {
        // A replica never gets a lease, so READONLY is the accurate error.
        return Err(Error::ReadOnly.into());
    }
    Err(refused)
}

/// Decides whether a command may run on `slot` even though this node is not serving it as the primary, as for
/// a READONLY read on a replica. Otherwise returns the redirection or error for `access`.
#[cold]
fn check_route(
    core: &NodeCore,
    session: &Session,
    spec: &Spec,
    slot: Slot,
    access: Access,
) -> Result<(), Error> {
    let view = core.engine.view();
    let request = if session.readonly { ReadPreference::ReadReplicas } else { ReadPreference::PrimariesOnly };
    let own_ip = own_ip(session);
    route::decide(view.for_redirects(), slot, access, intent_of(spec), request)
        .map_err(|refusal| refusal.error(&view, slot, &own_ip))
}

fn intent_of(spec: &Spec) -> Intent {
    if spec.flags.contains(Flags::READONLY) || spec.name == "watch" { Intent::Read } else { Intent::Write }
}

/// The clock readings that commands use for their checks. Commands that run back to back share one `Now`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Now {
    /// Wall-clock time, for key expiry.
    pub wall: UnixMs,
    /// Monotonic time, for the lease.
    pub boot: BootInstant,
}

impl Now {
    pub(crate) fn read(core: &NodeCore) -> Self {
        Self { wall: core.engine.wall_time(), boot: core.now() }
    }

    /// Reads the clocks again if the caller may have blocked while locking the lanes (`WaitPolicy::Blocks`),
    /// because the lease must be valid when the command starts (rule `check-under-lane-lock`). A worker
    /// thread does not wait for long commands, so its readings are still fresh.
    #[inline]
    pub(crate) fn renew(&mut self, core: &NodeCore, wait_policy: WaitPolicy) {
        if wait_policy == WaitPolicy::Blocks {
            *self = Self::read(core);
        }
    }
}

/// What a command has to wait for before it can run.
#[derive(Debug)]
pub(crate) enum WaitReason {
    /// A lane that is currently locked, or a batch that this replica is applying.
    Busy(Busy),
    /// The end of the pause on the command's slot.
    Paused,
    /// The end of a gap in the lease.
    Lease,
    /// The end of the MIGRATE that is transferring one of the command's keys.
    Moving(Arc<KeyTransfer>),
    /// A thread for long commands, because the command is too slow for a worker thread.
    Long,
}

/// Why a command did not run.
pub(crate) enum Refused {
    /// The command must wait and then be retried.
    Wait(WaitReason),
    /// Reply with this error.
    Error(Error),
}

impl From<Busy> for Refused {
    fn from(busy: Busy) -> Self {
        Self::Wait(WaitReason::Busy(busy))
    }
}

impl From<WaitReason> for Refused {
    fn from(stop: WaitReason) -> Self {
        Self::Wait(stop)
    }
}

impl From<Error> for Refused {
    fn from(error: Error) -> Self {
        Self::Error(error)
    }
}
