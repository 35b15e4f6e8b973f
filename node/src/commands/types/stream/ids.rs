//! Parsing of entry IDs in command arguments.

use crate::commands::Args;
use capstan_node_resp::Error;
use capstan_node_store::object::stream::{Id, RawId};
use std::ops::Range;

/// Maximum length of an ID in bytes. Redis rejects longer ones, even if the excess is leading zeros.
const LENGTH_MAX: usize = 127;

pub(super) fn invalid() -> Error {
    Error::err("Invalid stream ID specified as stream command argument")
}

pub(super) fn number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok()
}

/// Parses `ms-seq`, or `ms` alone with `seq` as the sequence number.
pub(super) fn parse(text: &[u8], seq: u64) -> Option<Id> {
    (text.len() <= LENGTH_MAX).then_some(())?;
    match text.iter().position(|byte| *byte == b'-') {
        Some(at) => Some(Id { ms: number(&text[..at])?, seq: number(&text[at + 1..])? }),
        None => Some(Id { ms: number(text)?, seq }),
    }
}

/// Parses the ID of a single entry. The sequence number defaults to 0.
pub(super) fn exact(text: &[u8]) -> Result<Id, Error> {
    parse(text, 0).ok_or_else(invalid)
}

/// Parses the IDs in the arguments at `places`.
pub(super) fn all(args: Args<'_>, places: Range<usize>) -> Result<Vec<RawId>, Error> {
    places.map(|at| exact(args.at(at)).map(Id::raw)).collect()
}

/// Parses an ID, `-` or `+`. `seq` is the default sequence number.
pub(super) fn bound(text: &[u8], seq: u64) -> Result<Id, Error> {
    match text {
        b"-" => Ok(Id::MIN),
        b"+" => Ok(Id::MAX),
        _ => parse(text, seq).ok_or_else(invalid),
    }
}

/// Parses the start of an interval, and returns its first ID. A `(` prefix makes the bound exclusive.
pub(super) fn start(text: &[u8]) -> Result<Id, Error> {
    let Some(text) = text.strip_prefix(b"(") else { return bound(text, 0) };
    exact(text)?.next().ok_or_else(|| Error::err("invalid start ID for the interval"))
}

/// Parses the end of an interval, and returns its last ID. A `(` prefix makes the bound exclusive.
pub(super) fn end(text: &[u8]) -> Result<Id, Error> {
    let Some(text) = text.strip_prefix(b"(") else { return bound(text, u64::MAX) };
    let id = parse(text, u64::MAX).ok_or_else(invalid)?;
    id.previous().ok_or_else(|| Error::err("invalid end ID for the interval"))
}
