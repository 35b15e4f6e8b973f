//! Limits what a RESP2 subscriber may send, and redirects commands on shard channels.
//!
//! Every member of the slot's shard serves its shard channels, a replica too. They touch no data, so they
//! need neither a lane nor the lease, and go on while the shard fails over or the cluster is down.

use crate::clients::ClientKind;
use crate::commands::framework::session::{Session, own_ip};
use crate::commands::framework::{Args, Flags, Outcome, Spec};
use crate::core::NodeCore;
use crate::pubsub::shards::Relation;
use capstan_node_engine::view::route::Refusal;
use capstan_node_engine::view::slot_pause::PauseAction;
use capstan_node_resp::Error;
use capstan_proto::slot::Slot;

/// The commands allowed in subscriber mode. A RESP2 client can distinguish their replies from messages.
const IN_SUBSCRIBER_MODE: [&str; 9] = [
    "ping",
    "subscribe",
    "unsubscribe",
    "psubscribe",
    "punsubscribe",
    "ssubscribe",
    "sunsubscribe",
    "quit",
    "reset",
];

/// Refuses a command that a RESP2 subscriber may not send.
#[inline]
pub(crate) fn check_subscriber_mode(session: &Session, spec: &Spec) -> Outcome {
    if session.is_in_subscriber_mode()
        && !(spec.container.is_empty() && IN_SUBSCRIBER_MODE.contains(&spec.name))
    {
        return Err(not_in_subscriber_mode(&spec.full_name()));
    }
    Ok(())
}

/// Returns the error for a `command` that a RESP2 subscriber may not send.
pub(crate) fn not_in_subscriber_mode(command: &str) -> Error {
    Error::err(format!(
        "Can't execute '{command}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
    ))
}

/// Checks the shard channels of a command, if it has any, before it is run or queued.
#[inline(never)]
pub(crate) fn admit(core: &NodeCore, session: &Session, spec: &Spec, args: Args<'_>) -> Outcome {
    if !spec.flags.contains(Flags::PUBSUB) || spec.keys.specs().is_empty() {
        return Ok(());
    }
    if session.kind != ClientKind::Direct && spec.name != "spublish" {
        // A gateway subscribes at all nodes.
        return Ok(());
    }
    let (_, last, _) = spec.keys.one_run();
    check(core, session, args.from(1).take(usize::try_from(last).unwrap_or(usize::MAX)))
}

/// Checks that all `channels` hash to the same slot, and that this node serves that slot.
pub(crate) fn check<'n>(
    core: &NodeCore,
    session: &Session,
    channels: impl Iterator<Item = &'n [u8]>,
) -> Outcome {
    let mut slots = channels.map(Slot::of_key);
    if !core.engine.is_sharded {
        return Ok(());
    }
    let Some(slot) = slots.next() else { return Ok(()) };
    if slots.any(|other| other != slot) {
        return Err(Error::CrossSlot);
    }
    let view = core.engine.view();
    let is_served = match Relation::of(&view, slot) {
        Relation::Own => true,
        // While the migration is being committed, the source may see the commit first and would redirect the
        // client back here.
        Relation::Arriving => {
            session.asking || core.engine.pauses.action_for_slot(core.now(), Some(slot)) == PauseAction::Wait
        }
        Relation::Importing => session.asking,
        Relation::Foreign => false,
    };
    if is_served {
        return Ok(());
    }
    let refusal =
        view.for_redirects().owner(slot).map_or(Refusal::Unowned, |shard| Refusal::Moved(shard.primary));
    Err(refusal.error(&view, slot, own_ip(session)))
}
