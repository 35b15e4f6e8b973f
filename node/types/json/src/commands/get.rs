//! The commands that return JSON text: JSON.GET and MGET.

use super::scalars::reply_number;
use super::{missing_path, path_arg, read, reply_each, wrong_arity};
use crate::limits::{Exceeded, REPLY_BYTES_MAX, UNMEASURED_REPLY_BYTES_MAX};
use crate::path::{Path, PathError, PathText, Search};
use crate::text::write::{Layout, Writer, to_text};
use crate::value::{Json, Shape, Text};
use capstan_node_datatype::command::{Args, Context, Outcome};
use capstan_node_datatype::resp::{Error, Reply, Resp};
use std::collections::HashSet;

/// How a RESP3 reply holds values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Format {
    /// As one JSON text.
    #[default]
    String,
    /// Scalars as types of the protocol, and containers as JSON text.
    ExpandScalars,
    /// Everything as types of the protocol.
    Expand,
}

#[derive(Debug, Default)]
struct Request<'a> {
    layout: Layout<'a>,
    format: Format,
    first_path: Option<PathText<'a>>,
    further_paths: Vec<PathText<'a>>,
}

impl<'a> Request<'a> {
    /// Parses the options and paths, which may come in any order.
    fn parse(args: Args<'a>, resp: Resp) -> Result<Self, Error> {
        let (mut request, mut positions) = (Self::default(), 2..args.len());
        while let Some(at) = positions.next() {
            let mut operand = || positions.next().map(|at| args.at(at)).ok_or_else(|| wrong_arity(args));
            if args.is(at, "INDENT") {
                request.layout.indent = operand()?;
            } else if args.is(at, "NEWLINE") {
                request.layout.newline = operand()?;
            } else if args.is(at, "SPACE") {
                request.layout.space = operand()?;
            } else if args.is(at, "FORMAT") {
                if resp == Resp::Two {
                    return Err(Error::err("FORMAT argument is not supported on RESP2"));
                }
                request.format = match operand()?.to_ascii_uppercase().as_slice() {
                    b"STRING" => Format::String,
                    b"EXPAND1" => Format::ExpandScalars,
                    b"EXPAND" => Format::Expand,
                    _ => return Err(Error::err("wrong reply format")),
                };
            } else if args.is(at, "NOESCAPE") {
                // Old clients still send this option, which has no effect.
            } else if request.first_path.is_none() {
                request.first_path = Some(path_arg(args, at)?);
            } else {
                request.further_paths.push(path_arg(args, at)?);
            }
        }
        Ok(request)
    }
}

pub(super) fn get(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let Request { layout, format, first_path, further_paths: mut paths } =
        Request::parse(args, ctx.out.resp())?;
    let Some(root) = read(&mut ctx.data, args.key(0))? else {
        ctx.out.null();
        return Ok(());
    };
    let first_path = first_path.unwrap_or(PathText::LEGACY_ROOT);
    let text = if format == Format::String && paths.is_empty() {
        result_text(root, layout, first_path, &first_path.parse()?)?
            .ok_or_else(|| missing_path(first_path.normalized()))?
    } else {
        paths.insert(0, first_path);
        if format != Format::String {
            return reply_expanded(ctx.out, &mut Search::new(root), &paths, format);
        }
        bounded_text(root, layout, |search, writer| write_by_path(search, &paths, writer))?.1
    };
    ctx.out.bulk_owned(text);
    Ok(())
}

/// Returns the result of `write`, and its text. A text that is much larger than the document is measured first, so that
/// one beyond the limit takes no memory.
fn bounded_text<T>(
    root: Json<'_>,
    layout: Layout<'_>,
    write: impl Fn(&mut Search<'_>, &mut Writer<'_>) -> Result<T, Error>,
) -> Result<(T, Vec<u8>), Error> {
    let mut writer = Writer::new(layout, UNMEASURED_REPLY_BYTES_MAX + 2 * root.size());
    let mut result = write(&mut Search::new(root), &mut writer);
    if writer.is_full() {
        writer = Writer::new(layout, REPLY_BYTES_MAX);
        write(&mut Search::new(root), &mut Writer::measuring(layout))?;
        result = write(&mut Search::new(root), &mut writer);
    }
    Ok((result?, writer.into_text()))
}

