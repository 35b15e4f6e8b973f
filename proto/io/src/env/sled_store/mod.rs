//! A [`Store`] backed by sled.
//!
//! It adds three things that sled 0.34 lacks:
//!
//! * **Durability.** sled's flush does not flush the drive's cache, so [`segments`] syncs the file `db` at every
//!   flush and every new segment. That would miss pages above 128 KiB, which sled writes to separate files.
//!   Values are therefore split into parts of at most [`PART_BYTES_MAX`] bytes, so that no page (at most 20
//!   entries) gets that large.
//! * **Opening without a change.** sled recovers on a [`working_copy`], which also repairs the index files.
//! * **Clear errors.** Damage outside the index files makes `open` fail with a message that explains how to recover. So
//!   does a panic inside sled on a damaged file (I12). Recovery never guesses: the other meta servers are the
//!   backup.
//!
//! The key layout is part of the format. `f` holds the format number. `k` + key holds either `0` + the value,
//! or `1` + the number of parts (u32 BE). `p` + key length (u32 BE) + key + part number (u32 BE) holds one
//! part.
//!
//! A small commit is one write and one `fdatasync`. Each segment costs two more syncs and up to 512 KiB of
//! zeros, which let commits overwrite allocated blocks. Syncing only around batches would not do, because
//! small writes and sled's own rewrites cross segments too. A start needs room and time for the copy.
//! Checking a throwaway copy and then opening the original would recover twice, and sled does not sync the
//! directory.

#[cfg(test)]
mod power_cut_tests;
mod segments;
#[cfg(test)]
mod tests;
mod working_copy;

use super::disk::{Op, Pace, Pair, Store};
use parking_lot::Mutex;
use segments::{SyncFile, SyncedDb};
use std::fs::File;
use std::io;
use std::path::Path;
use working_copy::WorkingCopy;

/// The module's path in release 0.2.0, which operators' log filters may name.
const LOG_TARGET: &str = "capstan_proto::env::sled_store";

/// The maximum size of a value, or of one part of a split value, in a sled entry. It keeps a sled page of 20
/// entries, including their keys, below 128 KiB. sled writes larger pages to separate files, which this store
/// does not sync.
const PART_BYTES_MAX: usize = 4 << 10;
const FORMAT: u8 = 1;
const FORMAT_KEY: &[u8] = b"f";
const INLINE: u8 = 0;
const PARTED: u8 = 1;
const CACHE_BYTES: u64 = 32 << 20;

/// A sled tree in a directory.
pub(super) struct SledStore {
    db: SyncedDb,
    stage: Mutex<Stage>,
}

/// Which files sled works on.
enum Stage {
    /// A copy, because nothing has been written or flushed yet.
    Copy(WorkingCopy),
    /// The store's own files.
    Store,
    /// A copy that could not replace the store. Nothing can be made durable.
    Failed,
}

