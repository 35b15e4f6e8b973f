//! A command on a slot whose keys are on their way, one by one (CLUSTER SETSLOT, MIGRATE): who has a key serves it.
//!
//! Only a slot that its lane calls open comes here, so all others pay nothing. What is found under the lane's lock stays true
//! while the command runs.

use super::locks::{Now, Refused, Stop};
use crate::commands::framework::session::{self, Session};
use crate::commands::framework::{Flags, Spec};
use crate::core::NodeCore;
use crate::key::Key;
use crate::store::{Access, Busy, Lane, Locked};
use crate::view::hold::Patience;
use crate::view::route::{self, Found, Refusal};

/// The command that moves them: whoever is told to has to find them where they are.
const MOVES_KEYS: &str = "migrate";

/// Whether a command may run here with these keys, which are in one open slot. Without a command: EXEC, with all that is queued.
#[cold]
pub(crate) fn may_run<'k>(
    core: &NodeCore,
    session: &Session,
    spec: Option<&Spec>,
    locked: &Locked<'_>,
    keys: impl Iterator<Item = Key<'k>>,
    now: Now,
) -> Result<(), Refused> {
    let mut keys = keys.peekable();
    let Some(first) = keys.peek().copied() else { return Ok(()) };
    let Some(lane) = locked.lane(core.lanes().of(first.slot)) else { return Ok(()) };
    if spec.is_some_and(|spec| spec.name == MOVES_KEYS) {
        core.engine.gatherings.gets_on(first.slot);
        return Ok(());
    }
    let mut found = Found::default();
    for key in keys {
        let entry = lane.find(session.db, key).filter(|entry| !Lane::has_expired(entry, now.wall));
        found.some_here |= entry.is_some();
        found.some_missing |= entry.is_none();
        found.are_several |= key.bytes != first.bytes;
    }
    let queued = || session.multi.as_ref().map(|multi| multi.flags).unwrap_or_default();
    let brings_keys = spec.map_or_else(queued, |spec| spec.flags).contains(Flags::ASKING);
    let (slot, access) = (first.slot, lane.slot(first.slot).access());
    let (view, own_ip) = (core.engine.view(), session::own_ip(session));
    let (gathered, patience) =
        (core.engine.hold.gathers(slot), core.engine.hold.patience_at(now.boot, Some(slot)));
    if lane.is_stale() {
        // A hold may have ended since the lane was taken, and the slot be closed.
        return Err(Busy { lane: lane.number() }.into());
    }
    let decide = |access, sent_on| route::decide_open(&view, slot, access, found, sent_on);
    let in_words = |refusal: Refusal| refusal.error(&view, slot, &own_ip).into();
    let sent_on = session.asking || brings_keys;
    if gathered && brings_keys {
        core.engine.gatherings.gets_on(slot);
    }
    if gathered && (brings_keys || session.gathering.as_ref().is_some_and(|own| own.slot == slot)) {
        // Who gathers does not wait for himself: for him the slot is what the cluster state says.
        let stated = view.access(slot);
        let is_closed_here = (access, stated) == (Access::Migrating, Access::Mine);
        return decide(if is_closed_here { stated } else { access }, sent_on && stated.is_served())
            .map_err(in_words);
    }
    let decided = if gathered && found.some_missing { Err(Refusal::Split) } else { decide(access, sent_on) };
    decided.map_err(|refusal| match patience {
        // It is about to be this node's own, or to leave it: who is sent away now would be sent back.
        Patience::Wait => Refused::Stop(Stop::Held),
        Patience::Over(_) | Patience::NoHold => in_words(refusal),
    })
}
