//! Runs the commands that select keys by their labels, such as TS.MRANGE.

use super::{Args, Ctx, Outcome, acl_check, queries};
use crate::distributed_search::labels::{LabelQuery, Reader};
use crate::gathering::Holder;
use capstan_node_datatype::command::selection::Parse;
use capstan_node_engine::config::Mode;
use capstan_node_live_indexes::{Failure, Pace};
use capstan_node_resp::Error;
use capstan_proto::level::Level;
use std::sync::Arc;

pub(super) fn run(ctx: &mut Ctx<'_>, parse: Parse, args: Args<'_>) -> Outcome {
    let (core, began) = (ctx.core, ctx.core.now());
    let query = LabelQuery::parse(core.lanes(), parse, args, ctx.data.db())?;
    if core.engine.mode == Mode::Cluster && core.lanes().open_batch().level() < Level::TIME_SERIES {
        // A node outside the shards may not know the level. Below it no value has labels, and a peer may be too old
        // to be asked.
        core.engine.view().shard().ok_or(Error::ClusterDown)?;
        return query.selection.reply(&[], ctx.out);
    }
    // A gateway never reads from a replica.
    let reads_replica = ctx.session.link.is_none() && queries::reads_replica(core);
    let reader = Reader {
        resp: ctx.out.resp(),
        holder: if reads_replica { Holder::Replica } else { Holder::Primary },
        may_read: acl_check::readable_keys(ctx, args).map(|test| Box::new(test) as _),
    };
    if !ctx.within.may_wait() || ctx.data.locked().all().next().is_some() {
        return run_holding_lanes(ctx, &query, &reader);
    }
    let reply = Box::pin(Arc::clone(&core.search).run_by_labels(query, reader, began));
    queries::reply_or_defer(ctx, args, began, reply)
}

/// Runs `query` inside a transaction or script, which holds the lanes of the database and sees its own writes.
fn run_holding_lanes(ctx: &mut Ctx<'_>, query: &LabelQuery, reader: &Reader) -> Outcome {
    let core = ctx.core;
    if core.engine.is_sharded && core.lanes().home(ctx.data.db()).is_none() {
        return Err(Error::err(
            "a cluster cannot query by labels inside a transaction or script, because it asks other nodes",
        ));
    }
    let deadline = core.now().after(core.search.timeout_by_labels());
    let reply = |ctx: &Ctx<'_>, pace: &Pace<'_>| {
        core.search.run_by_labels_holding(query, reader, ctx.data.locked(), ctx.now, pace)
    };
    let reply = match reply(ctx, &Pace::on_worker()) {
        Err(Failure::Stopped) => {
            queries::block_holding_lanes(ctx, |ctx| reply(ctx, &Pace::Until(&|| core.now() >= deadline)))
        }
        reply => reply,
    };
    if let Err(Failure::Unavailable(_)) = reply {
        return Err(Error::err(
            "this node does not serve all keys of the database now, and a transaction or script cannot ask another",
        ));
    }
    ctx.out.raw(&reply?);
    Ok(())
}
