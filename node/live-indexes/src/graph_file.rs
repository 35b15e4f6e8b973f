//! The file of a stored graph: frames that each have a length (u32), an XXH3 (u64) and a body, little-endian.
//!
//! The first body is a version byte and the number of vectors (u64). The next ones are results of `Graph::save`, and the
//! last is empty.

use capstan_proto::env::File;
use std::io::{self, IoSlice};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const VERSION: u8 = 1;
/// The usual size of a body. The last vertex may exceed it.
pub(crate) const FRAME_BYTES: usize = 256 << 10;
/// The file is synced after this many bytes, so that the WAL's syncs never queue behind more.
const SYNC_BYTES: u64 = 8 << 20;

pub(crate) struct GraphFile {
    file: Arc<dyn File>,
    offset: u64,
}

pub(crate) fn damaged() -> io::Error {
    io::Error::other("the file is damaged or of another version")
}

impl GraphFile {
    pub(crate) fn create(file: Arc<dyn File>, vector_count: usize) -> io::Result<Self> {
        let mut created = Self { file, offset: 0 };
        created.write_frame(&[&[VERSION][..], &(vector_count as u64).to_le_bytes()].concat())?;
        Ok(created)
    }

    /// An empty `body` ends the file.
    pub(crate) fn write_frame(&mut self, body: &[u8]) -> io::Result<()> {
        let start = self.offset;
        let frame =
            [&(body.len() as u32).to_le_bytes()[..], &xxh3_64_with_seed(body, start).to_le_bytes(), body]
                .concat();
        self.file.write_at(&mut [IoSlice::new(&frame)], start)?;
        self.offset += frame.len() as u64;
        if body.is_empty() || self.offset / SYNC_BYTES > start / SYNC_BYTES {
            self.file.sync()
        } else {
            Ok(())
        }
    }

    /// Also returns the number of vectors.
    pub(crate) fn open(file: Arc<dyn File>) -> io::Result<(Self, usize)> {
        let mut opened = Self { file, offset: 0 };
        let Ok([VERSION, count @ ..]) = <[u8; 9]>::try_from(opened.read_frame()?) else {
            return Err(damaged());
        };
        Ok((opened, u64::from_le_bytes(count) as usize))
    }

    pub(crate) fn read_frame(&mut self) -> io::Result<Vec<u8>> {
        let (start, mut len, mut checksum) = (self.offset, [0; 4], [0; 8]);
        self.read(&mut len)?;
        self.read(&mut checksum)?;
        let mut body = vec![0; (u32::from_le_bytes(len) as usize).min(2 * FRAME_BYTES)];
        self.read(&mut body)?;
        if xxh3_64_with_seed(&body, start).to_le_bytes() == checksum { Ok(body) } else { Err(damaged()) }
    }

    fn read(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        match self.file.read_at(buffer, self.offset) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(damaged()),
            read => read.map(|()| self.offset += buffer.len() as u64),
        }
    }
}
