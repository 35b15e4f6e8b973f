//! The blocking list commands: BLPOP, BRPOP, BLMOVE, BRPOPLPUSH and BLMPOP.

use super::ends::{lmpop_options, pop_first, remove_from_end};
use super::moves::move_one;
use super::{end, notify_pop};
use crate::clients::blocking::Wanted;
use crate::commands::types::timeout;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::key::Key;
use capstan_node_resp::{Error, Reply};
use capstan_node_store::Data;
use capstan_node_store::object::{End, Kind, List};
use std::time::Duration;

/// `BLPOP key [key ...] timeout`
pub(super) fn blpop(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    pop(ctx, args, End::Left)
}

/// `BRPOP key [key ...] timeout`
pub(super) fn brpop(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    pop(ctx, args, End::Right)
}

fn pop(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, end: End) -> Outcome {
    let timeout = timeout::read(args, args.len() - 1)?;
    ctx.pop_or_block(args, Kind::List, timeout, move |data, out, key| pop_one(data, out, key, end))
}

/// Pops one element and replies with the key and the element. Returns `false`, without replying, if the list
/// does not exist.
fn pop_one(data: &mut Data<'_>, out: &mut Reply, key: Key<'_>, end: End) -> Result<bool, Error> {
    let mut list = data.edit::<List>(key)?;
    let Some(element) = list.view().map(|list| list.at_end(end)) else { return Ok(false) };
    out.array(2);
    out.bulk(key.bytes);
    out.bulk(element.as_deref().unwrap_or_default());
    remove_from_end(&mut list, end, 1);
    drop(list);
    notify_pop(data, key, end);
    Ok(true)
}

/// `BLMOVE source destination LEFT | RIGHT LEFT | RIGHT timeout`
pub(super) fn blmove(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (from, to) = (end(args, 3)?, end(args, 4)?);
    let timeout = timeout::read(args, 5)?;
    move_or_block(ctx, args, from, to, timeout)
}

/// `BRPOPLPUSH source destination timeout`
pub(super) fn brpoplpush(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let timeout = timeout::read(args, 3)?;
    move_or_block(ctx, args, End::Right, End::Left, timeout)
}

fn move_or_block(
    ctx: &mut DataCtx<'_, '_>,
    args: Args<'_>,
    from: End,
    to: End,
    timeout: Option<Duration>,
) -> Outcome {
    let (source, target) = (args.key(0), args.key(1));
    if move_one(ctx.data, ctx.out, source, from, target, to)? {
        return Ok(());
    }
    if !ctx.within.may_wait() {
        ctx.out.null();
        return Ok(());
    }
    let (slot, hash, bytes): (_, _, Box<[u8]>) = (target.slot, target.hash, target.bytes.into());
    let attempt = Box::new(move |data: &mut Data<'_>, out: &mut Reply, key: Key<'_>| {
        move_one(data, out, key, from, Key { bytes: &bytes, slot, hash }, to)
    });
    let wanted = Wanted { kind: Kind::List, list_len_min: 1, target: Some(slot), attempt };
    ctx.block_on(args, [source].into_iter(), wanted, timeout);
    Ok(())
}

/// `BLMPOP timeout numkeys key [key ...] LEFT | RIGHT [COUNT count]`
pub(super) fn blmpop(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (end, count) = lmpop_options(args, 2)?;
    let timeout = timeout::read(args, 1)?;
    ctx.pop_or_block(args, Kind::List, timeout, move |data, out, key| {
        pop_first(data, out, [key].into_iter(), end, count)
    })
}
