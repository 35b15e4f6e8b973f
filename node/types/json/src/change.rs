//! The changes to a document, as the log records them.
//!
//! A change is the code of its keyspace event (one byte, 0 for none), the size of its location (four bytes),
//! the [`Location`], and what its op code needs. Numbers are little-endian, and values are [`crate::packed`].
//!
//! | Op | Action | After the location |
//! |---|---|---|
//! | 80 | replace a value; at the root, this creates the key | the value |
//! | 81 | add or replace a member | the value |
//! | 82 | delete a member or an element | |
//! | 83 | append to an array | one or more values |
//! | 84 | insert into an array | the index (four bytes), one or more values |
//! | 85 | trim an array | the first index to keep, and the one after the last (four bytes each) |
//! | 86 | append to a string | UTF-8 |
//!
//! Changes depend on the structure of the document, so a copy gets the whole document in its first part.

use crate::limits::{DEPTH_MAX, DOCUMENT_BYTES_MAX};
use crate::location::Location;
use crate::packed::validate::count_values;
use std::ops::RangeInclusive;

pub(crate) const OPS: RangeInclusive<u8> = 80..=95;
const REPLACE: u8 = 80;
const PUT: u8 = 81;
const DELETE: u8 = 82;
const APPEND: u8 = 83;
const INSERT: u8 = 84;
const TRIM: u8 = 85;
const APPEND_TEXT: u8 = 86;

/// A keyspace event, with the code that a change stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    Set = 1,
    Mset = 2,
    Merge = 3,
    Del = 4,
    Clear = 5,
    Toggle = 6,
    NumIncrBy = 7,
    NumMultBy = 8,
    NumPowBy = 9,
    StrAppend = 10,
    ArrAppend = 11,
    ArrInsert = 12,
    ArrPop = 13,
    ArrTrim = 14,
}

/// The events in the order of their codes.
const EVENTS: [(Event, &str); 14] = [
    (Event::Set, "json.set"),
    (Event::Mset, "json.mset"),
    (Event::Merge, "json.merge"),
    (Event::Del, "json.del"),
    (Event::Clear, "json.clear"),
    (Event::Toggle, "json.toggle"),
    (Event::NumIncrBy, "json.numincrby"),
    (Event::NumMultBy, "json.nummultby"),
    (Event::NumPowBy, "json.numpowby"),
    (Event::StrAppend, "json.strappend"),
    (Event::ArrAppend, "json.arrappend"),
    (Event::ArrInsert, "json.arrinsert"),
    (Event::ArrPop, "json.arrpop"),
    (Event::ArrTrim, "json.arrtrim"),
];

impl Event {
    pub(crate) const fn name(self) -> &'static str {
        EVENTS[self as usize - 1].1
    }

    /// Returns whether the command gives the elements of a matched array other indexes.
    pub(crate) const fn shifts_elements(self) -> bool {
        matches!(self, Self::ArrInsert | Self::ArrPop | Self::ArrTrim)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action<'a> {
    /// Replaces a value that exists.
    Replace(&'a [u8]),
    /// Replaces a value, or adds it as the last member of an object that exists.
    Put(&'a [u8]),
    /// Removes a value from its container. An object's last member moves into the gap.
    Delete,
    Append(&'a [u8]),
    Insert {
        index: usize,
        elements: &'a [u8],
    },
    /// Keeps only the elements `start..end`, which are at least one.
    Trim {
        start: usize,
        end: usize,
    },
    AppendText(&'a [u8]),
}

impl<'a> Action<'a> {
    /// Returns the bytes that the action brings into the document.
    pub(crate) const fn payload(self) -> &'a [u8] {
        match self {
            Self::Replace(bytes) | Self::Put(bytes) | Self::Append(bytes) | Self::AppendText(bytes) => bytes,
            Self::Insert { elements, .. } => elements,
            Self::Delete | Self::Trim { .. } => &[],
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Change<'a> {
    /// The event that a replica raises. Only the first change of a command has one.
    pub(crate) event: Option<Event>,
    pub(crate) location: Location<'a>,
    pub(crate) action: Action<'a>,
}

fn take_u32(bytes: &mut &[u8]) -> Option<usize> {
    let (number, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u32::from_le_bytes(*number) as usize)
}

impl<'a> Change<'a> {
    /// Returns the change that creates or replaces the whole document.
    pub(crate) const fn set_root(event: Event, value: &'a [u8]) -> Self {
        Self { event: Some(event), location: Location::ROOT, action: Action::Replace(value) }
    }

    /// Returns the new document, if the change replaces all of it.
    pub(crate) const fn new_root(self) -> Option<&'a [u8]> {
        match self.action {
            Action::Replace(value) if self.location.is_root() => Some(value),
            _ => None,
        }
    }

    /// Appends the change to `out`, and returns its op code.
    pub(crate) fn encode(self, out: &mut Vec<u8>) -> u8 {
        let (op, numbers): (u8, &[usize]) = match self.action {
            Action::Replace(_) => (REPLACE, &[]),
            Action::Put(_) => (PUT, &[]),
            Action::Delete => (DELETE, &[]),
            Action::Append(_) => (APPEND, &[]),
            Action::Insert { index, .. } => (INSERT, &[index]),
            Action::Trim { start, end } => (TRIM, &[start, end]),
            Action::AppendText(_) => (APPEND_TEXT, &[]),
        };
        out.reserve(5 + self.location.0.len() + 4 * numbers.len() + self.action.payload().len());
        out.push(self.event.map_or(0, |event| event as u8));
        out.extend_from_slice(&(self.location.0.len() as u32).to_le_bytes());
        out.extend_from_slice(self.location.0);
        numbers.iter().for_each(|number| out.extend_from_slice(&(*number as u32).to_le_bytes()));
        out.extend_from_slice(self.action.payload());
        op
    }

    pub(crate) fn decode(op: u8, bytes: &'a [u8]) -> Option<Self> {
        let (code, mut rest) = bytes.split_first()?;
        let event = if *code == 0 { None } else { Some(EVENTS.get(usize::from(*code) - 1)?.0) };
        let location_bytes = take_u32(&mut rest)?;
        let location = Location(rest.split_off(..location_bytes)?);
        let action = match op {
            REPLACE => Action::Replace(rest),
            PUT if !location.is_root() => Action::Put(rest),
            DELETE if !location.is_root() && rest.is_empty() => Action::Delete,
            APPEND => Action::Append(rest),
            INSERT => Action::Insert { index: take_u32(&mut rest)?, elements: rest },
            TRIM if rest.len() == 8 => {
                Action::Trim { start: take_u32(&mut rest)?, end: take_u32(&mut rest)? }
            }
            APPEND_TEXT => Action::AppendText(rest),
            _ => return None,
        };
        Some(Self { event, location, action })
    }

    /// Checks the packed bytes, and that the change cannot nest a document too deeply.
    pub(crate) fn is_valid(self) -> bool {
        if !self.location.is_valid() || self.action.payload().len() > DOCUMENT_BYTES_MAX {
            return false;
        }
        let Some(levels_left) = DEPTH_MAX.checked_sub(self.location.depth()) else { return false };
        match self.action {
            Action::Replace(value) | Action::Put(value) => count_values(value, levels_left) == Some(1),
            Action::Append(elements) | Action::Insert { elements, .. } => {
                levels_left > 0 && count_values(elements, levels_left - 1).is_some_and(|count| count > 0)
            }
            Action::Delete => true,
            Action::Trim { start, end } => start < end,
            Action::AppendText(text) => str::from_utf8(text).is_ok(),
        }
    }
}
