//! Sorted integers of equal width: the form of a small set whose members are all integers. The first byte is
//! the width.

/// A view of the integers stored in an entry.
#[derive(Debug, Clone, Copy)]
pub struct Integers<'a> {
    width: usize,
    bytes: &'a [u8],
}

/// Returns the bytes needed for `value`: 1, 2, 4 or 8.
const fn width(value: i64) -> usize {
    if value as i8 as i64 == value {
        1
    } else if value as i16 as i64 == value {
        2
    } else if value as i32 as i64 == value {
        4
    } else {
        8
    }
}

impl<'a> Integers<'a> {
    /// Interprets `bytes` as integers of `width` bytes each. The width of an empty set is arbitrary.
    #[must_use]
    pub const fn new(width: u8, bytes: &'a [u8]) -> Self {
        Self { width: if width == 0 { 1 } else { width as usize }, bytes }
    }

    #[must_use]
    pub const fn len(self) -> usize {
        self.bytes.len() / self.width
    }

    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the integer at `index`, in ascending order.
    #[inline]
    #[must_use]
    pub fn get(self, index: usize) -> Option<i64> {
        Some(match self.width {
            1 => i8::from_le_bytes(*self.bytes.as_chunks().0.get(index)?).into(),
            2 => i16::from_le_bytes(*self.bytes.as_chunks().0.get(index)?).into(),
            4 => i32::from_le_bytes(*self.bytes.as_chunks().0.get(index)?).into(),
            _ => i64::from_le_bytes(*self.bytes.as_chunks().0.get(index)?),
        })
    }

    /// Iterates in ascending order.
    pub fn iter(self) -> impl Iterator<Item = i64> {
        (0..self.len()).filter_map(move |index| self.get(index))
    }

    /// Returns the index of `value`, or `Err` with the index at which it would be inserted.
    pub fn find(self, value: i64) -> Result<usize, usize> {
        let bytes = self.bytes;
        match self.width {
            1 => bytes.as_chunks().0.binary_search_by_key(&value, |it| i8::from_le_bytes(*it).into()),
            2 => bytes.as_chunks().0.binary_search_by_key(&value, |it| i16::from_le_bytes(*it).into()),
            4 => bytes.as_chunks().0.binary_search_by_key(&value, |it| i32::from_le_bytes(*it).into()),
            _ => bytes.as_chunks().0.binary_search_by_key(&value, |it| i64::from_le_bytes(*it)),
        }
    }

    /// Encodes `value` for insertion without widening the set: returns its little-endian bytes and how many
    /// of them to store. Returns `None` if the set is empty or `value` needs a greater width.
    #[must_use]
    pub fn narrow(self, value: i64) -> Option<([u8; 8], usize)> {
        (!self.bytes.is_empty() && width(value) <= self.width).then_some((value.to_le_bytes(), self.width))
    }

    /// Returns a new inline value, starting with its width, with `value` inserted at `index` and all integers
    /// widened as needed.
    #[must_use]
    pub fn widened(self, index: usize, value: i64) -> Vec<u8> {
        let width = if self.bytes.is_empty() { width(value) } else { width(value).max(self.width) };
        let mut bytes = vec![width as u8];
        for value in self.iter().take(index).chain([value]).chain(self.iter().skip(index)) {
            bytes.extend_from_slice(&value.to_le_bytes()[..width]);
        }
        bytes
    }

    /// Returns the offset and length of the integer at `index` in the inline value, which starts with the
    /// width.
    #[must_use]
    pub const fn place(self, index: usize) -> (usize, usize) {
        (1 + index * self.width, self.width)
    }
}
