//! Bit operations on byte strings: counting, searching, combining, and integers of any width at any offset.
//! They do no I/O.
//!
//! Bit 0 is the most significant bit of the first byte. Bits past the end of a string read as zero.

/// Counts the set bits in `bytes`.
#[must_use]
pub(crate) fn count(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let words: u64 = words.iter().map(|w| u64::from(u64::from_le_bytes(*w).count_ones())).sum();
    words + rest.iter().map(|b| u64::from(b.count_ones())).sum::<u64>()
}

/// Counts the set bits in the bit range `first..=last`, which must be within `bytes`.
#[must_use]
pub(crate) fn count_between(bytes: &[u8], first: u64, last: u64) -> u64 {
    let (from, to) = ((first / 8) as usize, (last / 8) as usize);
    let (head, tail) = edge_masks(first, last);
    match bytes.get(from..=to) {
        None | Some([]) => 0,
        Some([only]) => u64::from((only & head & tail).count_ones()),
        Some([a, middle @ .., b]) => {
            u64::from((a & head).count_ones()) + count(middle) + u64::from((b & tail).count_ones())
        }
    }
}

/// Returns the offset of the first bit equal to `value` in the bit range `first..=last`, which must be within
/// `bytes`.
#[must_use]
pub(crate) fn position(bytes: &[u8], value: bool, first: u64, last: u64) -> Option<u64> {
    let (from, to) = ((first / 8) as usize, (last / 8) as usize);
    let (head, tail) = edge_masks(first, last);
    let stretch = bytes.get(from..=to)?;
    // Mask out the bits outside the range. When searching for a zero, invert the byte first.
    let masked = |i: usize, byte: u8| {
        let mask = (if i == 0 { head } else { 0xff }) & (if i == stretch.len() - 1 { tail } else { 0xff });
        if value { byte & mask } else { !byte & mask }
    };
    let skip = if value { 0 } else { 0xff };
    let candidate = |&(i, &byte): &(usize, &u8)| byte != skip && masked(i, byte) != 0;
    let (i, &byte) = stretch.iter().enumerate().find(candidate)?;
    Some((from + i) as u64 * 8 + u64::from(masked(i, byte).leading_zeros()))
}

/// Returns the masks that select the bits of `first..=last` in its first byte and in its last byte.
const fn edge_masks(first: u64, last: u64) -> (u8, u8) {
    (0xff >> (first % 8), !(0x7f_u8 >> (last % 8)))
}

/// Returns the bit at `offset`.
#[must_use]
pub(crate) fn get(bytes: &[u8], offset: u64) -> bool {
    bytes.get((offset / 8) as usize).is_some_and(|byte| byte >> (7 - offset % 8) & 1 == 1)
}

/// A BITOP operation. Each variant describes when a bit of the result is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Combine {
    /// Set in all sources.
    And,
    /// Set in any source.
    Or,
    /// Set in an odd number of sources.
    Xor,
    /// Clear in the single source.
    Not,
    /// Set in the first source and in no other.
    Diff,
    /// Clear in the first source and set in at least one other.
    Diff1,
    /// Set in the first source and in at least one other.
    AndOr,
    /// Set in exactly one source.
    One,
}

