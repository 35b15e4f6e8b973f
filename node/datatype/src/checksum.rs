//! The checksums with which a backup is verified. Backups store them, so they must never change.

use crate::rdb::crc64;

/// Returns the checksum of a sequence of byte strings.
pub fn in_order(texts: impl IntoIterator<Item: AsRef<[u8]>>) -> u64 {
    let add = |sum, text: &[u8]| crc64::update(crc64::update(sum, &(text.len() as u64).to_le_bytes()), text);
    texts.into_iter().fold(1, |sum, text| add(sum, text.as_ref()))
}

/// Combines checksums regardless of their order. Each is mixed first: a CRC is linear, so two swapped values
/// could otherwise cancel out.
pub fn in_any_order(sums: impl Iterator<Item = u64>) -> u64 {
    let mixed = sums.map(|sum| sum.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    mixed.fold(0, |all, sum| all.wrapping_add(sum ^ (sum >> 32)))
}
