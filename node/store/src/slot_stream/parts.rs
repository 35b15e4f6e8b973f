//! Copies a large value in parts, while clients may change it between the parts.
//!
//! The copy starts empty, and receives logged changes and parts in the order in which they happened. Writing
//! the bytes of a string or the elements of a table is idempotent, so it suffices that every unchanged byte
//! or element is in some part. If another value replaces the key's value meanwhile, all of it is in the log,
//! so a part of it does no harm.
//!
//! Changes to a list are relative to its ends, so each part first repairs what they did to the incomplete
//! copy ([`ChangeCounters`]). A stream is traversed by IDs and names ([`Walk`]), and a value of a registered
//! type by the positions that the type defines. Their effects do not depend on the parts that are missing, so
//! neither copy ever restarts. An effect on a group that the copy lacks does nothing, because the group is
//! sent later.
//!
//! A stream's packed nodes are not sent: their layout would become a stored format, and they would have to be
//! merged with entries from the log. So each entry repeats its key and field names. A replica may also pack
//! its nodes differently, and approximate trimming can then stop at another entry after a failover.
//!
//! A single element is never split, nor is the result of one command. A value that restarts too often is
//! copied in one piece, which no message can carry beyond 4 GiB; that copy succeeds only once the writes
//! pause.

use crate::effect::{Change, Indices, KeyChange};
use crate::object::list::{self, ChangeCounters, InvalidTail};
use crate::object::stream::Walk;
use crate::object::{End, Kind, Object, Preallocation};
use crate::raw::Entry;
use crate::rebuild::{self, EntryCursor};
use capstan_base::level::Level;
use capstan_node_datatype::erased::AnyValue;
use std::ops::Range;

/// After the copy of a value has started this many times, the value is copied in one piece. The copy restarts
/// when another value replaces the value, and after some changes to a list.
const ATTEMPTS_MAX: u32 = 8;
/// The byte budget is divided by this factor for a part of a collection, because handling elements costs both
/// sender and receiver more than copying their bytes.
const ELEMENTS_COST: usize = 2;

/// The progress of copying one large value.
#[derive(Debug, Clone, Default)]
pub(super) struct Parts {
    /// The next byte offset, table position or list index.
    at: usize,
    /// The value's change counters at the previous part, which show whether `at` is still valid.
    seen: Option<Seen>,
    attempts: u32,
    /// The number of list elements that remained before the previous part.
    left: usize,
    /// How often a part has failed to reduce the number of list elements that remain to be copied. Each such
    /// failure makes the following parts larger.
    boost: usize,
    /// The length that a string had when its copy began. Bytes appended later reach the receiver through the
    /// log.
    length: Option<usize>,
    /// The position within a stream.
    walk: Option<Walk>,
    /// The positions that remain to be copied of a registered type's value. What is stored beyond them later
    /// reaches the receiver through the log.
    positions: Option<Range<u64>>,
}

#[derive(Debug, Clone, Copy)]
enum Seen {
    Serial(Option<u32>),
    List(ChangeCounters),
}

/// The result of copying one part.
pub(super) enum PartOutcome {
    /// More parts follow.
    More,
    /// This was the last part.
    Last,
    /// No part was produced, because changes to the value have restarted its copy too often.
    TooManyRestarts,
}

/// Returns the change that begins the copy of a large value, in a format that feature level `level` allows.
pub(super) fn blank(entry: &Entry, level: Level) -> Change<'static> {
    match (entry.kind(), level >= Level::RESERVED_SPACE) {
        (Kind::Text | Kind::Hash | Kind::Set | Kind::Zset, true) | (Kind::Stream | Kind::Registered, _) => {
            Change::Key(KeyChange::Preallocate(Preallocation::like(entry)))
        }
        (Kind::Text, false) => Change::set(b"", entry.expires()),
        (Kind::List, _) | (Kind::Hash | Kind::Set | Kind::Zset, false) => Change::DELETE,
    }
}

