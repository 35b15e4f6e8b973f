//! Sorted integers of equal width: the form of a small set whose members are all some. The first byte is the width.

/// Integers inside an entry.
#[derive(Debug, Clone, Copy)]
pub struct Integers<'a> {
    width: usize,
    bytes: &'a [u8],
}

/// How many bytes an integer takes: 1, 2, 4 or 8.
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
    /// Integers of a width. None at all have any.
    #[must_use]
    pub const fn new(width: u8, bytes: &'a [u8]) -> Self {
        Self { width: if width == 0 { 1 } else { width as usize }, bytes }
    }

    /// How many there are.
    #[must_use]
    pub const fn len(self) -> usize {
        self.bytes.len() / self.width
    }

    /// Whether there are none.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.bytes.is_empty()
    }

    /// The `index`th lowest.
    #[inline]
    #[must_use]
    pub fn get(self, index: usize) -> Option<i64> {
        let from = index.checked_mul(self.width)?;
        let bytes = self.bytes.get(from..from + self.width)?;
        let sign = if bytes.last()? & 0x80 == 0 { 0 } else { 0xff };
        let mut wide = [sign; 8];
        wide[..self.width].copy_from_slice(bytes);
        Some(i64::from_le_bytes(wide))
    }

    /// All of them, ascending.
    pub fn iter(self) -> impl Iterator<Item = i64> {
        (0..self.len()).filter_map(move |index| self.get(index))
    }

    /// Which one this is, or would be.
    pub fn find(self, value: i64) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = usize::midpoint(low, high);
            match self.get(middle).map(|there| there.cmp(&value)) {
                Some(std::cmp::Ordering::Less) => low = middle + 1,
                Some(std::cmp::Ordering::Equal) => return Ok(middle),
                Some(std::cmp::Ordering::Greater) | None => high = middle,
            }
        }
        Err(low)
    }

    /// The bytes of one more, if it is as narrow as these.
    #[must_use]
    pub fn narrow(self, value: i64) -> Option<([u8; 8], usize)> {
        (!self.bytes.is_empty() && width(value) <= self.width).then_some((value.to_le_bytes(), self.width))
    }

    /// All of them with one more, which becomes the `index`th, behind the width that they then need.
    #[must_use]
    pub fn widened(self, index: usize, value: i64) -> Vec<u8> {
        let width = if self.bytes.is_empty() { width(value) } else { width(value).max(self.width) };
        let mut bytes = vec![width as u8];
        for value in self.iter().take(index).chain([value]).chain(self.iter().skip(index)) {
            bytes.extend_from_slice(&value.to_le_bytes()[..width]);
        }
        bytes
    }

    /// Where the `index`th lies in an entry that begins with the width, and how long it is.
    #[must_use]
    pub const fn place(self, index: usize) -> (usize, usize) {
        (1 + index * self.width, self.width)
    }
}
