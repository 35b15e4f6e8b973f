//! A large list as a deque of chunks. Access at either end takes constant time; access in the middle scans
//! the chunks.

use super::chunk::{self, Chunk, span};
use super::{Change, ChangeCounters, End};
use crate::effect::Indices;
use crate::object::{Done, packed};
use std::collections::VecDeque;

/// The maximum size of a chunk in bytes, unless it has only one element (Redis' `list-max-listpack-size -2`).
const CHUNK_BYTES: usize = 8 * 1024;
/// A list of one chunk reports the `listpack` encoding again once it shrinks to this many bytes.
const SHORT_BYTES: usize = CHUNK_BYTES / 2;

/// The chunks of a large list. No chunk is empty.
#[derive(Debug, Clone, Default)]
pub struct Chunks {
    chunks: VecDeque<Chunk>,
    len: usize,
    heap: usize,
    /// Whether the list has outgrown one chunk and not shrunk back. Determines OBJECT ENCODING.
    is_long: bool,
    /// Counts the changes, so that a slot stream can copy the list in parts while it changes.
    pub(crate) changes: ChangeCounters,
}

impl Chunks {
    /// Builds a list from `elements`.
    pub(super) fn of<'a>(elements: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut chunks = Self::default();
        elements.for_each(|element| chunks.push(End::Right, element));
        chunks
    }

    /// Returns the number of elements.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the bytes allocated on the heap.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.chunks.capacity() * size_of::<Chunk>() + self.heap
    }

    /// Returns the name that OBJECT ENCODING shows.
    #[must_use]
    pub const fn encoding(&self) -> &'static str {
        if self.is_long { "quicklist" } else { "listpack" }
    }

    #[must_use]
    pub fn get(&self, index: usize) -> Option<&[u8]> {
        let (chunk, inside) = self.locate(index)?;
        self.chunks.get(chunk)?.get(inside)
    }

    /// Iterates over the elements in `begin..end`.
    #[must_use]
    pub fn iter_between(&self, begin: usize, end: usize) -> Iter<'_> {
        let end = end.min(self.len);
        Iter { chunks: self, begin: begin.min(end), end, front: None, back: None }
    }

    /// Returns the elements in packed form, or `None` if they take more than `most` bytes or more than two
    /// chunks.
    pub(super) fn packed(&self, most: usize) -> Option<Vec<u8>> {
        if self.chunks.len() > 2 {
            // More than two chunks count as too large, however small they are.
            return None;
        }
        let size: usize = self.chunks.iter().map(Chunk::size).sum();
        (size <= most).then(|| {
            let mut bytes = Vec::new();
            self.iter_between(0, self.len).for_each(|element| packed::push(&mut bytes, &[element]));
            bytes
        })
    }

    /// Applies `change`.
    pub(super) fn change(&mut self, change: Change<'_>) -> Done {
        let before = self.len;
        let mut done = Done::Nothing;
        self.changes.note(change);
        match change {
            Change::Push { end, value } => self.push(end, value),
            Change::Pop { end, count } => self.pop(end, count as usize),
            Change::Set { index, value } => {
                done = if (index as usize) < before { Done::Changed } else { Done::Nothing };
                self.set(index as usize, value);
            }
            Change::Insert { index, value } if index as usize >= before => self.push(End::Right, value),
            Change::Insert { index, value } => self.insert(index as usize, value),
            Change::Remove { indices } => self.remove_some(indices),
        }
        self.is_long = match self.chunks.front() {
            None => false,
            Some(only) if self.chunks.len() == 1 => {
                only.size() > CHUNK_BYTES || (self.is_long && only.size() > SHORT_BYTES)
            }
            Some(_) => true,
        };
        match self.len.cmp(&before) {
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
    fn locate(&self, index: usize) -> Option<(usize, usize)> {
        if index >= self.len {
            return None;
        }
        if index <= self.len / 2 {
            let mut base = 0;
            for (number, chunk) in self.chunks.iter().enumerate() {
                if index < base + chunk.len() {
                    return Some((number, index - base));
                }
                base += chunk.len();
            }
        } else {
            let mut base = self.len;
            for (number, chunk) in self.chunks.iter().enumerate().rev() {
                base -= chunk.len();
                if index >= base {
                    return Some((number, index - base));
                }
            }
        }
        None
    }

    /// Runs `change` on a chunk and updates the memory count.
    fn alter<T>(&mut self, number: usize, change: impl FnOnce(&mut Chunk) -> T) -> Option<T> {
        let chunk = self.chunks.get_mut(number)?;
        self.heap -= chunk.memory();
        let result = change(chunk);
        self.heap += chunk.memory();
        Some(result)
    }

    fn place(&mut self, number: usize, chunk: Chunk) {
        self.heap += chunk.memory();
        self.chunks.insert(number, chunk);
    }

    fn take(&mut self, number: usize) -> Option<Chunk> {
        let chunk = self.chunks.remove(number)?;
        self.heap -= chunk.memory();
        if self.chunks.capacity() > 64 && self.chunks.len() < self.chunks.capacity() / 8 {
            self.chunks.shrink_to(self.chunks.len() * 2);
        }
        Some(chunk)
    }

    fn push(&mut self, end: End, value: &[u8]) {
        let number = match end {
            End::Left => 0,
            End::Right => self.chunks.len().saturating_sub(1),
        };
        let fits =
            self.chunks.get(number).is_some_and(|chunk| chunk.size() + span(value.len()) <= CHUNK_BYTES);
        if !fits {
            let at = if end == End::Left { 0 } else { self.chunks.len() };
            let mut chunk = Chunk::default();
            if span(value.len()) > CHUNK_BYTES {
                chunk = Chunk::bare(&[value]);
            } else {
                chunk.push_back(value);
            }
            self.place(at, chunk);
        } else {
            self.alter(number, |chunk| match end {
                End::Left => chunk.push_front(value),
                End::Right => chunk.push_back(value),
            });
        }
        self.len += 1;
    }

    fn pop(&mut self, end: End, count: usize) {
        let mut left = count.min(self.len);
        self.len -= left;
        while left > 0 {
            let number = if end == End::Left { 0 } else { self.chunks.len() - 1 };
            let there = self.chunks[number].len();
            if there <= left {
                self.take(number);
                left -= there;
            } else {
                self.alter(number, |chunk| pop_chunk(chunk, end, left));
                left = 0;
            }
        }
    }

    fn set(&mut self, index: usize, value: &[u8]) {
        let Some((number, inside)) = self.locate(index) else { return };
        self.alter(number, |chunk| chunk.replace(chunk.offset(inside), &[value]));
        self.divide(number);
    }

    fn insert(&mut self, index: usize, value: &[u8]) {
        let Some((number, inside)) = self.locate(index) else { return };
        self.alter(number, |chunk| chunk.insert(chunk.offset(inside), &[value]));
        self.len += 1;
        self.divide(number);
    }

    /// Splits an oversized chunk in halves until each part fits or has one element.
    fn divide(&mut self, number: usize) {
        let mut left = vec![number];
        while let Some(number) = left.pop() {
            let Some(chunk) = self.chunks.get(number).filter(|c| c.size() > CHUNK_BYTES && c.len() > 1)
            else {
                continue;
            };
            let half = chunk.len() / 2;
            if let Some(rest) = self.alter(number, |chunk| chunk.split_off(chunk.offset(half))) {
                self.place(number + 1, rest);
                left.extend([number, number + 1]);
            }
        }
    }

    /// Removes the elements at `indices` in one pass over all chunks, and merges small neighbours.
    fn remove(&mut self, indices: impl Iterator<Item = usize>) {
        let mut gone = indices.peekable();
        let old = std::mem::take(&mut self.chunks);
        (self.heap, self.len) = (0, 0);
        let mut base = 0;
        for chunk in old {
            let next = base + chunk.len();
            while gone.next_if(|at| *at < base).is_some() {}
            let kept = if gone.peek().is_some_and(|at| *at < next) {
                without(&chunk, base, &mut gone)
            } else {
                chunk
            };
            base = next;
            self.len += kept.len();
            let last = self.chunks.len().saturating_sub(1);
            let joins = self.chunks.back().is_some_and(|last| last.size() + kept.size() <= CHUNK_BYTES / 2);
            if joins {
                self.alter(last, |last| last.append(&kept));
            } else if !kept.is_empty() {
                self.place(self.chunks.len(), kept);
            }
        }
    }
}

fn pop_chunk(chunk: &mut Chunk, end: End, count: usize) {
    let at = match end {
        End::Left => 0,
        End::Right => chunk.offset(chunk.len().saturating_sub(count)),
    };
    chunk.remove(at, count);
}

/// Copies `chunk` without the elements at the indexes in `gone`. `base` is the list index of its first
/// element.
fn without(chunk: &Chunk, base: usize, gone: &mut std::iter::Peekable<impl Iterator<Item = usize>>) -> Chunk {
    let mut kept = Chunk::default();
    for (i, element) in chunk.iter().enumerate() {
        while gone.next_if(|at| *at < base + i).is_some() {}
        if gone.next_if(|at| *at == base + i).is_none() {
            kept.push_back(element);
        }
    }
    kept
}

/// A double-ended iterator over a range of a list.
#[derive(Debug, Clone)]
pub struct Iter<'a> {
    chunks: &'a Chunks,
    /// The remaining indexes are `begin..end`.
    begin: usize,
    end: usize,
    front: Option<Place<'a>>,
    back: Option<Place<'a>>,
}