impl Parts {
    /// Calls `put` with the changes of the next part, about `bytes` in total. For a string, the caller must
    /// already have sent its [`blank`].
    pub(super) fn next(
        &mut self,
        entry: &Entry,
        bytes: usize,
        level: Level,
        mut put: impl FnMut(Change<'_>),
    ) -> PartOutcome {
        // Each effect repeats the key, so the longer the key, the fewer elements fit into the part.
        let bytes_for_key = bytes / (1 + entry.key().len() / 32);
        let seen = match entry.object() {
            None => return self.of_text(entry.value(), bytes, put),
            Some(Object::Stream(stream)) => {
                let walk = self.walk.get_or_insert_with(|| {
                    put(blank(entry, level));
                    Walk::default()
                });
                let goes_on = walk.part(stream, bytes_for_key, &mut |change| put(Change::Stream(change)));
                return if goes_on { PartOutcome::More } else { PartOutcome::Last };
            }
            Some(Object::Registered(large)) => {
                if self.positions.is_none() {
                    put(blank(entry, level));
                }
                return self.of_registered(AnyValue::large(&**large), bytes_for_key, put);
            }
            Some(Object::List(list)) => Seen::List(list.changes),
            Some(table @ (Object::Hash(_) | Object::Set(_) | Object::Zset(_))) => {
                Seen::Serial(table.serial())
            }
        };
        let from = match (self.seen, seen) {
            (Some(Seen::Serial(then)), Seen::Serial(now)) => {
                (then == now).then_some((self.at, InvalidTail::Exactly(0)))
            }
            (Some(Seen::List(then)), Seen::List(now)) => now.since(then, self.at),
            (None | Some(Seen::Serial(_) | Seen::List(_)), _) => None,
        };
        let left = entry.object().map_or(0, Object::len).saturating_sub(from.map_or(0, |(at, _)| at));
        // A list that changes faster than it is copied gets larger parts, so that the copy ends.
        let is_outrun = entry.kind() == Kind::List && self.seen.is_some() && left >= self.left;
        (self.left, self.boost) = (left, if is_outrun { self.boost + 1 } else { self.boost });
        match from {
            Some((_, InvalidTail::Exactly(0))) => {}
            Some((_, InvalidTail::Exactly(count))) => {
                put(Change::List(list::Change::Pop { end: End::Right, count }))
            }
            Some((good, InvalidTail::AtMost(count))) => {
                // Remove the wrong elements after the first `good`. `count` is an upper bound, which is safe
                // because an index beyond the end removes nothing.
                let behind: Vec<u8> = (good..good + count).flat_map(|at| (at as u32).to_le_bytes()).collect();
                Indices::new(&behind)
                    .into_iter()
                    .for_each(|indices| put(Change::List(list::Change::Remove { indices })));
            }
            None if self.attempts >= ATTEMPTS_MAX => return PartOutcome::TooManyRestarts,
            None => {
                self.attempts += 1;
                put(blank(entry, level));
            }
        }
        let most = bytes * (1 + self.boost) / (ELEMENTS_COST + entry.key().len() / 32);
        let from = EntryCursor(from.map_or(0, |(at, _)| at));
        let Some(EntryCursor(at)) = rebuild::part(entry, from, most.max(1), &mut put) else {
            return PartOutcome::Last;
        };
        (self.at, self.seen) = (at, Some(seen));
        PartOutcome::More
    }

    fn of_registered(
        &mut self,
        value: AnyValue<'_>,
        bytes: usize,
        mut put: impl FnMut(Change<'_>),
    ) -> PartOutcome {
        let positions = self.positions.get_or_insert_with(|| 0..value.end());
        let next = value.describe(positions.clone(), bytes, &mut |change| put(Change::Registered(change)));
        let Some(next) = next else { return PartOutcome::Last };
        positions.start = next;
        PartOutcome::More
    }

    fn of_text(&mut self, text: &[u8], bytes: usize, mut put: impl FnMut(Change<'_>)) -> PartOutcome {
        let length = text.len().min(*self.length.get_or_insert(text.len()));
        let end = length.min(self.at + bytes);
        text.get(self.at..end).into_iter().for_each(|part| put(Change::write(self.at as u32, part)));
        (self.at, self.seen) = (end, None);
        if end < length { PartOutcome::More } else { PartOutcome::Last }
    }
}
