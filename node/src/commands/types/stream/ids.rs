//! Entry IDs as arguments. Pure.

use crate::commands::Args;
use crate::resp::Error;
use crate::store::object::stream::{Id, RawId};
use std::ops::Range;

/// Redis reads no longer ID, however many of its digits are leading zeros.
const LENGTH_MAX: usize = 127;

pub(super) fn invalid() -> Error {
    Error::err("Invalid stream ID specified as stream command argument")
}

pub(super) fn number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok()
}

/// `ms-seq`, or `ms` alone with this `seq`.
pub(super) fn parse(text: &[u8], seq: u64) -> Option<Id> {
    (text.len() <= LENGTH_MAX).then_some(())?;
    match text.iter().position(|byte| *byte == b'-') {
        Some(at) => Some(Id { ms: number(&text[..at])?, seq: number(&text[at + 1..])? }),
        None => Some(Id { ms: number(text)?, seq }),
    }
}

/// The ID of one entry.
pub(super) fn exact(text: &[u8]) -> Result<Id, Error> {
    parse(text, 0).ok_or_else(invalid)
}

/// The IDs in these arguments.
pub(super) fn all(args: Args<'_>, places: Range<usize>) -> Result<Vec<RawId>, Error> {
    places.map(|at| exact(args.at(at)).map(Id::raw)).collect()
}

/// An ID, `-` or `+`.
pub(super) fn bound(text: &[u8], seq: u64) -> Result<Id, Error> {
    match text {
        b"-" => Ok(Id::MIN),
        b"+" => Ok(Id::MAX),
        _ => parse(text, seq).ok_or_else(invalid),
    }
}

/// The first ID of an interval. `(` excludes the one that is named.
pub(super) fn start(text: &[u8]) -> Result<Id, Error> {
    let Some(text) = text.strip_prefix(b"(") else { return bound(text, 0) };
    exact(text)?.next().ok_or_else(|| Error::err("invalid start ID for the interval"))
}

/// The last ID of an interval.
pub(super) fn end(text: &[u8]) -> Result<Id, Error> {
    let Some(text) = text.strip_prefix(b"(") else { return bound(text, u64::MAX) };
    let id = parse(text, u64::MAX).ok_or_else(invalid)?;
    id.previous().ok_or_else(|| Error::err("invalid end ID for the interval"))
}
