//! Commands that move an element between lists: LMOVE, RPOPLPUSH.

use super::ends::checked_len;
use super::{end, notify_pop, notify_push};
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::key::Key;
use capstan_node_resp::{Error, Reply};
use capstan_node_store::Data;
use capstan_node_store::object::list::{Change, View};
use capstan_node_store::object::{End, List};

/// `LMOVE source destination LEFT | RIGHT LEFT | RIGHT`
pub(super) fn lmove(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (from, to) = (end(args, 3)?, end(args, 4)?);
    move_or_null(ctx, args, from, to)
}

/// `RPOPLPUSH source destination`
pub(super) fn rpoplpush(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    move_or_null(ctx, args, End::Right, End::Left)
}

fn move_or_null(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, from: End, to: End) -> Outcome {
    if !move_one(ctx.data, ctx.out, args.key(0), from, args.key(1), to)? {
        ctx.out.null();
    }
    Ok(())
}

/// Moves one element and writes it as the reply. Returns `false`, without a reply, if `source` does not
/// exist.
pub(super) fn move_one(
    data: &mut Data<'_>,
    out: &mut Reply,
    source: Key<'_>,
    from: End,
    target: Key<'_>,
    to: End,
) -> Result<bool, Error> {
    let mut list = data.edit::<List>(source)?;
    let Some(element) = list.view().map(|list| list.at_end(from).as_deref().unwrap_or_default().to_vec())
    else {
        return Ok(false);
    };
    let (pop, push) = (Change::Pop { end: from, count: 1 }, Change::Push { end: to, value: &element });
    if source.bytes == target.bytes {
        // A list of one element must not become empty in between, or a client of PSYNC would drop its expiry.
        let changes = if list.view().is_some_and(|list| list.len() == 1) { [push, pop] } else { [pop, push] };
        changes.into_iter().for_each(|change| _ = list.apply(change));
        drop(list);
    } else {
        drop(list);
        let mut list = data.edit::<List>(target)?;
        checked_len(list.view().map_or(0, View::len), 1)?;
        list.apply(push);
        drop(list);
        data.edit::<List>(source)?.apply(pop);
    }
    notify_push(data, target, to);
    notify_pop(data, source, from);
    out.bulk(&element);
    Ok(true)
}
