//! What searches and queries by labels share: both may ask other nodes, or prove too long for a worker thread.

use super::invoke::account::TimedCall;
use super::invoke::replica;
use super::{Args, Ctx, Outcome};
use crate::clients::deferred_reply::{Answer, DeferredReply, OnDisconnect};
use crate::core::NodeCore;
use capstan_node_live_indexes::Failure;
use capstan_node_resp::Error;
use capstan_proto::env::{BootInstant, BoxFuture};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::runtime::{Handle, RuntimeFlavor};

/// After a query of this length, a pipeline lets the other connections of its worker thread run.
const YIELD_AFTER: Duration = Duration::from_micros(200);

/// Returns whether a query reads the copy of this node, a replica of a plain group.
pub(crate) fn reads_replica(core: &NodeCore) -> bool {
    core.engine.is_in_plain_group()
        && replica::is_replica(core)
        && core.engine.view().has_complete_copy()
        && !core.replication.is_too_stale(core.now())
}

/// Writes `reply` if it is ready at once, and otherwise defers it.
pub(crate) fn reply_or_defer(
    ctx: &mut Ctx<'_>,
    args: Args<'_>,
    began: BootInstant,
    mut reply: BoxFuture<'static, Result<Vec<u8>, Failure>>,
) -> Outcome {
    match reply.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(reply) => {
            ctx.session.scripts.must_yield |= ctx.core.now().since(began) > YIELD_AFTER;
            ctx.out.raw(&reply?);
        }
        Poll::Pending => defer(ctx, args, began, reply),
    }
    Ok(())
}

/// Sends `reply` once it is ready. The time since `began` counts as that of the command.
pub(crate) fn defer(
    ctx: &mut Ctx<'_>,
    args: Args<'_>,
    began: BootInstant,
    reply: BoxFuture<'static, Result<Vec<u8>, Failure>>,
) {
    let answer = async { Answer::without_data(reply.await.map(Some).map_err(Error::from)) };
    ctx.session.later = Some(DeferredReply::new(OnDisconnect::Cancel, answer));
    time_until_reply(ctx, args, began);
}

/// Makes the time from `began` until the deferred reply count as that of the command.
pub(crate) fn time_until_reply(ctx: &mut Ctx<'_>, args: Args<'_>, began: BootInstant) {
    let command = ctx.table.command(args.at(0));
    ctx.session.timed_call =
        command.map(|command| Box::new(TimedCall { command, args: args.to_owned(), began }));
}

/// Runs `work`, which may block, for a command that holds lanes and so cannot move to another thread. If this is a
/// worker thread, its other tasks move instead.
pub(crate) fn block_holding_lanes<T>(ctx: &mut Ctx<'_>, work: impl FnOnce(&Ctx<'_>) -> T) -> T {
    ctx.data.keep_lanes();
    // This thread may be no worker afterwards, and would then never send the replies that it gathers.
    capstan_node_engine::engine::flush::suspend();
    ctx.session.scripts.must_yield = true;
    if Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
        tokio::task::block_in_place(|| work(ctx))
    } else {
        work(ctx)
    }
}
