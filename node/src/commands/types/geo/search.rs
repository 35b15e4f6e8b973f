//! Runs the geo searches: GEOSEARCH, GEOSEARCHSTORE, GEORADIUS, GEORADIUSBYMEMBER and the read-only forms.

use super::digits;
use super::grid::{self, Area};
use super::query::{self, Command, Form, Order, Output};
use crate::commands::framework::work::{LARGE, Value};
use crate::commands::types::typed;
use crate::commands::{Args, DataCtx, Outcome};
use capstan_node_resp::Reply;
use capstan_node_store::events::Class;
use capstan_node_store::object::zset::{Change, View};
use capstan_node_store::object::{Member, Score, Zset};

/// A member inside the area.
#[derive(Debug, Clone, Copy)]
struct Found<'a> {
    member: Member<'a>,
    score: Score,
    metres: f64,
    /// The position in discovery order, which breaks ties between equal distances.
    number: usize,
}

/// Runs a search, and replies with the result or stores it.
pub(super) fn run(command: Command, ctx: &mut DataCtx<'_, '_>, args: Args<'_>) -> Outcome {
    let source = typed::zset(ctx.data.read(args.key(command.source())))?;
    let (area, output) = query::read(command, args, source)?;
    let found = source.map(|zset| find(zset, &area, &output)).unwrap_or_default();
    let Some(destination) = output.destination else {
        reply(ctx.out, &found, &area, &output);
        return Ok(());
    };
    let score = |it: &Found<'_>| {
        if output.stores_distance { Score::ONE.times(it.metres / area.unit_m) } else { it.score }
    };
    let members: Vec<(Box<[u8]>, Score)> = found.iter().map(|it| (it.member.into(), score(it))).collect();
    let changes = members.iter().map(|(member, score)| Change::Set { member, score: *score });
    let event = if command.0 == Form::Options { "geosearchstore" } else { "georadiusstore" };
    let key = args.key(destination);
    ctx.data.notify_store(Class::ZSET, event, key, |data| data.build::<Zset>(key, changes));
    ctx.out.count(members.len());
    Ok(())
}

/// Returns the rank of the first member whose score is at least `bound`.
fn rank(zset: View<'_>, bound: u64) -> usize {
    zset.partition_by_score(|score| score.value() < bound as f64)
}

fn find<'a>(zset: View<'a>, area: &Area, output: &Output) -> Vec<Found<'a>> {
    let count = output.count.unwrap_or(usize::MAX);
    let cell = |(from, to): (u64, u64)| {
        zset.range(rank(zset, from), zset.len()).take_while(move |(_, score)| score.value() < to as f64)
    };
    let mut found: Vec<Found<'a>> = area
        .score_ranges()
        .flat_map(cell)
        .filter_map(|(member, score)| Some((member, score, area.distance_if_inside(grid::position(score))?)))
        .take(if output.takes_any { count } else { usize::MAX })
        .enumerate()
        .map(|(number, (member, score, metres))| Found { member, score, metres, number })
        .collect();
    if let Some(order) = output.order {
        let compare = |a: &Found<'_>, b: &Found<'_>| {
            let by_distance = match order {
                Order::Nearest => a.metres.total_cmp(&b.metres),
                Order::Farthest => b.metres.total_cmp(&a.metres),
            };
            by_distance.then(a.number.cmp(&b.number))
        };
        if count < found.len() {
            found.select_nth_unstable_by(count, compare);
            found.truncate(count);
        }
        found.sort_unstable_by(compare);
    }
    found
}

fn reply(out: &mut Reply, found: &[Found<'_>], area: &Area, output: &Output) {
    let extras =
        usize::from(output.with_distance) + usize::from(output.with_hash) + usize::from(output.with_position);
    out.array(found.len());
    for it in found {
        if extras > 0 {
            out.array(1 + extras);
        }
        out.bulk(&it.member);
        if output.with_distance {
            digits::distance(out, it.metres / area.unit_m);
        }
        if output.with_hash {
            out.int(it.score.value() as i64);
        }
        if output.with_position {
            digits::point(out, grid::position(it.score));
        }
    }
}

/// Estimates the work of a search: the members in the cells that it visits, weighted more heavily for a
/// polygon with many vertices.
pub(super) fn work(command: Command, args: Args<'_>, value: &Value<'_>) -> usize {
    if value.key.bytes != args.at(1 + command.source()) {
        return 0;
    }
    let weight = 1 + args.len() / 64;
    let at_most = value.part(|len| len.saturating_mul(weight));
    if at_most < LARGE / 2 {
        return at_most;
    }
    let Ok(Some(zset)) = typed::zset(value.entry()) else { return 0 };
    let Ok((area, _)) = query::read(command, args, Some(zset)) else { return 0 };
    let visited: usize = area.score_ranges().map(|(from, to)| rank(zset, to) - rank(zset, from)).sum();
    value.part(|_| visited.saturating_mul(weight))
}
