//! An encrypted stream that behaves like a socket: a write completes only when the kernel has its bytes.
//!
//! Replication relies on this: it releases a reply once the batch has been written to the replica's socket,
//! and it never flushes.

use super::errors::explained;
use crate::env::Stream;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio_rustls::TlsStream;

/// The size of the read buffer. rustls reads 4 KB at a time; with this buffer, one system call fetches two
/// full records.
const READ_BYTES: usize = 33 << 10;

/// A TLS stream. After a write returns `Pending`, the next write must begin with the same bytes, as it does
/// with `write_all` or a queue.
pub(crate) struct Encrypted {
    inner: TlsStream<BufReader<Stream>>,
    /// The number of plaintext bytes that have been encrypted, but that `poll_write` has not yet reported as
    /// written.
    unreported: usize,
}

impl Encrypted {
    pub(super) fn buffered(stream: Stream) -> BufReader<Stream> {
        BufReader::with_capacity(READ_BYTES, stream)
    }

    pub(super) const fn new(inner: TlsStream<BufReader<Stream>>) -> Self {
        Self { inner, unreported: 0 }
    }

    pub(crate) fn beneath(&self) -> &BufReader<Stream> {
        self.inner.get_ref().0
    }

    /// Returns the protocol negotiated by ALPN.
    pub(super) fn protocol(&self) -> Option<&[u8]> {
        self.inner.get_ref().1.alpn_protocol()
    }

    /// Waits until the other side has sent something, which proves that it has accepted this side's
    /// certificate.
    pub(super) async fn until_greeted(&mut self) -> io::Result<()> {
        self.inner.fill_buf().await.map(|_| ()).map_err(explained)
    }
}

impl AsyncRead for Encrypted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Poll::Ready(match ready!(Pin::new(&mut self.inner).poll_read(cx, buf)) {
            // EOF without close_notify is safe to accept: every protocol on top has its own framing and
            // detects truncation.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            read => read.map_err(explained),
        })
    }
}

impl AsyncWrite for Encrypted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.unreported == 0 {
            self.unreported = ready!(Pin::new(&mut self.inner).poll_write(cx, buf))?;
        }
        ready!(Pin::new(&mut self.inner).poll_flush(cx))?;
        let written = self.unreported.min(buf.len());
        self.unreported -= written;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
