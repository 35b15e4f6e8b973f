//! Tests of the formats of Redis 8.10 and 8.12, Valkey 9.2 and Dragonfly, with constructed bytes.

use super::decode::TargetKey;
use super::file::{self, Decompressed, RdbFileError, RdbItem};
use super::listpack::ListpackBuilder;
use super::{output, payload};
use crate::Entry;
use crate::hash::Hasher;
use crate::object::Value;
use roaring::RoaringTreemap;
use std::io::{self, Read, Write};

const DRAGONFLY: &[u8] = b"REDIS0009\xfa\x06df-ver\x05df-v2";
const PLAIN: &[u8] = b"\x00\x05plain\x01v";

fn text(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    output::plain(&mut out, text);
    out
}

fn listpack(items: &[&str]) -> Vec<u8> {
    let mut builder = ListpackBuilder::default();
    items.iter().for_each(|item| builder.push(item.as_bytes()));
    text(&builder.finish())
}

fn whole(parts: &[&[u8]]) -> Vec<u8> {
    [&parts.concat()[..], b"\xff", &[0; 8]].concat()
}

fn lz4(bytes: &[u8]) -> Vec<u8> {
    let info = lz4_flex::frame::FrameInfo::new().content_checksum(true);
    let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn zstandard(bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(zstd_safe::compress_bound(bytes.len()));
    zstd_safe::compress(&mut out, bytes, 1).unwrap();
    out
}

fn part(id: u32, bytes: &[u8]) -> Vec<u8> {
    [&[224][..], &id.to_le_bytes(), &(bytes.len() as u32).to_le_bytes(), bytes].concat()
}

fn bitmap(len: u64, offsets: impl IntoIterator<Item = u64>) -> Vec<u8> {
    let (mut out, mut encoded) = (b"\x21\x04bits".to_vec(), Vec::new());
    RoaringTreemap::from_iter(offsets).serialize_into(&mut encoded).unwrap();
    output::number(&mut out, len);
    whole(&[b"REDIS0017", &out, &text(&encoded)])
}

/// Returns the first megabyte of a file that may be compressed.
pub(super) fn decompressed(file: &[u8]) -> io::Result<Vec<u8>> {
    let mut out = Vec::new();
    Decompressed::open(file)?.take(1 << 20).read_to_end(&mut out).map(|_| out)
}

fn shown(entry: &Entry) -> String {
    let mut elements: Vec<String> = match Value::of(entry) {
        Value::Text(text) => vec![text.escape_ascii().to_string()],
        Value::Hash(hash) => hash
            .iter()
            .map(|(name, value)| format!("{}={}", name.escape_ascii(), value.escape_ascii()))
            .collect(),
        Value::Set(set) => set.iter().map(|member| member.escape_ascii().to_string()).collect(),
        Value::Registered(value) => vec![value.data_type.name.into()],
        Value::List(_) | Value::Zset(_) | Value::Stream(_) => unreachable!("no test has such a value"),
    };
    elements.sort();
    let expiry = entry.expires().map(|at| format!(" until {}", at.0)).unwrap_or_default();
    format!("{}/{}: {}{expiry}", entry.db(), entry.key().escape_ascii(), elements.join(" "))
}

/// Returns a line for each key and command of a file, in sorted order.
fn lines(file: &[u8]) -> Result<Vec<String>, RdbFileError> {
    let mut lines = Vec::new();
    file::read(file, &Hasher::seeded(1), |item| match item {
        RdbItem::Key(entry) => lines.push(shown(&entry)),
        RdbItem::Foreign { db, key, what, .. } => lines.push(format!("{db}/{}: {what}", key.escape_ascii())),
        RdbItem::Command { db, args } => lines.push(format!("{db}: {}", args.at(0).escape_ascii())),
        RdbItem::Import { .. }
        | RdbItem::SearchIndexes(_)
        | RdbItem::SkippedIndex(_)
        | RdbItem::Functions(_)
        | RdbItem::DragonflySearch(_) => {}
    })?;
    lines.sort();
    Ok(lines)
}

fn refusal(file: &[u8]) -> String {
    lines(file).unwrap_err().to_string()
}

fn restored(value: &[u8], version: u16) -> Result<String, payload::PayloadError> {
    let payload = [value, &version.to_le_bytes(), &[0; 8]].concat();
    payload::read(&payload, TargetKey { db: 0, key: b"k", hasher: &Hasher::seeded(1) }).map(|it| shown(&it))
}

/// Returns a file for each format, with the lines that it must yield.
fn examples() -> Vec<(Vec<u8>, Vec<&'static str>)> {
    let template = b"\xf2\x07\x02\x03age\x04name";
    let names_and_values = [&b"\x1d\x01c\x00"[..], &listpack(&["a"]), &listpack(&["9", "1"])].concat();
    let expiry = [&b"\xfc"[..], &5000_u64.to_le_bytes()].concat();
    let bloom_head = [&[0][..], &[0; 16], b"\x01\x02\x03\x01\x07"].concat();
    vec![
        (
            whole(&[
                b"REDIS0015",
                template,
                b"\x1e\x01a",
                &listpack(&["7", "30", "ann"]),
                b"\x20\x01b\x07\x0241\x03bob",
                &names_and_values,
                b"\x1f\x01d\x01\x01\x01f\x01v",
                b"\x21\x01e\x05",
            ]),
            vec![
                "0/a: age=30 name=ann",
                "0/b: age=41 name=bob",
                "0/c: a=1",
                "0/d: f=v",
                "0/e: a GCRA rate limiter",
            ],
        ),
        (bitmap(4, (1..3).chain(7..17)), vec![r"0/bits: a\xff\x80\x00"]),
        (
            whole(&[
                b"VALKEY081\xfe\x02\x17\x01p\x01\x03app\x01\x02to\x01x",
                b"\xf2*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n",
                b"\xf2*2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n",
                b"\xf2*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n",
                PLAIN,
            ]),
            vec!["2/p: a path hash of Valkey", "2/plain: v", "2: DEL", "3: INCR"],
        ),
        (
            whole(&[
                DRAGONFLY,
                b"\x1e\x01a\x02{}\x14\x01b\x02[]\x14\x01c",
                &listpack(&["m"]),
                b"\x1f\x01d\x02\x01f\x011\x03100\x01g\x012\xc0\xff",
                b"\xdc\x03\0\0\0\x09\0\0\0\x20\x01e\x01\x01m\xc0\xff",
                b"\x20\x05empty\x00",
            ]),
            vec!["0/a: ReJSON-RL", "0/b: ReJSON-RL", "0/c: m", "0/d: f=1 g=2", "0/e: m"],
        ),
        (
            whole(&[
                DRAGONFLY,
                &[&b"\x21\x01a"[..], &bloom_head, b"\x02xy"].concat(),
                &[&b"\x22\x01b"[..], &bloom_head, b"\x03\x01x\x02yz"].concat(),
                &[&b"\x23\x01c\x02\x01\x09"[..], &[0; 16]].concat(),
                &[&b"\x24\x01d\x01\x01\x01\x01"[..], &[0; 8], b"\x01\x01x\x05\x04\0\0\0\0"].concat(),
                b"\x25\x01e\x01\x01\x01\x01\x01\x01\x01\x02\x02xy",
                b"\xdf\x00\x01i\x01\x01k\x05",
                &[&b"\xde\x03i:v\x00\x01"[..], &[0; 20]].concat(),
                &[&b"\xde\x03i:v\x01"[..], &[0; 20]].concat(),
                PLAIN,
            ]),
            vec![
                "0/a: a Bloom filter of Dragonfly",
                "0/b: a Bloom filter of Dragonfly",
                "0/c: a count-min sketch of Dragonfly",
                "0/d: a top-k of Dragonfly",
                "0/e: a cuckoo filter of Dragonfly",
                "0/plain: v",
            ],
        ),
        (
            whole(&[
                DRAGONFLY,
                &part(1, &[&expiry[..], b"\x04\x01a\x02\x01f\x011"].concat()),
                b"\xca",
                &text(&lz4(&[PLAIN, &part(2, b"\xfe\x01\x02\x01b\x02\x01x")].concat())),
                &part(1, b"\x01g\x012"),
                b"\xc9",
                &text(&zstandard(&[&part(2, b"\x01y")[..], PLAIN].concat())),
            ]),
            vec!["0/a: f=1 g=2 until 5000", "0/plain: v", "1/b: x y", "1/plain: v"],
        ),
    ]
}

#[test]
fn each_format_yields_its_keys() {
    for (file, wanted) in examples() {
        assert_eq!(lines(&file).unwrap(), wanted);
    }
}

#[test]
fn every_prefix_of_a_file_asks_for_more_bytes() {
    for (file, _) in examples() {
        for cut in 9..file.len() {
            assert!(lines(&file[..cut]).unwrap_err().is_truncated(), "{}", file[..cut].escape_ascii());
        }
    }
}

/// Random input rarely gets past the first bytes of these formats, so the fuzzer also damages valid files.
#[test]
fn fuzzing_of_valid_files_finds_no_panic() {
    let examples = examples();
    bolero::check!().with_type().for_each(|(example, changes): &(usize, [(usize, u8); 2])| {
        let mut file = examples[example % examples.len()].0.clone();
        for (at, byte) in changes {
            let at = at % file.len();
            file[at] = *byte;
        }
        let read = file::read(&file, &Hasher::seeded(1), |_| {});
        assert!(read.ok().is_none_or(|len| len <= file.len()));
    });
}

#[test]
fn payload_is_decoded_as_its_version_says() {
    let hash = b"\x1f\x01\x01\x01f\x01v";
    assert_eq!(restored(hash, 15).unwrap(), "0/k: f=v");
    assert_eq!(restored(hash, 14).unwrap_err().to_string(), "unknown value type 31");
    assert_eq!(restored(b"\x1f\x01\x01f\x01v\xc0\xff", 9).unwrap(), "0/k: f=v");
    assert_eq!(restored(b"\x1e\x011", 9).unwrap(), "0/k: ReJSON-RL");
    assert!(restored(b"\x20\x01\x01v", 15).unwrap_err().to_string().contains("not defined"));
}

#[test]
fn hash_needs_one_value_for_each_name_of_its_template() {
    for values in [&["0"][..], &["0", "a", "b"]] {
        let file = whole(&[b"REDIS0015\xf2\x00\x01\x01f\x1e\x01k", &listpack(values)]);
        assert!(refusal(&file).contains("one value for each name"));
    }
}

#[test]
fn bitmap_is_checked_against_its_length_and_the_limit() {
    assert!(refusal(&bitmap(1, [8])).contains("beyond its length"));
    assert!(refusal(&bitmap(1, [1 << 32])).contains("beyond its length"));
    assert_eq!(lines(&bitmap(1 << 60, [1])).unwrap(), ["0/bits: a bitmap of more than 512 MiB"]);
    assert_eq!(lines(&bitmap(1, [])).unwrap(), [r"0/bits: \x00"]);
}

#[test]
fn incomplete_parts_and_blocks_are_refused() {
    let refused = |records: &[u8]| refusal(&whole(&[DRAGONFLY, records]));
    let block = |frame: &[u8]| [&[202][..], &text(frame)].concat();
    assert!(refused(&part(1, b"\x02\x01k\x02\x01a")).ends_with("key k: the last part of a key is missing"));
    assert!(refused(&part(1, b"\x00\x01k\x01vv")).contains("continue after its value"));
    assert!(refused(&block(&lz4(&PLAIN[..4]))).contains("ends within a record"));
    assert!(refused(&block(&lz4(&block(&lz4(PLAIN))))).contains("within another one"));
    let frame = lz4(PLAIN);
    for cut in 0..frame.len() {
        assert!(refused(&block(&frame[..cut])).contains("block is damaged"), "{cut} bytes");
    }
}

#[test]
fn older_graph_without_nodes_may_end_a_block() {
    let file = whole(&[DRAGONFLY, b"\xca", &text(&lz4(b"\xde\x03i:v\x00")), PLAIN]);
    assert_eq!(lines(&file).unwrap(), ["0/plain: v"]);
}

#[test]
fn compressed_file_is_followed_by_its_plain_rest_and_refused_if_cut() {
    let contents = PLAIN.repeat(30_000);
    for (codec, frame) in [(1, lz4(&contents)), (2, zstandard(&contents))] {
        let file = [&b"VCS\x01"[..], &[codec, 0, 1], &frame].concat();
        assert_eq!(decompressed(&[&file[..], b"*1"].concat()).unwrap(), [&contents[..], b"*1"].concat());
        for cut in (file.len() - 20)..file.len() {
            assert!(decompressed(&file[..cut]).unwrap_err().to_string().contains("damaged or incomplete"));
        }
    }
    assert!(decompressed(b"VCS\x01\x03\x00\x01").unwrap_err().to_string().contains("unknown version, codec"));
}
