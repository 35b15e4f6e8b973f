//! Packs integers and strings into bytes. The bytes never leave the process, so they are not a stored format.

/// Appends `value` with seven bits in each byte, the lowest first.
pub(crate) fn push_integer(out: &mut Vec<u8>, mut value: usize) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

pub(crate) const fn ends_integer(byte: u8) -> bool {
    byte < 0x80
}

#[inline]
pub(crate) fn take_integer(bytes: &mut &[u8]) -> Option<usize> {
    let (mut value, mut shift) = (0, 0);
    loop {
        let byte = *bytes.split_off_first()?;
        value |= usize::from(byte & 0x7f) << shift;
        if ends_integer(byte) {
            return Some(value);
        }
        shift += 7;
    }
}

/// Appends the length of `string`, and its bytes.
pub(crate) fn push_string(out: &mut Vec<u8>, string: &[u8]) {
    push_integer(out, string.len());
    out.extend_from_slice(string);
}

#[inline]
pub(crate) fn strings(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let len = take_integer(&mut bytes)?;
        bytes.split_off(..len)
    })
}

/// Reads little-endian `f64`.
pub(crate) fn numbers(bytes: &[u8]) -> impl Iterator<Item = f64> {
    bytes.as_chunks().0.iter().copied().map(f64::from_le_bytes)
}
