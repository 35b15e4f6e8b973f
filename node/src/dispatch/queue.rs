//! MULTI's queue: which commands may be queued, and which lanes EXEC must lock for them.
//!
//! The transaction commands (`commands::server::transaction`) open, run and discard the queue. This file
//! ensures that EXEC holds the lanes of all queued commands, all watched keys and all keys of its conditions.

use super::{anchor, script};
use crate::commands::framework::invoke::call::{self, Call};
use crate::commands::framework::invoke::locks::{self, LaneSet, Now, Refused, WaitReason};
use crate::commands::framework::invoke::{links, open_slot};
use crate::commands::framework::lookup::Command;
use crate::commands::framework::session::Session;
use crate::commands::framework::work;
use crate::commands::keys::{move_replaces, sort_needs_all_lanes};
use crate::commands::server::transaction::conditions;
use crate::commands::{Flags, Spec};
use crate::core::NodeCore;
use capstan_node_engine::config::Key;
use capstan_node_resp::{Error, Reply};
use capstan_node_store::{Locked, WaitPolicy};
use capstan_proto::slot::Slot;

/// Adds a command that has passed `call::admit` to the open transaction. Whether this node serves its keys is
/// checked now, and again by EXEC.
pub(super) fn push(
    core: &NodeCore,
    session: &mut Session,
    out: &mut Reply,
    call: &Call<'_>,
    command: Command,
    now: Now,
    wait_policy: WaitPolicy,
) -> Result<(), Refused> {
    if command.spec.name == "move" {
        // As in Redis, surplus arguments discard the transaction.
        move_replaces(call.args)?;
    }
    route(core, session, command.spec, call, now, wait_policy)?;
    let most = core.config().size(Key::ClientQueryBufferLimit);
    let args = call.args.to_owned();
    let Some(multi) = &mut session.multi else { return Ok(()) };
    multi.push(command, args, most)?;
    out.simple("QUEUED");
    Ok(())
}

/// Checks that this node serves the keys of a command that does not run now, and keeps no lane.
pub(super) fn route(
    core: &NodeCore,
    session: &Session,
    spec: &'static Spec,
    call: &Call<'_>,
    mut now: Now,
    wait_policy: WaitPolicy,
) -> Result<(), Refused> {
    let routed = script::routing_row(core, session, spec, call.args, now);
    for key in call.keys {
        let held = core.lanes().claim(core.lanes().of(key.slot), wait_policy)?;
        now.renew(core, wait_policy);
        if locks::may_touch(core, session, routed, &held, key, now)?.is_open() {
            // `may_run` has checked all keys of the command, which are in this one slot.
            open_slot::may_run(core, session, Some(spec), &Locked::One(held), call.args.keys(), now)?;
            break;
        }
    }
    Ok(())
}

/// If `call` is an EXEC with conditions, adds them to the transaction, and returns the call without keys to route by.
/// The keys of the conditions are then locked and checked together with those of the queue.
#[inline(always)]
pub(super) fn take_conditions<'a>(
    session: &mut Session,
    command: Command,
    call: &Call<'a>,
) -> Result<Option<Call<'a>>, Error> {
    if !command.spec.flags.contains(Flags::EXEC) || call.args.len() == 1 {
        return Ok(None);
    }
    conditions::check_syntax(call.args).map_err(|error| call::discarded(&error))?;
    if let Some(multi) = &mut session.multi {
        multi.conditions = Some(call.args.to_owned());
        // The conditions read keys, whatever the queue does.
        multi.flags.remove(Flags::LOADING);
    }
    Ok(Some(Call { keys: &[], ..*call }))
}

/// Returns the lanes that EXEC needs.
pub(super) fn lanes(core: &NodeCore, session: &Session) -> LaneSet {
    let mut queue = session.multi.iter().flat_map(|multi| &multi.queue);
    let mut set = LaneSet::of(core, queue.clone().flat_map(|(_, args)| args.key_positions()));
    if session.multi.as_ref().is_some_and(|multi| multi.flags.contains(Flags::WHOLE_NODE))
        || queue.any(|(command, args)| sort_needs_all_lanes(core, command.spec, args.args()))
    {
        (0..core.lanes().count()).for_each(|lane| set.add(lane));
    }
    let conditions = session.multi.iter().flat_map(|multi| &multi.conditions);
    conditions.flat_map(|args| args.key_positions()).for_each(|key| set.add(core.lanes().of(key.slot)));
    session.anchor(core).into_iter().for_each(|slot| set.add(core.lanes().of(slot)));
    for key in session.watched.keys() {
        set.add(core.lanes().of(key.slot));
    }
    set
}

