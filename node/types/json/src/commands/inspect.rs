//! The reads that return facts about values, or values as types of the protocol, instead of JSON text.

use super::scalars::reply_number;
use super::{
    count_or_null, integer_arg, missing_key, missing_path, missing_path_or, parse_operand, path_arg, read,
    reply_each, wrong_arity, wrong_path_type,
};
use crate::path::{PathText, Search, clamp_index};
use crate::value::{Json, Shape};
use capstan_node_datatype::command::{Args, Context, Outcome};
use capstan_node_datatype::resp::{Error, Reply, Resp};
use std::ops::Range;

/// The number of bytes that JSON.ARRINDEX compares in the time of one step of a path.
const COMPARED_BYTES_PER_STEP: usize = 2;

fn first_match<'d>(root: Json<'d>, path: PathText<'_>) -> Result<Option<Json<'d>>, Error> {
    Ok(Search::new(root).first(&path.parse()?)?)
}

/// Replies with an array in which `write` answers for each match.
fn reply_matches(
    out: &mut Reply,
    root: Json<'_>,
    path: PathText<'_>,
    write: impl Fn(&mut Reply, Json<'_>),
) -> Outcome {
    reply_each(out, Search::new(root).all(&path.parse()?)?.iter().copied(), |out, value| {
        write(out, value);
        Ok(())
    })
}

pub(super) fn type_of(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (path, root) = (path_arg(args, 2)?, read(&mut ctx.data, args.key(0))?);
    let write_name = |out: &mut Reply, value: Json<'_>| out.bulk(value.shape().type_name().as_bytes());
    if ctx.out.resp() == Resp::Three {
        ctx.out.array(1);
    }
    match root {
        Some(root) if !path.is_legacy() => reply_matches(ctx.out, root, path, write_name)?,
        Some(root) if let Some(value) = first_valid_match(root, path)? => write_name(ctx.out, value),
        _ => ctx.out.null(),
    }
    Ok(())
}

/// Like [`first_match`], but an invalid path matches nothing.
fn first_valid_match<'d>(root: Json<'d>, path: PathText<'_>) -> Result<Option<Json<'d>>, Error> {
    path.parse().map_or(Ok(None), |path| Ok(Search::new(root).first(&path)?))
}

/// A command that returns the length of values of one type.
struct Length {
    of: fn(Shape<'_>) -> Option<usize>,
    /// Creates the error for a JSONPath on a missing key.
    missing_key: fn(PathText<'_>) -> Error,
    /// Creates the error for a legacy path without a match. If there is none, the reply to such a path is
    /// null, as is the reply to an invalid one.
    no_match: Option<fn(PathText<'_>) -> Error>,
    /// Creates the error for a legacy path whose match has another type.
    wrong_type: fn(PathText<'_>, Shape<'_>) -> Error,
}

impl Length {
    fn run(&self, ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
        let (path, root) = (path_arg(args, 2)?, read(&mut ctx.data, args.key(0))?);
        if !path.is_legacy() {
            let root = root.ok_or_else(|| (self.missing_key)(path))?;
            return reply_matches(ctx.out, root, path, |out, value| {
                count_or_null(out, (self.of)(value.shape()))
            });
        }
        let find = if self.no_match.is_some() { first_match } else { first_valid_match };
        let length = match root.map(|root| find(root, path)).transpose()? {
            None => None,
            Some(None) => self.no_match.map_or(Ok(None), |error| Err(error(path)))?,
            Some(Some(value)) => {
                Some((self.of)(value.shape()).ok_or_else(|| (self.wrong_type)(path, value.shape()))?)
            }
        };
        count_or_null(ctx.out, length);
        Ok(())
    }
}

pub(super) fn arrlen(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    const COMMAND: Length = Length {
        of: |shape| if let Shape::Array(len) = shape { Some(len) } else { None },
        missing_key: |_| missing_key(),
        no_match: Some(|path| missing_path(path)),
        wrong_type: |path, _| missing_path_or(path, "not an array"),
    };
    COMMAND.run(ctx, args)
}

pub(super) fn objlen(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    const COMMAND: Length = Length {
        of: |shape| if let Shape::Object(len) = shape { Some(len) } else { None },
        missing_key: |path| missing_path_or(path, "not an object"),
        no_match: None,
        wrong_type: |_, found| wrong_path_type("object", found.type_name()),
    };
    COMMAND.run(ctx, args)
}

pub(super) fn strlen(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    const COMMAND: Length = Length {
        of: |shape| if let Shape::String(text) = shape { Some(text.bytes.len()) } else { None },
        missing_key: |_| missing_key(),
        no_match: Some(|path| missing_path(path.normalized())),
        wrong_type: |_, found| wrong_path_type("string", found.type_name()),
    };
    COMMAND.run(ctx, args)
}

pub(super) fn objkeys(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (path, root) = (path_arg(args, 2)?, read(&mut ctx.data, args.key(0))?);
    let write_names = |out: &mut Reply, value: Json<'_>| {
        let Shape::Object(len) = value.shape() else { return out.null() };
        out.array(len);
        value.members().for_each(|(name, _)| out.bulk(name.bytes));
    };
    if !path.is_legacy() {
        return reply_matches(ctx.out, root.ok_or_else(missing_key)?, path, write_names);
    }
    match root.map(|root| first_valid_match(root, path)).transpose()?.flatten() {
        Some(value) if matches!(value.shape(), Shape::Object(_)) => write_names(ctx.out, value),
        Some(_) => return Err(missing_path_or(path.normalized(), "not an object")),
        None => ctx.out.null(),
    }
    Ok(())
}

pub(super) fn arrindex(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (path, wanted) = (path_arg(args, 2)?, parse_operand(args.at(3))?);
    let bound = |at| if at < args.len() { integer_arg(args, at) } else { Ok(0) };
    let (start, end) = (bound(4)?, bound(5)?);
    if args.len() > 6 {
        return Err(wrong_arity(args));
    }
    let root = read(&mut ctx.data, args.key(0))?.ok_or_else(|| missing_path(path))?;
    let (mut search, parsed) = (Search::new(root), path.parse()?);
    let position_in = |array: Json<'_>, len| {
        let range = search_range(start, end, len);
        let mut elements = range.clone().zip(array.items_from(range.start));
        let found =
            elements.find(|(_, element)| element.equals(Json::Packed(&wanted), |left, right| left == right));
        found.map_or(-1, |(index, _)| index as i64)
    };
    if path.is_legacy() {
        let value = search.first(&parsed)?.ok_or_else(|| missing_path(path.normalized()))?;
        let len = value.array_len().ok_or_else(|| wrong_path_type("array", value.shape().type_name()))?;
        ctx.out.int(position_in(value, len));
        return Ok(());
    }
    reply_each(ctx.out, search.all(&parsed)?.iter().copied(), |out, value| {
        match value.array_len() {
            Some(len) => {
                search.spend(value.size().min(len * wanted.len()) / COMPARED_BYTES_PER_STEP)?;
                out.int(position_in(value, len));
            }
            None => out.null(),
        }
        Ok(())
    })
}

/// Returns the indexes that JSON.ARRINDEX searches. An `end` of 0 means the end of the array, and a `start`
/// beyond it means the last element.
fn search_range(start: i64, end: i64, len: usize) -> Range<usize> {
    clamp_index(start, len).min(len.saturating_sub(1))..if end == 0 { len } else { clamp_index(end, len) }
}

pub(super) fn resp(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (path, root) = (path_arg(args, 2)?, read(&mut ctx.data, args.key(0))?);
    match root {
        Some(root) => reply_first_or_all(ctx.out, root, path, write_resp)?,
        None => ctx.out.null(),
    }
    Ok(())
}

/// Answers for the first match of a legacy path, which must have one, or for all matches of a JSONPath.
fn reply_first_or_all(
    out: &mut Reply,
    root: Json<'_>,
    path: PathText<'_>,
    write: fn(&mut Reply, Json<'_>),
) -> Outcome {
    if !path.is_legacy() {
        return reply_matches(out, root, path, write);
    }
    write(out, first_match(root, path)?.ok_or_else(|| missing_path(path.normalized()))?);
    Ok(())
}

fn write_resp(out: &mut Reply, value: Json<'_>) {
    let (bracket, items) = match value.shape() {
        Shape::Null => return out.null(),
        Shape::Bool(value) => return out.simple(if value { "true" } else { "false" }),
        Shape::Number(number) => return reply_number(out, number),
        Shape::String(text) => return out.bulk(text.bytes),
        Shape::Array(len) => ("[", len),
        Shape::Object(len) => ("{", 2 * len),
    };
    out.array(1 + items);
    out.simple(bracket);
    value.items_from(0).for_each(|item| write_resp(out, item));
}

/// Returns the position of the key of JSON.DEBUG, which only MEMORY has.
pub(super) fn debug_key(args: Args<'_>) -> Range<usize> {
    if args.is(1, "MEMORY") && args.len() > 2 { 2..3 } else { 0..0 }
}

pub(super) fn debug(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    if args.is(1, "HELP") {
        ctx.out.array(2);
        ctx.out.bulk(b"MEMORY <key> [path] - reports memory usage");
        ctx.out.bulk(b"HELP                - this message");
        return Ok(());
    }
    if !args.is(1, "MEMORY") {
        return Err(Error::err("unknown subcommand - try `JSON.DEBUG HELP`"));
    }
    if args.len() < 3 {
        return Err(wrong_arity(args));
    }
    let write_memory = |out: &mut Reply, value: Json<'_>| match value {
        Json::Packed(value) => out.count(value.len()),
        Json::Expanded(container) => out.count(container.memory()),
    };
    let path = path_arg(args, 3)?;
    match read(&mut ctx.data, args.key(0))? {
        Some(root) => reply_first_or_all(ctx.out, root, path, write_memory)?,
        None if path.is_legacy() => ctx.out.count(0),
        None => ctx.out.array(0),
    }
    Ok(())
}
