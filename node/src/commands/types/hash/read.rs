//! Reading fields: HGET, HMGET, HGETALL, HKEYS, HVALS, HLEN, HEXISTS, HSTRLEN.

use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_store::object::hash::Live;
use std::iter::empty;

/// `HGET key field`
pub(super) fn hget(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let hash = ctx.data.read_hash(args.key(0), args.from(2))?;
    ctx.out.bulk_or_null(hash.and_then(|hash| hash.get(args.at(2))));
    Ok(())
}

/// `HMGET key field [field ...]`
pub(super) fn hmget(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let hash = ctx.data.read_hash(args.key(0), args.from(2))?;
    ctx.out.array(args.len() - 2);
    for field in args.from(2) {
        ctx.out.bulk_or_null(hash.and_then(|hash| hash.get(field)));
    }
    Ok(())
}

/// `HGETALL key`
pub(super) fn hgetall(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let hash = ctx.data.read_hash(args.key(0), empty())?;
    ctx.out.map(hash.map_or(0, Live::count));
    if let Some(hash) = hash {
        hash.each(|field, value| {
            ctx.out.bulk(field);
            ctx.out.bulk(value);
        });
    }
    Ok(())
}

/// `HKEYS key`
pub(super) fn hkeys(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let hash = ctx.data.read_hash(args.key(0), empty())?;
    ctx.out.array(hash.map_or(0, Live::count));
    if let Some(hash) = hash {
        hash.each(|field, _| ctx.out.bulk(field));
    }
    Ok(())
}

/// `HVALS key`
pub(super) fn hvals(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let hash = ctx.data.read_hash(args.key(0), empty())?;
    ctx.out.array(hash.map_or(0, Live::count));
    if let Some(hash) = hash {
        hash.each(|_, value| ctx.out.bulk(value));
    }
    Ok(())
}

/// `HLEN key`. As in Redis, it counts expired fields until they are removed.
pub(super) fn hlen(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    ctx.out.count(ctx.data.read_hash(args.key(0), empty())?.map_or(0, |hash| hash.stored.len()));
    Ok(())
}

/// `HEXISTS key field`
pub(super) fn hexists(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let hash = ctx.data.read_hash(args.key(0), args.from(2))?;
    ctx.out.int(i64::from(hash.is_some_and(|hash| hash.get(args.at(2)).is_some())));
    Ok(())
}

/// `HSTRLEN key field`
pub(super) fn hstrlen(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let hash = ctx.data.read_hash(args.key(0), args.from(2))?;
    ctx.out.count(hash.and_then(|hash| hash.get(args.at(2))).map_or(0, <[u8]>::len));
    Ok(())
}
