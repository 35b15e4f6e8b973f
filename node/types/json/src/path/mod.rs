//! Paths in Redis' dialect of JSONPath, and their evaluation. Nothing here knows about commands.
//!
//! A path that starts with `$.` or `$[`, or is just `$`, is a JSONPath. Any other is a legacy path, which
//! has the same selectors but stands for one value in a reply.

mod filter;
mod parse;
mod select;

pub(crate) use parse::PathError;
pub(crate) use select::{Dialect, Search, clamp_index};

use std::borrow::Cow;
use std::fmt;

/// The text of a path. It displays as it was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct PathText<'a>(pub(crate) &'a str);

impl<'a> PathText<'a> {
    pub(crate) const LEGACY_ROOT: Self = Self(".");

    pub(crate) const fn is_legacy(self) -> bool {
        !matches!(self.0.as_bytes(), [b'$'] | [b'$', b'.' | b'[', ..])
    }

    pub(crate) const fn is_root(self) -> bool {
        matches!(self.0.as_bytes(), b"$" | b".")
    }

    /// Returns the equivalent JSONPath, which most error messages quote.
    pub(crate) fn normalized(self) -> String {
        match self.0 {
            "." => "$".to_owned(),
            text if !self.is_legacy() => text.to_owned(),
            text if text.starts_with('.') => format!("${text}"),
            text => format!("$.{text}"),
        }
    }

    pub(crate) fn parse(self) -> Result<Path<'a>, PathError> {
        parse::parse(self).map(Path)
    }
}

impl fmt::Display for PathText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

/// A parsed path.
#[derive(Debug)]
pub(crate) struct Path<'a>(Vec<Selector<'a>>);

impl<'a> Path<'a> {
    /// Returns whether the path consists of single names and indexes, so that it has one match at most.
    pub(crate) fn is_definite(&self) -> bool {
        self.0.iter().all(|selector| matches!(selector, Selector::Name(_) | Selector::Index(_)))
    }

    /// Splits the path into the single names at its end and the path before them.
    pub(crate) fn into_start_and_names(mut self) -> (Self, Vec<Cow<'a, str>>) {
        let mut names = Vec::new();
        while let Some(Selector::Name(name)) = self.0.pop_if(|last| matches!(last, Selector::Name(_))) {
            names.push(name);
        }
        names.reverse();
        (self, names)
    }

    pub(crate) fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    /// Splits the path into the path of an object and the name of a member, if it ends with a single name.
    pub(crate) fn into_parent_and_name(mut self) -> Option<(Self, Cow<'a, str>)> {
        if let Selector::Name(name) = self.0.pop()? { Some((self, name)) } else { None }
    }
}

#[derive(Debug)]
enum Selector<'a> {
    Name(Cow<'a, str>),
    Names(Vec<Cow<'a, str>>),
    /// A negative index counts from the end, and stops at the first element.
    Index(i64),
    Indexes(Vec<i64>),
    Slice {
        start: i64,
        end: i64,
        step: usize,
    },
    Wildcard,
    /// The value itself and everything within it.
    Descent,
    Filter(Box<Condition<'a>>),
}

#[derive(Debug)]
enum Condition<'a> {
    Any(Vec<Condition<'a>>),
    All(Vec<Condition<'a>>),
    Exists(Term<'a>),
    Compare(Term<'a>, Operator, Term<'a>),
}

/// An operand in a filter. A path stands for all its matches.
#[derive(Debug)]
enum Term<'a> {
    /// A packed value.
    Literal(Vec<u8>),
    FromCurrent(Vec<Selector<'a>>),
    FromRoot(Vec<Selector<'a>>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Matches,
}
