//! Integers of a fixed number of bits, which fill bytes from the lowest bit.

/// An integer of at most this width lies within eight bytes, wherever it begins.
const NARROW_BITS_MAX: u32 = 57;

/// Returns a number whose lowest `width` bits are set.
pub(crate) const fn mask(width: u32) -> u64 {
    !u64::MAX.unbounded_shl(width)
}

/// Returns the number of bits that `number` needs.
pub(super) const fn width(number: u64) -> u32 {
    u64::BITS - number.leading_zeros()
}

/// Returns the bytes that `count` integers take.
pub(super) const fn packed_len(count: usize, width: u32) -> usize {
    (count * width as usize).div_ceil(8)
}

/// Returns the `N` bytes from `start` on, with zeros past the end.
#[inline]
fn load<const N: usize>(bytes: &[u8], start: usize) -> [u8; N] {
    let rest = bytes.get(start..).unwrap_or_default();
    rest.first_chunk().copied().unwrap_or_else(|| padded(rest))
}

#[cold]
fn padded<const N: usize>(bytes: &[u8]) -> [u8; N] {
    std::array::from_fn(|index| bytes.get(index).copied().unwrap_or(0))
}

/// Reads the integer that begins at the bit `position`. Bits past the end are zero.
#[inline]
pub(crate) fn read(bytes: &[u8], position: usize, width: u32) -> u64 {
    let (start, shift) = (position / 8, position % 8);
    let bits = if width <= NARROW_BITS_MAX {
        u64::from_le_bytes(load(bytes, start)) >> shift
    } else {
        (u128::from_le_bytes(load(bytes, start)) >> shift) as u64
    };
    bits & mask(width)
}

/// Fills `out` with the integers at the beginning of `bytes`, each plus `base`.
pub(super) fn unpack(bytes: &[u8], width: u32, base: u64, out: &mut [u64]) {
    match width {
        0 => out.fill(base),
        1..=7 => unpack_groups::<8>(bytes, width, base, out),
        8..=14 => unpack_groups::<4>(bytes, width, base, out),
        _ => unpack_groups::<1>(bytes, width, base, out),
    }
}

/// Reads `N` integers at once, which must fit into 64 bits.
fn unpack_groups<const N: usize>(bytes: &[u8], width: u32, base: u64, out: &mut [u64]) {
    let group_width = N as u32 * width;
    let fill = |index: usize, group: &mut [u64]| {
        let mut bits = read(bytes, index * group_width as usize, group_width);
        for number in group {
            *number = base.wrapping_add(bits & mask(width));
            bits = bits.wrapping_shr(width);
        }
    };
    let (groups, rest) = out.as_chunks_mut::<N>();
    groups.iter_mut().enumerate().for_each(|(index, group)| fill(index, group));
    fill(groups.len(), rest);
}

/// Appends the lowest `width` bits of each number, and pads the last byte.
pub(super) fn pack(numbers: impl Iterator<Item = u64>, width: u32, out: &mut Vec<u8>) {
    if width == 0 {
        return;
    }
    let (mut pending, mut pending_bits) = (0_u64, 0);
    for number in numbers {
        let number = number & mask(width);
        pending |= number << pending_bits;
        pending_bits += width;
        if pending_bits >= 64 {
            out.extend_from_slice(&pending.to_le_bytes());
            pending_bits -= 64;
            pending = number.unbounded_shr(width - pending_bits);
        }
    }
    out.extend_from_slice(&pending.to_le_bytes()[..packed_len(1, pending_bits)]);
}