impl SledStore {
    /// Opens or creates the store. Fails if any of its entries cannot be read. The files in `dir` stay as
    /// they are until the first write or flush.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        Self::open_with(dir, Box::new(File::sync_data))
    }

    fn open_with(dir: &Path, sync_file: SyncFile) -> io::Result<Self> {
        let open = || {
            let copy = WorkingCopy::of(dir)?;
            let db = recover(dir, &copy)?;
            check_format(dir, &db)?;
            let file = File::options().write(true).open(copy.path().join(working_copy::DB))?;
            Ok(Self { db: SyncedDb::new(db, file, sync_file)?, stage: Mutex::new(Stage::Copy(copy)) })
        };
        open().map_err(|error| explain_full_disk(dir, error))
    }

    /// Makes the working copy the store, unless that has happened.
    fn install_copy(&self) -> io::Result<()> {
        let mut stage = self.stage.lock();
        match std::mem::replace(&mut *stage, Stage::Failed) {
            Stage::Copy(copy) => self.db.flush().and_then(|()| copy.replace_store())?,
            Stage::Store => {}
            Stage::Failed => return Err(io::Error::other("an earlier write to the store has failed")),
        }
        *stage = Stage::Store;
        Ok(())
    }

    fn entry(&self, key: Vec<u8>) -> io::Result<Option<sled::IVec>> {
        self.db.call(|db| db.get(key))
    }

    /// Returns the number of parts into which the key's current value is split: 0 if the value is stored in
    /// one entry, or is absent.
    fn parts(&self, key: &[u8]) -> io::Result<u32> {
        match self.entry(main_key(key))? {
            Some(head) => Ok(read_head(&head)?.err().unwrap_or(0)),
            None => Ok(0),
        }
    }

    /// Sets or removes sled entries, atomically. A single change is atomic by itself and avoids a batch,
    /// which costs two more writes.
    fn apply(&self, changes: Vec<(Vec<u8>, Option<Vec<u8>>)>) -> io::Result<()> {
        match &changes[..] {
            [] => Ok(()),
            [(key, Some(value))] => self.db.call(|db| db.insert(key, &value[..])).map(drop),
            [(key, None)] => self.db.call(|db| db.remove(key)).map(drop),
            [_, _, ..] => {
                let mut batch = sled::Batch::default();
                for (key, value) in changes {
                    match value {
                        Some(value) => batch.insert(key, value),
                        None => batch.remove(key),
                    }
                }
                self.db.apply_batch(batch)
            }
        }
    }

    fn value(&self, key: &[u8], head: &[u8]) -> io::Result<Vec<u8>> {
        let parts = match read_head(head)? {
            Ok(value) => return Ok(value.to_vec()),
            Err(parts) => parts,
        };
        let mut value = Vec::new();
        for part in 0..parts {
            let bytes = self.entry(part_key(key, part))?;
            value.extend_from_slice(&bytes.ok_or_else(|| damaged("a part of a value is missing"))?);
        }
        Ok(value)
    }

    fn pair(&self, (key, head): (sled::IVec, sled::IVec)) -> io::Result<Pair> {
        let key = key.get(1..).unwrap_or_default().to_vec();
        let value = self.value(&key, &head)?;
        Ok((key, value))
    }
}

/// Opens sled on `copy`, a copy of the store in `dir`.
fn recover(dir: &Path, copy: &WorkingCopy) -> io::Result<sled::Db> {
    // In a temporary database sled does not wait for the disk after each write, which `SyncedDb` does better.
    // At the end sled deletes the directory of the copy, which the files have left by then.
    let config = sled::Config::new().path(copy.path()).temporary(true);
    let config = config.cache_capacity(CACHE_BYTES).flush_every_ms(None);
    // Read every entry once to detect damage, because sled loads most pages lazily.
    let open_and_read = || {
        let db = config.open()?;
        db.iter().try_for_each(|entry| entry.map(drop))?;
        Ok(db)
    };
    match crate::panics::contain(open_and_read) {
        Ok(Ok(db)) => Ok(db),
        Ok(Err(sled::Error::Io(error))) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
        Ok(Err(error)) => Err(unreadable_store(dir, &error.to_string())),
        Err(_) => Err(unreadable_store(dir, "sled panicked on invalid data")),
    }
}

fn explain_full_disk(dir: &Path, error: io::Error) -> io::Error {
    if !matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
        return error;
    }
    let bytes = std::fs::metadata(dir.join(working_copy::DB)).map_or(0, |db| db.len());
    let text = format!(
        "the store in {} cannot be opened: {error}. Nothing was changed in it. Opening needs room for a copy of \
         it: free {} MiB on that disk, and start again",
        dir.display(),
        (bytes + 2 * segments::SEGMENT_BYTES).div_ceil(1 << 20)
    );
    io::Error::new(error.kind(), text)
}

