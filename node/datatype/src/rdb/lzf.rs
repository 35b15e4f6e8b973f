//! LZF, with which Redis compresses long strings. The data is a sequence of literal runs and back-references.
//!
//! A first byte `n` below 32 introduces a literal run of `n + 1` bytes. Any other byte begins a
//! back-reference. Its upper three bits are the length minus two (if they are 7, the next byte is added). Its
//! lower five bits and the following byte are the distance minus one.
//!
//! The `lzf` crate is not used: its author has deprecated it, and it clears a 512 KiB table for every input,
//! which makes it about 70 times slower on 100 bytes.

use super::FormatError;
use super::input::Input;

/// Maximum bytes in a literal run.
const RUN_MAX: usize = 32;
/// The minimum and maximum length of a back-reference, in bytes.
const MATCH_BYTES_MIN: usize = 3;
const MATCH_BYTES_MAX: usize = 264;
/// Maximum distance of a back-reference, in bytes.
const DISTANCE_MAX: usize = 8192;
/// The maximum expansion ratio: three input bytes yield at most [`MATCH_BYTES_MAX`] output bytes.
const GROWTH_MAX: usize = MATCH_BYTES_MAX / 3;

const CORRUPT: FormatError = FormatError::Corrupt("corrupt LZF data");

/// Decompresses `bytes`, which must yield exactly `len` bytes.
pub(super) fn decompress(bytes: &[u8], len: usize) -> Result<Vec<u8>, FormatError> {
    if len > bytes.len().saturating_mul(GROWTH_MAX) {
        return Err(CORRUPT);
    }
    let (mut input, mut out) = (Input::new(bytes), Vec::with_capacity(len));
    while !input.rest().is_empty() {
        let first = usize::from(input.byte()?);
        if first < RUN_MAX {
            let run = input.take(first + 1)?;
            if out.len() + run.len() > len {
                return Err(CORRUPT);
            }
            out.extend_from_slice(run);
            continue;
        }
        let more = if first >> 5 == 7 { usize::from(input.byte()?) } else { 0 };
        let (count, back) = ((first >> 5) + more + 2, ((first & 31) << 8) + usize::from(input.byte()?) + 1);
        let from = out.len().checked_sub(back).ok_or(CORRUPT)?;
        if out.len() + count > len {
            return Err(CORRUPT);
        }
        if back >= count {
            out.extend_from_within(from..from + count);
        } else {
            // The reference overlaps its own output, so it is copied byte by byte.
            (from..from + count).for_each(|at| out.push(out[at]));
        }
    }
    if out.len() == len { Ok(out) } else { Err(CORRUPT) }
}

/// Appends the compressed `bytes` to `out`. Returns `false` if they need more than `limit` bytes; the caller
/// must then discard the output.
pub(super) fn compress(bytes: &[u8], limit: usize, out: &mut Vec<u8>) -> bool {
    let begin = out.len();
    // Maps the hash of each three-byte sequence to the offset where it last occurred plus one, or to 0. The
    // table is sized by the length of the input.
    let bits = (usize::BITS - bytes.len().leading_zeros()).clamp(6, 14);
    let mut seen = vec![0u32; 1 << bits];
    let (mut at, mut run) = (0, 0);
    while let Some(triple) = bytes.get(at..at + MATCH_BYTES_MIN) {
        let word = u32::from_le_bytes([triple[0], triple[1], triple[2], 0]);
        let place = &mut seen[(word.wrapping_mul(0x9e37_79b1) >> (32 - bits)) as usize];
        let before = std::mem::replace(place, at as u32 + 1) as usize;
        let found = before > 0 && at + 1 - before <= DISTANCE_MAX && bytes[before - 1..].starts_with(triple);
        if !found {
            at += 1;
            continue;
        }
        let from = before - 1;
        let equal =
            bytes[from..].iter().zip(&bytes[at..]).take(MATCH_BYTES_MAX).take_while(|(a, b)| a == b).count();
        put_runs(&bytes[run..at], out);
        let (code, back) = (equal - 2, at - from - 1);
        let (first, far) = ((code.min(7) << 5) as u8, (back >> 8) as u8);
        out.push(first | far);
        if code >= 7 {
            out.push((code - 7) as u8);
        }
        out.push(back as u8);
        at += equal;
        run = at;
        if out.len() - begin > limit {
            return false;
        }
    }
    put_runs(&bytes[run..], out);
    out.len() - begin <= limit
}

fn put_runs(bytes: &[u8], out: &mut Vec<u8>) {
    for run in bytes.chunks(RUN_MAX) {
        out.push(run.len() as u8 - 1);
        out.extend_from_slice(run);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 2 } else { 256 }, ..Default::default() })]
        #[test]
        fn compression_round_trips(
            words in proptest::collection::vec((0u8..4, 1usize..400), 0..60), noise in any::<u64>()
        ) {
            let mut bytes = Vec::new();
            for (what, len) in words {
                match what {
                    0 => bytes.resize(bytes.len() + len, b'x'),
                    1 => bytes.extend((0..len).map(|i| (noise.rotate_left(i as u32) as u8).wrapping_add(i as u8))),
                    _ => bytes.extend(b"some words that come again ".iter().cycle().take(len)),
                }
            }
            let mut short = Vec::new();
            prop_assert!(compress(&bytes, usize::MAX, &mut short));
            prop_assert_eq!(decompress(&short, bytes.len()), Ok(bytes.clone()));
            prop_assert_eq!(decompress(&short, bytes.len() + 1), Err(CORRUPT));
        }
    }

    #[test]
    fn repetitions_compress_and_noise_does_not() {
        let mut short = Vec::new();
        assert!(compress(&[b'a'; 10_000], 200, &mut short));
        let noise: Vec<u8> = (0..200u32).map(|i| (i.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
        assert!(!compress(&noise, noise.len() - 4, &mut Vec::new()));
    }

    #[test]
    fn allocation_is_bounded_by_the_compressed_length() {
        assert_eq!(decompress(&[0, b'a'], usize::MAX), Err(CORRUPT));
        assert_eq!(decompress(&[0xe0, 0xff, 0], 264), Err(CORRUPT), "a reference to nothing");
    }
}
