//! Reads and validates the frames of a WAL segment or checkpoint in order. A frame length is checked against
//! the file size before it is used (I12). All of this blocks on disk I/O.

use crate::log::Frame;
use crate::log::wal::error::{Damage, DiskError};
use crate::log::wal::folder::{Folder, Listing};
use crate::log::wal::format::{END, HEADER, Name};
use crate::store::frame::{HEAD, Head};
use bytes::{Buf, Bytes};
use capstan_proto::env::File;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

/// Size of one read, unless a frame needs more.
const READ: usize = 1 << 20;

pub(super) struct Reader {
    file: Arc<dyn File>,
    name: Name,
    path: PathBuf,
    len: u64,
    /// File offset of the frame that was requested last.
    at: u64,
    /// File offset of the next frame. `ahead` buffers the bytes from there on.
    next: u64,
    ahead: Bytes,
}

impl Reader {
    pub(super) fn open(folder: &Folder, listing: &Listing, name: Name) -> Result<Self, DiskError> {
        let len = *listing.get(&name).ok_or_else(|| folder.damage(name, "the file is missing"))?;
        Self::at(folder, folder.path(name), name, len)
    }

    /// Opens the file at `path`, which was written as `name` and may have been renamed since.
    pub(super) fn at(folder: &Folder, path: PathBuf, name: Name, len: u64) -> Result<Self, DiskError> {
        let file = folder.files.read(&path).map_err(|error| DiskError::Io { path: path.clone(), error })?;
        let mut reader = Self { file, name, path, len, at: 0, next: 0, ahead: Bytes::new() };
        reader.fill(HEADER)?;
        if !reader.ahead.starts_with(&name.header()) {
            return Err(reader.damage("the header does not match the file's name").into());
        }
        reader.ahead.advance(HEADER);
        reader.next = HEADER as u64;
        Ok(reader)
    }

    /// Returns a damage report for the frame that was requested last.
    pub(crate) fn damage(&self, why: impl ToString) -> Damage {
        Damage { path: self.path.clone(), offset: self.at, why: why.to_string() }
    }

    /// Returns the file name and byte range of the last frame. The range of the first frame includes the file
    /// header.
    pub(super) const fn place(&self) -> (Name, Range<u64>) {
        (self.name, if self.at == HEADER as u64 { 0 } else { self.at }..self.next)
    }

    /// Returns the next frame, or `None` at the end of the file or of its written part.
    pub(crate) fn next(&mut self) -> Result<Option<Frame>, DiskError> {
        self.at = self.next;
        self.fill(HEAD)?;
        if self.ahead.iter().take(END.len()).all(|byte| *byte == 0) {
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
            let mut bytes = vec![0; (self.len - self.next).min(wanted.max(READ) as u64) as usize];
            let read = self.file.read_at(&mut bytes, self.next);
            read.map_err(|error| DiskError::Io { path: self.path.clone(), error })?;
            self.ahead = bytes.into();
        }
        Ok(())
    }
}
