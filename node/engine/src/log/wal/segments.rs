//! The WAL's file I/O: appends frames to segments, fsyncs them, and writes the sync mark. All calls are
//! blocking; the decisions are in `watermarks.rs`.

use super::dir::WalDir;
use super::error::Safeguard;
use super::format::{END_MARKER, FileName, SyncMark};
use super::watermarks::{Run, SEGMENT_BYTES, SyncRound};
use capstan_proto::env::File;
use std::io::{self, IoSlice};
use std::sync::Arc;

/// A segment is extended with this many zero bytes at a time, ahead of its frames. Overwriting zeros halves
/// the cost of a write and of its fsync, because the file already has its pages, blocks and length. Unit
/// tests use a small value to exercise this.
const PREALLOC_STEP_BYTES: usize = if cfg!(test) { 512 } else { 256 << 10 };
static ZEROS: [u8; PREALLOC_STEP_BYTES / 16] = [0; _];

/// Appends frames to the current segment.
pub(crate) struct Appender {
    dir: WalDir,
    file: Option<Arc<dyn File>>,
    /// The offset after the last completely written frame.
    offset: u64,
    /// The file needs no zero-filling up to this offset.
    preallocated: u64,
}

impl Appender {
    pub(crate) const fn new(dir: WalDir) -> Self {
        Self { dir, file: None, offset: 0, preallocated: 0 }
    }

    /// Writes the consecutive frames of `run`, and returns the segment file that they went to. After an
    /// error, the retry overwrites any partial data.
    pub(crate) fn append(&mut self, run: &Run) -> io::Result<Arc<dyn File>> {
        if let Some(name) = run.begins {
            let (files, path) = (&self.dir.files, self.dir.path(name));
            if let Some(spare) = run.spare {
                // Reusing a file's existing pages makes writes and fsyncs cheaper. If the rename fails, a new
                // file works too.
                let _ = files.rename(&self.dir.path(spare), &path);
            }
            (self.file, self.offset) = (Some(files.write(&path)?), 0);
            self.preallocated = run.spare.map_or(PREALLOC_STEP_BYTES as u64, |_| SEGMENT_BYTES);
        }
        let file = self.file.clone().ok_or(io::ErrorKind::NotFound)?;
        let header = run.begins.map(FileName::header);
        let frames = run.frames.iter().map(|frame| &frame.bytes()[..]);
        let parts = header.as_deref().into_iter().chain(frames).chain([&END_MARKER[..]]);
        let mut parts: Vec<_> = parts.map(IoSlice::new).collect();
        let len: usize = parts.iter().map(|part| part.len()).sum();
        self.preallocate(&*file, len);
        file.write_at(&mut parts, self.offset)?;
        self.offset += (len - END_MARKER.len()) as u64;
        Ok(file)
    }

    /// Extends the file with zeros to the next multiple of `PREALLOC_STEP_BYTES`, if a write of `len` bytes
    /// would pass the preallocated range. Long writes and full segments are skipped.
    fn preallocate(&mut self, file: &dyn File, len: usize) {
        let end = self.offset + len as u64;
        if end > self.preallocated {
            self.preallocated = end.next_multiple_of(PREALLOC_STEP_BYTES as u64);
            let from = self.preallocated - PREALLOC_STEP_BYTES as u64;
            if len < PREALLOC_STEP_BYTES && (self.offset..SEGMENT_BYTES).contains(&from) {
                // Ignore errors: a disk without space for the zeros may still have space for the frames.
                let _ = file.write_at(&mut [IoSlice::new(&ZEROS); PREALLOC_STEP_BYTES / ZEROS.len()], from);
            }
        }
    }
}

/// The files written since the last fsync began.
#[derive(Default)]
pub(crate) struct Unsynced {
    pub(crate) files: Vec<Arc<dyn File>>,
    has_new_name: bool,
    pub(super) largest_frame_bytes: usize,
}

impl Unsynced {
    pub(crate) fn add(&mut self, file: Arc<dyn File>, run: &Run) {
        self.largest_frame_bytes = self.largest_frame_bytes.max(run.largest_frame_bytes());
        self.has_new_name |= run.begins.is_some();
        if run.begins.is_some() || self.files.is_empty() {
            self.files.push(file);
        }
    }
}

/// Fsyncs segments and writes the sync mark.
pub(crate) struct Syncer {
    dir: WalDir,
    boot: Option<String>,
    mark: Option<Arc<dyn File>>,
}

impl Syncer {
    pub(crate) const fn new(dir: WalDir) -> Self {
        Self { dir, boot: None, mark: None }
    }

    pub(crate) fn sync(&self, unsynced: Unsynced) -> io::Result<()> {
        unsynced.files.into_iter().try_for_each(|file| file.sync())?;
        if unsynced.has_new_name && Safeguard::SyncNames.is_enabled() { self.dir.sync() } else { Ok(()) }
    }

    /// Writes the sync mark. It is fsynced only when its guarantee for acknowledged writes (`Promise`)
    /// changes. Otherwise losing the write is harmless, because the older mark is still true.
    pub(super) fn mark(&mut self, round: SyncRound) -> io::Result<()> {
        let Some((stream, batch, promise)) = round.mark else { return Ok(()) };
        let WalDir { files, root: dir, .. } = &self.dir;
        if round.is_new_promise {
            (self.mark, self.boot) = (Some(files.write(&self.dir.path(FileName::Mark))?), files.boot(dir));
        }
        let file = self.mark.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let bytes = SyncMark { stream, batch, promise, boot: self.boot.clone() }.to_bytes()?;
        file.write_at(&mut [IoSlice::new(&bytes)], 0)?;
        if round.is_new_promise { file.sync().and_then(|()| self.dir.sync()) } else { Ok(()) }
    }
}
