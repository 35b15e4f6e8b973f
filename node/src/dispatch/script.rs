//! The dispatch steps before and after a command that runs scripts, and the handling of commands that wait
//! for a long script.

use super::chunk::Chunk;
use crate::clients::scripts::{GATE, GateGuard};
use crate::commands::framework::invoke::call::Call;
use crate::commands::framework::invoke::locks::{self, LaneSet, Now, Refused, WaitReason};
use crate::commands::framework::session::Session;
use crate::commands::server::script::{self, long, reach};
use crate::commands::{Args, Ctx, Flags, Spec};
use crate::core::NodeCore;
use capstan_node_engine::config::Mode;
use capstan_node_engine::engine::readers::BATCH;
use capstan_node_engine::scripting::Reach;
use capstan_node_store::{Busy, WaitPolicy};
use std::time::Duration;

/// While this many long scripts are running, each on its own thread, further scripts wait for a permit like
/// long commands.
const LONG_SCRIPTS_MAX: usize = 64;
/// A waiting command notices a change of `busy-reply-threshold` within this time.
const THRESHOLD_POLL: Duration = Duration::from_secs(1);
/// How often a script's first run, while it waits for the script gate on a blocking thread, checks whether it
/// may proceed without the gate.
const FIRST_RUN_POLL: Duration = Duration::from_millis(10);

/// The pseudo lane number in a [`Busy`] that stands for a starving thread, which goes before new scripts.
const STARVATION: usize = BATCH - 1;

/// A read-only row of the command table. A script that a replica may serve is routed by this row instead of
/// its own.
static ON_REPLICA: Spec = Spec { flags: Flags::READONLY, ..Spec::DEFAULT };
/// The row by which a script that declares writes is routed, even if EVAL_RO or FCALL_RO calls it.
static ON_PRIMARY: Spec = Spec::DEFAULT;

/// Returns the row that decides whether this node may serve a script with the `declared` flags. As on a Redis
/// replica, a script without flags starts, and fails at its first write.
fn row_for_flags(
    core: &NodeCore,
    session: &Session,
    spec: &'static Spec,
    declared: Option<capstan_node_lua::Flags>,
) -> &'static Spec {
    if declared.is_some_and(|flags| !flags.contains(capstan_node_lua::Flags::NO_WRITES)) {
        &ON_PRIMARY
    } else if session.readonly || !core.engine.is_sharded {
        &ON_REPLICA
    } else {
        spec
    }
}

/// Returns the row that decides whether this node may serve a command. A node with a lease is no replica, so
/// it need not look up a script's flags.
#[inline]
pub(super) fn routing_row(
    core: &NodeCore,
    session: &Session,
    spec: &'static Spec,
    args: Args<'_>,
    now: Now,
) -> &'static Spec {
    if !spec.flags.contains(Flags::SCRIPT) || core.engine.serving.covers(now.boot) {
        return spec;
    }
    row_for_flags(core, session, spec, script::declared_flags(core, spec, args))
}

/// Returns whether a command is a script, or the EXEC of a transaction that contains one.
#[inline]
pub(super) fn runs_script(session: &Session, spec: &Spec) -> bool {
    spec.flags.contains(Flags::SCRIPT)
        || session.multi.as_ref().is_some_and(|multi| multi.flags.contains(Flags::SCRIPT))
}

/// Takes the script gate once for a pipeline of scripts, on a node where each of them needs it. Worker threads would
/// otherwise wake each other for every script. The chunk ends after [`long::INLINE_MAX`], which bounds their wait.
#[inline]
pub(super) fn gate_for_pipeline<'c>(core: &'c NodeCore, chunk: Chunk<'_>) -> Option<GateGuard<'c>> {
    let is_script = |call: Call<'_>| call.command.is_some_and(|it| it.spec.flags.contains(Flags::SCRIPT));
    let is_worthwhile = chunk.len() > 1 && !core.engine.is_sharded && chunk.calls().all(is_script);
    is_worthwhile.then(|| core.running_scripts.gate.claim(WaitPolicy::Worker).ok())?
}

/// Returns whether the next script may have to free memory. That can take long, so a pipeline must not hold the gate.
pub(super) fn must_free_memory(core: &NodeCore) -> bool {
    let memory = &core.engine.memory;
    memory.limit().is_some() && memory.counted() > memory.eviction_threshold()
}

