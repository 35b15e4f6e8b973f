//! Orders sled's writes and the syncs of its file, so that a power cut loses only what was not flushed.
//!
//! sled's file is a log in segments of 512 KiB. sled takes a write for durable when the kernel has it, and
//! draws two conclusions that a power cut can make false:
//!
//! * The header of a new segment vouches for the log up to the last such write. Recovery starts in the
//!   segment that the headers vouch for. If that segment is missing, it finds an empty or an older store.
//! * Once a header has been written, sled reuses or truncates segments before the one that it vouches for.
//!
//! Every call to sled therefore goes through [`SyncedDb`], reads included, because they split and merge
//! pages. It keeps one invariant: **between two calls, the header of the current segment and all earlier
//! segments are synced.** A header then vouches at most for that segment, which recovery checks message by
//! message. Only a batch fills several segments in one call. sled vouches for no part of an unfinished batch,
//! and recovery drops an incomplete one. No segment is reused before the header that frees it is synced,
//! because sled postpones that while any thread holds an epoch guard, and each call holds one.
//!
//! This uses parts of sled that are public but undocumented. The version of sled is pinned.

use super::to_io_error;
use parking_lot::Mutex;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The size of sled's segments. It is part of the format.
pub(super) const SEGMENT_BYTES: u64 = 512 << 10;
/// How many zeros are written at a time. Larger writes get larger pages in the kernel's cache, which slow
/// down the small writes that follow.
const FILL_BYTES: u64 = 4 << 10;
/// The page that a cancelled message names. Any page but sled's first two will do.
const UNUSED_PAGE: u64 = 2;

/// Makes the writes to sled's file durable. Tests replace it to cut the power.
pub(super) type SyncFile = Box<dyn Fn(&File) -> io::Result<()> + Send + Sync>;

#[derive(Default)]
struct Progress {
    /// The number in the log of the newest segment whose header is synced.
    synced_segment: Option<u64>,
    /// The first error. After it the contents of the disk are unknown, so every later call fails too.
    failure: Option<(io::ErrorKind, String)>,
}

/// A sled database whose segments are synced in order.
pub(super) struct SyncedDb {
    db: sled::Db,
    file: File,
    sync_file: SyncFile,
    progress: Mutex<Progress>,
}

impl SyncedDb {
    /// Takes over `db`, whose file is `file`, and syncs it.
    pub(super) fn new(db: sled::Db, file: File, sync_file: SyncFile) -> io::Result<Self> {
        let synced = Self { db, file, sync_file, progress: Mutex::default() };
        synced.call(|_| Ok(()))?;
        Ok(synced)
    }

    /// Runs `operation`, which may read, set or remove one entry.
    pub(super) fn call<T>(&self, operation: impl FnOnce(&sled::Db) -> sled::Result<T>) -> io::Result<T> {
        self.exclusively(|progress| {
            let result = operation(&self.db).map_err(to_io_error)?;
            self.sync_new_segments(progress, self.probe_end()?)?;
            Ok(result)
        })
    }

    pub(super) fn apply_batch(&self, batch: sled::Batch) -> io::Result<()> {
        self.exclusively(|progress| {
            self.db.apply_batch(batch).map_err(to_io_error)?;
            // sled cannot wait for a part of a batch to be written, so write all of it.
            self.sync_new_segments(progress, self.write_buffer()?)
        })
    }

    /// Makes all earlier changes durable.
    pub(super) fn flush(&self) -> io::Result<()> {
        self.exclusively(|progress| {
            let end = self.write_buffer()?;
            (self.sync_file)(&self.file)?;
            self.sync_new_segments(progress, end)
        })
    }

    fn exclusively<T>(&self, run: impl FnOnce(&mut Progress) -> io::Result<T>) -> io::Result<T> {
        let mut progress = self.progress.lock();
        if let Some((kind, text)) = &progress.failure {
            return Err(io::Error::new(*kind, text.clone()));
        }
        let _postpones_reuse = sled::pin();
        run(&mut progress).inspect_err(|error| progress.failure = Some((error.kind(), error.to_string())))
    }

    /// Restores the invariant, given that the log has reached the position `end`.
    fn sync_new_segments(&self, progress: &mut Progress, mut end: u64) -> io::Result<()> {
        while progress.synced_segment != Some(end / SEGMENT_BYTES) {
            let segment = end / SEGMENT_BYTES;
            let end_of_previous = (segment * SEGMENT_BYTES).cast_signed() - 1;
            self.db.context.pagecache.log.make_stable(end_of_previous).map_err(to_io_error)?;
            (self.sync_file)(&self.file)?;
            // sled writes a header only together with a message.
            self.probe_end()?;
            end = self.write_buffer()?;
            // The zeros only save time. On a full disk, the write that needs the room reports the error.
            let _ = self.fill_last_segment();
            (self.sync_file)(&self.file)?;
            progress.synced_segment = Some(segment);
        }
        Ok(())
    }

    /// Returns the position that the log has reached in sled's buffer. sled tells it only for a new message,
    /// so this adds a cancelled one of a few bytes.
    fn probe_end(&self) -> io::Result<u64> {
        let log = &self.db.context.pagecache.log;
        let message = log.reserve(sled::LogKind::Replace, UNUSED_PAGE, &0_u64, &sled::pin());
        let (position, _) = message.and_then(|message| message.abort()).map_err(to_io_error)?;
        Ok(position.cast_unsigned())
    }

    /// Passes sled's buffer to the kernel, and returns the position at which the log continues.
    fn write_buffer(&self) -> io::Result<u64> {
        self.db.flush().map_err(to_io_error)?;
        Ok((self.db.context.pagecache.log.stable_offset() + 1).cast_unsigned())
    }

    /// Extends the file with zeros to the end of its last segment, as sled's recovery does. A commit then
    /// overwrites allocated blocks, so its sync does not wait for the file system's metadata too.
    fn fill_last_segment(&self) -> io::Result<()> {
        let mut length = self.file.metadata()?.len();
        while !length.is_multiple_of(SEGMENT_BYTES) {
            let count = FILL_BYTES - length % FILL_BYTES;
            self.file.write_all_at(&[0; FILL_BYTES as usize][..count as usize], length)?;
            length += count;
        }
        Ok(())
    }
}