/// Combines `strings` bit by bit. The result is as long as the longest of them.
#[must_use]
pub(crate) fn combine(how: Combine, strings: &[&[u8]]) -> Vec<u8> {
    let longest = strings.iter().map(|s| s.len()).max().unwrap_or(0);
    let Some((first, others)) = strings.split_first() else { return Vec::new() };
    let mut result = vec![0; longest];
    if matches!(how, Combine::Diff1 | Combine::AndOr) {
        others.iter().for_each(|other| blend(&mut result, other, |any, other| any | other));
    } else {
        result[..first.len()].copy_from_slice(first);
    }
    match how {
        Combine::And => others.iter().for_each(|other| blend(&mut result, other, |a, b| a & b)),
        Combine::Or => others.iter().for_each(|other| blend(&mut result, other, |a, b| a | b)),
        Combine::Xor => others.iter().for_each(|other| blend(&mut result, other, |a, b| a ^ b)),
        Combine::Not => blend(&mut result, &[], |a, _| !a),
        Combine::Diff => others.iter().for_each(|other| blend(&mut result, other, |a, b| a & !b)),
        Combine::Diff1 => blend(&mut result, first, |any, first| any & !first),
        Combine::AndOr => blend(&mut result, first, |any, first| any & first),
        Combine::One => {
            let mut several = vec![0; longest];
            for other in others {
                for ((any, several), byte) in result.iter_mut().zip(&mut several).zip(*other) {
                    *several |= *any & byte;
                    *any |= byte;
                }
            }
            blend(&mut result, &several, |any, several| any & !several);
        }
    }
    result
}

/// Applies `operation` in place to each byte of `result` and the corresponding byte of `other`. `other` is
/// padded with zeros, and must not be longer than `result`.
fn blend(result: &mut [u8], other: &[u8], operation: impl Fn(u8, u8) -> u8) {
    let (both, rest) = result.split_at_mut(other.len());
    both.iter_mut().zip(other).for_each(|(byte, other)| *byte = operation(*byte, *other));
    rest.iter_mut().for_each(|byte| *byte = operation(*byte, 0));
}

/// An integer type of BITFIELD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Field {
    /// Whether the integer is signed (two's complement).
    pub signed: bool,
    /// The width in bits: 1 to 64 if signed, 1 to 63 if unsigned.
    pub width: u32,
}

/// How BITFIELD handles a number that does not fit its field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Overflow {
    /// Discard the high bits.
    #[default]
    Wrap,
    /// Clamp to the field's minimum or maximum.
    Saturate,
    /// Skip the write.
    Fail,
}

impl Field {
    /// Reads the integer that starts at bit `offset`.
    #[must_use]
    pub(crate) fn read(self, bytes: &[u8], offset: u64) -> i64 {
        let from = (offset / 8) as usize;
        let mut wide = 0u128;
        for i in 0..9 {
            wide = wide << 8 | u128::from(bytes.get(from + i).copied().unwrap_or(0));
        }
        let shift = 72 - (offset % 8) as u32 - self.width;
        self.wrap((wide >> shift) as i128)
    }

    /// Computes the write of `value` at bit `offset`, without changing `bytes`. Returns the index of the
    /// first affected byte and the new contents of the affected bytes, with neighbouring bits preserved.
    #[must_use]
    pub(crate) fn patch(self, bytes: &[u8], offset: u64, value: i64) -> (usize, Vec<u8>) {
        let from = (offset / 8) as usize;
        let len = ((offset % 8) as usize + self.width as usize).div_ceil(8);
        let mut wide = 0u128;
        for i in 0..len {
            wide = wide << 8 | u128::from(bytes.get(from + i).copied().unwrap_or(0));
        }
        let shift = (len * 8) as u32 - (offset % 8) as u32 - self.width;
        let mask = (u128::MAX >> (128 - self.width)) << shift;
        wide = wide & !mask | (value as u128) << shift & mask;
        (from, wide.to_be_bytes()[16 - len..].to_vec())
    }

    /// Fits `value` into this type according to `overflow`. Returns `None` if it is out of range and the mode
    /// is FAIL.
    #[must_use]
    pub(crate) fn fit(self, value: i128, overflow: Overflow) -> Option<i64> {
        let (least, most) = self.range();
        if (least..=most).contains(&value) {
            return Some(value as i64);
        }
        match overflow {
            Overflow::Wrap => Some(self.wrap(value)),
            Overflow::Saturate => Some(if value < least { least } else { most } as i64),
            Overflow::Fail => None,
        }
    }

    /// Interprets a number from a client. For an unsigned field its bits are read as a `u64`, so -1 means
    /// `u64::MAX`.
    #[must_use]
    pub(crate) fn interpret(self, number: i64) -> i128 {
        if self.signed { i128::from(number) } else { i128::from(number as u64) }
    }