/// Returns the text of the first match of a legacy path if it has one, or of all matches of a JSONPath.
fn result_text(
    root: Json<'_>,
    layout: Layout<'_>,
    text: PathText<'_>,
    path: &Path<'_>,
) -> Result<Option<Vec<u8>>, Error> {
    let (is_found, result) = bounded_text(root, layout, |search, writer| {
        if text.is_legacy() {
            Ok(search.first(path)?.map(|value| writer.value(value)).transpose()?.is_some())
        } else {
            Ok(write_matches(search, path, writer).map(|()| true)?)
        }
    })?;
    Ok(is_found.then_some(result))
}

fn write_matches(search: &mut Search<'_>, path: &Path<'_>, writer: &mut Writer<'_>) -> Result<(), Exceeded> {
    writer.open(b'[');
    search.for_each(path, |value, _| writer.element().and_then(|()| writer.value(value)))?;
    writer.close(b']')
}

/// Writes an object with a member for each path. One JSONPath among them makes every result an array. Redis
/// leaves out invalid paths.
fn write_by_path(search: &mut Search<'_>, paths: &[PathText<'_>], writer: &mut Writer<'_>) -> Outcome {
    let (is_legacy, mut seen) = (paths.iter().all(|path| path.is_legacy()), HashSet::new());
    writer.open(b'{');
    for text in paths.iter().filter(|text| seen.insert(**text)) {
        let path = match text.parse() {
            Err(PathError::Syntax { .. }) => continue,
            parsed => parsed?,
        };
        writer.member(Text::new(text.0.as_bytes()))?;
        if is_legacy {
            writer.value(search.first(&path)?.ok_or_else(|| missing_path(text))?)?;
        } else {
            write_matches(search, &path, writer)?;
        }
    }
    Ok(writer.close(b'}')?)
}

fn reply_expanded(
    out: &mut Reply,
    search: &mut Search<'_>,
    paths: &[PathText<'_>],
    format: Format,
) -> Outcome {
    reply_each(out, paths.iter(), |out, path| {
        reply_each(out, search.all(&path.parse()?)?.iter().copied(), |out, value| {
            reply_value(out, value, format);
            Ok(())
        })
    })
}

fn reply_value(out: &mut Reply, value: Json<'_>, format: Format) {
    match value.shape() {
        Shape::Null => out.null(),
        Shape::Bool(value) => out.boolean(value),
        Shape::Number(number) => reply_number(out, number),
        Shape::String(text) if format == Format::Expand => out.bulk(text.bytes),
        Shape::Array(len) if format == Format::Expand => {
            out.array(len);
            value.elements().for_each(|element| reply_value(out, element, format));
        }
        Shape::Object(len) if format == Format::Expand => {
            out.map(len);
            value.items_from(0).for_each(|item| reply_value(out, item, format));
        }
        Shape::String(_) | Shape::Array(_) | Shape::Object(_) => out.bulk(&to_text(value)),
    }
}

/// Replies with null for a key that is missing or of another type, and for every key if the path is invalid.
pub(super) fn mget(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let text = path_arg(args, args.len() - 1)?;
    let path = match text.parse() {
        Err(PathError::Syntax { .. }) => None,
        parsed => Some(parsed?),
    };
    reply_each(ctx.out, 0..args.key_count(), |out, position| {
        let result = match (read(&mut ctx.data, args.key(position)), &path) {
            (Ok(Some(root)), Some(path)) => result_text(root, Layout::default(), text, path)?,
            _ => None,
        };
        out.bulk_or_null(result.as_deref());
        Ok(())
    })
}
