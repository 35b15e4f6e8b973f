//! Chooses and locks the lanes of a command that misses the single-key fast path, and checks that this node serves its keys.

use super::anchor;
use crate::commands::framework::invoke::call::Call;
use crate::commands::framework::invoke::locks::{self, Now, Refused, WaitReason};
use crate::commands::framework::invoke::{links, replica};
use crate::commands::framework::session::Session;
use crate::commands::keys::sort_needs_all_lanes;
use crate::commands::{Ctx, Flags, Spec};
use crate::core::NodeCore;
use capstan_node_store::{Access, Data, Locked, WaitPolicy};

/// Locks the lanes of any command into `ctx`, and returns this node's access to the slots of its keys.
/// `routed` is the row that decides whether this node may serve them.
#[inline(never)]
pub(super) fn lock(
    ctx: &mut Ctx<'_>,
    spec: &'static Spec,
    routed: &'static Spec,
    call: &Call<'_>,
    now: &mut Now,
    wait_policy: WaitPolicy,
) -> Result<Access, Refused> {
    let (core, session) = (ctx.core, &*ctx.session);
    let (locked, access) = match call.keys {
        [] => match anchor::of(core, session, spec) {
            Some(slot) => anchor::lock(core, session, routed, slot, now, wait_policy)?,
            None => (lock_keyless(core, session, spec, now, wait_policy)?, Access::Mine),
        },
        [key]
            if !takes_all_lanes(core, spec, call, wait_policy)
                && !links::may_need_lanes(core, spec.flags) =>
        {
            let held = core.lanes().claim(core.lanes().of(key.slot), wait_policy)?;
            now.renew(core, wait_policy);
            let access = locks::may_touch(core, session, routed, &held, key, *now)?;
            (Locked::One(held), access)
        }
        _ => lock_multi_key(core, session, routed, call, now, wait_policy)?,
    };
    (ctx.data, ctx.now) = (Data::new(core.lanes(), locked, session.db, now.wall), now.wall);
    Ok(access)
}

/// Returns whether a command with keys locks every lane, which some forms of SORT need. That happens only on
/// a thread that may block, never on a worker thread.
#[inline]
fn takes_all_lanes(core: &NodeCore, spec: &Spec, call: &Call<'_>, wait_policy: WaitPolicy) -> bool {
    wait_policy == WaitPolicy::Blocks && sort_needs_all_lanes(core, spec, call.args)
}

/// Locks the lanes of a command with several keys or with links, and returns them with this node's access to the keys'
/// slots.
#[inline]
fn lock_multi_key<'c>(
    core: &'c NodeCore,
    session: &Session,
    spec: &'static Spec,
    call: &Call<'_>,
    now: &mut Now,
    wait_policy: WaitPolicy,
) -> Result<(Locked<'c>, Access), Refused> {
    let mut locked = match takes_all_lanes(core, spec, call, wait_policy) {
        true => locks::claim_all(core, wait_policy)?,
        false => locks::claim_keys(core, call.keys, wait_policy)?,
    };
    if links::may_need_lanes(core, spec.flags) {
        locked = links::add_lanes(core, locked, call.args.keys(), wait_policy)?;
    }
    now.renew(core, wait_policy);
    let access = locks::may_touch_all(core, session, spec, &locked, call.keys, *now)?;
    Ok((locked, access))
}

/// Locks the lanes of a command without keys: those of the transaction for EXEC, all lanes for a write to the
/// whole node, those that `lock_for_node_read` chooses, and otherwise none.
fn lock_keyless<'c>(
    core: &'c NodeCore,
    session: &Session,
    spec: &'static Spec,
    now: &mut Now,
    wait_policy: WaitPolicy,
) -> Result<Locked<'c>, Refused> {
    if spec.flags.contains(Flags::EXEC) {
        return super::queue::lock(core, session, now, wait_policy);
    }
    // A flush of some slots deletes key by key.
    let is_long =
        spec.flags.contains(Flags::LONG) || spec.flags.contains(Flags::WRITE) && session.has_scope();
    if wait_policy == WaitPolicy::Worker && is_long {
        return Err(WaitReason::Long.into());
    }
    if spec.flags.contains(Flags::WHOLE_NODE.union(Flags::READONLY)) {
        return lock_for_node_read(core, session, spec, now, wait_policy);
    }
    if !(spec.flags.contains(Flags::WHOLE_NODE) && spec.flags.contains(Flags::WRITE)) {
        return Ok(Locked::nothing(wait_policy));
    }
    let locked = locks::claim_all(core, wait_policy)?;
    now.renew(core, wait_policy);
    locks::may_write_node_wide(core, &locked, *now)?;
    Ok(locked)
}

/// Locks the lanes for a read of the whole node. KEYS and DBSIZE describe all keys at once, so they lock the
/// lanes, or they would show half of a transaction or a batch. SCAN and RANDOMKEY promise no such thing.
fn lock_for_node_read<'c>(
    core: &'c NodeCore,
    session: &Session,
    spec: &Spec,
    now: &mut Now,
    wait_policy: WaitPolicy,
) -> Result<Locked<'c>, Refused> {
    let is_replica = !core.engine.serving.covers(now.boot) && replica::is_replica(core);
    let has_scope = session.has_scope();
    let locked = match spec.name {
        // Health checks send DBSIZE, so it waits for no long command, and reads the counter of its lane unlocked.
        "dbsize" if !is_replica && !has_scope => {
            Locked::Many((0..core.lanes().count()).map(|lane| core.lanes().enter(lane).ok()).collect())
        }
        "keys" | "dbsize" => locks::claim_all(core, wait_policy)?,
        "randomkey" if has_scope => locks::claim_all(core, wait_policy)?,
        _ => Locked::nothing(wait_policy),
    };
    now.renew(core, wait_policy);
    if is_replica {
        core.engine.readers.admit()?;
    }
    Ok(locked)
}
