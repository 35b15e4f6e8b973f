//! The commands that remove values: JSON.DEL, FORGET and CLEAR.

use super::plan::{Plan, Targets};
use super::update::Update;
use super::{path_arg, reword_wrong_type, wrong_arity};
use crate::change::{Action, Event};
use crate::limits::Exceeded;
use crate::location::{Location, Step};
use crate::number::Number;
use crate::packed::{self, Builder, EMPTY_ARRAY, EMPTY_OBJECT};
use crate::tree::Document;
use crate::value::{Json, Shape};
use capstan_node_datatype::command::{Args, Context, IfMissing, Outcome};
use std::cmp::Reverse;

/// An array is written anew if single deletions would give its elements a new index more often than this, on average.
const SHIFTS_PER_ELEMENT_MAX: usize = if cfg!(test) { 2 } else { 128 };

pub(super) fn del(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (key, path) = (args.key(0), path_arg(args, 2)?);
    let deleted = ctx.data.edit::<Document, _>(key, IfMissing::Ignore, |edit| {
        let Some(root) = edit.view().flatten() else { return Ok(0) };
        let targets = Targets::find(root, &path.parse()?)?.outermost();
        let mut locations = Vec::from_iter(targets.iter().map(|(location, _)| location));
        let count = locations.len();
        if leaves_nothing(root, &locations) {
            edit.delete();
            return Ok(count);
        }
        let mut plan = Plan::new(Event::Del, root.size(), 0);
        locations.sort_by(|left, right| left.steps().map(rank).cmp(right.steps().map(rank)));
        plan_deletions(&mut Vec::new(), root, &locations, &mut plan)?;
        plan.apply(edit);
        Ok(count)
    });
    let deleted = deleted.map_err(reword_wrong_type)?;
    if deleted > 0 {
        ctx.data.notify(Event::Del.name(), key);
    }
    ctx.out.count(deleted);
    Ok(())
}

/// Plans to delete `targets`, which are sorted by [`rank`] and relative to the container `value` at `location`.
fn plan_deletions(
    location: &mut Vec<u8>,
    value: Json<'_>,
    targets: &[Location<'_>],
    plan: &mut Plan,
) -> Result<(), Exceeded> {
    let children =
        targets.iter().filter_map(|target| target.split_first()).filter(|(_, rest)| rest.is_root());
    let mut indexes = Vec::new();
    for (step, _) in children {
        match step {
            Step::Index(index) => indexes.push(index),
            Step::Name(_) => at_child(location, step, |member| plan.push(Location(member), Action::Delete))?,
        }
    }
    indexes.reverse();
    plan_element_deletions(location, value, &indexes, plan)?;
    let first_step = |target: &Location<'_>| packed::values(target.0).next().map_or(0, <[u8]>::len);
    for group in targets.chunk_by(|left, right| right.0.starts_with(&left.0[..first_step(left)])) {
        let Some((step, _)) = group[0].split_first().filter(|(_, rest)| !rest.is_root()) else { continue };
        let Some(child) = value.child(step) else { continue };
        let step_afterwards = match step {
            Step::Index(index) => Step::Index(index - indexes.partition_point(|deleted| *deleted < index)),
            Step::Name(_) => step,
        };
        let within = Vec::from_iter(group.iter().filter_map(|target| Some(target.split_first()?.1)));
        at_child(location, step_afterwards, |location| plan_deletions(location, child, &within, plan))?;
    }
    Ok(())
}

/// Calls `visit` with `location` extended by `step`.
fn at_child<R>(location: &mut Vec<u8>, step: Step<'_>, visit: impl FnOnce(&mut Vec<u8>) -> R) -> R {
    let parent_bytes = location.len();
    step.append_to(location);
    let result = visit(location);
    location.truncate(parent_bytes);
    result
}

/// Plans to delete the elements of `array` with the ascending `indexes`, in time that is linear in its size.
fn plan_element_deletions(
    location: &mut Vec<u8>,
    array: Json<'_>,
    indexes: &[usize],
    plan: &mut Plan,
) -> Result<(), Exceeded> {
    let len = array.array_len().unwrap_or(0);
    // Several deletions at the two ends are one trim.
    let leading = indexes.iter().zip(0..).take_while(|(index, expected)| *index == expected).count();
    let trailing = indexes[leading..]
        .iter()
        .rev()
        .zip((0..len).rev())
        .take_while(|(index, expected)| *index == expected)
        .count();
    let (start, end) = if leading + trailing > 1 { (leading, len - trailing) } else { (0, len) };
    let inner = &indexes[start..indexes.len() - (len - end)];
    let shifts: usize = inner.iter().rev().zip(1..).map(|(index, deleted)| end - deleted - index).sum();
    if len > 0 && (start == end || shifts > SHIFTS_PER_ELEMENT_MAX * len) {
        return plan.replace(Location(location), array, &without_elements(array, indexes));
    }
    if end - start < len {
        plan.push(Location(location), Action::Trim { start, end })?;
    }
    inner.iter().rev().try_for_each(|index| {
        at_child(location, Step::Index(index - start), |element| plan.push(Location(element), Action::Delete))
    })
}

/// Returns the packed `array` without the elements with the ascending `indexes`.
fn without_elements(array: Json<'_>, indexes: &[usize]) -> Vec<u8> {
    let (mut builder, mut deleted, mut len) = (Builder::default(), indexes.iter().peekable(), 0);
    let open = builder.open();
    for (index, element) in array.elements().enumerate() {
        if deleted.next_if_eq(&&index).is_none() {
            element.for_each_piece(&mut |piece| builder.packed(piece));
            len += 1;
        }
    }
    builder.close_array(open, len);
    builder.finish()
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
    /// An index, or a name that is a number. The text tells `1` from `01`.
    Number(Reverse<usize>, &'a [u8]),
}

fn rank(step: Step<'_>) -> Rank<'_> {
    match step {
        Step::Index(index) => Rank::Number(Reverse(index), &[]),
        Step::Name(name) => {
            let number = str::from_utf8(name).ok().and_then(|name| name.parse().ok());
            number.map_or(Rank::Name(name), |number| Rank::Number(Reverse(number), name))
        }
    }
}

pub(super) fn clear(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    // Earlier releases of Redis ignored further paths, and logged them.
    if args.len() > 3 && !ctx.node.is_replaying() {
        return Err(wrong_arity(args));
    }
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
