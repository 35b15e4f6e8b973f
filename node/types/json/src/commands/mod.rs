//! The JSON commands, and the arguments and errors that they share.
//!
//! With a JSONPath, a command replies with one result for each match, and with null for a match of the wrong
//! type. With a legacy path it replies with one result, or an error. Redis words those errors differently for
//! almost every command, and some have no code.

mod arrays;
mod deep_paths;
mod delete;
mod get;
mod inspect;
mod plan;
mod replay;
mod rows;
mod scalars;
mod set;
mod update;
mod work;

pub use deep_paths::{depends_on_deep_paths, lacks_parent};
pub use replay::depends_on_corrections;
pub(crate) use rows::ROWS;

use crate::limits::{Exceeded, REPLY_BYTES_MAX, UNMEASURED_REPLY_BYTES_MAX};
use crate::path::PathText;
use crate::text::parse::{ParseError, Trailing, parse};
use crate::tree::Document;
use crate::value::Json;
use capstan_node_datatype::command::{Args, Data, Node, Outcome};
use capstan_node_datatype::numbers::text::parse_int;
use capstan_node_datatype::resp::key::Key;
use capstan_node_datatype::resp::{Error, Reply};
use std::fmt::Display;

/// Creates an error without a code.
fn bare_error(text: impl Display) -> Error {
    Error::Custom(text.to_string().into())
}

fn not_utf8() -> Error {
    bare_error("Couldn't parse as UTF-8 string")
}

fn missing_key() -> Error {
    Error::err("could not perform this operation on a key that doesn't exist")
}

fn missing_path(path: impl Display) -> Error {
    Error::err(format!("Path '{path}' does not exist"))
}

/// Creates the error for a legacy path without a match of the right type. `problem` is like `not an array`.
fn missing_path_or(path: impl Display, problem: &str) -> Error {
    Error::err(format!("Path '{path}' does not exist or {problem}"))
}

fn wrong_path_type(expected: &str, found: impl Display) -> Error {
    bare_error(format_args!("WRONGTYPE wrong type of path value - expected {expected} but found {found}"))
}

fn wrong_arity(args: Args<'_>) -> Error {
    Error::WrongArity(String::from_utf8_lossy(args.at(0)).to_lowercase().into())
}

/// Replaces the node's error for a key of another type with the one that JSON commands have.
fn reword_wrong_type(error: Error) -> Error {
    if error == Error::WrongType { bare_error("Existing key has wrong Redis type") } else { error }
}

/// Returns the document at `key`, and counts a hit or a miss.
fn read<'a>(data: &'a mut Data<'_>, key: Key<'_>) -> Result<Option<Json<'a>>, Error> {
    data.read::<Document>(key).map(Option::flatten).map_err(reword_wrong_type)
}

/// Returns argument `at` as a path, or the legacy root if there is no such argument.
fn path_arg(args: Args<'_>, at: usize) -> Result<PathText<'_>, Error> {
    args.get(at)
        .map_or(Ok(PathText::LEGACY_ROOT), |text| str::from_utf8(text).map(PathText).map_err(|_| not_utf8()))
}

fn integer_arg(args: Args<'_>, at: usize) -> Result<i64, Error> {
    parse_int(args.at(at)).ok_or_else(|| bare_error("Couldn't parse as integer"))
}

/// Parses a value that is to be stored. Only a server that ignored text after the value can have logged such a command.
fn parse_value(node: &dyn Node, text: &[u8]) -> Result<Vec<u8>, Error> {
    let trailing = if node.is_replaying() { Trailing::Ignore } else { Trailing::Refuse };
    parse(text, trailing).map_err(|error| parse_error(error, ""))
}

/// Parses a value that a command calculates with or searches for.
fn parse_operand(text: &[u8]) -> Result<Vec<u8>, Error> {
    parse(text, Trailing::Refuse).map_err(|error| parse_error(error, "ERR "))
}

fn parse_error(error: ParseError, code: &str) -> Error {
    match error {
        ParseError::NotUtf8 => not_utf8(),
        ParseError::Syntax(error) => bare_error(format_args!("{code}{error}")),
        ParseError::TooLarge => Exceeded::DocumentSize.into(),
    }
}

/// Writes an array, for each of whose `items` the function `write` writes one reply. In a long reply, the
/// later items are first written only to measure them.
fn reply_each<T>(
    out: &mut Reply,
    mut items: impl ExactSizeIterator<Item = T> + Clone,
    mut write: impl FnMut(&mut Reply, T) -> Outcome,
) -> Outcome {
    let start = out.len();
    out.array(items.len());
    while out.len() - start <= UNMEASURED_REPLY_BYTES_MAX {
        let Some(item) = items.next() else { return Ok(()) };
        write(out, item)?;
    }
    let (end, mut bytes) = (out.len(), out.len() - start);
    for item in items.clone() {
        write(out, item)?;
        bytes += out.len() - end;
        out.truncate(end);
        if bytes > REPLY_BYTES_MAX {
            break;
        }
    }
    if bytes > REPLY_BYTES_MAX {
        return Err(Exceeded::ReplySize.into());
    }
    items.try_for_each(|item| write(out, item))
}

fn count_or_null(out: &mut Reply, count: Option<usize>) {
    match count {
        Some(count) => out.count(count),
        None => out.null(),
    }
}
