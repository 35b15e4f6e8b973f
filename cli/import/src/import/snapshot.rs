//! Splits an RDB file into RESTORE payloads, and finds its search indexes. Only one window of the file is in
//! memory, and it grows only for a larger value.

use super::state;
use crate::selection::{Key, Selection};
use crate::values::Dump;
use crate::{Error, Result, unix_ms};
use capstan_node_store::hash::Hasher;
use capstan_node_store::rdb::file::{RdbFileError, RdbItem, RdbReader};
use capstan_node_store::rdb::redis_indexes::{self, Index};
use capstan_node_store::rdb::{self, crc64, form};
use capstan_proto::search_index::{self, Catalog};
use std::io::Read;
use std::path::Path;

const WINDOW: usize = 4 << 20;
const BATCH_KEYS: usize = 4096;
const BATCH_BYTES: usize = 4 << 20;
/// The size of the file header in bytes: `REDIS` or `VALKEY`, and the version.
const HEAD: usize = 9;
/// The opcode of the record that precedes the keys of a database.
const SELECT_DB: u8 = 0xfe;
/// The opcode of the record that protects the next key from eviction.
const NO_EVICT: u8 = 241;

/// A group of keys that were read from a snapshot, with their values.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) items: Vec<(Key, Option<Dump>)>,
    /// How many keys were read, selected or not.
    pub(super) read: u64,
    bytes: usize,
}

/// One record of a snapshot.
struct Record<'a> {
    bytes: &'a [u8],
    content: Content,
    /// The payload of a key whose record cannot be decoded without the rest of the file.
    rewritten: Option<Vec<u8>>,
    /// The RDB version of the file.
    version: u16,
    is_last: bool,
}

enum Content {
    /// A key, with its expiry time.
    Key(Key, Option<u64>),
    /// The search indexes of Redis or Valkey.
    SearchIndexes,
    /// The encoded search indexes of Capstan.
    Catalog(Vec<u8>),
    Other,
}

fn damaged(why: RdbFileError) -> Error {
    Error::Refused(format!("cannot read the source's snapshot: {why}; --method scan does not need it"))
}

