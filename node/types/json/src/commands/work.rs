//! Estimates of the work of the JSON commands, from the look of their paths and the size of the document.

use super::path_arg;
use crate::data_type::BYTES_PER_ELEMENT;
use crate::path::Search;
use crate::tree::Document;
use crate::value::Json;
use capstan_node_datatype::command::Args;
use capstan_node_datatype::command::work::{LARGE, Value};

/// The number of paths that are examined. A command with more counts as if it searched the whole document.
const EXAMINED_PATHS_MAX: usize = 8;
const GET_OPTIONS: [&str; 5] = ["INDENT", "NEWLINE", "SPACE", "FORMAT", "NOESCAPE"];

fn elements(value: Json<'_>) -> usize {
    value.size().div_ceil(BYTES_PER_ELEMENT)
}

fn root<'a>(value: &Value<'a>) -> Option<Json<'a>> {
    value.view::<Document>().flatten()
}

/// Returns the bytes of `path` that are not between quotes.
fn unquoted(path: &[u8]) -> impl Iterator<Item = u8> {
    let mut bytes = path.iter().copied();
    std::iter::from_fn(move || {
        let byte = bytes.next()?;
        if matches!(byte, b'"' | b'\'') {
            while bytes.find(|inner| [byte, b'\\'].contains(inner))? != byte {
                bytes.next();
            }
        }
        Some(byte)
    })
}

/// Estimates how often `path` visits each value of the document: never if it has only names and indexes.
fn passes(path: &[u8]) -> usize {
    let (mut passes, mut previous, mut has_descent, mut is_in_brackets) = (0usize, 0, false, false);
    for byte in unquoted(path) {
        match (previous, byte) {
            // A regular expression must be compiled, and descents within descents multiply.
            (b'=', b'~') => return LARGE,
            (b'.', b'.') if has_descent => return LARGE,
            (b'.', b'.') => (passes, has_descent) = (passes.max(1), true),
            (_, b'*') => passes = passes.max(1),
            (_, b':') if is_in_brackets => passes = passes.max(1),
            // Unions and filters multiply with those that follow.
            (_, b'[') => (passes, is_in_brackets) = (passes.saturating_mul(passes.clamp(1, 4)), true),
            (_, b']') => is_in_brackets = false,
            (_, b',' | b'?' | b'&' | b'|') => passes = passes.saturating_add(1),
            _ => {}
        }
        previous = byte;
    }
    passes
}

/// Estimates the work of parsing the arguments and of finding the matches of the paths at `positions`.
fn search(args: Args<'_>, value: &Value<'_>, positions: impl ExactSizeIterator<Item = usize>) -> usize {
    let passes = match positions.len() {
        0..=EXAMINED_PATHS_MAX => positions.map(|at| passes(args.at(at))).fold(0, usize::saturating_add),
        many => many.div_ceil(args.key_count().max(1)),
    };
    let parsing = args.extent() / BYTES_PER_ELEMENT / args.key_count().max(1);
    passes.saturating_mul(root(value).map_or(0, elements)).saturating_add(parsing)
}

/// Like [`search`], for a command that also reads each match. `read` estimates that work for one.
fn search_and_read(
    args: Args<'_>,
    value: &Value<'_>,
    positions: impl ExactSizeIterator<Item = usize> + Clone,
    read: fn(Json<'_>) -> usize,
) -> usize {
    let (searching, root) = (search(args, value, positions.clone()), root(value));
    let at_most = searching.saturating_add(root.map_or(0, elements) * positions.len());
    // The matches are looked up only where their size decides whether the work is large.
    let Some(root) = root.filter(|_| searching < LARGE && at_most >= LARGE) else { return at_most };
    let matched = |at| {
        let path = path_arg(args, at).ok()?.parse().ok()?;
        if path.is_definite() { Search::new(root).first(&path).ok()? } else { Some(root) }
    };
    searching + positions.map(|at| matched(at).map_or(0, read)).sum::<usize>()
}

/// Estimates a command whose second argument is a path, and whose work on a match is small.
pub(super) fn at_path(args: Args<'_>, value: &Value<'_>) -> usize {
    search(args, value, 2..3)
}

/// Estimates a command whose second argument is a path, and which reads all of each match.
pub(super) fn within_path(args: Args<'_>, value: &Value<'_>) -> usize {
    search_and_read(args, value, 2..3, elements)
}

/// Estimates JSON.GET. With options, it counts as a read of the whole document. INDENT, NEWLINE and SPACE
/// are repeated for each value, so their length multiplies the work.
pub(super) fn get(args: Args<'_>, value: &Value<'_>) -> usize {
    let is_option = |at| GET_OPTIONS.iter().any(|option| args.is(at, option));
    let with_options = match (2..args.len()).any(is_option) {
        true => root(value).map_or(0, elements).saturating_mul(1 + args.extent() / 64),
        false => 0,
    };
    search_and_read(args, value, 2..args.len().max(3), elements).saturating_add(with_options)
}

/// Estimates JSON.ARRPOP, which returns an element of average size.
pub(super) fn arrpop(args: Args<'_>, value: &Value<'_>) -> usize {
    search_and_read(args, value, 2..3, |array| elements(array) / array.array_len().unwrap_or(0).max(1))
}

pub(super) fn mget(args: Args<'_>, value: &Value<'_>) -> usize {
    search_and_read(args, value, args.len() - 1..args.len(), elements)
}

pub(super) fn mset(args: Args<'_>, value: &Value<'_>) -> usize {
    search(args, value, (2..args.len()).step_by(3))
}

pub(super) fn debug(args: Args<'_>, value: &Value<'_>) -> usize {
    search(args, value, 3..4)
}

#[test]
fn only_paths_that_search_count_as_passes_over_the_document() {
    let paths = ["$.user:1[0]", r#"$["a:*,\"?"]"#, "$[1:]", "$..a", "$[?(@.a)]", "$[0,0][0,0]", "$..a..b"];
    assert_eq!(paths.map(|path| passes(path.as_bytes())), [0, 0, 1, 1, 1, 2, LARGE]);
}