/// Prepares a script or an EXEC before its lanes are locked. Returns the script gate's guard if the gate is
/// needed, and the command table row that decides whether this node may serve the call.
pub(super) fn before<'c>(
    core: &'c NodeCore,
    session: &mut Session,
    spec: &'static Spec,
    call: &Call<'_>,
    wait_policy: WaitPolicy,
) -> Result<(Option<GateGuard<'c>>, &'static Spec), Refused> {
    // Reject EVAL after SCRIPT DEBUG before checking the slot's owner. Otherwise the client would follow
    // MOVED on a new connection without debug mode, which would run the script.
    if spec.name.starts_with("eval") {
        script::check_debugger(&session.scripts)?;
    }
    if call.keys.is_empty() {
        check_lease_without_keys(core, session)?;
    }
    if wait_policy == WaitPolicy::Worker && core.running_scripts.count() >= LONG_SCRIPTS_MAX {
        return Err(WaitReason::Long.into());
    }
    if core.lanes().starvation.exists() {
        yield_to_starving_threads(core, wait_policy)?;
    }
    session.scripts.is_out_of_memory =
        !spec.flags.contains(Flags::READONLY) && !crate::expiry::make_room(core);
    if core.engine.mode == Mode::Emulated {
        return Ok((Some(core.running_scripts.gate.claim(wait_policy)?), spec));
    }
    if !core.engine.is_sharded {
        // A script with keys locks only their lanes.
        session.scripts.checked_slot =
            super::queue::first_checked_slot(core, session).filter(|_| call.keys.is_empty());
        let routed = match spec.flags.contains(Flags::EXEC) {
            true => spec,
            false => row_for_flags(core, session, spec, script::declared_flags(core, spec, call.args)),
        };
        return Ok((Some(core.running_scripts.gate.claim(wait_policy)?), routed));
    }
    session.scripts.source_digest = None;
    if session.link.is_some() {
        // The script is confined to one slot.
        let is_exec = spec.flags.contains(Flags::EXEC);
        let declared = || script::declared_flags(core, spec, call.args);
        return Ok((None, if is_exec { spec } else { row_for_flags(core, session, spec, declared()) }));
    }
    if spec.flags.contains(Flags::EXEC) {
        let lanes = || super::queue::lanes(core, session);
        return Ok((gate_in_cluster(core, reach::of_transaction(core, session), lanes, wait_policy)?, spec));
    }
    let (flags, reach) = reach::of_call(core, spec, call.args, &mut session.scripts.source_digest);
    let lanes = || LaneSet::of(core, call.keys);
    Ok((gate_in_cluster(core, reach, lanes, wait_policy)?, row_for_flags(core, session, spec, flags)))
}

/// Holds a new script back while running scripts starve a thread, but not behind a script that is past
/// `busy-reply-threshold`, which may never end.
#[cold]
fn yield_to_starving_threads(core: &NodeCore, wait_policy: WaitPolicy) -> Result<(), Busy> {
    let starvation = &core.lanes().starvation;
    while starvation.exists() && long::any_overdue(core).is_none() {
        if wait_policy == WaitPolicy::Worker {
            return Err(Busy { lane: STARVATION });
        }
        if !long::block_on(starvation.until_ended()) {
            break;
        }
    }
    Ok(())
}

/// Treats a script that declares no keys like any other command on a primary without a lease. Once it runs,
/// it can no longer be retried. A transaction with keys is checked when they are locked.
fn check_lease_without_keys(core: &NodeCore, session: &Session) -> Result<(), Refused> {
    let engine = &core.engine;
    if engine.serving.covers(engine.serving.now(&*engine.env.clock)) {
        return Ok(());
    }
    let view = engine.view();
    let is_primary = view.shard().is_some_and(|shard| shard.primary == view.me());
    let is_aborted = session.multi.as_ref().is_some_and(|multi| multi.aborted);
    if is_primary && !is_aborted && super::queue::first_checked_slot(core, session).is_none() {
        return Err(locks::without_lease(core, Now::read(core), None));
    }
    Ok(())
}

