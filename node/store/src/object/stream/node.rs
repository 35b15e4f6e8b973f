//! A node: up to 100 consecutive entries of a stream in one allocation.
//!
//! ```text
//! node:   the field names of its first entry | entries
//! entry:  2 * body length + (1 if it has its own names) | ms - the node's first ms | seq | body
//! body:   the values, or names and values in turn
//! ```
//!
//! Numbers are LEB128, and texts are [`Packed`]. A deleted entry is removed at once; trimming only moves the
//! start.

use super::Id;
use crate::object::packed::{self, Head, Packed};
use crate::raw::{Lines, class};

/// The maximum number of entries ever added to one `Node` of a stream, including deleted ones (Redis'
/// `stream-node-max-entries`).
pub const NODE_ENTRIES_MAX: usize = 100;
/// A stream's `Node` is full if the next entry would bring the size of its entries to this many bytes or more
/// (Redis' `stream-node-max-bytes`).
const NODE_BYTES_MAX: usize = 4096;

/// The alternating field names and values of an entry: at least one pair, and at most [`Fields::BYTES_MAX`]
/// bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fields<'a>(Packed<'a>);

impl<'a> Fields<'a> {
    /// The size limit of an entry, as in Redis.
    pub const BYTES_MAX: usize = 1 << 30;

    /// Validates bytes in the format of [`Self::bytes`].
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Option<Self> {
        let mut texts = Packed::new(bytes).iter();
        let count = texts.by_ref().count();
        (texts.offset() == bytes.len()).then(|| Self::counted(bytes, count))?
    }

    /// Packs alternating names and values into `buffer`, replacing its contents. Returns `None` unless they
    /// are whole pairs within the size limit.
    pub fn pack<'t>(texts: impl Iterator<Item = &'t [u8]>, buffer: &'a mut Vec<u8>) -> Option<Self> {
        buffer.clear();
        let mut count = 0;
        for text in texts {
            (buffer.len() + text.len() <= Self::BYTES_MAX).then_some(())?;
            packed::push(buffer, &[text]);
            count += 1;
        }
        Self::counted(buffer, count)
    }

    fn counted(bytes: &'a [u8], count: usize) -> Option<Self> {
        let is_valid = count > 0 && count.is_multiple_of(2) && bytes.len() <= Self::BYTES_MAX;
        is_valid.then_some(Self(Packed::new(bytes)))
    }

    #[must_use]
    pub const fn bytes(self) -> &'a [u8] {
        self.0.bytes()
    }

    /// Returns each field's name, followed by its value.
    pub(crate) fn texts(self) -> impl Iterator<Item = &'a [u8]> {
        self.0.iter()
    }

    fn names(self) -> impl Iterator<Item = &'a [u8]> {
        self.0.iter().step_by(2)
    }

    fn values(self) -> impl Iterator<Item = &'a [u8]> {
        self.0.iter().skip(1).step_by(2)
    }
}

/// A read-only view of a stream entry.
#[derive(Debug, Clone, Copy)]
pub struct Record<'a> {
    pub id: Id,
    /// The field names that the entries of a `Node` share, or `None` if `body` has its own names.
    names: Option<Packed<'a>>,
    body: Packed<'a>,
}

impl<'a> Record<'a> {
    /// Returns the number of names plus the number of values.
    #[must_use]
    pub fn text_count(self) -> usize {
        self.body.len() * if self.names.is_some() { 2 } else { 1 }
    }

    /// Iterates over the names and values, alternating.
    pub fn texts(self) -> impl Iterator<Item = &'a [u8]> {
        let (mut names, mut body, mut is_name) = (self.names.map(Packed::iter), self.body.iter(), false);
        std::iter::from_fn(move || {
            is_name = !is_name;
            match &mut names {
                Some(names) if is_name => names.next(),
                Some(_) | None => body.next(),
            }
        })
    }

    /// Returns the fields in the form that an effect carries, using `buffer` if they must be rebuilt.
    pub(super) fn fields<'b>(self, buffer: &'b mut Vec<u8>) -> Fields<'b>
    where
        'a: 'b,
    {
        if self.names.is_none() {
            return Fields(self.body);
        }
        buffer.clear();
        self.texts().for_each(|text| packed::push(buffer, &[text]));
        Fields(Packed::new(buffer))
    }
}

/// Consecutive entries in ID order.
#[derive(Debug)]
pub(super) struct Node {
    /// The lowest and the highest ID that the node has ever held.
    pub(super) first: Id,
    pub(super) last: Id,
    bytes: Vec<u8>,
    /// The offsets at which the shared names end and the first entry starts.
    names_end: u32,
    start: u32,
    /// The current number of entries, and the number ever added.
    live: u16,
    taken: u16,
}

impl Clone for Node {
    /// Preserves the buffer's capacity, because the stream's memory count is based on it.
    fn clone(&self) -> Self {
        let mut bytes = Vec::with_capacity(self.bytes.capacity());
        bytes.extend_from_slice(&self.bytes);
        Self { bytes, ..*self }
    }
}

