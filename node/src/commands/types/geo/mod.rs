//! The geo commands, which work on sorted sets whose scores encode positions. GEOADD, GEOPOS, GEODIST and
//! GEOHASH are in this file, and the searches are in [`search`].

mod digits;
mod grid;
mod query;
mod rows;
mod search;

pub(crate) use rows::ROWS;

use crate::commands::types::typed;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Error;
use capstan_node_store::events::Class;
use capstan_node_store::object::zset::Change;
use capstan_node_store::object::{Done, Zset};

/// `GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]`
fn geoadd(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let is_option = |at: &usize| ["NX", "XX", "CH"].iter().any(|word| args.is(*at, word));
    let from = 2 + (2..args.len()).take_while(is_option).count();
    let [only_new, only_present, counts_changed] =
        ["NX", "XX", "CH"].map(|word| (2..from).any(|at| args.is(at, word)));
    if from == args.len() || !(args.len() - from).is_multiple_of(3) || (only_new && only_present) {
        return Err(Error::Syntax);
    }
    // Validate all positions before changing anything. The first score is kept outside the vector, so that
    // adding a single member needs no allocation.
    let score_at = |at| query::point(args, at).map(grid::score_of);
    let first = score_at(from)?;
    let others = (from + 3..args.len()).step_by(3).map(score_at).collect::<Result<Vec<_>, _>>()?;
    let (key, mut added, mut changed) = (args.key(0), 0, 0);
    let mut zset = ctx.data.edit::<Zset>(key)?;
    zset.ensure_room(1 + others.len())?;
    for (number, score) in std::iter::once(first).chain(others).enumerate() {
        let member = args.at(from + 3 * number + 2);
        if (only_new || only_present) && zset.view().and_then(|it| it.score(member)).is_some() == only_new {
            continue;
        }
        match zset.apply(Change::Set { member, score }) {
            Done::Added => added += 1,
            Done::Changed => changed += 1,
            Done::Nothing | Done::Removed => {}
        }
    }
    drop(zset);
    if added + changed > 0 {
        ctx.data.notify(Class::ZSET, "zadd", key);
    }
    ctx.out.int(if counts_changed { added + changed } else { added });
    Ok(())
}

/// `GEOPOS key [member ...]`
fn geopos(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let zset = typed::zset(ctx.data.read(args.key(0)))?;
    ctx.out.array(args.len() - 2);
    for member in args.from(2) {
        match zset.and_then(|zset| zset.score(member)) {
            Some(score) => digits::point(ctx.out, grid::position(score)),
            None => ctx.out.null_array(),
        }
    }
    Ok(())
}

/// `GEOHASH key [member ...]`
fn geohash(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let zset = typed::zset(ctx.data.read(args.key(0)))?;
    ctx.out.array(args.len() - 2);
    for member in args.from(2) {
        match zset.and_then(|zset| zset.score(member)) {
            Some(score) => ctx.out.bulk(&grid::geohash(grid::position(score))),
            None => ctx.out.null(),
        }
    }
    Ok(())
}

/// `GEODIST key member member [M | KM | FT | MI]`
fn geodist(ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let unit_m = match args.len() {
        4 => 1.0,
        5 => query::unit_m(args, 4)?,
        _ => return Err(Error::Syntax),
    };
    let zset = typed::zset(ctx.data.read(args.key(0)))?;
    match [2, 3].map(|at| zset.and_then(|zset| zset.score(args.at(at))).map(grid::position)) {
        [Some(from), Some(to)] => digits::distance(ctx.out, grid::distance(from, to) / unit_m),
        [None, _] | [_, None] => ctx.out.null(),
    }
    Ok(())
}