/// Locks the script gate if `reach` says that the script may use several slots. `next_lanes` returns the
/// lanes that the caller locks next.
fn gate_in_cluster(
    core: &NodeCore,
    reach: Reach,
    next_lanes: impl FnOnce() -> LaneSet,
    wait_policy: WaitPolicy,
) -> Result<Option<GateGuard<'_>>, Busy> {
    let gate = &core.running_scripts.gate;
    let guard = loop {
        match (reach, wait_policy) {
            (Reach::OneSlot, _) => return Ok(None),
            (Reach::Unknown, _) if reach::first_run_skips_gate(core) => return Ok(None),
            (Reach::Unknown, WaitPolicy::Blocks) => {
                if let Some(guard) = gate.lock_within(FIRST_RUN_POLL) {
                    break guard;
                }
            }
            (Reach::Unknown | Reach::SeveralSlots, _) => break gate.claim(wait_policy)?,
        }
    };
    if wait_policy == WaitPolicy::Blocks {
        // This thread will wait for its lanes while it holds the gate. Record which lanes, so that a script
        // that holds one of them and wants the gate can detect the deadlock.
        let lanes = next_lanes();
        gate.mark_long_hold();
        gate.set_awaited((0..core.lanes().count()).filter(|lane| lanes.has(*lane)));
    }
    Ok(Some(guard))
}

/// Finishes a script or an EXEC while its lanes are held. Returns whether a script accessed a slot under the
/// lease.
pub(super) fn after(ctx: &mut Ctx<'_>, now: Now) -> bool {
    let after = &mut ctx.session.scripts;
    // After a slow script, yield: the pipeline's next commands would otherwise run with the time that was
    // read before the script.
    after.must_yield |= after.last_clock_read.since(now.boot) >= long::INLINE_MAX;
    std::mem::take(&mut after.under_lease)
}

/// Returns the error BUSY if the command would have to wait for a script that has run past
/// `busy-reply-threshold`. Otherwise returns `stop` as the reason to wait.
#[cold]
pub(super) fn unless_overdue(core: &NodeCore, call: &Call<'_>, stop: WaitReason) -> Refused {
    let needs_all = || call.command.is_some_and(|command| command.spec.flags.contains(Flags::WHOLE_NODE));
    let error = match &stop {
        WaitReason::Busy(busy) => long::overdue_holder(core, |lane| lane == busy.lane),
        WaitReason::Long if needs_all() => long::overdue_holder(core, |lane| lane != GATE),
        WaitReason::Long | WaitReason::Paused | WaitReason::Lease | WaitReason::Moving(_) => None,
    };
    error.map_or(Refused::Wait(stop), Refused::Error)
}

/// Waits until the lane, gate or batch in `busy` can be tried again, or until the script that holds it is past
/// `busy-reply-threshold`.
pub async fn wait_for_lane(core: &NodeCore, busy: Busy) {
    if busy.lane == STARVATION {
        // After a timeout, the next attempt looks for an overdue script.
        let _ = tokio::time::timeout(THRESHOLD_POLL, core.lanes().starvation.until_ended()).await;
        return;
    }
    let overdue = async {
        loop {
            let holder = core.running_scripts.holder(|lane| lane == busy.lane);
            let run_for = holder.map_or(Duration::ZERO, |script| core.now().since(script.began));
            match long::threshold(core).map_or(THRESHOLD_POLL, |limit| limit.saturating_sub(run_for)) {
                Duration::ZERO => return,
                left => tokio::time::sleep(left.min(THRESHOLD_POLL)).await,
            }
        }
    };
    let is_young_holder = || core.engine.is_sharded && !reach::first_run_skips_gate(core);
    tokio::select! {
        biased;
        () = core.running_scripts.gate.turn(), if busy.lane == GATE => {}
        () = core.engine.readers.until_batch_ends(), if busy.lane == BATCH => {}
        () = core.lanes().turn(busy), if busy.lane != GATE && busy.lane != BATCH => {}
        // Retry after `FIRST_RUN_WAIT_MAX`, because a script's first run may then proceed without the gate.
        // Other commands just wait again.
        () = tokio::time::sleep(reach::FIRST_RUN_WAIT_MAX), if busy.lane == GATE && is_young_holder() => {}
        () = overdue => {}
    }
}