impl Node {
    /// Creates a node with one entry. Reserves as many bytes as the previous node, `before`, has, because the
    /// new one will probably grow as large.
    pub(super) fn new(id: Id, fields: Fields<'_>, before: Option<&Self>) -> Self {
        let expected = before.map_or(0, |node| node.bytes.len().min(NODE_BYTES_MAX));
        let needed =
            fields.bytes().len() + number_len(2 * fields.bytes().len() as u64) + 1 + number_len(id.seq);
        let mut bytes = Vec::with_capacity(class(expected.max(needed)));
        fields.names().for_each(|name| packed::push(&mut bytes, &[name]));
        let start = bytes.len() as u32;
        let mut node = Self { first: id, last: id, bytes, names_end: start, start, live: 0, taken: 0 };
        node.push(id, fields);
        node
    }

    pub(super) const fn len(&self) -> usize {
        self.live as usize
    }

    pub(super) const fn memory(&self) -> usize {
        self.bytes.capacity()
    }

    pub(super) fn has_room(&self, fields: Fields<'_>) -> bool {
        let size = self.bytes.len() - self.names_end as usize + fields.bytes().len();
        usize::from(self.taken) < NODE_ENTRIES_MAX && size < NODE_BYTES_MAX
    }

    fn names(&self) -> Packed<'_> {
        Packed::new(&self.bytes[..self.names_end as usize])
    }

    /// Appends an entry whose ID is above all others.
    pub(super) fn push(&mut self, id: Id, fields: Fields<'_>) {
        let shares_names = fields.names().eq(self.names().iter());
        let body = match shares_names {
            true => fields.values().map(|value| Head::of(value.len()).bytes().len() + value.len()).sum(),
            false => fields.bytes().len(),
        };
        let head = [2 * body as u64 + u64::from(!shares_names), id.ms - self.first.ms, id.seq];
        let needed = self.bytes.len() + head.into_iter().map(number_len).sum::<usize>() + body;
        if needed > self.bytes.capacity() {
            let ahead = (self.bytes.len() * 3 / 2).min(NODE_BYTES_MAX);
            self.bytes.reserve_exact(class(needed.max(ahead)) - self.bytes.len());
        }
        head.into_iter().for_each(|number| push_number(&mut self.bytes, number));
        match shares_names {
            true => fields.values().for_each(|value| packed::push(&mut self.bytes, &[value])),
            false => self.bytes.extend_from_slice(fields.bytes()),
        }
        (self.last, self.live, self.taken) = (id, self.live + 1, self.taken + 1);
    }

    /// Frees spare capacity. Copies the bytes to a new buffer, because the allocator would not move a block
    /// that shrinks by less than half.
    pub(super) fn shrink(&mut self) {
        let size = class(self.bytes.len());
        if size < self.bytes.capacity() {
            let mut bytes = Vec::with_capacity(size);
            bytes.extend_from_slice(&self.bytes);
            self.bytes = bytes;
        }
    }

    pub(super) fn records(&self) -> Records<'_> {
        Records { names: self.names(), first_ms: self.first.ms, rest: &self.bytes[self.start as usize..] }
    }

    /// Returns the entries from `id` on. Prefetches the node first, because the scan would otherwise miss one
    /// cache line after another.
    #[inline]
    pub(super) fn records_from(&self, id: Id) -> Records<'_> {
        let mut records = self.records();
        if self.first < id {
            Lines::of(&records.rest[..records.rest.len().min(NODE_BYTES_MAX)]).fetch();
            records.skip_below(id);
        }
        records
    }

    /// Removes an entry, and returns whether it existed.
    pub(super) fn remove(&mut self, id: Id) -> bool {
        let mut records = self.records_from(id);
        let from = self.bytes.len() - records.rest.len();
        if records.next().is_none_or(|record| record.id != id) {
            return false;
        }
        let to = self.bytes.len() - records.rest.len();
        self.bytes.drain(from..to);
        self.live -= 1;
        if self.bytes.len() < self.bytes.capacity() / 4 {
            self.shrink();
        }
        true
    }

    /// Removes the entries below an ID.
    pub(super) fn remove_below(&mut self, id: Id) {
        let mut records = self.records();
        let count = records.skip_below(id);
        self.start = (self.bytes.len() - records.rest.len()) as u32;
        self.live -= count;
    }
}

/// An iterator over the entries of a node, in ID order.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Records<'a> {
    names: Packed<'a>,
    first_ms: u64,
    rest: &'a [u8],
}

impl Records<'_> {
    /// Skips the entries below `id`, and returns their number.
    #[inline]
    pub(super) fn skip_below(&mut self, id: Id) -> u16 {
        let (mut ahead, mut count) = (*self, 0);
        while ahead.next().is_some_and(|record| record.id < id) {
            (self.rest, count) = (ahead.rest, count + 1);
        }
        count
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Record<'a>;

    #[inline]
    fn next(&mut self) -> Option<Record<'a>> {
        let size = take_number(&mut self.rest)?;
        let id = Id { ms: self.first_ms + take_number(&mut self.rest)?, seq: take_number(&mut self.rest)? };
        let body = self.rest.split_off(..(size / 2) as usize)?;
        Some(Record { id, names: (size & 1 == 0).then_some(self.names), body: Packed::new(body) })
    }
}

const fn number_len(number: u64) -> usize {
    (number | 1).ilog2() as usize / 7 + 1
}

/// Appends a number in LEB128.
#[inline]
pub(super) fn push_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Reads a LEB128 number from the start of `bytes`, and advances past it.
#[inline]
pub(super) fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let (mut number, mut shift) = (0, 0);
    loop {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte < 0x80 {
            return Some(number);
        }
        shift += 7;
    }
}
