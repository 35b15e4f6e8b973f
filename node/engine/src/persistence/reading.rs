//! Reads and validates the frames of a WAL segment or checkpoint in order. A frame length is checked against
//! the file size before it is used (I12). All of this blocks on disk I/O.

use crate::log::Frame;
use crate::log::wal::dir::{Listing, WalDir};
use crate::log::wal::error::{Damage, DiskError};
use crate::log::wal::format::{END_MARKER, FILE_HEADER_BYTES, FileName};
use bytes::{Buf, Bytes};
use capstan_node_store::frame::{FRAME_HEADER_BYTES, Head};
use capstan_proto::env::File;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

/// Size of one read, unless a frame needs more.
const READ_BYTES: usize = 1 << 20;

pub(super) struct Reader {
    file: Arc<dyn File>,
    name: FileName,
    path: PathBuf,
    len: u64,
    /// File offset of the frame that was requested last.
    at: u64,
    /// File offset of the next frame. `ahead` buffers the bytes from there on.
    next: u64,
    ahead: Bytes,
}

impl Reader {
    pub(super) fn open(dir: &WalDir, listing: &Listing, name: FileName) -> Result<Self, DiskError> {
        let len = *listing.get(&name).ok_or_else(|| dir.damage(name, "the file is missing"))?;
        Self::at(dir, dir.path(name), name, len)
    }

    /// Opens the file at `path`, which was written as `name` and may have been renamed since.
    pub(super) fn at(dir: &WalDir, path: PathBuf, name: FileName, len: u64) -> Result<Self, DiskError> {
        let file = dir.files.read(&path).map_err(|error| DiskError::Io { path: path.clone(), error })?;
        let mut reader = Self { file, name, path, len, at: 0, next: 0, ahead: Bytes::new() };
        reader.fill(FILE_HEADER_BYTES)?;
        if !reader.ahead.starts_with(&name.header()) {
            return Err(reader.damage("the header does not match the file's name").into());
        }
        reader.ahead.advance(FILE_HEADER_BYTES);
        reader.next = FILE_HEADER_BYTES as u64;
        Ok(reader)
    }

    /// Returns a damage report for the frame that was requested last.
    pub(crate) fn damage(&self, why: impl ToString) -> Damage {
        Damage { path: self.path.clone(), offset: self.at, why: why.to_string() }
    }

    /// Returns the file name and byte range of the last frame. The range of the first frame includes the file
    /// header.
    pub(super) const fn last_frame_range(&self) -> (FileName, Range<u64>) {
        (self.name, if self.at == FILE_HEADER_BYTES as u64 { 0 } else { self.at }..self.next)
    }

    /// Returns the next frame, or `None` at the end of the file or of its written part.
    pub(crate) fn next(&mut self) -> Result<Option<Frame>, DiskError> {
        self.at = self.next;
        self.fill(FRAME_HEADER_BYTES)?;
        if self.ahead.iter().take(END_MARKER.len()).all(|byte| *byte == 0) {
            return Ok(None);
        }
        let head =
            self.ahead.first_chunk().map(Head::parse).transpose().map_err(|error| self.damage(error))?;
        let len = head.map(|head| head.frame_len()).filter(|len| *len as u64 <= self.len - self.at);
        let len = len.ok_or_else(|| self.damage("the file ends within a frame"))?;
        self.fill(len)?;
        self.next += len as u64;
        Ok(Some(Frame::parse(self.ahead.split_to(len)).map_err(|error| self.damage(error))?))
    }

    /// Buffers at least `wanted` bytes, or the rest of the file if that is shorter.
    fn fill(&mut self, wanted: usize) -> Result<(), DiskError> {
        if self.ahead.len() < wanted {
            let mut bytes = vec![0; (self.len - self.next).min(wanted.max(READ_BYTES) as u64) as usize];
            let read = self.file.read_at(&mut bytes, self.next);
            read.map_err(|error| DiskError::Io { path: self.path.clone(), error })?;
            self.ahead = bytes.into();
        }
        Ok(())
    }
}
