//! The refusals that depend on the state of this node, in Redis' order: OOM, MISCONF, NOREPLICAS, READONLY,
//! subscriber mode and MASTERDOWN.
//!
//! In Redis they all come after MOVED, ASK and CLUSTERDOWN, because this node's trouble does not concern a
//! command that belongs on another. Routing needs the lane lock, under which eviction cannot run. So [`check`]
//! runs first, and only a command that it refuses is routed by [`routing_error_or`].
//!
//! `control/refusals.rs` reports these conditions to operators.

use super::execute::Runner;
use super::queue;
use crate::clients::ClientKind;
use crate::commands::framework::invoke::call::{self, Call};
use crate::commands::framework::invoke::locks::{self, Refused, WaitReason};
use crate::commands::framework::invoke::{pubsub, replica};
use crate::commands::framework::session::Session;
use crate::commands::server::script::declared_flags;
use crate::commands::{Args, Flags, Spec};
use crate::core::NodeCore;
use crate::expiry;
use capstan_node_engine::config::Mode;
use capstan_node_engine::persistence;
use capstan_node_resp::Error;
use capstan_node_store::{Busy, WaitPolicy};

/// Checks that the state of this node allows a command that has passed `call::admit`. `is_replica` is this
/// node's role.
#[inline]
pub(super) fn check(
    core: &NodeCore,
    session: &Session,
    spec: &Spec,
    call: &Call<'_>,
    is_replica: bool,
) -> Result<(), Error> {
    let does = row_flags(session, spec);
    if !is_replica && does.contains(Flags::DENYOOM) && !expiry::make_room(core) {
        return Err(Error::OutOfMemory);
    }
    // The commands that a gateway runs itself need no data.
    if core.disk.is_troubled() && session.kind != ClientKind::Gateway {
        let (writes, runs_while_loading) = (does.contains(Flags::WRITE), does.contains(Flags::LOADING));
        persistence::refusal(&core.disk, writes, runs_while_loading, call.keys)?;
    }
    if is_replica {
        return check_replica(core, session, spec, call.args);
    }
    if does.contains(Flags::WRITE) && core.engine.log.lacks_replicas() {
        return Err(Error::NoReplicas);
    }
    pubsub::check_subscriber_mode(session, spec)
}

/// Marks the WAL that the node has not read as superseded, if the command writes. The mark must be on disk before
/// the write is acknowledged, so the command moves to a thread that may block.
#[cold]
pub(super) fn mark_wal_before_write(
    core: &NodeCore,
    session: &Session,
    spec: &Spec,
    wait_policy: WaitPolicy,
) -> Result<(), WaitReason> {
    if !row_flags(session, spec).contains(Flags::WRITE) {
        return Ok(());
    }
    if wait_policy == WaitPolicy::Worker {
        return Err(WaitReason::Long);
    }
    core.disk.supersede_unread_wal();
    Ok(())
}

/// Returns the flags of a command's row or, for EXEC, the combined flags of the queued commands' rows.
#[inline]
fn row_flags(session: &Session, spec: &Spec) -> Flags {
    let queued = session.multi.as_ref().filter(|_| spec.flags.contains(Flags::EXEC));
    queued.map_or(spec.flags, |multi| multi.flags)
}

#[inline(never)]
fn check_replica(core: &NodeCore, session: &Session, spec: &Spec, args: Args<'_>) -> Result<(), Error> {
    let flags_of = |spec: &Spec, args: Args<'_>| match spec.flags.contains(Flags::SCRIPT) {
        true => replica::script_flags(spec.flags, declared_flags(core, spec, args)),
        false => spec.flags,
    };
    let own = flags_of(spec, args);
    let (mut any, mut all) = (own, own);
    if let Some(multi) = session.multi.as_ref().filter(|_| spec.flags.contains(Flags::EXEC)) {
        if multi.conditions.is_some() {
            all.remove(Flags::STALE);
        }
        for (command, args) in &multi.queue {
            let flags = flags_of(command.spec, args.args());
            (any, all) = (any | flags, all & flags);
        }
    }
    if any.contains(Flags::WRITE) {
        return Err(Error::ReadOnly);
    }
    pubsub::check_subscriber_mode(session, spec)?;
    if !all.contains(Flags::STALE) && replica::refuses_stale_reads(core) {
        return Err(replica::master_down());
    }
    Ok(())
}

/// Returns the refusal for a command that [`check`] has refused with `error`. If this node does not serve the
/// command's keys now, that is the redirection, the error or the reason to wait that routing gives.
#[cold]
pub(super) fn routing_error_or(
    core: &NodeCore,
    session: &Session,
    spec: &'static Spec,
    call: &Call<'_>,
    runner: &Runner<'_>,
    error: Error,
) -> Refused {
    let is_read_only = matches!(error, Error::ReadOnly);
    let writes = is_read_only || row_flags(session, spec).contains(Flags::WRITE);
    // A plain group redirects nothing, but tells a writer to look for the primary.
    let has_routes = core.engine.is_sharded || core.engine.mode == Mode::Cluster && writes;
    let is_exec = spec.flags.contains(Flags::EXEC);
    let (mut now, wait_policy) = (runner.now, runner.wait_policy);
    let routed = if !has_routes || core.disk.is_loading() {
        Ok(())
    } else if is_exec {
        queue::lock(core, session, &mut now, wait_policy).map(drop)
    } else if let Some(key) = call.keys.first() {
        // If a write passes routing, this node was promoted after the READONLY check, so retry.
        let retry = || Err(Busy { lane: core.lanes().of(key.slot) }.into());
        let is_promoted = || is_read_only && !replica::is_replica(core);
        queue::route(core, session, spec, call, now, wait_policy)
            .and_then(|()| if is_promoted() { retry() } else { Ok(()) })
    } else if writes && core.engine.view().shard().is_some() && !core.engine.serving.covers(now.boot) {
        match locks::without_lease(core, now, None) {
            Refused::Error(_) if is_read_only => Ok(()),
            refused @ (Refused::Error(_) | Refused::Wait(_)) => Err(refused),
        }
    } else {
        Ok(())
    };
    routed.err().unwrap_or_else(|| if is_exec { call::discarded(&error) } else { error }.into())
}
