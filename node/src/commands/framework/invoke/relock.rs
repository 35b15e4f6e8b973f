//! A command that has let go of its lanes, to wait for another server, takes them again.
//!
//! It may touch a slot only if this node may do with it what it could when the command began, under a lease that covers this
//! very moment (rule `check-under-lane-lock`). Blocks: not for I/O workers.

use super::locks::{self, LaneSet, Now, Refused};
use crate::core::NodeCore;
use crate::engine::outbox::Stamp;
use crate::store::log::take_logged;
use crate::store::{Access, Data, Patience};
use capstan_proto::slot::Slot;

/// Why a command does not go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stopped {
    /// Its slots are held: try again when they are not.
    ForNow,
    /// This node serves them no more.
    ForGood,
}

/// Does something with keys of these slots, with which this node could do that before. Says what the reply depends on.
pub(crate) fn go_on<T>(
    core: &NodeCore,
    db: u8,
    slots: &[(Slot, Access)],
    act: impl FnOnce(&mut Data<'_>) -> T,
) -> Result<(T, Stamp), Stopped> {
    take_logged();
    let mut set = LaneSet::NONE;
    slots.iter().for_each(|(slot, _)| set.add(core.lanes().of(*slot)));
    let locked = locks::claim_set(core, &set, Patience::Blocks).map_err(|_| Stopped::ForNow)?;
    let now = Now::read(core);
    let tenure = core.engine.serving.tenure(now.boot);
    for (slot, access) in slots {
        if let Some(lane) = locked.lane(core.lanes().of(*slot)) {
            locks::may_go_on(core, lane, (*slot, *access), now).map_err(|refused| match refused {
                Refused::Stop(_) => Stopped::ForNow,
                Refused::Error(_) => Stopped::ForGood,
            })?;
        }
    }
    let mut data = Data::new(core.lanes(), locked, db, now.wall);
    let done = act(&mut data);
    // Which batch holds it is known once the lanes are free.
    drop(data);
    Ok((done, Stamp { batch: take_logged(), under_lease: true, tenure }))
}
