//! Commands that push to or pop from a list: LPUSH, RPUSH, LPUSHX, RPUSHX, LPOP, RPOP, LMPOP.

use super::{end, notify_pop, notify_push};
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::key::Key;
use capstan_node_resp::{Error, Reply};
use capstan_node_store::Data;
use capstan_node_store::edit::Edit;
use capstan_node_store::object::list::{Change, View};
use capstan_node_store::object::{End, List};

/// What a push does if the key does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfMissing {
    Create,
    Skip,
}

/// `LPUSH key element [element ...]`
pub(super) fn lpush(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    push(ctx, args, End::Left, IfMissing::Create)
}

/// `RPUSH key element [element ...]`
pub(super) fn rpush(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    push(ctx, args, End::Right, IfMissing::Create)
}

/// `LPUSHX key element [element ...]`
pub(super) fn lpushx(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    push(ctx, args, End::Left, IfMissing::Skip)
}

/// `RPUSHX key element [element ...]`
pub(super) fn rpushx(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    push(ctx, args, End::Right, IfMissing::Skip)
}

fn push(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, end: End, missing: IfMissing) -> Outcome {
    let mut list = ctx.data.edit::<List>(args.key(0))?;
    let len = list.view().map(View::len);
    if len.is_none() && missing == IfMissing::Skip {
        ctx.out.int(0);
        return Ok(());
    }
    checked_len(len.unwrap_or(0), args.len() - 2)?;
    for value in args.from(2) {
        list.apply(Change::Push { end, value });
    }
    // Compute the length after the push, when it is cheap: the push has loaded all of a small list into the
    // CPU cache.
    ctx.out.count(list.view().map_or(0, View::len));
    drop(list);
    notify_push(ctx.data, args.key(0), end);
    Ok(())
}

/// Returns the new list length `len + more`, or an error if that exceeds `u32::MAX`, because effects store
/// counts in 32 bits (I12).
pub(super) fn checked_len(len: usize, more: usize) -> Result<usize, Error> {
    let new = len.saturating_add(more);
    if u32::try_from(new).is_ok() { Ok(new) } else { Err(Error::err("the list would be too long")) }
}

/// `LPOP key [count]`
pub(super) fn lpop(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    pop(ctx, args, End::Left, "lpop")
}

/// `RPOP key [count]`
pub(super) fn rpop(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    pop(ctx, args, End::Right, "rpop")
}

fn pop(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, end: End, command: &str) -> Outcome {
    if args.len() > 3 {
        return Err(Error::WrongArity(command.into()));
    }
    let count = if args.len() == 3 { Some(args.count(2)?) } else { None };
    let mut list = ctx.data.edit::<List>(args.key(0))?;
    let popped = match (list.view(), count) {
        (None, None) => {
            ctx.out.null();
            0
        }
        (None, Some(_)) => {
            ctx.out.null_array();
            0
        }
        (Some(list), None) => {
            ctx.out.bulk_or_null(list.at_end(end).as_deref());
            1
        }
        (Some(list), Some(count)) => write_from_end(ctx.out, list, end, count),
    };
    remove_from_end(&mut list, end, popped);
    drop(list);
    if popped > 0 {
        notify_pop(ctx.data, args.key(0), end);
    }
    Ok(())
}

/// Writes an array of up to `count` elements, in the order in which they would be popped from `end`. Returns
/// the number written.
pub(super) fn write_from_end(out: &mut Reply, list: View<'_>, end: End, count: usize) -> usize {
    let len = list.len();
    let count = count.min(len);
    out.array(count);
    match end {
        End::Left => list.iter_between(0, count).for_each(|element| out.bulk(&element)),
        End::Right => list.iter_from(len - count).rev().for_each(|element| out.bulk(&element)),
    }
    count
}

/// Removes `count` elements from `end`.
pub(super) fn remove_from_end(list: &mut Edit<'_, '_, List>, end: End, count: usize) {
    if count > 0 {
        list.apply(Change::Pop { end, count: u32::try_from(count).unwrap_or(u32::MAX) });
    }
}

/// `LMPOP numkeys key [key ...] LEFT | RIGHT [COUNT count]`
pub(super) fn lmpop(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (end, count) = lmpop_options(args, 1)?;
    if !pop_first(ctx.data, ctx.out, args.keys(), end, count)? {
        ctx.out.null_array();
    }
    Ok(())
}

/// Parses the end and the count of LMPOP or BLMPOP. `at` is the index of the `numkeys` argument.
pub(super) fn lmpop_options(args: Args<'_>, at: usize) -> Result<(End, usize), Error> {
    let keys = args.int_from(at, 1, "numkeys should be greater than 0")?;
    let at = usize::try_from(keys).ok().and_then(|keys| keys.checked_add(at + 1));
    let at = at.filter(|at| *at < args.len()).ok_or(Error::Syntax)?;
    let end = end(args, at)?;
    Ok((end, mpop_count(args, at + 1)?))
}

/// Parses the optional `COUNT count` of LMPOP and ZMPOP, starting at argument `from`. The default is 1.
pub(in crate::commands) fn mpop_count(args: Args<'_>, from: usize) -> Result<usize, Error> {
    if args.len() <= from {
        return Ok(1);
    }
    if !args.is(from, "COUNT") || args.len() == from + 1 {
        return Err(Error::Syntax);
    }
    let count = args.int_from(from + 1, 1, "count should be greater than 0")?;
    if args.len() > from + 2 {
        return Err(Error::Syntax);
    }
    Ok(usize::try_from(count).unwrap_or(usize::MAX))
}

/// Pops from the first of `keys` that exists, and replies with that key and the elements. Returns `false`,
/// without a reply, if none exists.
pub(super) fn pop_first<'k>(
    data: &mut Data<'_>,
    out: &mut Reply,
    keys: impl Iterator<Item = Key<'k>>,
    end: End,
    count: usize,
) -> Result<bool, Error> {
    for key in keys {
        let mut list = data.edit::<List>(key)?;
        let Some(view) = list.view() else { continue };
        out.array(2);
        out.bulk(key.bytes);
        let count = write_from_end(out, view, end, count);
        remove_from_end(&mut list, end, count);
        drop(list);
        notify_pop(data, key, end);
        return Ok(true);
    }
    Ok(false)
}