/// Passes the records of the snapshot at `path` to `visit` until that returns `false`. Blocking.
fn read_records(path: &Path, mut visit: impl FnMut(Record<'_>) -> Result<bool>) -> Result<()> {
    let unreadable = |why| state::failed("read", path, &why);
    let mut file = std::fs::File::open(path).map_err(unreadable)?;
    let mut extend = |window: &mut Vec<u8>| {
        file.by_ref().take(window.len().max(WINDOW) as u64).read_to_end(window).map_err(unreadable)
    };
    let (hasher, mut window) = (Hasher::seeded(unix_ms()), Vec::new());
    extend(&mut window)?;
    let (mut reading, mut at) = RdbReader::begin(&window, &hasher).map_err(damaged)?;
    let digits = window[..HEAD].iter().filter(|byte| byte.is_ascii_digit());
    let version = digits.fold(0, |version, digit| version * 10 + u16::from(digit - b'0'));
    while !reading.has_ended() {
        let (mut content, mut rewritten, mut has_command) = (Content::Other, None, false);
        let needs_template = window.get(at).copied().is_some_and(form::needs_template);
        let step = reading.step(&window[at..], |it| {
            content = match it {
                RdbItem::Key(entry) => {
                    rewritten = needs_template.then(|| rdb::payload::write(&entry));
                    Content::Key(Key::new(entry.db(), entry.key()), entry.expires().map(|at| at.0))
                }
                RdbItem::Foreign { db, key, expires, .. } => {
                    Content::Key(Key::new(db, key), expires.map(|at| at.0))
                }
                RdbItem::SkippedIndex(_) => Content::SearchIndexes,
                RdbItem::SearchIndexes(catalog) => Content::Catalog(catalog.to_vec()),
                RdbItem::Command { .. } => {
                    has_command = true;
                    Content::Other
                }
                RdbItem::Import { .. } | RdbItem::Functions(_) | RdbItem::DragonflySearch(_) => {
                    Content::Other
                }
            }
        });
        // Valkey sends commands within a snapshot only to a replica that asks for them, which the import does not.
        if has_command {
            let why = "the source's snapshot has commands between its keys; --method scan does not need it";
            return Err(Error::Refused(why.into()));
        }
        let bytes = match step {
            Ok(len) => &window[at..at + len],
            Err(trouble) => {
                window.drain(..std::mem::take(&mut at));
                if !trouble.is_truncated() || extend(&mut window)? == 0 {
                    return Err(damaged(trouble));
                }
                continue;
            }
        };
        at += bytes.len();
        if !visit(Record { bytes, content, rewritten, version, is_last: reading.has_ended() })? {
            break;
        }
    }
    Ok(())
}

/// Reads the snapshot at `path`, and passes batches of its selected keys to `deliver` until that returns
/// `false`. Blocking.
pub(super) fn split(
    path: &Path,
    selection: &Selection,
    mut deliver: impl FnMut(Batch) -> bool,
) -> Result<()> {
    let (mut batch, mut is_next_protected) = (Batch::default(), false);
    read_records(path, |Record { bytes, content, rewritten, version, is_last }| {
        if let Content::Key(key, expires) = content {
            let is_protected = std::mem::take(&mut is_next_protected);
            batch.read += 1;
            if selection.has(key.db, &key.name) {
                let payload = rewritten
                    .or_else(|| payload(bytes, version))
                    .ok_or_else(|| damaged(RdbFileError::NotRdb))?;
                batch.bytes += payload.len();
                batch.items.push((
                    key,
                    Some(Dump { payload: payload.into(), expires, is_protected, is_mark_known: true }),
                ));
            }
        }
        is_next_protected |= bytes == [NO_EVICT];
        let is_due = batch.read >= BATCH_KEYS as u64 || batch.bytes >= BATCH_BYTES || is_last;
        Ok(!is_due || deliver(std::mem::take(&mut batch)))
    })
}

/// The search indexes in a snapshot.
pub(super) enum SavedIndexes {
    Redis(Vec<Index>),
    Capstan(Catalog),
}

/// Returns the search indexes in the snapshot at `path`, or `None` if they cannot be read. They come before the
/// keys. Blocking.
pub(super) fn search_indexes(path: &Path) -> Option<SavedIndexes> {
    let mut indexes = Some(SavedIndexes::Redis(Vec::new()));
    let read = read_records(path, |record| {
        indexes = match record.content {
            Content::SearchIndexes => redis_indexes::from_record(record.bytes).map(SavedIndexes::Redis),
            Content::Catalog(bytes) => search_index::decode(&bytes).ok().map(SavedIndexes::Capstan),
            Content::Key(..) => return Ok(false),
            Content::Other => return Ok(record.bytes.first() != Some(&SELECT_DB)),
        };
        Ok(false)
    });
    read.ok().and(indexes)
}

/// Converts an RDB record (type, key, value) to a RESTORE payload (type, value, version, checksum).
fn payload(record: &[u8], version: u16) -> Option<Vec<u8>> {
    let (form, rest) = record.split_first()?;
    let value = after_string(rest)?;
    let mut payload = Vec::with_capacity(value.len() + 11);
    payload.push(*form);
    payload.extend_from_slice(value);
    payload.extend_from_slice(&version.to_le_bytes());
    payload.extend_from_slice(&crc64::update(0, &payload).to_le_bytes());
    Some(payload)
}

/// Skips an RDB string (integer, compressed or plain), and returns the bytes after it.
fn after_string(bytes: &[u8]) -> Option<&[u8]> {
    match bytes.split_first()? {
        (code @ 0xc0..=0xc2, rest) => rest.get(1 << (code & 3)..),
        (0xc3, rest) => length(rest).and_then(|(stored, rest)| length(rest)?.1.get(stored..)),
        _ => length(bytes).and_then(|(len, rest)| rest.get(len..)),
    }
}

fn length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (high, count, rest) = match bytes.split_first()? {
        (first @ 0..0x80, rest) => (first & 0x3f, usize::from(first >> 6), rest),
        (0x80, rest) => (0, 4, rest),
        (_, rest) => (0, 8, rest),
    };
    let (low, rest) = rest.split_at_checked(count)?;
    Some((low.iter().fold(usize::from(high), |len, byte| len << 8 | usize::from(*byte)), rest))
}

#[test]
fn protection_belongs_to_the_next_key_only() {
    let (file, mut marks) = (tempfile::NamedTempFile::new().unwrap(), Vec::new());
    std::fs::write(&file, b"REDIS0017\xfe\0\xf1\0\x04kept\x01v\0\x05plain\x01v\xff\0\0\0\0\0\0\0\0").unwrap();
    let collect = |batch: Batch| {
        marks.extend(batch.items.into_iter().filter_map(|(_, dump)| dump).map(|dump| dump.is_protected));
        true
    };
    split(file.path(), &Selection::default(), collect).unwrap();
    assert_eq!(marks, [true, false]);
}
