//! Tests of Redis' chunks. The hexadecimal lists were cut from DUMP payloads of RedisTimeSeries 1.12.2.

use super::Encoding::{Compressed, Uncompressed};
use super::{ChunkInfo, Encoding, INCONSISTENT, UNORDERED, count_estimate, describe, read, write};
use crate::samples::tests::{SHAPES, Shape, appended, contents, exact, seeded, series};
use crate::samples::{Sample, Samples, TIME_MAX};
use capstan_node_datatype::rdb::FormatError;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::module::{Part, next_part, write_text, write_unsigned};
use rand::RngExt;

/// The samples of [`boundaries`], with a CHUNK_SIZE of 128.
const BOUNDARIES: &str = "\
    0201024080021702437102813ff0000000000000020002810000002e000111d7028100000001fffffff602813ff400000000\
    0000020c023205c340724080043f00000080200302c01f0c20050260f0072005400007f616c9ff8318fcff600003efffc1fe\
    60081f2f80f63e0bde9f038401babfbbff7900040740ef7feffdff7c004000001e00d005f7fffbffeffb202a01f303204400\
    02200300f820030100fd2011007f200300ff200be00400010000";
/// Empty series, with a CHUNK_SIZE of 48. The uncompressed chunk has arbitrary bytes.
const EMPTY_COMPRESSED: &str = "\
    0201023002000200020002000200020002000220022005c30930010000e02300010000";
const EMPTY_UNCOMPRESSED: &str = "\
    020102000200023005c3293019010000e02300010000360f100805016102000230020202000400a000201060010604001255\
    7f0000";
/// The value `n / 2` at `n`, for 1 to 4, uncompressed with a CHUNK_SIZE of 56.
const HALVES: &str = "\
    020202010203023805c32238010100e0030002e03f02e0030e0300f03f032005e0010009f83f00b87712557f000002040201\
    023805c32838010400e00400014017a00e04d71101002e200b04f6ffffff012007800004f43f0c3202200a010000";
/// The value `1 / n` at `100 n + n²`, for 1 to 15, with a CHUNK_SIZE of 48, after TS.DEL from 600 to 1300.
const AFTER_DELETION: &str = "\
    0203023002050240e102813ff000000000000002406502420d02406d02813fc999999999999a020a020005c31b30063b7b01\
    13abbaaa6000024e545560000224d2cc60000000e00a000230020202404b02813fb55555555555550245400245bd02407d02\
    813fb3b13b13b13b14020d020005c312300aebbbc9416ee4466ee40600e01a000100000230020202404e02813fb249249249\
    249202463c0246bd02408102813fb1111111111111020e020005c312300617885d3c58833520020000e01a00010000";

fn from_hex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

fn written(samples: &Samples, encoding: Encoding, chunk_bytes: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(samples, encoding, chunk_bytes, &mut bytes);
    bytes
}

fn loaded(bytes: &[u8], encoding: Encoding) -> Result<Vec<(u64, u64)>, FormatError> {
    read(&mut Input::new(bytes), encoding).map(|samples| exact(&contents(&samples)))
}

fn described(samples: &Samples, encoding: Encoding, chunk_bytes: u64) -> Vec<ChunkInfo> {
    let mut chunks = Vec::new();
    describe(samples, encoding, chunk_bytes, &mut |chunk| chunks.push(chunk));
    chunks
}

/// Returns the numbers and the decompressed strings of a list of chunks.
fn parts(bytes: &[u8]) -> Vec<Part<'_>> {
    let mut input = Input::new(bytes);
    std::iter::from_fn(|| next_part(&mut input).ok()?).collect()
}

/// Returns samples with deltas of deltas on both sides of each width's limits, and with XORs that have 63
/// leading zeros or a length of 64 bits.
fn boundaries() -> Vec<Sample> {
    let limits = [5, 8, 11, 15, 32].map(|width| 1_i64 << (width - 1));
    let changes = limits.into_iter().flat_map(|limit| [limit - 1, limit, -limit, -limit - 1]);
    let mut values = [1.0_f64.next_up(), -1.0, -0.0, f64::MAX, 1.5].into_iter();
    let (mut samples, mut time, mut delta) = (vec![Sample { time: 0, value: 1.0 }], 0, 0);
    for change in [1 << 33, 0].into_iter().chain(changes) {
        delta += change;
        time += delta.cast_unsigned();
        samples.push(Sample { time, value: values.next().unwrap_or(1.25) });
    }
    samples
}

#[test]
fn recorded_chunks_are_read() {
    let halves = Vec::from_iter((1..=4).map(|time| Sample { time, value: time as f64 / 2.0 }));
    let left = (1..=5).chain(12..=15).map(|n| Sample { time: 100 * n + n * n, value: 1.0 / n as f64 });
    for (recorded, encoding, expected) in [
        (BOUNDARIES, Compressed, boundaries()),
        (EMPTY_COMPRESSED, Compressed, Vec::new()),
        (EMPTY_UNCOMPRESSED, Uncompressed, Vec::new()),
        (HALVES, Uncompressed, halves),
        (AFTER_DELETION, Compressed, left.collect()),
    ] {
        assert_eq!(loaded(&from_hex(recorded), encoding), Ok(exact(&expected)));
    }
}

#[test]
fn compressed_chunks_are_written_as_redis_writes_them() {
    for (recorded, samples, chunk_bytes) in
        [(BOUNDARIES, boundaries(), 128), (EMPTY_COMPRESSED, Vec::new(), 48)]
    {
        let ours = written(&appended(&samples), Compressed, chunk_bytes);
        assert_eq!(format!("{:?}", parts(&ours)), format!("{:?}", parts(&from_hex(recorded))));
    }
}

