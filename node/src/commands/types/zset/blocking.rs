//! Blocking pops from sorted sets: BZPOPMIN, BZPOPMAX, BZMPOP.

use super::pop::{Side, pop_first, zmpop_options};
use super::remove::remove_ranks;
use crate::commands::types::timeout;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::key::Key;
use capstan_node_resp::{Error, Reply};
use capstan_node_store::Data;
use capstan_node_store::object::{Kind, Zset};

/// `BZPOPMIN key [key ...] timeout`
pub(super) fn bzpopmin(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    pop(ctx, args, Side::Min)
}

/// `BZPOPMAX key [key ...] timeout`
pub(super) fn bzpopmax(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    pop(ctx, args, Side::Max)
}

fn pop(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, side: Side) -> Outcome {
    let timeout = timeout::read(args, args.len() - 1)?;
    ctx.pop_or_block(args, Kind::Zset, timeout, move |data, out, key| pop_one(data, out, key, side))
}

/// Pops one element, and replies with the key, member and score. Returns `false`, without a reply, if the key
/// does not exist.
fn pop_one(data: &mut Data<'_>, out: &mut Reply, key: Key<'_>, side: Side) -> Result<bool, Error> {
    let mut edit = data.edit::<Zset>(key)?;
    let Some(zset) = edit.view() else { return Ok(false) };
    let ranks = side.ranks(zset, 1);
    let Some((member, score)) = zset.range(ranks.0, ranks.1).next() else { return Ok(false) };
    out.array(3);
    out.bulk(key.bytes);
    out.bulk(&member);
    out.double(score.value());
    remove_ranks(&mut edit, ranks);
    drop(edit);
    side.notify(data, key);
    Ok(true)
}

/// `BZMPOP timeout numkeys key [key ...] MIN | MAX [COUNT count]`
pub(super) fn bzmpop(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (side, count) = zmpop_options(args, 2)?;
    let timeout = timeout::read(args, 1)?;
    ctx.pop_or_block(args, Kind::Zset, timeout, move |data, out, key| {
        pop_first(data, out, [key].into_iter(), side, count)
    })
}
