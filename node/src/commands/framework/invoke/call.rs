//! Runs one command, whether it comes from a client, from EXEC or from a script.
//!
//! A client's command takes three steps:
//!
//! 1. [`admit`] performs the checks that need no lane, and `dispatch/refusals.rs` those of the node's state.
//! 2. `locks` determines which lanes the command needs, and whether it may access them.
//! 3. [`call`] runs the command with its lanes locked. It is the only caller of a command's function, so
//!    calls, failures and durations are counted there.
//!
//! EXEC takes the first two steps once for the whole transaction. A script's commands are checked by the
//! `admit` in `script/run.rs` instead of [`admit`]. Both check the user's permissions with `acl_check.rs`.

use super::account::Account;
use super::{hotkeys, monitor, pubsub, stopwatch, tracking};
use crate::commands::framework::lookup::Command;
use crate::commands::framework::session::Session;
use crate::commands::framework::{Ctx, Flags, Group, Spec, acl_check, missing};
use crate::core::NodeCore;
use crate::expiry;
use capstan_node_resp::args::Args;
use capstan_node_resp::key::KeyAt;
use capstan_node_resp::{Error, Reply};
use capstan_node_store::{Busy, Unanswered};
use std::sync::atomic::Ordering;

/// A parsed command.
#[derive(Debug, Clone, Copy)]
pub struct Call<'a> {
    /// The command's row, or `None` if the command is unknown.
    pub command: Option<Command>,
    pub args: Args<'a>,
    pub keys: &'a [KeyAt],
}

/// The context in which a command runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Within {
    /// Directly for a client.
    Connection,
    /// Inside EXEC, which holds the lanes of all queued commands.
    Exec,
    /// Inside a script, which has locked the command's lanes.
    Script,
}

impl Within {
    /// Returns whether the command may block or defer its reply. Inside EXEC or a script it may not, because
    /// the lanes of the whole transaction or script would stay locked while it waits.
    #[inline]
    #[must_use]
    pub const fn may_wait(self) -> bool {
        match self {
            Self::Connection => true,
            Self::Exec | Self::Script => false,
        }
    }
}

/// Performs the checks that need no lane: command name, arity, authentication and permissions, use in MULTI,
/// cross-slot keys and shard channels.
#[inline]
pub(crate) fn admit(core: &NodeCore, session: &Session, call: &Call<'_>) -> Result<Command, Error> {
    let Some(command) = call.command else { return Err(unknown(call.args)) };
    match check(core, session, command, call) {
        Ok(()) => Ok(command),
        Err(error) if command.spec.flags.contains(Flags::EXEC) => Err(discarded(&error)),
        Err(error) => Err(error),
    }
}

/// Returns the error for a command that is refused inside MULTI. Of the two servers, only Valkey refuses CLIENT
/// REPLY there, so that command gets Valkey's text.
#[cold]
fn not_in_multi(spec: &Spec) -> Error {
    if spec.container != "client" {
        return Error::NotInMulti;
    }
    Error::err(format!("Command '{}' not allowed inside a transaction", spec.full_name()))
}

#[inline]
fn check(core: &NodeCore, session: &Session, command: Command, call: &Call<'_>) -> Result<(), Error> {
    let spec = command.spec;
    check_permitted(core, session, command, call)?;
    if core.engine.is_sharded
        && let [first, rest @ ..] = call.keys
        && rest.iter().any(|key| key.slot != first.slot)
    {
        return Err(Error::CrossSlot);
    }
    if spec.flags.contains(Flags::PUBSUB) {
        pubsub::admit(core, session, spec, call.args)?;
    }
    Ok(())
}

/// Performs the checks of [`admit`] that do not concern slots.
#[inline]
pub(crate) fn check_permitted(
    core: &NodeCore,
    session: &Session,
    command: Command,
    call: &Call<'_>,
) -> Result<(), Error> {
    let spec = command.spec;
    check_arity(spec, call)?;
    if spec.flags.contains(Flags::NO_MULTI) && session.multi.is_some() {
        return Err(not_in_multi(spec));
    }
    if !session.authenticated | session.login.is_checked {
        acl_check::admit(core, session, command, call.args)?;
    }
    Ok(())
}

/// Checks the number of arguments, and that a container has a known subcommand.
#[inline]
pub(crate) fn check_arity(spec: &'static Spec, call: &Call<'_>) -> Result<(), Error> {
    let count = call.args.len();
    let is_valid = spec.accepts_argc(count) && (spec.subcommands.is_empty() || spec.runs_alone(count));
    if is_valid { Ok(()) } else { Err(arity_error(spec, call)) }
}

/// Builds the error for a wrong number of arguments, or for a missing or unknown subcommand.
#[cold]
fn arity_error(spec: &'static Spec, call: &Call<'_>) -> Error {
    if !spec.subcommands.is_empty()
        && let Some(name) = call.args.get(1)
    {
        let shown = String::from_utf8_lossy(&name[..name.len().min(128)]).into_owned();
        return Error::UnknownSubcommand(shown.into(), spec.name);
    }
    Error::WrongArity(spec.full_name().into())
}

