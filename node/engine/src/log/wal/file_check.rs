//! Checks that the files needed for recovery still exist. The OS lets a node keep writing and fsyncing a file
//! that was removed or replaced.
//!
//! Each file is opened by name, and identified by a few bytes that it must have at known offsets. If a check
//! fails, memory has the only copy of the data, and a new WAL stream begins.

use super::Wal;
use super::dir::WalDir;
use super::error::DiskError;
use super::format::{FILE_HEADER_BYTES, FileName, Manifest};
use crate::log::Frame;
use capstan_node_store::frame::FRAME_HEADER_BYTES;
use std::io;

/// The offset and header of a frame.
type Sample = (u64, [u8; FRAME_HEADER_BYTES]);

/// The expected contents of a segment or checkpoint.
#[derive(Debug, Clone)]
struct ExpectedFile {
    name: FileName,
    /// The minimum length in bytes.
    len: u64,
    newest: Option<Sample>,
    /// The value of `newest` at the previous check. It detects a file that was overwritten in place with an
    /// older copy: the frames appended since then would be intact, but this one would be missing.
    earlier: Option<Sample>,
}

impl ExpectedFile {
    const fn new(name: FileName, len: u64) -> Self {
        Self { name, len, newest: None, earlier: None }
    }

    fn is_intact(&self, dir: &WalDir) -> io::Result<bool> {
        let file = dir.files.read(&dir.path(self.name))?;
        file.read_at(&mut [0], self.len.saturating_sub(1))?;
        let (mut header, mut head) = ([0; FILE_HEADER_BYTES], [0; FRAME_HEADER_BYTES]);
        for (at, written) in self.newest.iter().chain(&self.earlier) {
            file.read_at(&mut head, *at)?;
            if head != *written {
                return Ok(false);
            }
        }
        file.read_at(&mut header, 0).map(|()| header[..] == self.name.header())
    }
}

/// The manifest and segments that recovery would need, as recorded for checking that they still exist on
/// disk.
#[derive(Debug, Clone, Default)]
pub(crate) struct NeededFiles {
    manifest: Option<Manifest>,
    segments: Vec<ExpectedFile>,
}

impl NeededFiles {
    /// Records that `manifest` is now visible in the directory, whether or not that is durable. Stops
    /// tracking the segments that its checkpoint has made obsolete.
    pub(crate) fn set_manifest(&mut self, manifest: &Manifest) {
        self.segments.retain(|segment| manifest.first_of(segment.name) > Some(manifest.from.batch.0));
        self.manifest = Some(manifest.clone());
    }

    /// Returns whether recovery would read `batch`.
    pub(crate) fn includes(&self, batch: u64) -> bool {
        self.manifest.as_ref().is_some_and(|manifest| batch > manifest.from.batch.0)
    }

    /// Records frames that were written or recovered. `begins` is the segment that starts with them, if any.
    pub(crate) fn add(&mut self, begins: Option<FileName>, frames: &[Frame]) {
        self.segments.extend(begins.map(|name| ExpectedFile::new(name, FILE_HEADER_BYTES as u64)));
        let Some(segment) = self.segments.last_mut() else { return };
        for frame in frames {
            segment.newest = frame.bytes().first_chunk().map(|head| (segment.len, *head));
            segment.len += frame.bytes().len() as u64;
        }
    }

    /// Returns the first file that is missing or changed. Other I/O errors are ignored, and the next check
    /// retries.
    fn missing(&self, dir: &WalDir, is_marked: bool) -> Option<FileName> {
        let (manifest, listing) = (self.manifest.as_ref()?, dir.list().ok()?);
        let checkpoint = ExpectedFile::new(
            FileName::Checkpoint(manifest.checkpoint),
            FILE_HEADER_BYTES as u64 + manifest.tally.bytes,
        );
        let is_gone = |entry: &&ExpectedFile| match entry.is_intact(dir) {
            Ok(answers) => !answers,
            Err(error) => matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof),
        };
        Some(match dir.manifest(&listing) {
            Err(DiskError::Io { .. } | DiskError::Refused(_)) => return None,
            Err(DiskError::Damaged { .. }) => FileName::Manifest,
            Ok(there) if there != self.manifest => FileName::Manifest,
            Ok(_) if is_marked && !listing.contains_key(&FileName::Mark) => FileName::Mark,
            Ok(_) => self.segments.iter().chain([&checkpoint]).find(is_gone)?.name,
        })
    }
}

/// Returns whether all files that recovery needs are intact. If not, starts the WAL over with a new
/// checkpoint. Must not run during a checkpoint. Blocking.
pub(crate) fn verify(wal: &Wal, dir: &WalDir) -> bool {
    let (stream, needed, is_marked) = {
        let watermarks = &mut wal.state.lock().watermarks;
        let needed = watermarks.current.needed.clone();
        watermarks.current.needed.segments.iter_mut().for_each(|segment| segment.earlier = segment.newest);
        (watermarks.current.stream, needed, watermarks.is_marked())
    };
    let Some(name) = needed.missing(dir, is_marked) else { return true };
    tracing::error!(path = %dir.path(name).display(), "removed or replaced under this node: writes wait until all data is on disk again");
    wal.change(|state| {
        (state.watermarks.current.stream == stream)
            .then(|| state.watermarks.restart_stream(state.watermarks.current.last))
    });
    false
}
