//! A large value in parts, between which others change it. Pure.
//!
//! The copy begins as a blank, and gets the log's changes and the parts in the order in which they happened. Bytes of a string
//! and elements of a table say what is so, however often: it is enough that each one which nobody changes is in some part. A
//! value that has taken the key's place meanwhile is in the log whole, so a part of it does no harm. A list's changes count
//! from its ends, and each part first mends what they did to the copy ([`ChangeCounters`]). A stream is walked by IDs and
//! names ([`Walk`]), and an array by index.

use crate::effect::{Change, Indices, KeyChange};
use crate::object::list::{self, ChangeCounters, Spoilt};
use crate::object::stream::Walk;
use crate::object::{Array, End, Kind, Object, Room};
use crate::raw::Entry;
use crate::rebuild::{self, Place};
use capstan_base::level::Level;

/// A value that has begun so often is taken in one hold. A table has grown 128-fold by then.
const BEGINNINGS_MAX: u32 = 8;
/// Elements cost more than their bytes, here and where they are put: a part of a collection is so many times smaller.
const ELEMENTS_COST: usize = 2;

/// How far a value is.
#[derive(Debug, Clone, Default)]
pub(super) struct Parts {
    /// The next byte, place or index.
    at: usize,
    /// What that rests on.
    seen: Option<Seen>,
    beginnings: u32,
    /// What a list lacked before its last part.
    left: usize,
    /// How often that has not become less.
    haste: usize,
    /// How long a string was at its first part. What is appended later is in the log.
    length: Option<usize>,
    /// How far a stream is.
    walk: Option<Walk>,
    /// The indexes of an array that are still to come. What is stored behind them is in the log.
    indexes: Option<(u64, u64)>,
}

#[derive(Debug, Clone, Copy)]
enum Seen {
    Moves(Option<u32>),
    List(ChangeCounters),
}

/// What a part has come to.
pub(super) enum Went {
    /// There are more.
    On,
    /// It was the last.
    ToTheEnd,
    /// There was none: the value changes in a way that makes it begin again and again.
    Nowhere,
}

/// What a large value begins with, for readers of a level.
pub(super) fn blank(entry: &Entry, level: Level) -> Change<'static> {
    match (entry.kind(), level >= Level::FOURTH) {
        (Kind::Text | Kind::Hash | Kind::Set | Kind::Zset, true) | (Kind::Stream | Kind::Array, _) => {
            Change::Key(KeyChange::Room(Room::like(entry)))
        }
        (Kind::Text, false) => Change::set(b"", entry.expires()),
        (Kind::List, _) | (Kind::Hash | Kind::Set | Kind::Zset, false) => Change::DELETE,
    }
}

impl Parts {
    /// Shows the changes of the next part, about so many bytes. A string has had its [`blank`] before.
    pub(super) fn next(
        &mut self,
        entry: &Entry,
        bytes: usize,
        level: Level,
        mut put: impl FnMut(Change<'_>),
    ) -> Went {
        let seen = match entry.object() {
            None => return self.of_text(entry.value(), bytes, put),
            Some(Object::Stream(stream)) => {
                let walk = self.walk.get_or_insert_with(|| {
                    put(blank(entry, level));
                    Walk::default()
                });
                // Each effect names the key.
                let most = bytes / (1 + entry.key().len() / 32);
                let goes_on = walk.part(stream, most, &mut |change| put(Change::Stream(change)));
                return if goes_on { Went::On } else { Went::ToTheEnd };
            }
            Some(Object::Array(array)) => {
                if self.indexes.is_none() {
                    put(blank(entry, level));
                }
                return self.of_array(array, bytes / (1 + entry.key().len() / 32), put);
            }
            Some(Object::List(list)) => Seen::List(list.wear),
            Some(table @ (Object::Hash(_) | Object::Set(_) | Object::Zset(_))) => Seen::Moves(table.moves()),
        };
        let from = match (self.seen, seen) {
            (Some(Seen::Moves(then)), Seen::Moves(now)) => {
                (then == now).then_some((self.at, Spoilt::Exactly(0)))
            }
            (Some(Seen::List(then)), Seen::List(now)) => now.since(then, self.at),
            (None | Some(Seen::Moves(_) | Seen::List(_)), _) => None,
        };
        let left = entry.object().map_or(0, Object::len).saturating_sub(from.map_or(0, |(at, _)| at));
        // A list that changes faster than it is copied gets larger parts, or there would be no last one.
        let is_outrun = entry.kind() == Kind::List && self.seen.is_some() && left >= self.left;
        (self.left, self.haste) = (left, if is_outrun { self.haste + 1 } else { self.haste });
        match from {
            Some((_, Spoilt::Exactly(0))) => {}
            Some((_, Spoilt::Exactly(count))) => {
                put(Change::List(list::Change::Pop { end: End::Right, count }))
            }
            Some((good, Spoilt::AtMost(count))) => {
                // An index beyond the end removes nothing.
                let behind: Vec<u8> = (good..good + count).flat_map(|at| (at as u32).to_le_bytes()).collect();
                Indices::new(&behind)
                    .into_iter()
                    .for_each(|indices| put(Change::List(list::Change::Remove { indices })));
            }
            None if self.beginnings >= BEGINNINGS_MAX => return Went::Nowhere,
            None => {
                self.beginnings += 1;
                put(blank(entry, level));
            }
        }
        // Each effect names the key.
        let most = bytes * (1 + self.haste) / (ELEMENTS_COST + entry.key().len() / 32);
        let from = Place(from.map_or(0, |(at, _)| at));
        let Some(Place(at)) = rebuild::part(entry, from, most.max(1), &mut put) else {
            return Went::ToTheEnd;
        };
        (self.at, self.seen) = (at, Some(seen));
        Went::On
    }

    fn of_array(&mut self, array: &Array, bytes: usize, mut put: impl FnMut(Change<'_>)) -> Went {
        let indexes = self.indexes.get_or_insert((0, array.length()));
        let Some(next) = array.describe(*indexes, bytes, |change| put(Change::Array(change))) else {
            return Went::ToTheEnd;
        };
        indexes.0 = next;
        Went::On
    }

    fn of_text(&mut self, text: &[u8], bytes: usize, mut put: impl FnMut(Change<'_>)) -> Went {
        let length = text.len().min(*self.length.get_or_insert(text.len()));
        let end = length.min(self.at + bytes);
        text.get(self.at..end).into_iter().for_each(|part| put(Change::write(self.at as u32, part)));
        (self.at, self.seen) = (end, None);
        if end < length { Went::On } else { Went::ToTheEnd }
    }
}