/// The iterator's position within one chunk.
#[derive(Debug, Clone)]
struct Place<'a> {
    chunk: usize,
    elements: chunk::Iter<'a>,
}

impl<'a> Iter<'a> {
    fn chunk(&self, number: usize) -> Option<&'a Chunk> {
        self.chunks.chunks.get(number)
    }

    fn locate(&self, index: usize) -> Option<(usize, usize)> {
        self.chunks.locate(index)
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        if self.begin >= self.end {
            return None;
        }
        if self.front.is_none() {
            let (chunk, inside) = self.locate(self.begin)?;
            let there = self.chunk(chunk)?;
            self.front = Some(Place { chunk, elements: there.iter_at(there.offset(inside)) });
        }
        self.begin += 1;
        loop {
            let place = self.front.as_mut()?;
            if let Some(element) = place.elements.next() {
                return Some(element);
            }
            let chunk = place.chunk + 1;
            self.front = Some(Place { chunk, elements: self.chunk(chunk)?.iter() });
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.end - self.begin, Some(self.end - self.begin))
    }
}

impl ExactSizeIterator for Iter<'_> {}

impl DoubleEndedIterator for Iter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.begin >= self.end {
            return None;
        }
        if self.back.is_none() {
            let (chunk, inside) = self.locate(self.end - 1)?;
            let there = self.chunk(chunk)?;
            self.back = Some(Place { chunk, elements: there.iter_until(there.offset(inside + 1)) });
        }
        self.end -= 1;
        loop {
            let place = self.back.as_mut()?;
            if let Some(element) = place.elements.next_back() {
                return Some(element);
            }
            let chunk = place.chunk.checked_sub(1)?;
            self.back = Some(Place { chunk, elements: self.chunk(chunk)?.iter() });
        }
    }
}
