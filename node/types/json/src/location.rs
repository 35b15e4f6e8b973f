//! The location of one value in a document: the member names and array indexes that lead to it.

use crate::number::Number;
use crate::packed::{self, validate};
use crate::value::{Shape, Text};

/// The way from a container to one of its children.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step<'a> {
    Name(&'a [u8]),
    Index(usize),
}

impl<'a> Step<'a> {
    /// Appends the step to the bytes of a [`Location`].
    pub(crate) fn append_to(self, out: &mut Vec<u8>) {
        match self {
            Self::Name(name) => packed::append_string(Text::new(name), out),
            Self::Index(index) => packed::number(Number::from(index as u64)).append_to(out),
        }
    }

    fn decode(value: &'a [u8]) -> Option<Self> {
        match packed::shape(value) {
            Shape::String(name) => Some(Self::Name(name.bytes)),
            Shape::Number(Number::Integer(index)) => usize::try_from(index).ok().map(Self::Index),
            _ => None,
        }
    }
}

/// Steps from the root, as packed strings and integers. The bytes of a location therefore start with the
/// bytes of each location that encloses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Location<'a>(pub(crate) &'a [u8]);

impl<'a> Location<'a> {
    pub(crate) const ROOT: Self = Self(&[]);

    pub(crate) const fn is_root(self) -> bool {
        self.0.is_empty()
    }

    /// Returns the first step, and the location relative to where it leads.
    #[inline]
    pub(crate) fn split_first(self) -> Option<(Step<'a>, Self)> {
        let first = packed::values(self.0).next()?;
        Some((Step::decode(first)?, Self(&self.0[first.len()..])))
    }

    /// Returns the location of the value's container, and the step from there.
    pub(crate) fn split_last(self) -> Option<(Self, Step<'a>)> {
        let last = packed::values(self.0).last()?;
        Some((Self(&self.0[..self.0.len() - last.len()]), Step::decode(last)?))
    }

    pub(crate) fn steps(self) -> impl Iterator<Item = Step<'a>> {
        packed::values(self.0).filter_map(Step::decode)
    }

    /// Returns the number of containers around the value.
    pub(crate) fn depth(self) -> usize {
        packed::values(self.0).count()
    }

    /// Returns whether `other` is this location or lies within it.
    pub(crate) fn contains(self, other: Self) -> bool {
        other.0.starts_with(self.0)
    }

    /// Checks untrusted bytes.
    pub(crate) fn is_valid(self) -> bool {
        validate::count_values(self.0, 0).is_some_and(|count| self.steps().count() == count)
    }
}
