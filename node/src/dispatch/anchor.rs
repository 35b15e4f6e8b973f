//! Locks and checks a slot, the *anchor* (`Session::anchor`), for a forwarded command that names no key, so that the
//! command is redirected before it starts. This applies to scripts, transactions, and commands on a whole pinned
//! database.

use crate::commands::framework::invoke::locks::{self, Now, Refused, WaitReason};
use crate::commands::framework::session::Session;
use crate::commands::{Flags, Spec};
use crate::core::NodeCore;
use capstan_node_resp::key::KeyAt;
use capstan_node_store::{Access, Locked, WaitPolicy};
use capstan_proto::slot::Slot;

/// A read-only command spec with which EXEC checks its anchor and its conditions. Queued writes are checked separately.
pub(super) static READ: Spec = Spec { flags: Flags::READONLY, ..Spec::DEFAULT };

/// Returns the anchor of a command that has no keys, and is not EXEC.
pub(super) fn of(core: &NodeCore, session: &Session, spec: &Spec) -> Option<Slot> {
    let is_database_wide = spec.flags.contains(Flags::WHOLE_NODE)
        && spec.flags.intersects(Flags::READONLY.union(Flags::WRITE))
        && !spec.asks_all_shards();
    session
        .anchor(core)
        .filter(|_| spec.flags.contains(Flags::SCRIPT) || is_database_wide && core.engine.is_sharded)
}

/// Locks the lane of the anchor `slot`, and returns it with this node's access to the slot.
pub(super) fn lock<'c>(
    core: &'c NodeCore,
    session: &Session,
    spec: &'static Spec,
    slot: Slot,
    now: &mut Now,
    wait_policy: WaitPolicy,
) -> Result<(Locked<'c>, Access), Refused> {
    if wait_policy == WaitPolicy::Worker && spec.flags.contains(Flags::LONG) {
        return Err(WaitReason::Long.into());
    }
    let locked = Locked::One(core.lanes().claim(core.lanes().of(slot), wait_policy)?);
    now.renew(core, wait_policy);
    let access =
        locks::may_touch_all(core, session, spec, &locked, &[KeyAt { arg: 0, slot, hash: 0 }], *now)?;
    Ok((locked, access))
}

/// Checks the anchor of a transaction, whose lanes are `locked`.
pub(super) fn check_for_exec(
    core: &NodeCore,
    session: &Session,
    locked: &Locked<'_>,
    now: Now,
) -> Result<Access, Refused> {
    let key = session.anchor(core).map(|slot| KeyAt { arg: 0, slot, hash: 0 });
    locks::may_touch_all(core, session, &READ, locked, key.as_slice(), now)
}