    /// Returns the minimum and maximum of this type.
    const fn range(self) -> (i128, i128) {
        if self.signed {
            (-(1 << (self.width - 1)), (1 << (self.width - 1)) - 1)
        } else {
            (0, (1 << self.width) - 1)
        }
    }

    /// Truncates `value` to this type's width, and sign-extends it if the type is signed.
    const fn wrap(self, value: i128) -> i64 {
        let bits = (value as u128 & (u128::MAX >> (128 - self.width))) as u64;
        if self.signed {
            let unused = 64 - self.width;
            (bits << unused) as i64 >> unused
        } else {
            bits as i64
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn plain(bytes: &[u8]) -> Vec<bool> {
        (0..bytes.len() as u64 * 8).map(|i| get(bytes, i)).collect()
    }

    proptest! {
        #[test]
        fn counts_and_positions_match_a_bit_by_bit_reference(
            bytes in proptest::collection::vec(prop_oneof![Just(0u8), Just(255), any::<u8>()], 1..20),
            a: prop::sample::Index, b: prop::sample::Index, value: bool,
        ) {
            let bits = plain(&bytes);
            let (a, b) = (a.index(bits.len()), b.index(bits.len()));
            let (first, last) = (a.min(b), a.max(b));
            let stretch = &bits[first..=last];
            let ones = stretch.iter().filter(|b| **b).count() as u64;
            prop_assert_eq!(count_between(&bytes, first as u64, last as u64), ones);
            let at = stretch.iter().position(|b| *b == value).map(|i| (first + i) as u64);
            prop_assert_eq!(position(&bytes, value, first as u64, last as u64), at);
            prop_assert_eq!(count(&bytes), bits.iter().filter(|b| **b).count() as u64);
        }

        #[test]
        fn a_field_reads_back_and_leaves_its_neighbours_alone(
            bytes in proptest::collection::vec(any::<u8>(), 0..12),
            offset in 0u64..64, width in 1u32..=64, signed: bool, value: i64,
        ) {
            let field = Field { signed, width: if signed { width } else { width.min(63) } };
            let value = field.fit(i128::from(value), Overflow::Wrap).expect("wrapping never fails");
            let (from, piece) = field.patch(&bytes, offset, value);
            let mut after = bytes.clone();
            after.resize(bytes.len().max(from + piece.len()), 0);
            after[from..from + piece.len()].copy_from_slice(&piece);
            prop_assert_eq!(field.read(&after, offset), value);
            for (i, bit) in plain(&after).into_iter().enumerate() {
                let inside = (offset..offset + u64::from(field.width)).contains(&(i as u64));
                prop_assert!(inside || bit == get(&bytes, i as u64));
            }
        }
    }

    #[test]
    fn numbers_that_do_not_fit_wrap_saturate_or_fail() {
        let byte = Field { signed: true, width: 8 };
        assert_eq!(byte.fit(200, Overflow::Wrap), Some(-56));
        assert_eq!(byte.fit(200, Overflow::Saturate), Some(127));
        assert_eq!(byte.fit(-200, Overflow::Saturate), Some(-128));
        assert_eq!(byte.fit(200, Overflow::Fail), None);
        let widest = Field { signed: true, width: 64 };
        assert_eq!(widest.fit(i128::from(i64::MAX) + 1, Overflow::Wrap), Some(i64::MIN));
    }

    #[test]
    fn strings_are_combined_as_if_padded_with_zeros() {
        let strings: [&[u8]; 2] = [b"\xff\x0f\x01", b"\x0f"];
        assert_eq!(combine(Combine::And, &strings), b"\x0f\x00\x00");
        assert_eq!(combine(Combine::Or, &strings), b"\xff\x0f\x01");
        assert_eq!(combine(Combine::Xor, &strings), b"\xf0\x0f\x01");
        assert_eq!(combine(Combine::Not, &strings[..1]), b"\x00\xf0\xfe");
    }
}
