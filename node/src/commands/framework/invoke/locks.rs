//! Which lanes a command needs, and whether it may touch what is in them: owner, role and lease, under the lane lock
//! (rule `check-under-lane-lock`).

use crate::commands::framework::session::{Session, own_ip};
use crate::commands::framework::{Flags, Spec};
use crate::config::Mode;
use crate::core::NodeCore;
use crate::key::KeyAt;
use crate::resp::Error;
use crate::store::lanes::LANES_MAX;
use crate::store::moving::Way;
use crate::store::{Access, Busy, Held, Locked, Patience};
use crate::view::route::{Intent, Wish};
use crate::view::{hold, route};
use capstan_proto::env::{Boot, UnixMs};
use capstan_proto::rules::Rule;
use capstan_proto::slot::Slot;
use std::sync::Arc;

/// A set of lanes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LaneSet([u64; LANES_MAX / 64]);

impl LaneSet {
    pub(crate) const NONE: Self = Self([0; LANES_MAX / 64]);

    /// Those of some keys.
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

    pub(crate) const fn has(&self, lane: usize) -> bool {
        self.0[lane / 64] & (1 << (lane % 64)) != 0
    }
}

/// Takes several lanes in ascending order, so that no two commands wait for each other. A worker that meets a long
/// command lets all of them go.
pub(crate) fn claim_set<'c>(
    core: &'c NodeCore,
    set: &LaneSet,
    patience: Patience,
) -> Result<Locked<'c>, Busy> {
    if patience == Patience::Blocks {
        return Ok(Locked::Many(core.lanes().lock_several(|lane| set.has(lane))));
    }
    let wanted = |lane| set.has(lane).then(|| core.lanes().enter(lane)).transpose();
    Ok(Locked::Many((0..core.lanes().count()).map(wanted).collect::<Result<_, _>>()?))
}

/// Takes the lanes of a command with several keys.
pub(crate) fn claim_keys<'c>(
    core: &'c NodeCore,
    keys: &[KeyAt],
    patience: Patience,
) -> Result<Locked<'c>, Busy> {
    let first = core.lanes().of(keys[0].slot);
    if keys.iter().all(|key| core.lanes().of(key.slot) == first) {
        return Ok(Locked::One(core.lanes().claim(first, patience)?));
    }
    claim_set(core, &LaneSet::of(core, keys), patience)
}

/// Checks keys whose lanes are held. Says so if one of them is in an open slot.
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

/// Whether this node may run a command on a key: it is the slot's primary and its lease holds, or the exact reason
/// why not. The lane is held, so what is found here stays true while the command runs (rule `check-under-lane-lock`). In an open slot it depends on
/// what is there, too: see `open.rs`.
#[inline(always)]
pub(crate) fn may_touch(
    core: &NodeCore,
    session: &Session,
    spec: &'static Spec,
    lane: &Held<'_>,
    key: &KeyAt,
    now: Now,
) -> Result<Access, Refused> {
    match lane.slot(key.slot).access() {
        access if access.is_served() && core.engine.serving.covers(now.boot) => {
            if lane.is_stale() {
                // The lease may know of what the lane does not: taken again, it does.
                return Err(Busy { lane: lane.number() }.into());
            }
            if let Some(way) = lane.moving.way_of(key.hash, now.boot)
                && spec.flags.contains(Flags::WRITE)
            {
                return Err(Stop::Moving(way.clone()).into());
            }
            core.engine.report.served(now.boot);
            Ok(access)
        }
        Access::Mine if !core.engine.env.rules.on(Rule::CheckUnderLaneLock) => Ok(Access::Mine),
        Access::Mine | Access::Migrating | Access::Held => Err(not_now(core, now, Some(key.slot))),
        // Handed over, and where to is not ready for clients yet; or on its way here.
        Access::Replica | Access::Elsewhere | Access::Staged | Access::Importing
            if core.engine.hold.patience_at(now.boot, Some(key.slot)) == hold::Patience::Wait =>
        {
            Err(Refused::Stop(Stop::Held))
        }
        access @ (Access::Replica
        | Access::Elsewhere
        | Access::Staged
        | Access::Importing
        | Access::Unassigned) => {
            // A replica does not call the keys of a slot missing that has left: its primary knows where they are.
            let table = lane.slot(key.slot);
            let may_have_left =
                || table.is_freed || access == Access::Replica && core.engine.report.copy_may_be_ahead();
            let is_too_stale = access == Access::Replica && core.replication.is_too_stale(now.boot);
            let access =
                if is_too_stale || table.is_empty() && may_have_left() { Access::Elsewhere } else { access };
            check_route(core, session, spec, key.slot, access)?;
            Ok(access)
        }
    }
}

/// A script may write to any key of its lanes, and cannot wait for MIGRATE once it holds them: it waits before.
#[inline]
pub(crate) fn has_no_moving_keys(lane: &Held<'_>, now: Now) -> Result<(), Refused> {
    lane.moving.any_way(now.boot).map_or(Ok(()), |way| Err(Stop::Moving(way.clone()).into()))
}

