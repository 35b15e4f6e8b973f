//! Transactions: MULTI, EXEC, DISCARD, WATCH, UNWATCH.
//!
//! `dispatch` queues the commands after MULTI. Before [`exec`] runs, it locks the lanes of all queued and
//! watched keys, and of the keys in its conditions, so nothing else runs on these lanes between the checks and the
//! last command. As in Redis, a command that fails does not undo the others.

pub(crate) mod conditions;
mod rows;

pub(crate) use rows::ROWS;

use crate::commands::framework::acl_check;
use crate::commands::framework::invoke::account::Account;
use crate::commands::framework::invoke::call::{Within, call};
use crate::commands::{Args, Ctx, Outcome, cluster};
use capstan_node_engine::config::Key as Setting;
use capstan_node_resp::Error;
use capstan_node_resp::args::OwnedArgs;
use capstan_node_store::watch::WatchedKey;

/// `MULTI`
pub(super) fn multi(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    if ctx.session.multi.is_some() {
        return Err(Error::NestedMulti);
    }
    ctx.session.multi = Some(Box::default());
    ctx.out.ok();
    Ok(())
}

/// `DISCARD`
pub(super) fn discard(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    if ctx.session.multi.take().is_none() {
        return Err(Error::DiscardWithoutMulti);
    }
    ctx.data.unwatch(&mut ctx.session.watched);
    ctx.out.ok();
    Ok(())
}

/// `EXEC [IFEQ key value | IFNE key value | NX key | XX key ...]`
pub(super) fn exec(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let multi = ctx.session.multi.take().ok_or(Error::ExecWithoutMulti)?;
    if multi.aborted {
        // No lanes are locked for an aborted transaction.
        ctx.data.unwatch(&mut ctx.session.watched);
        return Err(Error::ExecAborted);
    }
    let dirty = ctx.data.is_dirty(&ctx.session.watched);
    ctx.data.unwatch(&mut ctx.session.watched);
    if dirty || args.len() > 1 && !conditions::all_hold(&mut ctx.data, args)? {
        ctx.out.null_array();
        return Ok(());
    }
    let is_permitted =
        |(command, args): &(_, OwnedArgs)| acl_check::may_run(ctx.session, *command, args.args());
    if !ctx.core.config().is_plain()
        && multi.queue.iter().all(is_permitted)
        && let Some(later) = cluster::exec_cluster_changes(ctx.core, ctx.session.resp, &multi.queue)
    {
        if let Some((_, first)) = multi.queue.first() {
            cluster::may_gather(ctx, first.args());
        }
        ctx.session.later = Some(later);
        return Ok(());
    }
    ctx.out.array(multi.queue.len());
    ctx.session.executed |= multi.flags;
    ctx.within = Within::Exec;
    let mut account = Account::of_each(ctx.core, ctx.core.now());
    for (command, args) in &multi.queue {
        if let Err(error) = acl_check::permit_queued(ctx, *command, args.args()) {
            ctx.core.note_error(&error);
            ctx.out.error(&error);
            continue;
        }
        // The previous command may have been SELECT.
        ctx.data.set_db(ctx.session.db);
        let done = call(ctx, &mut account, *command, args.args());
        debug_assert!(done.is_ok(), "nothing waits for a lane in here: {done:?}");
    }
    account.close();
    Ok(())
}

/// `WATCH key [key ...]`
pub(super) fn watch(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if ctx.session.multi.is_some() {
        return Err(Error::WatchInMulti);
    }
    let wanted: usize = args.keys().map(|key| key.bytes.len() + size_of::<WatchedKey>()).sum();
    if (ctx.session.watched.bytes() + wanted) as u64 > ctx.core.config().size(Setting::ClientQueryBufferLimit)
    {
        return Err(Error::err("watched keys exceed client-query-buffer-limit"));
    }
    for key in args.keys() {
        // A primary deletes an already expired key first, so that its deletion does not count as a change.
        ctx.data.peek(key);
        ctx.data.watch(key, &mut ctx.session.watched);
    }
    ctx.out.ok();
    Ok(())
}

/// `UNWATCH`
pub(super) fn unwatch(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    ctx.data.unwatch(&mut ctx.session.watched);
    ctx.out.ok();
    Ok(())
}
