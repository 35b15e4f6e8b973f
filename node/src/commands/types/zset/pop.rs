//! Commands that pop the lowest or highest scores: ZPOPMIN, ZPOPMAX, ZMPOP.

use super::remove::remove_ranks;
use crate::commands::types::list::mpop_count;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::key::Key;
use capstan_node_resp::{Error, Reply, Resp};
use capstan_node_store::Data;
use capstan_node_store::edit::Edit;
use capstan_node_store::events::Class;
use capstan_node_store::object::Zset;
use capstan_node_store::object::zset::{Change, Element, View};

/// An end of a sorted set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    /// The lowest scores.
    Min,
    /// The highest scores.
    Max,
}

impl Side {
    /// Parses argument `at` as MIN or MAX.
    pub(super) fn read(args: Args<'_>, at: usize) -> Result<Self, Error> {
        if args.is(at, "MIN") {
            Ok(Self::Min)
        } else if args.is(at, "MAX") {
            Ok(Self::Max)
        } else {
            Err(Error::Syntax)
        }
    }

    /// Raises the keyspace events for a pop at this end.
    pub(super) fn notify(self, data: &mut Data<'_>, key: Key<'_>) {
        data.notify_removal(Class::ZSET, if self == Self::Min { "zpopmin" } else { "zpopmax" }, key);
    }

    /// Returns the ranks of up to `count` elements at this end, as half-open `(begin, end)`.
    pub(super) fn ranks(self, zset: View<'_>, count: usize) -> (usize, usize) {
        let count = count.min(zset.len());
        match self {
            Self::Min => (0, count),
            Self::Max => (zset.len() - count, zset.len()),
        }
    }
}

/// `ZPOPMIN key [count]`
pub(super) fn zpopmin(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    pop(ctx, args, Side::Min)
}

/// `ZPOPMAX key [count]`
pub(super) fn zpopmax(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    pop(ctx, args, Side::Max)
}

fn pop(ctx: &mut DataCtx<'_, '_>, args: Args<'_>, side: Side) -> Outcome {
    if args.len() > 3 {
        return Err(Error::Syntax);
    }
    let count = if args.len() == 3 { Some(args.count(2)?) } else { None };
    let mut edit = ctx.data.edit::<Zset>(args.key(0))?;
    let Some(zset) = edit.view() else {
        ctx.out.array(0);
        return Ok(());
    };
    let (begin, end) = side.ranks(zset, count.unwrap_or(1));
    // The reply is a flat array of members and scores. With a count in RESP3 it is an array of pairs, as in
    // ZRANGE.
    let nested = count.is_some() && ctx.out.resp() == Resp::Three;
    ctx.out.array(if nested { end - begin } else { 2 * (end - begin) });
    pop_ranks(ctx.out, &mut edit, side, (begin, end), nested);
    drop(edit);
    if begin < end {
        side.notify(ctx.data, args.key(0));
    }
    Ok(())
}

/// Removes the elements with ranks `begin..end`, and writes them in the order in which they are popped.
fn pop_ranks(
    out: &mut Reply,
    edit: &mut Edit<'_, '_, Zset>,
    side: Side,
    (begin, end): (usize, usize),
    nested: bool,
) {
    let Some(zset) = edit.view() else { return };
    let mut write = |(member, score): Element<'_>| {
        if nested {
            out.array(2);
        }
        out.bulk(&member);
        out.double(score.value());
    };
    let mut range = zset.range(begin, end);
    // Most pops take one element of many, which needs to be found only once.
    if end - begin == 1
        && zset.len() > 1
        && let Some((member, score)) = range.next()
    {
        match (zset, side) {
            (View::Large(large), Side::Min) => large.prefetch_lowest(),
            (View::Large(large), Side::Max) => large.prefetch_highest(),
            (View::Small(_), _) => {}
        }
        write((member, score));
        let member = member.to_vec();
        edit.apply(Change::Remove { member: &member });
        return;
    }
    match side {
        Side::Min => range.for_each(write),
        Side::Max => range.rev().for_each(write),
    }
    remove_ranks(edit, (begin, end));
}

/// `ZMPOP numkeys key [key ...] MIN | MAX [COUNT count]`
pub(super) fn zmpop(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let (side, count) = zmpop_options(args, 1)?;
    if !pop_first(ctx.data, ctx.out, args.keys(), side, count)? {
        ctx.out.null_array();
    }
    Ok(())
}

/// Parses the side and the count of ZMPOP or BZMPOP. `at` is the index of the `numkeys` argument.
pub(super) fn zmpop_options(args: Args<'_>, at: usize) -> Result<(Side, usize), Error> {
    let keys = args.int_from(at, 1, "numkeys should be greater than 0")?;
    let at = usize::try_from(keys).ok().and_then(|keys| keys.checked_add(at + 1));
    let at = at.filter(|at| *at < args.len()).ok_or(Error::Syntax)?;
    Ok((Side::read(args, at)?, mpop_count(args, at + 1)?))
}

/// Pops from the first of `keys` that exists, and replies with that key and the elements. Returns `false`,
/// without a reply, if none exists.
pub(super) fn pop_first<'k>(
    data: &mut Data<'_>,
    out: &mut Reply,
    keys: impl Iterator<Item = Key<'k>>,
    side: Side,
    count: usize,
) -> Result<bool, Error> {
    for key in keys {
        let mut edit = data.edit::<Zset>(key)?;
        let Some(zset) = edit.view() else { continue };
        let ranks = side.ranks(zset, count);
        out.array(2);
        out.bulk(key.bytes);
        out.array(ranks.1 - ranks.0);
        pop_ranks(out, &mut edit, side, ranks, true);
        drop(edit);
        side.notify(data, key);
        return Ok(true);
    }
    Ok(false)
}
