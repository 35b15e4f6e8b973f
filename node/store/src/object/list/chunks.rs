//! A large list as a deque of chunks. Access at either end takes constant time; access in the middle scans
//! the chunks.

use super::chunk::Chunk;
use super::run::{RUN_BYTES_MAX, Run};
use super::{Change, ChangeCounters, End};
use crate::compaction::Relocator;
use crate::effect::Indices;
use crate::object::Done;
use crate::object::blocks::Relocatable;
use crate::object::member::{Member, Stored};
use std::collections::{VecDeque, vec_deque};

/// OBJECT ENCODING shows `quicklist` once a list has more bytes than this (Redis' `list-max-listpack-size
/// -2`).
const LISTPACK_BYTES_MAX: usize = 8 * 1024;
/// A list of one chunk reports the `listpack` encoding again once it shrinks to this many bytes.
const SHORT_BYTES: usize = LISTPACK_BYTES_MAX / 2;
/// A full chunk is halved to make room for an element of up to this many bytes. A longer one gets a new
/// chunk.
const HALVING_BYTES_MAX: usize = RUN_BYTES_MAX / 8;

const _: () = assert!(RUN_BYTES_MAX + super::small::LENGTH_BYTES_MAX <= LISTPACK_BYTES_MAX);

/// The chunks of a large list. No chunk is empty.
#[derive(Debug, Clone, Default)]
pub struct Chunks {
    chunks: VecDeque<Chunk>,
    totals: Totals,
    /// Whether the list has outgrown a listpack and not shrunk back. Determines OBJECT ENCODING.
    is_long: bool,
    /// Counts the changes, so that a slot stream can copy the list in parts while it changes.
    pub(crate) changes: ChangeCounters,
}

/// Sums over all chunks.
#[derive(Debug, Clone, Default)]
struct Totals {
    elements: usize,
    memory: usize,
    listpack_bytes: usize,
}

impl Totals {
    #[inline]
    fn add(&mut self, chunk: &Chunk) {
        self.elements += chunk.len();
        self.memory += chunk.memory();
        self.listpack_bytes += chunk.listpack_bytes();
    }

    #[inline]
    fn subtract(&mut self, chunk: &Chunk) {
        self.elements -= chunk.len();
        self.memory -= chunk.memory();
        self.listpack_bytes -= chunk.listpack_bytes();
    }
}

impl Chunks {
    /// Builds a list from the elements of a small list.
    pub(super) fn of(elements: Run<'_>) -> Self {
        let mut list = Self { chunks: VecDeque::with_capacity(2), ..Self::default() };
        Chunk::of(elements)
            .filter(|chunk| chunk.len() > 0)
            .into_iter()
            .for_each(|chunk| list.place(0, chunk));
        list
    }

