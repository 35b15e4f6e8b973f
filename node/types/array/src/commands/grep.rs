//! ARGREP: finds the elements of a range that match a set of predicates.

use super::read::write_element;
use super::{Span, index, limit, regex, write_index};
use crate::value::Array;
use capstan_node_datatype::command::{Args, Context, Outcome, work};
use capstan_node_datatype::resp::Error;
use capstan_node_datatype::resp::glob::{self, Case};
use memchr::memmem::Finder;

const PREDICATES_MAX: usize = 250;
/// Memory limit shared by all compiled regular expressions of one command.
const COMPILED_BYTES_MAX: usize = 16 << 20;
/// The cost of matching a regular expression against one element, relative to any other predicate.
const REGEX_WORK: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Exact,
    Contains,
    Glob,
    Regex,
}

const KINDS: [(&str, Kind); 4] =
    [("EXACT", Kind::Exact), ("MATCH", Kind::Contains), ("GLOB", Kind::Glob), ("RE", Kind::Regex)];

/// The parsed arguments that follow the range.
struct Query<'a> {
    predicates: Vec<(Kind, &'a [u8])>,
    needs_all: bool,
    case: Case,
    limit: usize,
    with_values: bool,
}

impl<'a> Query<'a> {
    fn read(args: Args<'a>) -> Result<Self, Error> {
        let mut query = Self {
            predicates: Vec::new(),
            needs_all: false,
            case: Case::Exact,
            limit: usize::MAX,
            with_values: false,
        };
        let mut places = 4..args.len();
        while let Some(at) = places.next() {
            if let Some((_, kind)) = KINDS.into_iter().find(|(name, _)| args.is(at, name)) {
                let text = args.at(places.next().ok_or(Error::Syntax)?);
                if query.predicates.len() == PREDICATES_MAX {
                    return Err(Error::err(format!("too many predicates, maximum is {PREDICATES_MAX}")));
                }
                query.predicates.push((kind, text));
            } else if args.is(at, "AND") || args.is(at, "OR") {
                query.needs_all = args.is(at, "AND");
            } else if args.is(at, "LIMIT") {
                query.limit = limit(args, places.next().ok_or(Error::Syntax)?)?;
            } else if args.is(at, "WITHVALUES") {
                query.with_values = true;
            } else if args.is(at, "NOCASE") {
                query.case = Case::Ignored;
            } else {
                return Err(Error::Syntax);
            }
        }
        if query.predicates.is_empty() { Err(Error::Syntax) } else { Ok(query) }
    }

    fn expressions(&self) -> impl Iterator<Item = &'a [u8]> {
        self.predicates.iter().filter(|(kind, _)| *kind == Kind::Regex).map(|(_, text)| *text)
    }

    fn compile(&self) -> Result<Vec<Predicate<'a>>, Error> {
        let bytes_max = COMPILED_BYTES_MAX / self.expressions().count().max(1);
        let compile = |&(kind, text): &(Kind, &'a [u8])| {
            Ok(match (kind, self.case) {
                (Kind::Exact, _) => Predicate::Exact(text),
                (Kind::Contains, Case::Exact) => Predicate::Contains(Box::new(Finder::new(text))),
                (Kind::Contains, Case::Ignored) => {
                    Predicate::Contains(Box::new(Finder::new(&text.to_ascii_lowercase()).into_owned()))
                }
                (Kind::Glob, _) => Predicate::Glob(text),
                (Kind::Regex, _) => Predicate::Regex(regex::compile(text, self.case, bytes_max)?),
            })
        };
        self.predicates.iter().map(compile).collect()
    }
}

enum Predicate<'a> {
    Exact(&'a [u8]),
    /// A substring search. The needle is in lower case if case is ignored.
    Contains(Box<Finder<'a>>),
    Glob(&'a [u8]),
    Regex(::regex::bytes::Regex),
}

impl Predicate<'_> {
    /// Returns whether `value` matches. `buffer` is scratch space that avoids an allocation for each value.
    fn is_match(&self, value: &[u8], case: Case, buffer: &mut Vec<u8>) -> bool {
        match (self, case) {
            (Self::Exact(text), Case::Exact) => value == *text,
            (Self::Exact(text), Case::Ignored) => value.eq_ignore_ascii_case(text),
            (Self::Contains(finder), Case::Exact) => finder.find(value).is_some(),
            (Self::Contains(finder), Case::Ignored) => {
                buffer.clear();
                buffer.extend(value.iter().map(u8::to_ascii_lowercase));
                finder.find(buffer).is_some()
            }
            (Self::Glob(pattern), _) => glob::matches(pattern, value, case),
            (Self::Regex(regex), _) => regex.is_match(value),
        }
    }
}

/// Parses a range bound: an index, `-` for 0, or `+` for the array's highest index. Returns `None` for `+`.
fn bound(args: Args<'_>, at: usize) -> Result<Option<u64>, Error> {
    match args.at(at) {
        b"-" => Ok(Some(0)),
        b"+" => Ok(None),
        _ => index(args, at).map(Some),
    }
}

fn span(bounds: [Option<u64>; 2], array: Option<&Array>) -> Span {
    let [start, end] =
        bounds.map(|bound| bound.unwrap_or_else(|| array.map_or(0, Array::length).saturating_sub(1)));
    Span { start, end }
}

/// `ARGREP key start end predicate ... [AND | OR] [LIMIT limit] [WITHVALUES] [NOCASE]`
pub(super) fn argrep(ctx: &mut Context<'_>, args: Args<'_>) -> Outcome {
    let (bounds, query) = ([bound(args, 2)?, bound(args, 3)?], Query::read(args)?);
    let (predicates, mut buffer) = (query.compile()?, Vec::new());
    let array = ctx.data.read::<Array>(args.key(0))?;
    let found = span(bounds, array).elements(array).filter(|(_, value)| {
        let mut results =
            predicates.iter().map(|predicate| predicate.is_match(value, query.case, &mut buffer));
        if query.needs_all { results.all(|holds| holds) } else { results.any(|holds| holds) }
    });
    let found: Vec<_> = found.take(query.limit).collect();
    ctx.out.array(found.len());
    for element in found {
        if query.with_values { write_element(ctx.out, element) } else { write_index(ctx.out, element.0) }
    }
    Ok(())
}

/// Estimates the work of ARGREP. Counted repetitions can make even a short expression slow to compile.
pub(super) fn work(args: Args<'_>, value: &work::Value<'_>) -> usize {
    let (Ok(start), Ok(end), Ok(query)) = (bound(args, 2), bound(args, 3), Query::read(args)) else {
        return 0;
    };
    let compiling =
        |text: &[u8]| if text.contains(&b'{') { work::LARGE } else { (text.len() + 16) * REGEX_WORK };
    let for_each = query.predicates.len() + query.expressions().count() * REGEX_WORK;
    let span = span([start, end], value.view::<Array>());
    let searching = value.part(|count| span.at_most(count)).saturating_mul(for_each);
    searching.saturating_add(query.expressions().map(compiling).sum())
}