/// Whether a command that goes on may still touch a slot: this node may do with it what it could when the command began.
pub(crate) fn may_go_on(
    core: &NodeCore,
    lane: &Held<'_>,
    (slot, before): (Slot, Access),
    now: Now,
) -> Result<(), Refused> {
    match lane.slot(slot).access() {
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
        Access::Mine | Access::Migrating | Access::Held => Err(not_now(core, now, Some(slot))),
        Access::Replica | Access::Elsewhere | Access::Staged | Access::Importing | Access::Unassigned => {
            Err(Error::SlotNotServed.into())
        }
    }
}

/// A slot of this node's own that it may not serve at this moment: its clients are held, or there is no lease.
#[cold]
pub(crate) fn not_now(core: &NodeCore, now: Now, slot: Option<Slot>) -> Refused {
    match core.engine.hold.patience_at(now.boot, slot) {
        hold::Patience::Wait => Refused::Stop(Stop::Held),
        hold::Patience::Over(
            hold::Until::HandedOver(_) | hold::Until::Migrated(_) | hold::Until::Gathered(_),
        ) => Error::StillHeld.into(),
        hold::Patience::Over(hold::Until::FirstLease) | hold::Patience::NoHold => Error::ClusterDown.into(),
    }
}

/// Takes every lane.
pub(crate) fn claim_whole(core: &NodeCore, patience: Patience) -> Result<Locked<'_>, Busy> {
    let mut set = LaneSet::NONE;
    (0..core.lanes().count()).for_each(|lane| set.add(lane));
    claim_set(core, &set, patience)
}

/// Whether a command may write to the whole node: it needs the lease, and no slot may be held, nor may one be about to arrive
/// that is complete here: what is in it is another shard's until then.
pub(crate) fn may_write_whole(core: &NodeCore, locked: &Locked<'_>, now: Now) -> Result<(), Refused> {
    let has = |access| match locked {
        Locked::Many(lanes) => {
            lanes.iter().flatten().flat_map(|lane| lane.slots()).any(|(_, slot)| slot.access() == access)
        }
        Locked::One(_) | Locked::Visiting(_) => false,
    };
    let arrives =
        || core.engine.hold.patience_at(now.boot, None) != hold::Patience::NoHold && has(Access::Staged);
    if !has(Access::Held) && !arrives() && core.engine.serving.covers(now.boot) {
        let Locked::Many(lanes) = locked else { return Ok(()) };
        let stale = lanes.iter().flatten().find(|lane| lane.is_stale());
        return stale.map_or(Ok(()), |lane| Err(Busy { lane: lane.number() }.into()));
    }
    if core.engine.mode == Mode::Cluster && core.engine.view().shard().is_none() {
        // Nobody is served by a node without a shard, and nobody else has what it was left with.
        return Ok(());
    }
    let refused = not_now(core, now, None);
    if matches!(refused, Refused::Error(Error::ClusterDown)) && has(Access::Replica) {
        // No lease will come while this node follows another.
        return Err(Error::ReadOnly.into());
    }
    Err(refused)
}

/// Whether a command on a slot may run here all the same, given what the lane says about the slot; else the exact
/// error. For everything but a slot that is [`Access::Mine`] under a lease that covers now: a slot that is `Mine` and
/// comes here has lost its lease.
#[cold]
fn check_route(
    core: &NodeCore,
    session: &Session,
    spec: &Spec,
    slot: Slot,
    access: Access,
) -> Result<(), Error> {
    let view = core.engine.view();
    let wish = if session.readonly { Wish::ReadReplicas } else { Wish::PrimariesOnly };
    let intent = if spec.flags.contains(Flags::READONLY) { Intent::Read } else { Intent::Write };
    let own_ip = own_ip(session);
    route::decide(view.guide(), slot, access, intent, wish)
        .map_err(|refusal| refusal.error(&view, slot, &own_ip))
}

/// The times that a chunk of commands is judged by.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Now {
    /// For expiry.
    pub wall: UnixMs,
    /// For the lease.
    pub boot: Boot,
}

impl Now {
    pub(crate) fn read(core: &NodeCore) -> Self {
        Self { wall: core.engine.wall_time(), boot: core.now() }
    }

    /// The lanes are held. Who may have waited for them is judged by the time at which it begins (rule `check-under-lane-lock`); a worker never has.
    #[inline]
    pub(crate) fn renew(&mut self, core: &NodeCore, patience: Patience) {
        if patience == Patience::Blocks {
            *self = Self::read(core);
        }
    }
}

/// What a command has to wait for before it can run.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The lane's turn.
    Busy(Busy),
    /// The end of the hold on its slot.
    Held,
    /// The end of the way that a key of it is on.
    Moving(Arc<Way>),
    /// A thread for long commands.
    Long,
}

/// Why a command did not run.
pub(crate) enum Refused {
    /// Try again when it can run.
    Stop(Stop),
    /// Answer this.
    Error(Error),
}

impl From<Busy> for Refused {
    fn from(busy: Busy) -> Self {
        Self::Stop(Stop::Busy(busy))
    }
}

impl From<Stop> for Refused {
    fn from(stop: Stop) -> Self {
        Self::Stop(stop)
    }
}

impl From<Error> for Refused {
    fn from(error: Error) -> Self {
        Self::Error(error)
    }
}
