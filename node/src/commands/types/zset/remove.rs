//! Removing members: ZREM, ZREMRANGEBYRANK, ZREMRANGEBYSCORE, ZREMRANGEBYLEX.

use super::bounds::{ByLex, ByScore};
use crate::commands::framework::work::Value;
use crate::commands::types::list::resolve_range;
use crate::commands::types::typed;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::key::Key;
use capstan_node_store::edit::Edit;
use capstan_node_store::events::Class;
use capstan_node_store::object::zset::{Change, View};
use capstan_node_store::object::{Done, Zset};

/// `ZREM key member [member ...]`
pub(super) fn zrem(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let mut zset = ctx.data.edit::<Zset>(args.key(0))?;
    let removed =
        args.from(2).filter(|member| zset.apply(Change::Remove { member }) == Done::Removed).count();
    drop(zset);
    if removed > 0 {
        ctx.data.notify_removal(Class::ZSET, "zrem", args.key(0));
    }
    ctx.out.count(removed);
    Ok(())
}

/// `ZREMRANGEBYRANK key start stop`
pub(super) fn zremrangebyrank(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (start, stop) = (args.int(2)?, args.int(3)?);
    remove(ctx, args.key(0), "zremrangebyrank", |zset| resolve_range(zset.len(), start, stop))
}

/// `ZREMRANGEBYSCORE key min max`
pub(super) fn zremrangebyscore(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let range = ByScore::read(args.at(2), args.at(3))?;
    remove(ctx, args.key(0), "zremrangebyscore", |zset| range.ranks(zset))
}

/// `ZREMRANGEBYLEX key min max`
pub(super) fn zremrangebylex(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let range = ByLex::read(args.at(2), args.at(3))?;
    remove(ctx, args.key(0), "zremrangebylex", |zset| range.ranks(zset))
}

/// Estimates how much work ZREMRANGEBYSCORE does on `value`, from the number of members in its range.
pub(super) fn zremrangebyscore_work(args: Args<'_>, value: &Value<'_>) -> usize {
    ByScore::read(args.at(2), args.at(3)).map_or(0, |range| length(value, |zset| range.ranks(zset)))
}

/// Estimates how much work ZREMRANGEBYLEX does on `value`, from the number of members in its range.
pub(super) fn zremrangebylex_work(args: Args<'_>, value: &Value<'_>) -> usize {
    ByLex::read(args.at(2), args.at(3)).map_or(0, |range| length(value, |zset| range.ranks(zset)))
}

fn length(value: &Value<'_>, ranks: impl FnOnce(View<'_>) -> (usize, usize)) -> usize {
    let Ok(Some(zset)) = typed::zset(value.entry()) else { return 0 };
    let (begin, end) = ranks(zset);
    value.part(|_| end - begin)
}

fn remove(
    ctx: &mut DataCtx<'_, '_>,
    key: Key<'_>,
    event: &'static str,
    ranks: impl FnOnce(View<'_>) -> (usize, usize),
) -> Outcome {
    let mut zset = ctx.data.edit::<Zset>(key)?;
    let ranks = zset.view().map_or((0, 0), ranks);
    remove_ranks(&mut zset, ranks);
    drop(zset);
    if ranks.0 < ranks.1 {
        ctx.data.notify_removal(Class::ZSET, event, key);
    }
    ctx.out.count(ranks.1 - ranks.0);
    Ok(())
}

/// Removes the members with ranks `begin..end`.
pub(super) fn remove_ranks(zset: &mut Edit<'_, '_, Zset>, (begin, end): (usize, usize)) {
    let Some(view) = zset.view() else { return };
    if end - begin == view.len() {
        return zset.clear();
    }
    let members: Vec<Box<[u8]>> = view.range(begin, end).map(|(member, _)| member.into()).collect();
    for member in &members {
        zset.apply(Change::Remove { member });
    }
}
