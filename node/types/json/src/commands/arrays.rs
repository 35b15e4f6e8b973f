//! The commands that change arrays: JSON.ARRAPPEND, ARRINSERT, ARRPOP and ARRTRIM.

use super::deep_paths::create_in_replay;
use super::update::{Update, last_result, reply_lengths};
use super::{integer_arg, missing_path_or, parse_value, path_arg};
use crate::change::{Action, Event};
use crate::limits::{DOCUMENT_BYTES_MAX, Exceeded};
use crate::location::{Location, Step};
use crate::packed::EMPTY_ARRAY;
use crate::path::clamp_index;
use crate::text::write::to_text;
use capstan_node_datatype::command::{Args, Context, Node, Outcome};
use capstan_node_datatype::numbers::text::parse_int;
use capstan_node_datatype::resp::Error;

const NOT_AN_ARRAY: &str = "not an array";

fn array_update(args: Args<'_>, event: Event) -> Result<Update<'_>, Error> {
    Ok(Update {
        key: args.key(0),
        path: path_arg(args, 2)?,
        event,
        accepts: |value| value.array_len().is_some(),
    })
}

/// Returns the arguments from `first` on as packed values.
fn parse_elements(node: &dyn Node, args: Args<'_>, first: usize) -> Result<Vec<u8>, Error> {
    args.from(first + 1).try_fold(parse_value(node, args.at(first))?, |mut elements, text| {
        elements.extend_from_slice(&parse_value(node, text)?);
        if elements.len() > DOCUMENT_BYTES_MAX { Err(Exceeded::DocumentSize.into()) } else { Ok(elements) }
    })
}

pub(super) fn arrappend(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (update, elements) = (array_update(args, Event::ArrAppend)?, parse_elements(ctx.node, args, 3)?);
    create_in_replay(ctx, update.key, update.path, Some(EMPTY_ARRAY))?;
    let lengths = update.run(ctx, |plan, location, array| {
        plan.push(location, Action::Append(&elements))?;
        Ok(array.array_len().unwrap_or(0) + args.len() - 3)
    })?;
    reply_lengths(ctx.out, update.path, lengths, || missing_path_or(update.path, NOT_AN_ARRAY))
}

pub(super) fn arrinsert(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let update = array_update(args, Event::ArrInsert)?;
    let (index, elements) = (integer_arg(args, 3)?, parse_elements(ctx.node, args, 4)?);
    if index == 0 {
        create_in_replay(ctx, update.key, update.path, Some(EMPTY_ARRAY))?;
    }
    let lengths = update.run(ctx, |plan, location, array| {
        let len = array.array_len().unwrap_or(0);
        if index.unsigned_abs() > len as u64 {
            return Err(Error::err("index out of bounds"));
        }
        let index = clamp_index(index, len);
        plan.count_shifts(len - index)?;
        plan.push(location, Action::Insert { index, elements: &elements })?;
        Ok(len + args.len() - 4)
    })?;
    reply_lengths(ctx.out, update.path, lengths, || missing_path_or(update.path.normalized(), NOT_AN_ARRAY))
}

pub(super) fn arrtrim(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let update = array_update(args, Event::ArrTrim)?;
    let (first, last) = (integer_arg(args, 3)?, integer_arg(args, 4)?);
    let lengths = update.run(ctx, |plan, location, array| {
        let len = array.array_len().unwrap_or(0);
        let (start, end) = (clamp_index(first, len), len.min(clamp_index(last, len) + 1));
        if start < end {
            plan.count_shifts(end - start)?;
            plan.push(location, Action::Trim { start, end })?;
        } else {
            plan.replace(location, array, EMPTY_ARRAY)?;
        }
        Ok(end.saturating_sub(start))
    })?;
    reply_lengths(ctx.out, update.path, lengths, || missing_path_or(update.path.normalized(), NOT_AN_ARRAY))
}

pub(super) fn arrpop(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let update = array_update(args, Event::ArrPop)?;
    // Redis takes an index that is not a number as the default.
    let index = args.get(3).and_then(parse_int).unwrap_or(-1);
    let popped = update.run(ctx, |plan, location, array| {
        let len = array.array_len().unwrap_or(0);
        let index = clamp_index(index, len).min(len.saturating_sub(1));
        let Some(element) = array.child(Step::Index(index)) else { return Ok(None) };
        plan.count_shifts(len - index - 1)?;
        let mut element_location = location.0.to_vec();
        Step::Index(index).append_to(&mut element_location);
        plan.push(Location(&element_location), Action::Delete)?;
        Ok(Some(to_text(element)))
    })?;
    if update.path.is_legacy() {
        let last =
            last_result(popped).ok_or_else(|| missing_path_or(update.path.normalized(), NOT_AN_ARRAY))?;
        ctx.out.bulk_or_null(last.as_deref());
    } else {
        ctx.out.array(popped.len());
        popped.into_iter().for_each(|text| ctx.out.bulk_or_null(text.flatten().as_deref()));
    }
    Ok(())
}