/// Returns the first slot that is checked for the session's transaction or for a link's script, if there is any.
pub(super) fn first_checked_slot(core: &NodeCore, session: &Session) -> Option<Slot> {
    if let Some(anchor) = session.anchor(core) {
        return Some(anchor);
    }
    session.multi.iter().flat_map(|multi| &multi.queue).find_map(|(command, args)| {
        let writes_everywhere = command.spec.flags.contains(Flags::WHOLE_NODE.union(Flags::WRITE));
        let first_key = args.args().keys().next();
        first_key.map(|key| key.slot).or_else(|| writes_everywhere.then(|| Slot::of_key(b"")))
    })
}

/// Locks the lanes for EXEC and checks the keys of all queued commands. If any command may not run on this
/// node, the transaction is discarded, as in Redis.
pub(super) fn lock<'c>(
    core: &'c NodeCore,
    session: &Session,
    now: &mut Now,
    wait_policy: WaitPolicy,
) -> Result<Locked<'c>, Refused> {
    let Some(multi) = session.multi.as_ref().filter(|multi| !multi.aborted) else {
        return Ok(Locked::nothing(wait_policy));
    };
    let mut locked = locks::claim_set(core, &lanes(core, session), wait_policy)?;
    if links::may_need_lanes(core, multi.flags) {
        let keys = multi.queue.iter().flat_map(|(_, args)| args.args().keys());
        locked = links::add_lanes(core, locked, keys, wait_policy)?;
    }
    now.renew(core, wait_policy);
    // The transaction is run, paused or refused as a whole.
    check(core, session, &locked, *now)?;
    if wait_policy == WaitPolicy::Worker && is_long(core, session, &locked) {
        return Err(WaitReason::Long.into());
    }
    Ok(locked)
}

/// Returns whether the queued commands together are too much work for a worker thread, estimated from the
/// data before any of them runs.
fn is_long(core: &NodeCore, session: &Session, locked: &Locked<'_>) -> bool {
    let mut queue = session.multi.iter().flat_map(|multi| &multi.queue);
    let lane = |slot| Some(&**locked.lane(core.lanes().of(slot))?);
    let work = queue.clone().map(|(command, args)| work::of(command.spec, args.args(), session.db, lane));
    work.fold(0, usize::saturating_add) > work::LARGE
        || queue.any(|(command, args)| {
            work::must_preserve_large(core.lanes(), locked, command.spec, args.args(), session.db)
        })
}

fn check(core: &NodeCore, session: &Session, locked: &Locked<'_>, now: Now) -> Result<(), Refused> {
    let Some(multi) = &session.multi else { return Ok(()) };
    let mut keys = multi.all_args().flat_map(|args| args.key_positions());
    if core.engine.is_sharded
        && let Some(first) = keys.next()
        && keys.any(|key| key.slot != first.slot)
    {
        return Err(Error::CrossSlot.into());
    }
    let mut is_open = anchor::check_for_exec(core, session, locked, now)?.is_open();
    for (command, args) in &multi.queue {
        let routed = script::routing_row(core, session, command.spec, args.args(), now);
        is_open |= locks::may_touch_all(core, session, routed, locked, args.key_positions(), now)?.is_open();
        let flags = command.spec.flags;
        if flags.contains(Flags::WHOLE_NODE) && flags.contains(Flags::WRITE) {
            locks::may_write_node_wide(core, locked, now)?;
        }
    }
    if let Some(conditions) = &multi.conditions {
        let keys = conditions.key_positions();
        is_open |= locks::may_touch_all(core, session, &anchor::READ, locked, keys, now)?.is_open();
    }
    // On a replica, commands without keys read the held lanes too, and so does the check of watched keys.
    core.engine.readers.admit()?;
    if is_open {
        let keys = multi.all_args().flat_map(|args| args.args().keys());
        open_slot::may_run(core, session, None, locked, keys, now)?;
    }
    Ok(())
}