fn unreadable_store(dir: &Path, why: &str) -> io::Error {
    damaged(&format!(
        "the store in {} cannot be read: {why}. Nothing was changed in it. The other servers of the group hold all \
         of it: remove this server, rejoin with a new id (an empty --dir and --join, then `capstan meta members replace`)",
        dir.display()
    ))
}

fn check_format(dir: &Path, db: &sled::Db) -> io::Result<()> {
    match db.get(FORMAT_KEY).map_err(to_io_error)?.as_deref() {
        Some([FORMAT]) => Ok(()),
        Some(other) => {
            let found = other.iter().map(u8::to_string).collect::<Vec<_>>().join(".");
            Err(unreadable_store(dir, &format!("it has format {found}, but this version reads {FORMAT}")))
        }
        None if db.is_empty() => db.insert(FORMAT_KEY, &[FORMAT]).map(drop).map_err(to_io_error),
        None => Err(unreadable_store(dir, "it has entries but no format number")),
    }
}

fn damaged(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_owned())
}

fn to_io_error(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(error) => error,
        other => damaged(&other.to_string()),
    }
}

/// Parses the sled entry of a key. Returns `Ok(value)` if the entry contains the value, or
/// `Err(number of parts)` if the value is split across other entries.
fn read_head(head: &[u8]) -> io::Result<Result<&[u8], u32>> {
    match head.split_first() {
        Some((&INLINE, value)) => Ok(Ok(value)),
        Some((&PARTED, count)) => match count.try_into() {
            Ok(count) => Ok(Err(u32::from_be_bytes(count))),
            Err(_) => Err(damaged("an entry has an invalid part count")),
        },
        _ => Err(damaged("an entry has an unknown tag")),
    }
}

fn main_key(key: &[u8]) -> Vec<u8> {
    [b"k", key].concat()
}

fn part_key(key: &[u8], part: u32) -> Vec<u8> {
    [b"p".as_slice(), &(key.len() as u32).to_be_bytes(), key, &part.to_be_bytes()].concat()
}

impl Store for SledStore {
    fn pace(&self) -> Pace {
        Pace::Blocking
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let head = self.entry(main_key(key))?;
        head.map(|head| self.value(key, &head)).transpose()
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> io::Result<Vec<Pair>> {
        let mut range = self.db.call(|db| Ok(db.range(main_key(from)..main_key(to))))?;
        let entries = std::iter::from_fn(|| self.db.call(|_| range.next().transpose()).transpose());
        entries.take(limit).map(|entry| self.pair(entry?)).collect()
    }

    fn last(&self, from: &[u8], to: &[u8]) -> io::Result<Option<Pair>> {
        let last = self.db.call(|db| db.range(main_key(from)..main_key(to)).next_back().transpose())?;
        last.map(|entry| self.pair(entry)).transpose()
    }

    fn write(&self, ops: Vec<Op>) -> io::Result<()> {
        self.install_copy()?;
        let mut changes: Vec<(Vec<u8>, Option<Vec<u8>>)> = Vec::new();
        for op in ops {
            let (key, value) = match op {
                Op::Put(key, value) => (key, Some(value)),
                Op::Del(key) => (key, None),
            };
            changes.extend((0..self.parts(&key)?).map(|part| (part_key(&key, part), None)));
            match value {
                None => changes.push((main_key(&key), None)),
                Some(value) if value.len() <= PART_BYTES_MAX => {
                    changes.push((main_key(&key), Some([&[INLINE], &value[..]].concat())));
                }
                Some(value) => {
                    let parts = value.chunks(PART_BYTES_MAX);
                    let count = (parts.len() as u32).to_be_bytes();
                    changes.push((main_key(&key), Some([&[PARTED], &count[..]].concat())));
                    changes
                        .extend((0..).zip(parts).map(|(n, part)| (part_key(&key, n), Some(part.to_vec()))));
                }
            }
        }
        self.apply(changes)
    }

    fn flush(&self) -> io::Result<()> {
        self.install_copy()?;
        self.db.flush()
    }
}
