//! The commands that change an array.

use super::{Span, index, unsigned, write_index, wrong_arity};
use crate::value::{Array, Change, INDEX_MAX};
use capstan_node_datatype::Done;
use capstan_node_datatype::command::{Args, Context, Edit, IfMissing, Outcome, work};
use capstan_node_datatype::resp::Error;

/// Stores `elements`, and replies with the number of indexes that were previously empty.
fn store<'a>(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    event: &'static str,
    elements: impl Iterator<Item = (u64, &'a [u8])>,
) -> Outcome {
    let added = ctx.data.edit(args.key(0), IfMissing::Create, |array: &mut Edit<'_, Array>| {
        Ok(elements
            .filter(|&(index, value)| array.apply(Change::Set { index, value }) == Done::Added)
            .count())
    })?;
    ctx.data.notify(event, args.key(0));
    ctx.out.count(added);
    Ok(())
}

/// Returns the last of `count` consecutive indexes starting at `first`, or `None` if it would exceed
/// `INDEX_MAX`.
fn last_index(first: u64, count: usize) -> Option<u64> {
    first.checked_add(count as u64 - 1).filter(|last| *last <= INDEX_MAX)
}

/// `ARSET key index value [value ...]`
pub(super) fn arset(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let first = index(args, 2)?;
    let last = last_index(first, args.len() - 3).ok_or_else(|| Error::err("array index overflow"))?;
    store(ctx, args, "arset", (first..=last).zip(args.from(3)))
}

/// `ARMSET key index value [index value ...]`
pub(super) fn armset(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    if !args.len().is_multiple_of(2) {
        return Err(wrong_arity("armset"));
    }
    let pairs = (2..args.len()).step_by(2).map(|at| index(args, at).map(|index| (index, args.at(at + 1))));
    pairs.clone().try_for_each(|pair| pair.map(drop))?;
    store(ctx, args, "armset", pairs.flatten())
}

/// Deletes the elements in `spans`, and replies with the number deleted. If any span is an error, nothing is
/// deleted.
fn delete(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    event: &'static str,
    spans: impl Iterator<Item = Result<Span, Error>> + Clone,
) -> Outcome {
    spans.clone().try_for_each(|span| span.map(drop))?;
    let deleted = ctx.data.edit(args.key(0), IfMissing::Ignore, |array: &mut Edit<'_, Array>| {
        let before = array.view().map_or(0, Array::count);
        for Span { start, end } in spans.flatten() {
            array.apply(Change::Delete { from: start.min(end), to: start.max(end) });
        }
        Ok(before - array.view().map_or(0, Array::count))
    })?;
    if deleted > 0 {
        ctx.data.notify_removal(event, args.key(0));
    }
    ctx.out.count(deleted);
    Ok(())
}

/// `ARDEL key index [index ...]`
pub(super) fn ardel(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let spans = (2..args.len()).map(|at| index(args, at).map(|index| Span { start: index, end: index }));
    delete(ctx, args, "ardel", spans)
}

fn spans(args: Args<'_>) -> impl Iterator<Item = Result<Span, Error>> + Clone {
    (2..args.len()).step_by(2).map(move |at| Span::read(args, at))
}

/// `ARDELRANGE key start end [start end ...]`
pub(super) fn ardelrange(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    if !args.len().is_multiple_of(2) {
        return Err(wrong_arity("ardelrange"));
    }
    delete(ctx, args, "ardelrange", spans(args))
}

/// Estimates the work of ARDELRANGE from the total width of its ranges, capped at the array's number of
/// elements.
pub(super) fn work_of_ranges(args: Args<'_>, value: &work::Value<'_>) -> usize {
    let width = spans(args).flatten().fold(0, |sum, span| span.width().saturating_add(sum));
    value.part(|count| width.min(count as u64) as usize)
}

/// `ARINSERT key value [value ...]`
pub(super) fn arinsert(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let last = ctx.data.edit(args.key(0), IfMissing::Create, |array: &mut Edit<'_, Array>| {
        let first = array.view().map_or(0, Array::cursor);
        let last = last_index(first, args.len() - 2).ok_or_else(|| Error::err("insert index overflow"))?;
        for (index, value) in (first..=last).zip(args.from(2)) {
            array.apply(Change::Insert { index, value });
        }
        Ok(last)
    })?;
    ctx.data.notify("arinsert", args.key(0));
    write_index(ctx.out, last);
    Ok(())
}

/// `ARSEEK key index`
pub(super) fn arseek(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let cursor = unsigned(args, 2)?;
    let seek = |array: &mut Edit<'_, Array>| Ok(array.apply(Change::Seek(cursor)));
    let exists = ctx.data.edit(args.key(0), IfMissing::Ignore, seek)? != Done::Nothing;
    if exists {
        ctx.data.notify("arseek", args.key(0));
    }
    ctx.out.int(exists.into());
    Ok(())
}

/// `ARRING key size value [value ...]`
pub(super) fn arring(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let size = u64::try_from(args.int_from(2, i64::MIN, "invalid size")?).ok().filter(|size| *size > 0);
    let size = size.ok_or_else(|| Error::err("size must be positive"))?;
    let index = ctx.data.edit(args.key(0), IfMissing::Create, |array: &mut Edit<'_, Array>| {
        if array.view().is_some_and(|array| needs_resize(array, size)) {
            resize(array, size);
        }
        let (mut cursor, mut index) = (array.view().map_or(0, Array::cursor), 0);
        for value in args.from(3) {
            index = cursor % size;
            array.apply(Change::Insert { index, value });
            cursor = index + 1;
        }
        Ok(index)
    })?;
    ctx.data.notify("arring", args.key(0));
    write_index(ctx.out, index);
    Ok(())
}

/// Returns whether ARRING must rearrange `array` for the new `size`: either the ring shrinks, or it grows
/// after it has wrapped.
fn needs_resize(array: &Array, size: u64) -> bool {
    let length = array.length();
    size < length || size > length && (1..length).contains(&array.cursor())
}

/// Rearranges the ring buffer of ARRING for a new `size`. Keeps up to `size` of the newest elements, stopping
/// at the first gap, and renumbers them from index 0.
fn resize(edit: &mut Edit<'_, Array>, size: u64) {
    let Some(array) = edit.view().filter(|array| array.count() > 0) else { return };
    let length = array.length();
    let newest = array.cursor().checked_sub(1).map_or(length - 1, |newest| newest % length);
    let backwards = (0..=newest).rev().chain((newest + 1..length).rev());
    let kept: Vec<Box<[u8]>> =
        backwards.take(size as usize).map_while(|index| array.get(index)).map(Box::from).collect();
    edit.apply(Change::Delete { from: 0, to: INDEX_MAX });
    for (index, value) in (0..).zip(kept.iter().rev()) {
        edit.apply(Change::Set { index, value });
    }
    edit.apply(Change::Seek(kept.len() as u64));
}

/// Estimates the work of ARRING, which visits all elements if the ring is resized.
pub(super) fn work_of_ring(args: Args<'_>, value: &work::Value<'_>) -> usize {
    match (value.view::<Array>(), args.count(2)) {
        (Some(array), Ok(size)) if needs_resize(array, size as u64) => work::all(args, value),
        _ => 0,
    }
}
