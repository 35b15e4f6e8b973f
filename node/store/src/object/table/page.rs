//! A page of a [`Table`](super::Table): up to [`CELLS`] elements in one buffer.
//!
//! ```text
//! CELLS + 1 offsets, two bytes each | record | record | ...
//! record: the key's length, one byte | key | value
//! ```
//!
//! A cell's record lies between its offset and the next one, so a free cell takes no more than its offset. A
//! key or value of more than [`INLINE_MAX`] bytes has an allocation of its own, and is empty in the record.
//! That bounds the bytes that a change moves.

use crate::compaction::Relocator;
use crate::object::buffer::Buffer;
use crate::raw::{class, prefetch};
use std::ops::Range;

/// The number of elements that a page can hold.
pub(super) const CELLS: usize = u32::BITS as usize;
/// The longest key or value, in bytes, that is stored in its record.
pub(super) const INLINE_MAX: usize = u8::MAX as usize;
const OFFSETS_BYTES: usize = size_of::<u16>() * (CELLS + 1);

const _: () = assert!(OFFSETS_BYTES + CELLS * (1 + 2 * INLINE_MAX) <= u16::MAX as usize);

/// A key and its value.
pub(crate) type Element<'a> = (&'a [u8], &'a [u8]);

/// Up to [`CELLS`] elements of a table. An empty page allocates nothing.
#[derive(Debug, Clone, Default)]
pub(crate) struct Page {
    bytes: Buffer,
    /// One bit for each cell that holds an element.
    occupied: u32,
    long: Option<Box<LongTexts>>,
}

/// The keys and values of a page that are too long for their records.
#[derive(Debug, Clone, Default)]
struct LongTexts {
    /// Two bits for each cell, which are set if its key or its value is here.
    present: u64,
    /// In the order of the bits in `present`.
    texts: Vec<Box<[u8]>>,
    /// The bytes allocated for the contents of `texts`.
    text_bytes: usize,
}

/// The two texts of an element.
#[derive(Debug, Clone, Copy)]
enum Part {
    Key = 0,
    Value = 1,
}

impl Part {
    /// Returns the bit of this part of the element in `cell`, for `LongTexts::present`.
    const fn bit(self, cell: usize) -> u64 {
        1 << (2 * cell + self as usize)
    }
}

impl LongTexts {
    const fn position(&self, bit: u64) -> usize {
        (self.present & (bit - 1)).count_ones() as usize
    }

    fn get(&self, bit: u64) -> Option<&[u8]> {
        self.texts.get(self.position(bit)).filter(|_| self.present & bit != 0).map(|text| &**text)
    }
}

/// Returns the part of `text` that its record holds: all of it or nothing.
const fn inline(text: &[u8]) -> &[u8] {
    if text.len() <= INLINE_MAX { text } else { &[] }
}

impl Page {
    pub(super) const fn is_empty(&self) -> bool {
        self.occupied == 0
    }

    /// Returns the lowest cell that holds no element.
    pub(super) fn free_cell(&self) -> Option<usize> {
        Some(self.occupied.trailing_ones() as usize).filter(|cell| *cell < CELLS)
    }

    pub(super) const fn has_one_free_cell(&self) -> bool {
        self.occupied.count_zeros() == 1
    }

    /// Returns the highest cell that holds an element.
    pub(super) fn last_cell(&self) -> Option<usize> {
        self.occupied.checked_ilog2().map(|cell| cell as usize)
    }

    /// Returns the bytes allocated on the heap.
    #[inline]
    pub(super) fn memory(&self) -> usize {
        let of_long = |long: &LongTexts| {
            class(size_of::<LongTexts>()) + class(size_of_val(&*long.texts)) + long.text_bytes
        };
        self.bytes.memory() + self.long.as_deref().map_or(0, of_long)
    }

    /// Lets compaction count or move the allocations.
    pub(super) fn visit(&mut self, relocator: &mut Relocator) {
        self.bytes.visit(relocator);
        if let Some(long) = &mut self.long {
            relocator.visit_box(long);
            relocator.visit_vec(&mut long.texts);
            long.texts.iter_mut().for_each(|text| relocator.visit_slice(text));
        }
    }

    /// Returns the bytes that the record of `cell` occupies in the buffer, which are none if the cell is
    /// free.
    #[inline]
    fn range(&self, cell: usize) -> Range<usize> {
        let offsets = self.bytes.get(2 * cell..).and_then(<[u8]>::first_chunk);
        let Some(&[a, b, c, d]) = offsets else { return 0..0 };
        usize::from(u16::from_ne_bytes([a, b]))..usize::from(u16::from_ne_bytes([c, d]))
    }

