//! Runs a write on each match of a path.
//!
//! As in Redis, the locations of all matches are found first, and then changed one after the other. If they
//! overlap, a later change therefore sees the earlier ones. Such a write is rehearsed on a copy of the
//! document, so that it too changes nothing if it fails. A write that shifts the elements of arrays takes the
//! deepest matches first, so that no change moves a later match.

use super::plan::{Plan, Targets, room};
use super::{count_or_null, missing_key, reword_wrong_type};
use crate::change::Event;
use crate::location::Location;
use crate::path::PathText;
use crate::tree::Document;
use crate::value::Json;
use capstan_node_datatype::command::{Context, IfMissing, Outcome};
use capstan_node_datatype::resp::key::Key;
use capstan_node_datatype::resp::{Error, Reply};
use std::cmp::Reverse;
use std::mem::discriminant;

/// Applies the plan that `make_plan` returns for the document at `key`, and raises its event unless it is
/// empty.
pub(super) fn write<R>(
    ctx: &mut Context<'_>,
    key: Key<'_>,
    event: Event,
    if_missing: IfMissing,
    make_plan: impl FnOnce(Option<Json<'_>>, &mut Plan) -> Result<R, Error>,
) -> Result<R, Error> {
    let written = ctx.data.edit::<Document, _>(key, if_missing, |edit| {
        let root = edit.view().flatten();
        let size = root.map_or(0, Json::size);
        let mut plan = Plan::new(event, size, room(ctx.node, size));
        let result = make_plan(root, &mut plan)?;
        plan.apply(edit);
        Ok((result, !plan.is_empty()))
    });
    let (result, is_changed) = written.map_err(reword_wrong_type)?;
    if is_changed {
        ctx.data.notify(event.name(), key);
    }
    Ok(result)
}

/// Calls `step` for each target that `accepts` takes, with its value after the earlier steps, and returns the
/// results. A target has no result if it is not accepted, or an earlier step has removed it or put a
/// value of an unsuitable type in its place.
pub(super) fn plan_each<R>(
    root: Json<'_>,
    targets: &Targets<'_>,
    plan: &mut Plan,
    accepts: fn(Json<'_>) -> bool,
    mut step: impl FnMut(&mut Plan, Location<'_>, Json<'_>) -> Result<R, Error>,
) -> Result<Vec<Option<R>>, Error> {
    let mut copy = targets.has_overlap(accepts).then(|| Document::new(root));
    let mut results = Vec::from_iter((0..targets.len()).map(|_| None));
    let deepest_first = (copy.is_some() && plan.event().shifts_elements()).then(|| {
        let mut order = Vec::from_iter(0..targets.len());
        order.sort_by_cached_key(|position| Reverse(targets.get(*position).0.depth()));
        order
    });
    for turn in 0..targets.len() {
        let position = deepest_first.as_ref().map_or(turn, |order| order[turn]);
        let (location, original) = targets.get(position);
        let current = copy.as_ref().map_or(Some(original), |copy| copy.root().at(location));
        let has_same_type =
            |current: Json<'_>| discriminant(&current.shape()) == discriminant(&original.shape());
        let current =
            current.filter(|current| accepts(original) && (has_same_type(*current) || accepts(*current)));
        let planned = plan.len();
        results[position] = current.map(|current| step(plan, location, current)).transpose()?;
        if let Some(copy) = &mut copy {
            plan.changes_from(planned).for_each(|change| _ = copy.edit(change.location, change.action));
        }
    }
    Ok(results)
}

/// A write on the values of one type in a document that must exist.
#[derive(Debug, Clone, Copy)]
pub(super) struct Update<'a> {
    pub(super) key: Key<'a>,
    pub(super) path: PathText<'a>,
    pub(super) event: Event,
    pub(super) accepts: fn(Json<'_>) -> bool,
}

impl Update<'_> {
    /// Runs the write. See [`plan_each`].
    pub(super) fn run<R>(
        self,
        ctx: &mut Context<'_>,
        step: impl FnMut(&mut Plan, Location<'_>, Json<'_>) -> Result<R, Error>,
    ) -> Result<Vec<Option<R>>, Error> {
        write(ctx, self.key, self.event, IfMissing::Ignore, |root, plan| {
            let root = root.ok_or_else(missing_key)?;
            plan_each(root, &Targets::find(root, &self.path.parse()?)?, plan, self.accepts, step)
        })
    }
}

/// Returns the result that stands for all of them in the reply to a legacy path.
pub(super) fn last_result<R>(results: Vec<Option<R>>) -> Option<R> {
    results.into_iter().flatten().next_back()
}

/// Replies with the new lengths. `no_match` creates the error for a legacy path that has changed nothing.
pub(super) fn reply_lengths(
    out: &mut Reply,
    path: PathText<'_>,
    lengths: Vec<Option<usize>>,
    no_match: impl FnOnce() -> Error,
) -> Outcome {
    if path.is_legacy() {
        out.count(last_result(lengths).ok_or_else(no_match)?);
    } else {
        out.array(lengths.len());
        lengths.into_iter().for_each(|length| count_or_null(out, length));
    }
    Ok(())
}
