//! Routes a command on an open slot, whose keys are migrating one by one (CLUSTER SETSLOT, MIGRATE). The node
//! that has a key serves it.
//!
//! Only slots that their lane marks as open take this path, so other slots pay nothing for it. The lane is
//! locked, so the result stays valid while the command runs.

use super::locks::{Now, Refused, WaitReason, wait_for};
use crate::commands::framework::session::{self, Session};
use crate::commands::framework::{Flags, Spec};
use crate::core::NodeCore;
use capstan_node_engine::view::route::{self, KeyPresence, Refusal};
use capstan_node_engine::view::slot_pause::PauseAction;
use capstan_node_resp::Error;
use capstan_node_resp::key::Key;
use capstan_node_store::{Access, Busy, Lane, Locked};
use capstan_proto::migration::Mark;
use capstan_proto::slot::Slot;

/// The name of the command that moves keys out of an open slot. It is never redirected, because it must run
/// on the node that it was sent to.
const MOVES_KEYS: &str = "migrate";

/// Checks whether a command may run on this node with `keys`, which are all in one open slot. `spec` is
/// `None` for EXEC, which is checked with all its queued commands.
#[cold]
pub(crate) fn may_run<'k>(
    core: &NodeCore,
    session: &Session,
    spec: Option<&Spec>,
    locked: &Locked<'_>,
    keys: impl Iterator<Item = Key<'k>>,
    now: Now,
) -> Result<(), Refused> {
    let flags = spec.map_or_else(
        || session.multi.as_ref().map(|multi| multi.flags).unwrap_or_default(),
        |spec| spec.flags,
    );
    // The flags of a transaction are those of all its commands, so READONLY does not rule out a write.
    let may_write = flags.contains(Flags::WRITE)
        || flags.contains(Flags::SCRIPT) && (spec.is_none() || !flags.contains(Flags::READONLY));
    if let Some(home) = core.lanes().home(session.db) {
        return may_run_in_open_home(core, session.db, home, locked, may_write);
    }
    if session.link.is_some() && spec.is_some_and(|spec| spec.name == "watch") {
        // The transaction must run where its keys are watched, but its other keys may be on the other node.
        return Err(Error::TryAgain.into());
    }
    let mut keys = keys.peekable();
    let Some(first) = keys.peek().copied() else { return Ok(()) };
    let Some(lane) = locked.lane(core.lanes().of(first.slot)) else { return Ok(()) };
    if spec.is_some_and(|spec| spec.name == MOVES_KEYS) {
        core.engine.gatherings.record_progress(first.slot);
        return Ok(());
    }
    let mut found = KeyPresence::default();
    for key in keys {
        let entry = lane.find(session.db, key).filter(|entry| !Lane::has_expired(entry, now.wall));
        // A key that was flushed or has expired on its way may be about to be withdrawn from the target.
        let transfer = lane.moving.transfer_of(key.hash, now.boot).filter(|_| entry.is_none());
        if let Some(transfer) = transfer.filter(|transfer| transfer.is_in_doubt()) {
            return Err(wait_for(session, transfer));
        }
        found.some_here |= entry.is_some();
        found.some_missing |= entry.is_none();
        found.are_several |= key.bytes != first.bytes;
    }
    let brings_keys = flags.contains(Flags::ASKING);
    let (slot, access) = (first.slot, lane.slot(first.slot).access());
    let (view, own_ip) = (core.engine.view(), session::own_ip(session));
    let (gathered, wait_policy) =
        (core.engine.pauses.gathers(slot), core.engine.pauses.action_for_slot(now.boot, Some(slot)));
    if lane.is_stale() {
        // This node's access to the lane's slots has changed since the lane was locked, so `access` may be
        // outdated: the slot may no longer be open. Make the caller lock the lane again, which updates it.
        return Err(Busy { lane: lane.number() }.into());
    }
    let decide = |access, sent_on| route::decide_open(&view, slot, access, found, sent_on);
    let in_words = |refusal: Refusal| refusal.error(&view, slot, &own_ip).into();
    // A redirection to a shard that is emptying the slot is outdated, so a missing key may be at the owner.
    let own_mark = view.shard().and_then(|shard| view.topology().open.get(&(slot, shard.id)));
    let is_redirection_outdated = found.some_missing && matches!(own_mark, Some(Mark::Emptying { .. }));
    let sent_on = session.asking && !is_redirection_outdated || brings_keys;
    if gathered && brings_keys {
        core.engine.gatherings.record_progress(slot);
    }
    let awaits_keys = gathered && core.engine.gatherings.holds_writes(slot);
    let is_tool = !awaits_keys && session.gathering.as_ref().is_some_and(|own| own.slot == slot);
    if gathered && (brings_keys || is_tool) {
        // The slot is paused while a tool moves its keys to this node, and this command is part of that move.
        // It must not wait for the pause, so route it by the slot's access in the cluster state.
        let stated = view.access(slot);
        let is_closed_here = (access, stated) == (Access::Migrating, Access::Mine);
        return decide(if is_closed_here { stated } else { access }, sent_on && stated.is_served())
            .map_err(in_words);
    }
    let is_held = awaits_keys && may_write && access == Access::Migrating;
    let decided = if gathered && (found.some_missing || is_held) {
        Err(Refusal::Split)
    } else {
        decide(access, sent_on)
    };
    decided.map_err(|refusal| match wait_policy {
        // The slot is about to move to or from this node, so a client that is redirected now would be
        // redirected back.
        PauseAction::Wait => Refused::Wait(WaitReason::Paused),
        PauseAction::TimedOut(_) | PauseAction::NotPaused => in_words(refusal),
    })
}

/// Checks a command of the pinned database `db`, whose `home` is open.
///
/// MIGRATE cannot see pinned keys, so they stay with the slot's owner. An empty database stays empty meanwhile,
/// because a key would keep the slot from changing its owner.
fn may_run_in_open_home(
    core: &NodeCore,
    db: u8,
    home: Slot,
    locked: &Locked<'_>,
    may_write: bool,
) -> Result<(), Refused> {
    let Some(lane) = locked.lane(core.lanes().of(home)) else { return Ok(()) };
    let is_empty = lane.databases().get(usize::from(db)).is_none_or(|count| count.keys == 0);
    if lane.slot(home).access() == Access::Migrating && !(is_empty && may_write) {
        return Ok(());
    }
    let text = format!(
        "TRYAGAIN slot {home}, the home of database {db}, is open: finish its migration, or run `capstan repair`"
    );
    Err(Error::Custom(text.into()).into())
}
