//! The commands for whole databases: DBSIZE, FLUSHALL, FLUSHDB and SWAPDB.

use super::scan::scoped;
use crate::commands::{Args, Ctx, Outcome, search};
use capstan_node_resp::Error;
use capstan_node_store::NodeWide;
use capstan_node_store::indexing::INDEXED_DB;

/// `DBSIZE`
pub(super) fn dbsize(ctx: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    if scoped::applies(ctx) {
        return scoped::dbsize(ctx);
    }
    let keys: u64 = ctx.core.lanes().by_lane(ctx.data.db().into()).map(|database| database.keys).sum();
    ctx.out.int(i64::try_from(keys).unwrap_or(i64::MAX));
    Ok(())
}

/// `FLUSHALL [ASYNC | SYNC]`
pub(super) fn flushall(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    flush(ctx, args, NodeWide::FlushAll)
        .inspect(|()| capstan_node_engine::persistence::saving::record_flush(&ctx.core.disk))
}

/// `FLUSHDB [ASYNC | SYNC]`
pub(super) fn flushdb(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    let db = ctx.data.db();
    flush(ctx, args, NodeWide::FlushDb(db))
}

/// Applies a flush. ASYNC and SYNC make no difference: the keys disappear immediately, and their memory is
/// always freed in the background.
fn flush(ctx: &mut Ctx<'_>, args: Args<'_>, record: NodeWide) -> Outcome {
    match args.len() {
        1 => {}
        2 if args.is(1, "ASYNC") || args.is(1, "SYNC") => {}
        _ => return Err(Error::Syntax),
    }
    if matches!(record, NodeWide::FlushAll | NodeWide::FlushDb(INDEXED_DB)) {
        search::drop_all_for_flush(ctx)?;
    }
    if !(scoped::applies(ctx) && scoped::flush(ctx, record)) {
        ctx.data.apply_node_wide(record);
    }
    ctx.out.ok();
    Ok(())
}

/// `SWAPDB index1 index2`
pub(super) fn swapdb(ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
    if ctx.core.engine.is_sharded {
        return Err(Error::err("SWAPDB is not allowed in cluster mode"));
    }
    let index = |i, error: &str| {
        let index = args.int(i).ok().and_then(|index| i32::try_from(index).ok());
        index.ok_or_else(|| Error::err(error))
    };
    let first = index(1, "invalid first DB index")?;
    let second = index(2, "invalid second DB index")?;
    let database = |index: i32| match u8::try_from(index) {
        Ok(index) if usize::from(index) < ctx.core.engine.databases() => Ok(index),
        Ok(_) | Err(_) => Err(Error::DbIndexOutOfRange),
    };
    let (first, second) = (database(first)?, database(second)?);
    if first != second {
        ctx.data.expire_watched([first, second]);
        ctx.data.apply_node_wide(NodeWide::SwapDb(first, second));
    }
    ctx.out.ok();
    Ok(())
}
