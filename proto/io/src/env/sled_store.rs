//! A [`Store`] backed by sled.
//!
//! It adds three things that sled 0.34 lacks:
//!
//! * **Durability.** sled's flush does not flush the drive's cache, so every flush ends with an `fdatasync`
//!   of the file `db`. That would miss pages above 128 KiB, which sled writes to separate files. Values are
//!   therefore split into parts of at most [`PART_BYTES_MAX`] bytes, so that no page (at most 20 entries)
//!   gets that large.
//! * **Index repair.** The files `snap.*` are only an index over `db`. An index file with a bad checksum is
//!   moved aside, and sled rebuilds it. An intact one is kept, because it reveals a truncated `db`: without
//!   it, sled would silently open an older state.
//! * **Clear errors.** Any other damage makes `open` fail with a message that explains how to recover. So
//!   does a panic inside sled on a damaged file (I12). Recovery never guesses: the other meta servers are the
//!   backup.
//!
//! The key layout is part of the format. `f` holds the format number. `k` + key holds either `0` + the value,
//! or `1` + the number of parts (u32 BE). `p` + key length (u32 BE) + key + part number (u32 BE) holds one
//! part.

use super::disk::{Op, Pace, Pair, Store};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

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
/// The interval between tries to open a store that is still locked. All retries together take two seconds.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);
const LOCK_RETRIES_MAX: u32 = 200;

/// Syncs the ancestors of `dir`, any of which may have just been created. Stops at a mount point or at a
/// directory that this process cannot write to, because it cannot have created anything above those.
fn sync_ancestors(dir: &Path) -> io::Result<()> {
    use rustix::fs::{Access, access, stat};
    let device = stat(dir)?.st_dev;
    let may_be_changed = |dir: &&Path| {
        stat(*dir).is_ok_and(|stat| stat.st_dev == device)
            && access(*dir, Access::READ_OK | Access::WRITE_OK).is_ok()
    };
    dir.canonicalize()?
        .ancestors()
        .skip(1)
        .take_while(may_be_changed)
        .try_for_each(|dir| File::open(dir)?.sync_all())
}

/// A sled tree in a directory, with the descriptor used to sync its `db` file.
pub(super) struct SledStore {
    db: sled::Db,
    file: File,
}

impl SledStore {
    /// Opens or creates the store. Fails if any of its entries cannot be read.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let db = match open_with_retries(dir) {
            Ok(db) => db,
            Err(OpenError::Io(error)) => return Err(error),
            Err(OpenError::Damaged(first)) => {
                if !set_index_aside(dir)? {
                    return Err(unreadable_store(dir, &first));
                }
                tracing::warn!(target: LOG_TARGET, dir = %dir.display(), cause = %first, "rebuilding the store's index files");
                open_once(dir).map_err(|again| match again {
                    OpenError::Io(error) => error,
                    OpenError::Damaged(why) => unreadable_store(dir, &why),
                })?
            }
        };
        check_format(dir, &db)?;
        let file = File::open(dir.join("db"))?;
        file.sync_data()?;
        File::open(dir)?.sync_all()?;
        sync_ancestors(dir)?;
        Ok(Self { db, file })
    }

    /// Returns the number of parts into which the key's current value is split: 0 if the value is stored in
    /// one entry, or is absent.
    fn parts(&self, key: &[u8]) -> io::Result<u32> {
        match self.db.get(main_key(key)).map_err(to_io_error)? {
            Some(head) => Ok(read_head(&head)?.err().unwrap_or(0)),
            None => Ok(0),
        }
    }

    /// Sets or removes sled entries, atomically. A single change is atomic by itself and avoids a batch,
    /// which costs two more writes that sled waits for at the disk.
    fn apply(&self, changes: Vec<(Vec<u8>, Option<Vec<u8>>)>) -> sled::Result<()> {
        match &changes[..] {
            [] => Ok(()),
            [(key, Some(value))] => self.db.insert(key, &value[..]).map(drop),
            [(key, None)] => self.db.remove(key).map(drop),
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
            let bytes = self.db.get(part_key(key, part)).map_err(to_io_error)?;
            value.extend_from_slice(&bytes.ok_or_else(|| damaged("a part of a value is missing"))?);
        }
        Ok(value)
    }

    fn pair(&self, entry: sled::Result<(sled::IVec, sled::IVec)>) -> io::Result<Pair> {
        let (key, head) = entry.map_err(to_io_error)?;
        let key = key.get(1..).unwrap_or_default().to_vec();
        let value = self.value(&key, &head)?;
        Ok((key, value))
    }
}

