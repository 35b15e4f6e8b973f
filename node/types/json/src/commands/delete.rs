//! The commands that remove values: JSON.DEL, FORGET and CLEAR.

use super::plan::{Plan, Targets};
use super::update::Update;
use super::{path_arg, reword_wrong_type};
use crate::change::{Action, Event};
use crate::limits::Exceeded;
use crate::location::{Location, Step};
use crate::number::Number;
use crate::packed::{self, EMPTY_ARRAY, EMPTY_OBJECT};
use crate::tree::Document;
use crate::value::{Json, Shape};
use capstan_node_datatype::command::{Args, Context, IfMissing, Outcome};
use std::cmp::Reverse;

pub(super) fn del(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (key, path) = (args.key(0), path_arg(args, 2)?);
    let deleted = ctx.data.edit::<Document, _>(key, IfMissing::Ignore, |edit| {
        let Some(root) = edit.view().flatten() else { return Ok(0) };
        let targets = Targets::find(root, &path.parse()?)?;
        let mut locations = deletion_order(&targets);
        // A filter can match a root that is a scalar, which Redis does not delete.
        locations.retain(|location| !location.is_root() || path.is_root());
        if leaves_nothing(root, &locations) {
            let count = locations.len();
            edit.delete();
            return Ok(count);
        }
        let mut plan = Plan::new(Event::Del, root.size(), 0);
        plan_deletions(root, &locations, &mut plan)?;
        plan.apply(edit);
        Ok(plan.len())
    });
    let deleted = deleted.map_err(reword_wrong_type)?;
    if deleted > 0 {
        ctx.data.notify(Event::Del.name(), key);
    }
    ctx.out.count(deleted);
    Ok(())
}

fn plan_deletions(root: Json<'_>, locations: &[Location<'_>], plan: &mut Plan) -> Result<(), Exceeded> {
    // The array of the latest deletion, and its remaining length.
    let mut latest: Option<(Location<'_>, usize)> = None;
    for location in locations {
        if let Some((array, Step::Index(index))) = location.split_last() {
            let known_len = latest.filter(|(known, _)| *known == array).map(|(_, len)| len);
            let len = known_len.or_else(|| root.at(array)?.array_len()).unwrap_or(0).saturating_sub(1);
            plan.count_shifts(len.saturating_sub(index))?;
            latest = Some((array, len));
        }
        plan.push(*location, Action::Delete)?;
    }
    Ok(())
}

/// Returns whether the distinct `locations` are the root or all its children. Redis 8 deletes the key in both
/// cases.
fn leaves_nothing(root: Json<'_>, locations: &[Location<'_>]) -> bool {
    let has_as_many_children =
        matches!(root.shape(), Shape::Array(len @ 1..) | Shape::Object(len @ 1..) if len == locations.len());
    locations == [Location::ROOT] || has_as_many_children && locations.iter().all(|child| child.depth() == 1)
}

/// The rank of a step in the order of deletion. Indexes descend, so that no deletion shifts a later one.
/// The order of names decides where the remaining members end up, and is that of Redis.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank<'a> {
    Name(&'a [u8]),
    Number(Reverse<usize>),
}

fn rank(step: Step<'_>) -> Rank<'_> {
    match step {
        Step::Index(index) => Rank::Number(Reverse(index)),
        Step::Name(name) => {
            let number = str::from_utf8(name).ok().and_then(|name| name.parse().ok());
            number.map_or(Rank::Name(name), |number| Rank::Number(Reverse(number)))
        }
    }
}

/// Returns the targets that lie within no other, in the order in which to delete them.
fn deletion_order<'t>(targets: &'t Targets<'_>) -> Vec<Location<'t>> {
    let mut locations: Vec<_> = targets.iter().map(|(location, _)| location).collect();
    locations.sort_unstable();
    locations.dedup_by(|later, kept| kept.contains(*later));
    locations.sort_by(|left, right| left.steps().map(rank).cmp(right.steps().map(rank)));
    locations
}

pub(super) fn clear(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let accepts = |value: Json<'_>| match value.shape() {
        Shape::Array(len) | Shape::Object(len) => len > 0,
        Shape::Number(number) => number.to_f64() != 0.0,
        Shape::Null | Shape::Bool(_) | Shape::String(_) => false,
    };
    let update = Update { key: args.key(0), path: path_arg(args, 2)?, event: Event::Clear, accepts };
    let zero = packed::number(Number::Integer(0));
    let cleared = update.run(ctx, |plan, location, value| {
        let empty = match value.shape() {
            Shape::Array(_) => EMPTY_ARRAY,
            Shape::Object(_) => EMPTY_OBJECT,
            _ => &zero,
        };
        Ok(plan.replace(location, value, empty)?)
    })?;
    ctx.out.count(cleared.iter().flatten().count());
    Ok(())
}