    /// Returns the number of elements.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.totals.elements
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes allocated on the heap.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.chunks.capacity() * size_of::<Chunk>() + self.totals.memory
    }

    /// Returns the name that OBJECT ENCODING shows.
    #[must_use]
    pub const fn encoding(&self) -> &'static str {
        if self.is_long { "quicklist" } else { "listpack" }
    }

    /// Returns whether the elements take at most `bytes` in a listpack, and at most two chunks.
    #[inline]
    pub(super) fn can_repack(&self, bytes: usize) -> bool {
        self.totals.listpack_bytes <= bytes && self.chunks.len() <= 2
    }

    #[must_use]
    pub fn get(&self, index: usize) -> Option<Member<'_>> {
        let (number, inside) = self.locate(index)?;
        self.chunks.get(number)?.elements().get(inside).map(Stored::member)
    }

    /// Iterates over the elements in `begin..end`.
    #[must_use]
    pub fn iter_between(&self, begin: usize, end: usize) -> Iter<'_> {
        let end = end.min(self.len());
        let ends = (begin < end).then(|| self.locate(begin).zip(self.locate(end - 1))).flatten();
        let Some(((first, skipped), (last, last_inside))) = ends else { return Iter::default() };
        let back = self.chunks[last].elements().split_at(last_inside + 1).0;
        if first == last {
            return Iter::of(back.split_at(skipped).1);
        }
        let front = self.chunks[first].elements().split_at(skipped).1;
        Iter { front, middle: self.chunks.range(first + 1..last), back }
    }

    /// Applies `change`.
    pub(super) fn change(&mut self, change: Change<'_>) -> Done {
        let before = self.len();
        let mut done = Done::Nothing;
        self.changes.note(change);
        match change {
            Change::Push { end: End::Left, value } => self.insert(0, value),
            Change::Push { end: End::Right, value } => self.insert(before, value),
            Change::Pop { end, count } => self.pop(end, count as usize),
            Change::Set { index, value } => done = self.set(index as usize, value),
            Change::Insert { index, value } => self.insert(index as usize, value),
            Change::Remove { indices } => self.remove_some(indices),
        }
        let bytes = self.totals.listpack_bytes;
        self.is_long =
            bytes > LISTPACK_BYTES_MAX || self.is_long && (bytes > SHORT_BYTES || self.chunks.len() > 1);
        match self.len().cmp(&before) {
            std::cmp::Ordering::Less => Done::Removed,
            std::cmp::Ordering::Equal => done,
            std::cmp::Ordering::Greater => Done::Added,
        }
    }

    /// Removes the elements at `indices`. Removing only the first element, as LREM often does, avoids the
    /// scan.
    fn remove_some(&mut self, indices: Indices<'_>) {
        if indices.iter().eq([0]) {
            self.pop(End::Left, 1);
        } else {
            self.remove(indices.iter());
        }
    }

    /// Returns the number of the chunk that contains `index`, and the index within that chunk.
    #[inline]
    fn locate(&self, index: usize) -> Option<(usize, usize)> {
        if index >= self.len() {
            return None;
        }
        if index <= self.len() / 2 {
            let mut base = 0;
            for (number, chunk) in self.chunks.iter().enumerate() {
                if index < base + chunk.len() {
                    return Some((number, index - base));
                }
                base += chunk.len();
            }
        } else {
            let mut base = self.len();
            for (number, chunk) in self.chunks.iter().enumerate().rev() {
                base -= chunk.len();
                if index >= base {
                    return Some((number, index - base));
                }
            }
        }
        None
    }

    /// Runs `change` on the chunk `number`, if it exists, and updates the totals.
    #[inline]
    fn alter<T>(&mut self, number: usize, change: impl FnOnce(&mut Chunk) -> T) -> Option<T> {
        let chunk = self.chunks.get_mut(number)?;
        self.totals.subtract(chunk);
        let result = change(chunk);
        self.totals.add(chunk);
        Some(result)
    }

    fn place(&mut self, number: usize, chunk: Chunk) {
        self.totals.add(&chunk);
        self.chunks.insert(number, chunk);
    }

    fn discard(&mut self, number: usize) {
        self.chunks.remove(number).into_iter().for_each(|chunk| self.totals.subtract(&chunk));
        if self.chunks.capacity() > 64 && self.chunks.len() < self.chunks.capacity() / 8 {
            self.chunks.shrink_to(self.chunks.len() * 2);
        }
    }

    /// Splits the chunk `number` before its element at `inside`.
    fn split(&mut self, number: usize, inside: usize) {
        if let Some(later) = self.alter(number, |chunk| chunk.split_off(inside)) {
            self.place(number + 1, later);
        }
    }

    /// Inserts `value` before the element at `index`, or at the end if there is none.
    fn insert(&mut self, index: usize, value: &[u8]) {
        loop {
            let (number, inside) = self.locate(index).unwrap_or((self.chunks.len(), 0));
            if self.alter(number, |chunk| chunk.replace(inside..inside, Some(value))) == Some(true) {
                return;
            }
            if inside == 0 {
                return self.insert_before_chunk(number, value);
            }
            let middle = self.chunks[number].len() / 2;
            self.split(number, if value.len() <= HALVING_BYTES_MAX { middle } else { inside });
        }
    }

    /// Appends `value` to the chunk before the chunk `number`, or puts it into a new chunk between the two.
    fn insert_before_chunk(&mut self, number: usize, value: &[u8]) {
        let append = |chunk: &mut Chunk| chunk.replace(chunk.len()..chunk.len(), Some(value));
        if number.checked_sub(1).and_then(|previous| self.alter(previous, append)) != Some(true) {
            self.place(number, Chunk::single(value));
        }
    }

    fn pop(&mut self, end: End, count: usize) {
        let mut left = count.min(self.len());
        while left > 0 {
            let number = if end == End::Left { 0 } else { self.chunks.len() - 1 };
            let there = self.chunks[number].len();
            if there <= left {
                self.discard(number);
            } else {
                let indexes = if end == End::Left { 0..left } else { there - left..there };
                self.alter(number, |chunk| chunk.replace(indexes, None));
            }
            left = left.saturating_sub(there);
        }
    }

    fn set(&mut self, index: usize, value: &[u8]) -> Done {
        let Some((number, inside)) = self.locate(index) else { return Done::Nothing };
        if self.chunks[number].len() == 1 {
            self.alter(number, |chunk| *chunk = Chunk::single(value));
        } else if self.alter(number, |chunk| chunk.replace(inside..inside + 1, Some(value))) == Some(false) {
            self.alter(number, |chunk| chunk.replace(inside..inside + 1, None));
            self.insert(index, value);
        }
        Done::Changed
    }

    /// Removes the elements at `indices` in one pass over all chunks, and merges small neighbours.
    fn remove(&mut self, indices: impl Iterator<Item = usize>) {
        let mut gone = indices.peekable();
        let old = std::mem::take(&mut self.chunks);
        self.totals = Totals::default();
        let mut base = 0;
        for mut chunk in old {
            let next = base + chunk.len();
            while gone.next_if(|at| *at < base).is_some() {}
            if gone.peek().is_some_and(|at| *at < next) {
                // What remains always fits: a bare chunk has lost its only element.
                chunk = Chunk::of(super::without(chunk.elements(), base, &mut gone)).unwrap_or_default();
            }
            base = next;
            if chunk.len() > 0 {
                self.append(chunk);
            }
        }
    }

    /// Appends `chunk`, or adds its elements to the last chunk if both are small.
    fn append(&mut self, mut chunk: Chunk) {
        let last =
            self.chunks.back().filter(|last| last.listpack_bytes() + chunk.listpack_bytes() <= SHORT_BYTES);
        if let Some(joined) = last.and_then(|last| Chunk::of(last.elements().chain(chunk.elements()))) {
            self.discard(self.chunks.len() - 1);
            chunk = joined;
        }
        self.place(self.chunks.len(), chunk);
    }
}