/// Builds the error for an unknown command. Like Redis, it quotes up to 128 bytes of the name and up to 128
/// bytes of the arguments.
#[cold]
fn unknown(args: Args<'_>) -> Error {
    let shown =
        |bytes: &[u8], most: usize| String::from_utf8_lossy(&bytes[..bytes.len().min(most)]).into_owned();
    let mut text = format!("'{}', with args beginning with: ", shown(args.at(0), 128));
    let mut listed = 0;
    for arg in args.from(1) {
        if listed >= 128 {
            break;
        }
        let arg = shown(arg, 128 - listed);
        listed += arg.len() + 3;
        text.push_str(&format!("'{arg}' "));
    }
    text.extend(missing::reason(args.at(0)));
    Error::UnknownCommand(text.into())
}

/// Wraps the `error` for which EXEC was refused in an EXECABORT error.
#[cold]
pub(crate) fn discarded(error: &Error) -> Error {
    let text = error.to_string();
    let text = text.strip_prefix("ERR ").unwrap_or(&text);
    Error::Custom(format!("EXECABORT Transaction discarded because of: {text}").into())
}

/// Replies with `error` to a command that will not run. An open transaction is marked as aborted, or is ended
/// if the command is EXEC.
#[cold]
pub(crate) fn refuse(
    core: &NodeCore,
    session: &mut Session,
    out: &mut Reply,
    command: Option<Command>,
    error: &Error,
) {
    core.note_error(error);
    if let Some(command) = command {
        core.engine.stats.command(command.id).rejected.fetch_add(1, Ordering::Relaxed);
    }
    if command.is_some_and(|command| command.spec.flags.contains(Flags::EXEC)) {
        (session.multi, session.was_exec_refused) = (None, true);
        core.lanes().unwatch(&mut session.watched);
    } else if let Some(multi) = &mut session.multi {
        multi.aborted = true;
    }
    tracking::end_caching(session);
    out.error(error);
}

/// Runs a command whose lanes are locked and whose access has been checked. Writes its reply or its error to
/// `ctx.out`.
///
/// Returns `Err` if a command that locks lanes one at a time, such as SCAN, finds a lane busy. The command
/// has then had no effect, and must be run again. This cannot happen inside EXEC or a script.
#[inline(always)]
pub(crate) fn call(
    ctx: &mut Ctx<'_>,
    account: &mut Account<'_>,
    command: Command,
    args: Args<'_>,
) -> Result<(), Busy> {
    // Save `ctx.within`, because EXEC changes it and does not restore it.
    let (before, total_before, within) = (ctx.out.len(), ctx.out.total_len(), ctx.within);
    ctx.data.set_touching(!ctx.session.no_touch);
    let is_monitored = ctx.core.monitors.any();
    if is_monitored {
        monitor::before(ctx, command.spec, args);
    }
    let measured = ctx.core.hotkeys.is_active().then(|| ctx.core.now());
    let mut outcome = match ctx.session.tracking {
        _ if command.spec.group == Group::Cluster && ctx.core.config().is_plain() => {
            Err(no_cluster_support())
        }
        None => command.spec.run.call(ctx, args),
        Some(_) => tracking::run(ctx, command.spec, args),
    };
    match ctx.data.unanswered() {
        None => {}
        Some(Unanswered::Busy(busy)) if ctx.within.may_wait() => return Err(busy),
        Some(Unanswered::Busy(_) | Unanswered::UndeclaredKey) => {
            outcome = Err(Error::err("the command touched a key that it does not declare"));
        }
    }
    if !ctx.within.may_wait() && ctx.session.later.take().is_some() {
        outcome = Err(Error::NotInMulti);
    }
    if let Err(error) = outcome {
        fail(ctx, before, command, &error);
    }
    if is_monitored {
        monitor::after(ctx, command.spec, args);
    }
    let reply = ctx.out.total_len() - total_before;
    if let Some(began) = measured {
        hotkeys::note(ctx, command.spec, args, began, reply);
    }
    if args.extent().max(reply) as u64 >= account.large_from() {
        stopwatch::note_sizes(ctx, command.spec, args, reply);
    }
    // A transaction or a script removes expired data once, after its last command.
    if within == Within::Connection && !command.spec.flags.contains(Flags::READONLY) {
        expiry::after_write(ctx.core, &mut ctx.data);
    }
    account.record(ctx.session, command, args, within, reply);
    Ok(())
}

#[cold]
pub(crate) fn no_cluster_support() -> Error {
    Error::err("This instance has cluster support disabled")
}

/// Replaces whatever the command has written since offset `before` with `error`, and counts the failure.
#[cold]
fn fail(ctx: &mut Ctx<'_>, before: usize, command: Command, error: &Error) {
    ctx.core.note_error(error);
    ctx.core.engine.stats.command(command.id).failed.fetch_add(1, Ordering::Relaxed);
    ctx.out.truncate(before);
    ctx.out.error(error);
}