    /// Returns the element in `cell`, which must be below [`CELLS`].
    #[inline]
    pub(super) fn get(&self, cell: usize) -> Option<Element<'_>> {
        if self.occupied & (1 << cell) == 0 {
            return None;
        }
        let (key_len, texts) = self.bytes.get(self.range(cell))?.split_first()?;
        let (key, value) = texts.split_at_checked(usize::from(*key_len))?;
        let Some(long) = &self.long else { return Some((key, value)) };
        Some((long.get(Part::Key.bit(cell)).unwrap_or(key), long.get(Part::Value.bit(cell)).unwrap_or(value)))
    }

    /// Prefetches the offsets of `cell`.
    #[inline]
    pub(super) fn prefetch_offsets(&self, cell: usize) {
        prefetch(self.bytes.as_ptr().wrapping_add(2 * cell));
    }

    /// Reads the offsets of `cell`, and prefetches the start of its record.
    #[inline]
    pub(super) fn prefetch_record(&self, cell: usize) {
        prefetch(self.bytes.as_ptr().wrapping_add(self.range(cell).start));
    }

    /// Prefetches where the record of `cell` would be if all records had the same size. This does not wait
    /// for the offsets, so the two cache misses overlap.
    #[inline]
    pub(super) fn prefetch_likely_record(&self, cell: usize) {
        let record_bytes = self.bytes.len().saturating_sub(OFFSETS_BYTES);
        prefetch(self.bytes.as_ptr().wrapping_add(OFFSETS_BYTES + record_bytes * cell / CELLS));
    }

    /// Stores an element in `cell`, which must be free.
    pub(super) fn insert(&mut self, cell: usize, (key, value): Element<'_>) {
        self.write_record(cell, 0, &[&[inline(key).len() as u8], inline(key), inline(value)]);
        self.occupied |= 1 << cell;
        for (part, text) in [(Part::Key, key), (Part::Value, value)] {
            if text.len() > INLINE_MAX {
                self.put_long(part.bit(cell), text.into());
            }
        }
    }

    /// Replaces the value of the element in `cell`, which must be occupied.
    pub(super) fn set_value(&mut self, cell: usize, value: &[u8]) {
        let bit = Part::Value.bit(cell);
        if let Some(long) =
            self.long.as_mut().filter(|long| long.get(bit).map(<[u8]>::len) == Some(value.len()))
        {
            let position = long.position(bit);
            return long.texts[position].copy_from_slice(value);
        }
        self.take_long(bit);
        let key_len = usize::from(self.bytes[self.range(cell).start]);
        self.write_record(cell, 1 + key_len, &[inline(value)]);
        if value.len() > INLINE_MAX {
            self.put_long(bit, value.into());
        }
    }

    /// Removes the element in `cell`.
    pub(super) fn remove(&mut self, cell: usize) {
        self.occupied &= !(1 << cell);
        if self.is_empty() {
            *self = Self::default();
            return;
        }
        self.take_long(Part::Key.bit(cell));
        self.take_long(Part::Value.bit(cell));
        self.write_record(cell, 0, &[]);
    }

    /// Moves the element in `from_cell` of `from` to the free `cell` of this page. Copies no long text.
    pub(super) fn move_from(&mut self, cell: usize, from: &mut Self, from_cell: usize) {
        self.write_record(cell, 0, &[&from.bytes[from.range(from_cell)]]);
        self.occupied |= 1 << cell;
        for part in [Part::Key, Part::Value] {
            if let Some(text) = from.take_long(part.bit(from_cell)) {
                self.put_long(part.bit(cell), text);
            }
        }
        from.remove(from_cell);
    }

    /// Replaces all but the first `kept` bytes of the record of `cell` with the concatenation of `parts`.
    #[inline]
    fn write_record(&mut self, cell: usize, kept: usize, parts: &[&[u8]]) {
        if self.bytes.is_empty() {
            self.bytes = Buffer::of(&[[(OFFSETS_BYTES as u16).to_ne_bytes(); CELLS + 1].as_flattened()]);
        }
        let (record, old_size) = (self.range(cell), self.bytes.len());
        self.bytes.splice(record.start + kept..record.end, parts);
        let shift = self.bytes.len().wrapping_sub(old_size) as u16;
        if shift != 0 {
            for offset in self.bytes[2 * (cell + 1)..OFFSETS_BYTES].as_chunks_mut().0 {
                *offset = u16::from_ne_bytes(*offset).wrapping_add(shift).to_ne_bytes();
            }
        }
    }

    fn put_long(&mut self, bit: u64, text: Box<[u8]>) {
        let long = self.long.get_or_insert_default();
        long.text_bytes += class(text.len());
        long.texts.reserve_exact(1);
        long.texts.insert(long.position(bit), text);
        long.present |= bit;
    }

    #[inline]
    fn take_long(&mut self, bit: u64) -> Option<Box<[u8]>> {
        let long = self.long.as_mut().filter(|long| long.present & bit != 0)?;
        let text = long.texts.remove(long.position(bit));
        long.present &= !bit;
        long.text_bytes -= class(text.len());
        if long.texts.is_empty() {
            self.long = None;
        }
        Some(text)
    }
}
