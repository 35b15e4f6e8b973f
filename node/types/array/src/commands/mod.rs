//! The sparse array commands of Redis 8.8. Gaps between elements cost no time, unless the reply has a null
//! for each missing index.

mod aggregate;
mod grep;
mod read;
mod regex;
mod rows;
#[cfg(test)]
mod tests;
mod write;

pub(crate) use rows::ROWS;

use crate::value::{Array, INDEX_MAX};
use capstan_node_datatype::command::{Args, work};
use capstan_node_datatype::resp::{Error, Reply, Resp};

/// Parses argument `at` as an unsigned number. Like Redis, accepts leading whitespace, a plus sign and
/// leading zeros.
fn unsigned(args: Args<'_>, at: usize) -> Result<u64, Error> {
    let text = std::str::from_utf8(args.at(at).trim_ascii_start()).unwrap_or_default();
    if text == "-0" { Ok(0) } else { text.parse().map_err(|_| invalid_index()) }
}

fn index(args: Args<'_>, at: usize) -> Result<u64, Error> {
    unsigned(args, at).and_then(|index| if index > INDEX_MAX { Err(invalid_index()) } else { Ok(index) })
}

fn invalid_index() -> Error {
    Error::err("invalid array index")
}

fn wrong_arity(name: &str) -> Error {
    Error::WrongArity(name.into())
}

/// Parses argument `at` as the value of LIMIT, which must be positive.
fn limit(args: Args<'_>, at: usize) -> Result<usize, Error> {
    let limit = usize::try_from(args.int(at)?).ok().filter(|limit| *limit > 0);
    limit.ok_or_else(|| Error::err("LIMIT must be positive"))
}

/// Writes an index or a length. A value above `i64::MAX` is sent as a big number in RESP3, and as a string in
/// RESP2.
fn write_index(out: &mut Reply, index: u64) {
    match i64::try_from(index) {
        Ok(index) => out.int(index),
        Err(_) if out.resp() == Resp::Three => out.raw(format!("({index}\r\n").as_bytes()),
        Err(_) => out.bulk(itoa::Buffer::new().format(index).as_bytes()),
    }
}

/// An inclusive range of indexes. It is traversed in descending order if `start` is greater than `end`.
#[derive(Debug, Clone, Copy)]
struct Span {
    start: u64,
    end: u64,
}

impl Span {
    /// Parses arguments `at` and `at + 1` as the start and the end.
    fn read(args: Args<'_>, at: usize) -> Result<Self, Error> {
        Ok(Self { start: index(args, at)?, end: index(args, at + 1)? })
    }

    const fn width(self) -> u64 {
        self.start.abs_diff(self.end).saturating_add(1)
    }

    /// Returns an upper bound on the number of elements in this span, for an array of `count` elements.
    fn at_most(self, count: usize) -> usize {
        self.width().min(count as u64) as usize
    }

    /// Iterates over the indexes and values of the elements in this span, from `start` to `end`.
    fn elements(self, array: Option<&Array>) -> impl Iterator<Item = (u64, &[u8])> {
        let mut all = array.map(|array| array.range(self.start.min(self.end), self.start.max(self.end)));
        std::iter::from_fn(move || match self.start <= self.end {
            true => all.as_mut()?.next(),
            false => all.as_mut()?.next_back(),
        })
    }

    /// Writes a value or a null for each index.
    fn write_values(self, out: &mut Reply, array: Option<&Array>) {
        let mut written = 0;
        for (index, value) in self.elements(array) {
            let position = index.abs_diff(self.start);
            (written..position).for_each(|_| out.null());
            out.bulk(value);
            written = position + 1;
        }
        (written..self.width()).for_each(|_| out.null());
    }
}

/// Estimates the work of a command of the form `key start end ...`, which visits the elements in that range.
fn work_between(args: Args<'_>, value: &work::Value<'_>) -> usize {
    Span::read(args, 2).map_or(0, |span| value.part(|count| span.at_most(count)))
}
