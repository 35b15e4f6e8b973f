//! Locks the lanes again for a command that released them to wait for another server.
//!
//! The command may access a slot only if this node has the same access to it as when the command started, and
//! holds a lease that is valid now (rule `check-under-lane-lock`). This blocks, so it must not run on a
//! worker thread.

use super::locks::{self, LaneSet, Now, Refused};
use crate::core::NodeCore;
use capstan_node_engine::engine::outbox::ReplyConditions;
use capstan_node_store::{Access, Data, WaitPolicy};
use capstan_proto::slot::Slot;

/// Why a command cannot resume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResumeError {
    /// The slots are temporarily unavailable, for example paused. Try again later.
    Retry,
    /// This node no longer serves the slots.
    NotServed,
}

/// Locks the lanes of `slots` again for a command that has waited, and runs `act` on them. Each slot is
/// paired with this node's access to it when the command started. Returns the result of `act`, and a
/// `ReplyConditions` with the conditions under which the reply may be sent.
pub(crate) fn resume<T>(
    core: &NodeCore,
    db: u8,
    slots: &[(Slot, Access)],
    act: impl FnOnce(&mut Data<'_>) -> T,
) -> Result<(T, ReplyConditions), ResumeError> {
    let mut set = LaneSet::NONE;
    slots.iter().for_each(|(slot, _)| set.add(core.lanes().of(*slot)));
    let locked = locks::claim_set(core, &set, WaitPolicy::Blocks).map_err(|_| ResumeError::Retry)?;
    let now = Now::read(core);
    let tenure = core.engine.serving.tenure(now.boot);
    for (slot, access) in slots {
        if let Some(lane) = locked.lane(core.lanes().of(*slot)) {
            locks::may_resume(core, lane, *slot, *access, now).map_err(|refused| match refused {
                Refused::Wait(_) => ResumeError::Retry,
                Refused::Error(_) => ResumeError::NotServed,
            })?;
        }
    }
    let mut data = Data::new(core.lanes(), locked, db, now.wall);
    let done = act(&mut data);
    Ok((done, ReplyConditions { batch: data.release().batch, under_lease: true, tenure }))
}