impl Relocatable for Chunks {
    fn steps(&self) -> usize {
        self.chunks.len()
    }

    fn visit_step(&mut self, step: usize, relocator: &mut Relocator) {
        self.chunks[step].visit(relocator);
    }
}

/// A double-ended iterator over a range of a list.
#[derive(Debug, Clone, Default)]
pub struct Iter<'a> {
    front: Run<'a>,
    /// The chunks between `front` and `back`.
    middle: vec_deque::Iter<'a, Chunk>,
    back: Run<'a>,
}

impl<'a> Iter<'a> {
    /// Iterates over one run.
    #[inline]
    pub(super) fn of(front: Run<'a>) -> Self {
        Self { front, ..Self::default() }
    }

    /// Yields for each element whether it equals `value`. This is faster than comparing the members.
    #[inline]
    pub fn equal_to(self, value: &'a [u8]) -> impl DoubleEndedIterator<Item = bool> {
        let wanted = Stored::of(value);
        self.stored().map(move |element| element == wanted)
    }

    #[inline]
    pub(super) fn stored(self) -> impl DoubleEndedIterator<Item = Stored<'a>> {
        self.front.chain(self.middle.flat_map(Chunk::elements)).chain(self.back)
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = Member<'a>;

    #[inline]
    fn next(&mut self) -> Option<Member<'a>> {
        if self.front.len() == 0 {
            self.front = self.middle.next().map_or_else(|| std::mem::take(&mut self.back), Chunk::elements);
        }
        self.front.next().map(Stored::member)
    }
}

impl DoubleEndedIterator for Iter<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.back.len() == 0 {
            self.back =
                self.middle.next_back().map_or_else(|| std::mem::take(&mut self.front), Chunk::elements);
        }
        self.back.next_back().map(Stored::member)
    }
}
