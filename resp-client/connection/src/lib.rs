//! The connection with which a node or a subcommand calls a client port: it dials, runs the TLS handshake, logs in,
//! sends commands and reads replies.
//!
//! The server is untrusted, so the limits of a [`Decoder`] bound every reply. The caller must apply the timeouts,
//! because some callers limit a whole reply and others only the silence within it. A cancelled read loses nothing.
//! After a cancelled write or an [`Error`], the connection must be dropped.
//!
//! The codec is a separate crate, so that the test kit and the consistency checker share no I/O with the servers.
//! This crate is internal to Capstan and has no stable API.
#![forbid(unsafe_code)]

#[cfg(test)]
mod tests;

use bytes::Bytes;
use capstan_io::env::{Net, Stream};
use capstan_io::tls::Connector;
use capstan_resp_client::{DecodeError, Decoder, Value, encode_command};
use std::task::{Context, Waker};
use std::{fmt, io};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};

/// The free space that the input buffer has for a read between two strings.
const READ_BYTES: usize = 64 << 10;
/// The most memory that the announced length of a string reserves before its bytes arrive.
const RESERVED_BYTES_MAX: usize = 2 << 20;

/// The reason that a connection has failed. The caller adds the server's name.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Connect(io::Error),
    /// The TLS handshake failed. With TLS 1.3, a rejected client certificate is a `Read` error instead.
    #[error(transparent)]
    Handshake(io::Error),
    #[error(transparent)]
    Write(io::Error),
    #[error(transparent)]
    Read(io::Error),
    #[error("the server closed the connection")]
    Closed,
    /// The reply is not RESP, or exceeds a limit.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("the server refused the login")]
    Login(LoginReply),
}

/// The first line of a reply to AUTH other than `+OK`. `Debug` hides the line, because a server that does not know
/// AUTH repeats the password.
pub struct LoginReply(pub Bytes);

impl fmt::Debug for LoginReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoginReply").finish_non_exhaustive()
    }
}

/// A connection to a client port. A pipeline or a link can use both halves at the same time.
pub struct Connection {
    pub reader: Reader,
    pub writer: Writer,
}

impl Connection {
    /// Connects to `address`, which is `HOST:PORT`, and runs the handshake if `tls` is given.
    pub async fn open(
        net: &dyn Net,
        address: &str,
        tls: Option<&Connector>,
        decoder: Decoder,
    ) -> Result<Self, Error> {
        let mut stream = net.connect_plain(address).await.map_err(Error::Connect)?;
        if let Some(tls) = tls {
            stream = tls.secure(address, stream).await.map_err(Error::Handshake)?;
        }
        Ok(Self::new(stream, decoder))
    }

    /// Wraps a stream that is already connected.
    #[must_use]
    pub fn new(stream: Stream, decoder: Decoder) -> Self {
        let (read, write) = tokio::io::split(stream);
        Self { reader: Reader { half: read, decoder, received: 0 }, writer: Writer(write) }
    }

    /// Sends AUTH with `credentials`, which are a password, or a user and its password. Does nothing if they are empty.
    pub async fn log_in<W: AsRef<[u8]>>(&mut self, credentials: &[W]) -> Result<(), Error> {
        if credentials.is_empty() {
            return Ok(());
        }
        let mut words: Vec<&[u8]> = vec![b"AUTH"];
        words.extend(credentials.iter().map(W::as_ref));
        self.writer.command(&words).await?;
        let line = self.reader.line().await?;
        if line == "+OK" { Ok(()) } else { Err(Error::Login(LoginReply(line))) }
    }

    /// Sends one command and returns its reply, which may be an error reply.
    pub async fn call(&mut self, words: &[&[u8]]) -> Result<Value, Error> {
        self.writer.command(words).await?;
        self.reader.reply().await
    }
}

/// The sending half of a [`Connection`].
pub struct Writer(WriteHalf<Stream>);

impl Writer {
    /// Encodes and sends one command.
    pub async fn command(&mut self, words: &[&[u8]]) -> Result<(), Error> {
        let mut encoded = Vec::new();
        encode_command(words, &mut encoded);
        self.send(&encoded).await
    }

    /// Writes and flushes bytes that are already encoded.
    pub async fn send(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.0.write_all(bytes).await.map_err(Error::Write)?;
        self.0.flush().await.map_err(Error::Write)
    }
}

/// The receiving half of a [`Connection`].
pub struct Reader {
    half: ReadHalf<Stream>,
    /// The input that has arrived. To limit the time of each read, alternate between decoding and [`Self::fill`].
    pub decoder: Decoder,
    received: u64,
}

impl Reader {
    /// Reads the next reply.
    pub async fn reply(&mut self) -> Result<Value, Error> {
        self.read(Decoder::decode).await
    }

    /// Reads the next line without decoding it, for a caller that expects a status and reports anything else as text.
    pub async fn line(&mut self) -> Result<Bytes, Error> {
        self.read(Decoder::take_line).await
    }

    async fn read<T>(
        &mut self,
        take: fn(&mut Decoder) -> Result<Option<T>, DecodeError>,
    ) -> Result<T, Error> {
        loop {
            if let Some(taken) = take(&mut self.decoder)? {
                return Ok(taken);
            }
            self.fill().await?;
        }
    }

    /// Waits until at least one more byte is in the decoder.
    pub async fn fill(&mut self) -> Result<(), Error> {
        // A string shares its buffer with the caller, so up to the limit a long one gets a buffer of its own size.
        let missing_bytes = self.decoder.missing_string_bytes().filter(|bytes| *bytes > 0);
        let buffer = self.decoder.buffer();
        buffer.reserve(missing_bytes.map_or(READ_BYTES, |bytes| bytes.min(RESERVED_BYTES_MAX)));
        let count = self.half.read_buf(buffer).await.map_err(Error::Read)?;
        self.received += count as u64;
        if count == 0 { Err(Error::Closed) } else { Ok(()) }
    }

    /// Returns the number of bytes that have arrived on this connection.
    #[must_use]
    pub const fn received(&self) -> u64 {
        self.received
    }

    /// Returns whether the connection is open and nothing has arrived since the last reply. Check this before reusing
    /// an idle connection, because unsolicited data would be mistaken for the next reply.
    pub fn is_quiet(&mut self) -> bool {
        if self.decoder.is_inside_a_reply() {
            return false;
        }
        // Bypass tokio's task budget: an exhausted budget returns `Pending`, as if there were no data.
        let reading = std::pin::pin!(tokio::task::unconstrained(self.fill()));
        reading.poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }
}
