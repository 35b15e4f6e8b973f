//! Splits an RDB file into RESTORE payloads. Only one window of the file is in memory, and it grows only for
//! a larger value.

use super::state;
use crate::selection::{Key, Selection};
use crate::values::Dump;
use crate::{Error, Result, unix_ms};
use capstan_node_store::hash::Hasher;
use capstan_node_store::rdb::crc64;
use capstan_node_store::rdb::file::{RdbFileError, RdbItem, RdbReader};
use std::io::Read;
use std::path::Path;

const WINDOW: usize = 4 << 20;
const BATCH_KEYS: usize = 4096;
const BATCH_BYTES: usize = 4 << 20;
/// The size of the file header in bytes: `REDIS` or `VALKEY`, and the version.
const HEAD: usize = 9;

/// A group of keys that were read from a snapshot, with their values.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) items: Vec<(Key, Option<Dump>)>,
    /// How many keys were read, selected or not.
    pub(super) read: u64,
    bytes: usize,
}

/// Reads the snapshot at `path`, and passes batches of its selected keys to `deliver` until that returns
/// `false`. Blocking.
pub(super) fn split(
    path: &Path,
    selection: &Selection,
    mut deliver: impl FnMut(Batch) -> bool,
) -> Result<()> {
    let unreadable = |why| state::failed("read", path, &why);
    let damaged = |why: RdbFileError| {
        Error::Refused(format!("cannot read the source's snapshot: {why}; --method scan does not need it"))
    };
    let mut file = std::fs::File::open(path).map_err(unreadable)?;
    let mut extend = |window: &mut Vec<u8>| {
        file.by_ref().take(window.len().max(WINDOW) as u64).read_to_end(window).map_err(unreadable)
    };
    let (hasher, mut window, mut batch) = (Hasher::seeded(unix_ms()), Vec::new(), Batch::default());
    extend(&mut window)?;
    let (mut reading, mut at) = RdbReader::begin(&window, &hasher).map_err(damaged)?;
    let digits = window[..HEAD].iter().filter(|byte| byte.is_ascii_digit());
    let version = digits.fold(0, |version, digit| version * 10 + u16::from(digit - b'0'));
    while !reading.has_ended() {
        let mut found = None;
        let step = reading.step(&window[at..], |it| match it {
            RdbItem::Key(entry) => found = Some((Key::new(entry.db(), entry.key()), entry.expires())),
            RdbItem::Foreign { db, key, expires, .. } => found = Some((Key::new(db, key), expires)),
            RdbItem::Import { .. }
            | RdbItem::Functions(_)
            | RdbItem::SearchIndexes(_)
            | RdbItem::SkippedIndex(_) => {}
        });
        let record = match step {
            Ok(len) => &window[at..at + len],
            Err(trouble) => {
                window.drain(..std::mem::take(&mut at));
                if !trouble.is_truncated() || extend(&mut window)? == 0 {
                    return Err(damaged(trouble));
                }
                continue;
            }
        };
        at += record.len();
        batch.read += u64::from(found.is_some());
        if let Some((key, expires)) = found.filter(|(key, _)| selection.has(key.db, &key.name)) {
            let payload = payload(record, version).ok_or_else(|| damaged(RdbFileError::NotRdb))?.into();
            batch.bytes += record.len();
            batch.items.push((key, Some(Dump { payload, expires: expires.map(|at| at.0) })));
        }
        let is_due = batch.read >= BATCH_KEYS as u64 || batch.bytes >= BATCH_BYTES || reading.has_ended();
        if is_due && !deliver(std::mem::take(&mut batch)) {
            break;
        }
    }
    Ok(())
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
