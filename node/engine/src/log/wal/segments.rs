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
/// The size of a file system's block. Unit tests use a small value, like their segments.
const BLOCK_BYTES: usize = if cfg!(test) { 32 } else { 4096 };
const _: () = assert!(BLOCK_BYTES <= ZEROS.len());

/// Appends frames to the current segment.
pub(crate) struct Appender {
    dir: WalDir,
    file: Option<Arc<dyn File>>,
    /// The offset after the last completely written frame.
    offset: u64,
    /// The file needs no zero-filling up to this offset.
    preallocated: u64,
    /// In a reused file, the offset up to which its old blocks have been overwritten.
    overwritten: Option<u64>,
}

impl Appender {
    pub(crate) const fn new(dir: WalDir) -> Self {
        Self { dir, file: None, offset: 0, preallocated: 0, overwritten: None }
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
            self.overwritten = run.spare.map(|_| 0);
        }
        let file = self.file.clone().ok_or(io::ErrorKind::NotFound)?;
        let header = run.begins.map(FileName::header);
        let frames = run.frames.iter().map(|frame| &frame.bytes()[..]);
        let parts = header.as_deref().into_iter().chain(frames).chain([&END_MARKER[..]]);
        let mut parts: Vec<_> = parts.map(IoSlice::new).collect();
        let len: usize = parts.iter().map(|part| part.len()).sum();
        self.preallocate(&*file, len);
        let end = self.offset + len as u64;
        let padding = self.padding(end);
        if !padding.is_empty() {
            parts.push(IoSlice::new(padding));
        }
        file.write_at(&mut parts, self.offset)?;
        self.overwritten = self.overwritten.map(|before| before.max(end + padding.len() as u64));
        self.offset += (len - END_MARKER.len()) as u64;
        Ok(file)
    }

    /// Returns the zeros that complete the last block of a write that ends at `end`, if that block still has
    /// the old contents of a reused file. Those may have left the page cache. The kernel would then read the
    /// block before it changes a part of it, and replies would wait for that read, behind any fsync.
    fn padding(&self, end: u64) -> &'static [u8] {
        if self.overwritten.is_some_and(|overwritten| end > overwritten) {
            &ZEROS[..(end.next_multiple_of(BLOCK_BYTES as u64) - end) as usize]
        } else {
            &[]
        }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Frame;
    use capstan_node_store::NodeWide;
    use capstan_proto::env::MemFiles;
    use capstan_proto::ids::Position;
    use std::path::Path;

    const STALE: u8 = 0xaa;

    #[test]
    fn a_reused_file_is_overwritten_in_whole_blocks() -> io::Result<()> {
        let dir = WalDir::within(Arc::new(MemFiles::default()), Path::new("/node"));
        let [spare, segment] = [1, 9].map(|first| FileName::Segment { stream: 1, first });
        let mut contents = [STALE; SEGMENT_BYTES as usize];
        dir.files.write(&dir.path(spare))?.write_at(&mut [IoSlice::new(&contents)], 0)?;
        let (mut appender, mut expected) = (Appender::new(dir), segment.header());
        let frame = Frame::node_wide(Position::default(), NodeWide::FlushAll);
        for number in 0..20 {
            let (begins, spare) = (number == 0).then_some((segment, spare)).unzip();
            let file = appender.append(&Run { stream: 1, begins, spare, frames: vec![frame.clone()] })?;
            expected.extend_from_slice(frame.bytes());
            file.read_at(&mut contents, 0)?;
            let blocks_end = (expected.len() + END_MARKER.len()).next_multiple_of(BLOCK_BYTES);
            assert_eq!(contents[..expected.len()], expected);
            assert!(contents[expected.len()..blocks_end].iter().all(|byte| *byte == 0));
            assert!(contents[blocks_end..].iter().all(|byte| *byte == STALE));
        }
        Ok(())
    }
}