#[test]
fn chunks_are_described_as_redis_describes_them() {
    let halves = read(&mut Input::new(&from_hex(HALVES)), Uncompressed).unwrap();
    let bytes_per_sample = 18.666_666_030_883_79;
    let first = ChunkInfo { start_timestamp: 1, end_timestamp: 3, samples: 3, size: 56, bytes_per_sample };
    let second =
        ChunkInfo { start_timestamp: 4, end_timestamp: 4, samples: 1, size: 56, bytes_per_sample: 56.0 };
    assert_eq!(described(&halves, Uncompressed, 56), [first, second]);
    let empty =
        ChunkInfo { start_timestamp: -1, end_timestamp: -1, samples: 0, size: 48, bytes_per_sample: 0.0 };
    assert_eq!(described(&Samples::default(), Compressed, 48), [empty]);
}

#[test]
fn every_shape_comes_back_bit_for_bit() {
    let mut rng = seeded(1);
    for shape in SHAPES {
        let mut all = series(shape, 600, &mut rng);
        all.push(Sample { time: TIME_MAX, value: f64::NAN });
        let samples = appended(&all);
        for encoding in [Compressed, Uncompressed] {
            for chunk_bytes in [48, 4096] {
                assert_eq!(loaded(&written(&samples, encoding, chunk_bytes), encoding), Ok(exact(&all)));
                let chunks = described(&samples, encoding, chunk_bytes);
                assert_eq!(count_estimate(&samples, encoding, chunk_bytes), chunks.len() as u64);
            }
        }
    }
}

#[test]
fn a_long_series_comes_back_and_has_a_close_estimate() {
    let all = series(Shape::Gauge, 20_000, &mut seeded(2));
    let samples = appended(&all);
    assert_eq!(loaded(&written(&samples, Compressed, 4096), Compressed), Ok(exact(&all)));
    let count = described(&samples, Compressed, 4096).len() as u64;
    assert!(count_estimate(&samples, Compressed, 4096).abs_diff(count) <= count / 10);
}

#[test]
fn a_huge_chunk_size_is_not_padded() {
    for encoding in [Compressed, Uncompressed] {
        let bytes = written(&appended(&boundaries()), encoding, 1 << 20);
        assert!(matches!(parts(&bytes).last(), Some(Part::Text(text)) if text.len() == 4096));
    }
}

/// Returns a list of compressed chunks, each given by its count and its first timestamp, with 16 zero-bits.
fn zero_chunks(chunks: &[[u64; 2]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_unsigned(&mut bytes, chunks.len() as u64);
    for [count, time] in chunks {
        [2, *count, 0, 0, *time, 0, 0, 0, 32, 32]
            .iter()
            .for_each(|number| write_unsigned(&mut bytes, *number));
        write_text(&mut bytes, &[0, 0]);
    }
    bytes
}

#[test]
fn empty_chunks_between_others_are_skipped() {
    assert_eq!(loaded(&zero_chunks(&[[1, 5], [0, 0], [1, 6]]), Compressed), Ok(vec![(5, 0), (6, 0)]));
}

#[test]
fn timestamps_out_of_order_or_range_are_refused() {
    for chunks in [&[[1, 5], [1, 5]][..], &[[1, 5], [1, 4]], &[[u64::MAX, 5]], &[[1, TIME_MAX + 1]]] {
        assert_eq!(loaded(&zero_chunks(chunks), Compressed), Err(UNORDERED));
    }
}

#[test]
fn a_count_beyond_the_string_is_refused() {
    // Unused zero-bits decode as further samples, so only a count beyond all of them is noticed.
    for (recorded, encoding, count) in [(BOUNDARIES, Compressed, 1000), (HALVES, Uncompressed, 4)] {
        let (bytes, mut changed) = (from_hex(recorded), Vec::new());
        for (index, part) in parts(&bytes).into_iter().enumerate() {
            match part {
                // The count follows the number of chunks and one other number.
                Part::Integer(number) => {
                    write_unsigned(&mut changed, if index == 2 { count } else { number })
                }
                Part::Text(text) => write_text(&mut changed, &text),
                Part::Float => panic!("a chunk has no floats"),
            }
        }
        assert_eq!(loaded(&changed, encoding), Err(INCONSISTENT));
    }
}

/// Checks that whatever is read from `bytes` can be written and read again.
fn check_any(bytes: &[u8]) {
    for encoding in [Compressed, Uncompressed] {
        if let Ok(samples) = read(&mut Input::new(bytes), encoding) {
            assert_eq!(loaded(&written(&samples, encoding, 48), encoding), Ok(exact(&contents(&samples))));
        }
    }
}

#[test]
fn damaged_chunks_are_refused_or_give_valid_samples() {
    let mut rng = seeded(3);
    for bytes in [BOUNDARIES, HALVES, AFTER_DELETION].map(from_hex) {
        for index in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[index] = rng.random();
            check_any(&damaged);
            check_any(&bytes[..index]);
        }
    }
}

mod fuzz {
    use super::{check_any, write_text, write_unsigned};

    #[test]
    fn redis_chunks() {
        bolero::check!().for_each(|bytes: &[u8]| {
            check_any(bytes);
            let Some((count, codes)) = bytes.split_first() else { return };
            let mut framed = Vec::new();
            for number in [1, 0, u64::from(*count), 0, 0, 0, 0, 0, 0, 32, 32] {
                write_unsigned(&mut framed, number);
            }
            write_text(&mut framed, codes);
            check_any(&framed);
        });
    }
}