enum OpenError {
    Io(io::Error),
    Damaged(String),
}

/// Opens the store, retrying while it is locked. sled releases its file lock on a background thread shortly
/// after the last handle is dropped, so reopening a store immediately can find it locked.
fn open_with_retries(dir: &Path) -> Result<sled::Db, OpenError> {
    let held = |error: &io::Error| error.to_string().contains("could not acquire lock");
    for _ in 0..LOCK_RETRIES_MAX {
        match open_once(dir) {
            Err(OpenError::Io(error)) if held(&error) => std::thread::park_timeout(LOCK_RETRY_INTERVAL),
            opened => return opened,
        }
    }
    open_once(dir)
}

fn open_once(dir: &Path) -> Result<sled::Db, OpenError> {
    let config = sled::Config::new().path(dir).cache_capacity(CACHE_BYTES).flush_every_ms(None);
    // Read every entry once to detect damage, because sled loads most pages lazily.
    let open_and_read = || {
        let db = config.open()?;
        db.iter().try_for_each(|entry| entry.map(drop))?;
        Ok(db)
    };
    match crate::panics::contain(open_and_read) {
        Ok(Ok(db)) => Ok(db),
        Ok(Err(sled::Error::Io(error))) if error.kind() != io::ErrorKind::UnexpectedEof => {
            Err(OpenError::Io(error))
        }
        Ok(Err(error)) => Err(OpenError::Damaged(error.to_string())),
        Err(_) => Err(OpenError::Damaged("sled panicked on invalid data".to_owned())),
    }
}

/// Moves damaged index files to the subdirectory `aside`. Returns `false` if there are none.
fn set_index_aside(dir: &Path) -> io::Result<bool> {
    let mut damaged = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let is_index = entry.file_name().to_string_lossy().starts_with("snap.");
        if is_index && !index_is_intact(&std::fs::read(entry.path())?) {
            damaged.push(entry.path());
        }
    }
    if damaged.is_empty() {
        return Ok(false);
    }
    let aside = dir.join("aside");
    std::fs::create_dir_all(&aside)?;
    for path in &damaged {
        let name = path.file_name().map(PathBuf::from).unwrap_or_default();
        std::fs::rename(path, aside.join(name))?;
    }
    File::open(dir)?.sync_all()?;
    Ok(true)
}

/// Verifies the checksum of an index file, which consists of the contents, their length (8 bytes) and their
/// CRC-32 (4 bytes, little endian).
fn index_is_intact(file: &[u8]) -> bool {
    let Some(end) = file.len().checked_sub(12).filter(|end| *end > 0) else { return false };
    let (contents, tail) = file.split_at(end);
    tail.get(8..) == Some(&crc32(contents).to_le_bytes()[..])
}

/// Computes CRC-32 (IEEE) bit by bit. Speed does not matter: it runs only after a store has failed to open.
fn crc32(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(u32::MAX, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| (crc >> 1) ^ (0xEDB8_8320 & (crc & 1).wrapping_neg()))
    })
}

fn unreadable_store(dir: &Path, why: &str) -> io::Error {
    damaged(&format!(
        "the store in {} cannot be read: {why}. Nothing was changed in it. The other servers of the group hold all \
         of it: remove this server, rejoin with a new id (an empty --dir, then `capstan meta members replace`)",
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
        let head = self.db.get(main_key(key)).map_err(to_io_error)?;
        head.map(|head| self.value(key, &head)).transpose()
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> io::Result<Vec<Pair>> {
        self.db.range(main_key(from)..main_key(to)).take(limit).map(|entry| self.pair(entry)).collect()
    }

    fn last(&self, from: &[u8], to: &[u8]) -> io::Result<Option<Pair>> {
        self.db.range(main_key(from)..main_key(to)).next_back().map(|entry| self.pair(entry)).transpose()
    }

    fn write(&self, ops: Vec<Op>) -> io::Result<()> {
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
        self.apply(changes).map_err(to_io_error)
    }

    fn flush(&self) -> io::Result<()> {
        self.db.flush().map_err(to_io_error)?;
        self.file.sync_data()
    }
}
