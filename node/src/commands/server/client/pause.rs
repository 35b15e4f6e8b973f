//! CLIENT PAUSE and CLIENT UNPAUSE, and the check of which commands CLIENT PAUSE stops.

use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::clients::pause::Mode;
use crate::commands::framework::invoke::locks::WaitReason;
use crate::commands::framework::session::Session;
use crate::commands::{Args, Ctx, Flags, Outcome, Spec};
use crate::core::NodeCore;
use capstan_node_resp::Error;
use capstan_node_store::{Busy, WaitPolicy};
use capstan_proto::env::BootInstant;
use std::time::Duration;

/// `CLIENT PAUSE timeout [WRITE | ALL]`
pub(super) fn pause(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let mode = match args.len() {
        3 => Mode::All,
        4 if args.is(3, "all") => Mode::All,
        4 if args.is(3, "write") => Mode::Write,
        4 => return Err(Error::err("CLIENT PAUSE mode must be WRITE or ALL")),
        _ => {
            let name = String::from_utf8_lossy(args.at(1));
            return Err(Error::err(format!(
                "unknown subcommand or wrong number of arguments for '{name}'. Try CLIENT HELP."
            )));
        }
    };
    let timeout = args.int(2).map_err(|_| Error::err("timeout is not an integer or out of range"))?;
    let milliseconds = u64::try_from(timeout).map_err(|_| Error::err("timeout is negative"))?;
    if timeout.checked_add_unsigned(ctx.now.0).is_none() {
        return Err(Error::err("timeout is out of range"));
    }
    ctx.core.pause.begin(mode, milliseconds, ctx.core.now());
    tracing::info!(
        client = ctx.session.client.as_ref().map(|client| client.id),
        writes_only = mode == Mode::Write,
        milliseconds,
        "clients paused"
    );
    // Defer the reply until the commands that began before CLIENT PAUSE have finished. A transaction skips
    // this, because it must not wait for other lanes while it holds its own.
    if ctx.within.may_wait()
        && let Some(busy) = first_busy(ctx.core, 0)
        && let Some(core) = ctx.core.me.upgrade()
    {
        ctx.session.later = Some(DeferredReply::new(OnDisconnect::Cancel, async move {
            let mut next = Some(busy);
            while let Some(busy) = next {
                core.lanes().turn(busy).await;
                next = first_busy(&core, busy.lane);
            }
            Answer::without_data(Ok(Some(b"+OK\r\n".to_vec())))
        }));
        return Ok(());
    }
    ctx.out.ok();
    Ok(())
}

/// Locks and releases each lane from `first` on, to wait for commands that began before CLIENT PAUSE. Stops
/// at the first lane that a long command holds, and returns that lane.
fn first_busy(core: &NodeCore, first: usize) -> Option<Busy> {
    (first..core.lanes().count()).find_map(|lane| core.lanes().claim(lane, WaitPolicy::Worker).err())
}

/// `CLIENT UNPAUSE`
pub(super) fn unpause(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    if ctx.core.pause.is_on(ctx.core.now()) {
        tracing::info!(client = ctx.session.client.as_ref().map(|client| client.id), "clients unpaused");
    }
    ctx.core.pause.lift();
    ctx.out.ok();
    Ok(())
}

/// Returns `Err` if CLIENT PAUSE stops the command. Otherwise returns whether a pause is in effect, during which
/// the command must not delete expired keys. The caller must hold the command's lanes.
#[inline(always)]
pub(crate) fn check(
    core: &NodeCore,
    session: &mut Session,
    spec: &Spec,
    args: Args<'_>,
    now: BootInstant,
) -> Result<bool, WaitReason> {
    if core.pause.is_on(now) { check_paused(core, session, spec, args, now) } else { Ok(false) }
}

#[cold]
fn check_paused(
    core: &NodeCore,
    session: &mut Session,
    spec: &Spec,
    args: Args<'_>,
    now: BootInstant,
) -> Result<bool, WaitReason> {
    session.is_paused = match core.pause.current(now) {
        None => return Ok(false),
        Some((Mode::All, _)) => true,
        Some((Mode::Write, _)) if spec.flags.contains(Flags::EXEC) => {
            let mut queue = session.multi.iter().flat_map(|multi| &multi.queue);
            queue.any(|(command, args)| may_replicate(core, command.spec, args.args()))
        }
        Some((Mode::Write, _)) => may_replicate(core, spec, args),
    };
    if session.is_paused { Err(WaitReason::Paused) } else { Ok(true) }
}

/// Returns whether Redis would treat the command as one that may be propagated to replicas.
pub(crate) fn may_replicate(core: &NodeCore, spec: &Spec, args: Args<'_>) -> bool {
    match (spec.container, spec.name) {
        ("", "eval" | "evalsha" | "fcall") => {
            crate::commands::server::script::declared_flags(core, spec, args)
                .is_none_or(|flags| !flags.contains(capstan_node_lua::Flags::NO_WRITES))
        }
        ("", "publish" | "spublish" | "pfcount") | ("function", "load" | "delete" | "flush" | "restore") => {
            true
        }
        _ => spec.flags.contains(Flags::WRITE),
    }
}

/// Returns the CLIENT PAUSE fields of `INFO clients`, under Valkey's names.
pub(crate) fn info_fields(pause: Option<(Mode, Duration)>) -> [(&'static str, String); 3] {
    let (reason, actions, left) = match pause {
        None => ("none", "none", Duration::ZERO),
        Some((Mode::Write, left)) => ("client_pause", "write", left),
        Some((Mode::All, left)) => ("client_pause", "all", left),
    };
    [
        ("paused_reason", reason.into()),
        ("paused_actions", actions.into()),
        ("paused_timeout_milliseconds", left.as_millis().to_string()),
    ]
}
