//! The refusals of a cluster that is a standby, is fenced, or is being demoted in a switchover.
//!
//! The slots of its primaries are [`Access::Following`]. Reads are served as on any primary. Writes are refused, but
//! during a switchover they wait for its outcome (rule `every-primary-stops`).

use super::locks::{self, Now, Refused, WaitReason};
use crate::core::NodeCore;
use capstan_node_engine::view::route::Intent;
use capstan_node_engine::view::slot_pause::PauseAction;
use capstan_node_resp::Error;
use capstan_node_store::{Access, Busy, LaneGuard};
use capstan_proto::slot::Slot;

/// Checks that a command may run on `slot`, which is [`Access::Following`] in the locked `lane`.
#[inline(never)]
pub(super) fn may_touch(
    core: &NodeCore,
    lane: &LaneGuard<'_>,
    slot: Slot,
    intent: Intent,
    now: Now,
) -> Result<Access, Refused> {
    if !core.engine.serving.covers(now.boot) {
        return Err(locks::without_lease(core, now, Some(slot)));
    }
    if intent == Intent::Write {
        return Err(refuse_write(core, [lane], now));
    }
    if lane.is_stale() {
        return Err(Busy { lane: lane.number() }.into());
    }
    check_read(core, Some(slot))?;
    core.engine.report.served(now.boot);
    Ok(Access::Following)
}

/// Returns the refusal for a write to the locked `lanes`, which have slots that are [`Access::Following`].
#[cold]
pub(super) fn refuse_write<'h, 'l: 'h>(
    core: &NodeCore,
    lanes: impl IntoIterator<Item = &'h LaneGuard<'l>>,
    now: Now,
) -> Refused {
    if let Err(refused) = check_switchover(core, now) {
        return refused;
    }
    // A switchover may just have been aborted. The lanes become stale before its pause ends, so a write that finds
    // a stale lane is retried instead of refused.
    let stale = lanes.into_iter().find(|lane| lane.is_stale());
    stale.map_or(Error::ReadOnly.into(), |lane| Busy { lane: lane.number() }.into())
}

/// Makes a write wait during a switchover, for at most `hold-limit`.
pub(crate) fn check_switchover(core: &NodeCore, now: Now) -> Result<(), Refused> {
    match core.engine.pauses.action_for_writes(now.boot) {
        PauseAction::Wait => Err(WaitReason::Paused.into()),
        PauseAction::TimedOut(_) => Err(Error::StillPaused.into()),
        PauseAction::NotPaused => Ok(()),
    }
}

/// Checks that a standby has a recent enough copy of `slot`, or with `None` of all slots of this node's shard.
#[inline]
pub(crate) fn check_read(core: &NodeCore, slot: Option<Slot>) -> Result<(), Error> {
    if !core.engine.is_following() {
        return Ok(());
    }
    core.engine.view().check_standby_read(slot, core.control.services.standby.is_too_stale())
}
