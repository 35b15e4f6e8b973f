//! Decides what a gateway client may queue after MULTI, and where EXEC runs the queue. It does no I/O.
//!
//! The gateway keeps the queue, and sends it with EXEC as one part. So a transaction is retried as a whole.

use super::batch::{PartKind, Target};
use super::merge::Merge;
use super::route::{self, Route, RouteContext};
use crate::commands::framework::invoke::call::discarded;
use crate::commands::framework::session::Multi;
use crate::commands::{Args, Flags, Spec};
use crate::gateway::wire::{self, Control};
use capstan_node_resp::Error;
use capstan_proto::slot::Slot;

/// Checks that a command with this `route` can be part of a transaction.
pub(super) fn check_queued(spec: &Spec, route: &Route) -> Result<(), Error> {
    let remedy = match route {
        Route::Refused(error) => return Err(error.clone()),
        Route::Split(_) | Route::Algebra => return Err(route::cross_slot()),
        // Other shards fetch a script when they need it.
        Route::AllPrimaries(Merge::Maximum) => return Ok(()),
        Route::AllPrimaries(_) if spec.name == "load" => return Ok(()),
        Route::Database if spec.name != "flushall" => ", or use a pinned database by adding /1 to the URL",
        Route::Database | Route::AllPrimaries(_) | Route::AllNodes(_) => "",
        Route::Local
        | Route::Anywhere
        | Route::Info
        | Route::Transaction
        | Route::Slot(_)
        | Route::AnyPrimary
        | Route::Wait => return Ok(()),
    };
    Err(Error::err(format!(
        "Command '{}' needs several nodes: send it outside the transaction{remedy}",
        spec.full_name()
    )))
}

/// Returns the slot whose primary runs the queue, or `None` if this node can run it. `exec` holds the arguments of
/// EXEC, and `watched` is the slot of the watched keys.
pub(super) fn slot_of(
    multi: &Multi,
    exec: Args<'_>,
    watched: Option<Slot>,
    default_slot: Slot,
    context: RouteContext,
) -> Result<Option<Slot>, Error> {
    let (mut slot, mut needs_primary, mut local_command) = (watched, false, None);
    if exec.key_count() > 0 {
        let of_conditions =
            route::common_slot(exec, context).filter(|own| watched.is_none_or(|it| it == *own));
        slot = Some(of_conditions.ok_or_else(route::cross_slot)?);
    }
    for (command, args) in &multi.queue {
        match route::of(command.spec, args.args(), context) {
            Route::Local => local_command = Some(command.spec),
            Route::Anywhere | Route::Info | Route::Transaction => {}
            Route::Slot(own) if *slot.get_or_insert(own) != own => return Err(route::cross_slot()),
            _ => needs_primary = true,
        }
    }
    let slot = slot.or(needs_primary.then_some(default_slot));
    match (slot, local_command) {
        (Some(slot), None) if context.is_pinned && slot != default_slot => Err(route::cross_slot()),
        (Some(_), Some(spec)) => Err(discarded(&Error::err(format!(
            "Command '{}' runs on the gateway, and the others where their keys are: send it outside the transaction",
            spec.full_name()
        )))),
        (None, _) | (Some(_), None) => Ok(slot),
    }
}

pub(super) fn part_kind(multi: &Multi, target: Target) -> PartKind {
    PartKind {
        target,
        commands: multi.queue.len() + 1,
        is_repeatable: multi.queue.iter().all(|(command, _)| route::is_repeatable(command.spec)),
        may_wait: multi.flags.contains(Flags::SCRIPT),
    }
}

pub(super) fn encode(multi: &Multi, exec: Args<'_>, out: &mut Vec<u8>) {
    Control::Multi.encode(out);
    multi.queue.iter().for_each(|(_, args)| wire::encode_command(args.args().from(0), out));
    wire::encode_command(exec.from(0), out);
}
