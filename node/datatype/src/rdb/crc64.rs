//! The checksum of RDB files and DUMP payloads: Redis' CRC-64.

use crc::{CRC_64_REDIS, Crc, Table};

static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Extends the running checksum `sum` with `bytes`.
#[must_use]
pub fn update(sum: u64, bytes: &[u8]) -> u64 {
    // The crate takes an initial value in the polynomial's bit order, and returns sums reflected.
    let mut digest = CRC.digest_with_initial(sum.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

#[test]
fn checksum_matches_the_standard_for_any_split() {
    assert_eq!(update(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
    let bytes: Vec<u8> = (0..100u8).map(|i| i.wrapping_mul(37)).collect();
    for cut in 0..=bytes.len() {
        assert_eq!(update(update(0, &bytes[..cut]), &bytes[cut..]), update(0, &bytes), "cut at {cut}");
    }
}
