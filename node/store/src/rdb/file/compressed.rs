//! Decompresses LZ4 and Zstandard frames as streams: the compressed files of Valkey, and the blocks of Dragonfly.
//!
//! A decoder needs at most 128 MiB, which is Zstandard's default limit on a window. The size that a frame claims for
//! its contents is checked, but never allocated.

use lz4_flex::frame::FrameDecoder;
use std::fmt::Display;
use std::io::{self, BufRead, BufReader, Chain, Cursor, Read, Take};
use zstd_safe::{DCtx, InBuffer, OutBuffer};

/// The first bytes of a compressed file of Valkey. A version, a codec, flags and the kind of contents follow.
pub const COMPRESSED_MAGIC: &[u8] = b"VCS";
const HEADER_BYTES: u64 = 7;

#[derive(Debug, Clone, Copy)]
pub(super) enum Codec {
    Lz4,
    Zstandard,
}

enum Decoder<R: Read> {
    Plain(R),
    Lz4(Box<FrameDecoder<R>>),
    Zstandard(DCtx<'static>, R),
}

/// Reads the contents of one frame.
pub(super) struct Frame<R: Read> {
    decoder: Decoder<R>,
    has_ended: bool,
}

fn damaged(why: impl Display) -> io::Error {
    let text = format!("the compressed data is damaged or incomplete ({why}). Put another copy in its place");
    io::Error::new(io::ErrorKind::InvalidData, text)
}

impl<R: BufRead> Frame<R> {
    pub(super) fn new(codec: Codec, source: R) -> io::Result<Self> {
        let decoder = match codec {
            Codec::Lz4 => Decoder::Lz4(Box::new(FrameDecoder::new(source))),
            Codec::Zstandard => {
                Decoder::Zstandard(DCtx::try_create().ok_or(io::ErrorKind::OutOfMemory)?, source)
            }
        };
        Ok(Self { decoder, has_ended: false })
    }

    fn source(&mut self) -> &mut R {
        match &mut self.decoder {
            Decoder::Plain(source) | Decoder::Zstandard(_, source) => source,
            Decoder::Lz4(decoder) => decoder.get_mut(),
        }
    }
}

impl<R: BufRead> Read for Frame<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut written = 0;
        while written == 0 && !self.has_ended && !buffer.is_empty() {
            (written, self.has_ended) = match &mut self.decoder {
                Decoder::Plain(_) => (0, true),
                Decoder::Lz4(decoder) => decoder.read(buffer).map(|len| (len, len == 0)).map_err(damaged)?,
                Decoder::Zstandard(context, source) => {
                    let (mut input, mut output) =
                        (InBuffer::around(source.fill_buf()?), OutBuffer::around(buffer));
                    let wanted = context.decompress_stream(&mut output, &mut input);
                    let has_ended = wanted.map_err(|code| damaged(zstd_safe::get_error_name(code)))? == 0;
                    let consumed = input.pos();
                    if !has_ended && consumed == 0 && output.pos() == 0 {
                        return Err(damaged("the frame has no end"));
                    }
                    source.consume(consumed);
                    (output.pos(), has_ended)
                }
            };
        }
        Ok(written)
    }
}

/// A file, preceded by the bytes that were read to recognize its format. The limit only counts the bytes read.
type Source<R> = BufReader<Chain<Cursor<Vec<u8>>, Take<R>>>;

/// Reads a file, and decompresses it if Valkey has compressed it. Bytes after the frame are passed on unchanged.
pub struct Decompressed<R: Read>(Frame<Source<R>>);

impl<R: Read> Decompressed<R> {
    pub fn open(file: R) -> io::Result<Self> {
        let (mut file, mut head) = (file.take(u64::MAX), Vec::new());
        file.by_ref().take(HEADER_BYTES).read_to_end(&mut head)?;
        let source = |head, file| BufReader::new(Cursor::new(head).chain(file));
        let codec = match head.strip_prefix(COMPRESSED_MAGIC) {
            None => return Ok(Self(Frame { decoder: Decoder::Plain(source(head, file)), has_ended: true })),
            Some([1, 1, 0, 1]) => Codec::Lz4,
            Some([1, 2, 0, 1]) => Codec::Zstandard,
            Some(_) => return Err(damaged("unknown version, codec or kind in its header")),
        };
        Frame::new(codec, source(Vec::new(), file)).map(Self)
    }

    /// Returns how many bytes have been read from the file.
    pub fn file_bytes(&mut self) -> u64 {
        u64::MAX - self.0.source().get_ref().get_ref().1.limit()
    }

    /// Checks that the frame, if there is one, has no more contents, and verifies its checksum.
    pub fn finish_frame(&mut self) -> io::Result<()> {
        match self.0.read(&mut [0])? {
            0 => Ok(()),
            _ => Err(damaged("the frame continues after the end of the RDB data")),
        }
    }
}

impl<R: Read> Read for Decompressed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 => self.0.source().read(buffer),
            len => Ok(len),
        }
    }
}
