//! An accepted TCP connection that can move to the runtime of a dedicated thread.
//!
//! A tokio socket gets its readiness events from the runtime that accepted it. A thread that must not depend
//! on how busy that runtime is calls [`take_over_sockets`]. Each accepted connection that the thread reads is
//! then registered with its own runtime, even if it is wrapped in TLS.

use crate::tls::Encrypted;
use rustix::net::sockopt;
use std::cell::Cell;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;

const IDLE_BEFORE_PROBES: Duration = Duration::from_secs(2);
/// A lost packet or two must not close a connection.
const PROBES_MIN: u64 = 3;
/// With this many keepalive probes, a connection fails before the other end of [`super::Net::connect_watched`] does.
const PROBES_MAX: u64 = 10;

thread_local! {
    /// Is read when the HTTP and TLS libraries poll a socket, which they do without an argument of ours.
    static TAKES_OVER: Cell<bool> = const { Cell::new(false) };
}

/// Makes each accepted connection move to the calling thread's runtime when this thread first reads from it.
pub fn take_over_sockets() {
    TAKES_OVER.set(true);
}

/// Returns the socket of an accepted connection, or the connection itself if it is more than a socket, as with TLS.
pub fn into_socket(mut stream: super::Stream) -> Result<TcpStream, super::Stream> {
    let any: &mut dyn std::any::Any = &mut *stream;
    any.downcast_mut::<Accepted>().and_then(|accepted| accepted.stream.take()).ok_or(stream)
}

/// Makes an idle accepted connection fail once the other host has not responded for about `silence`, or no longer knows
/// the connection. Does nothing if the connection has no socket.
pub fn fail_after_silence(stream: &super::Stream, silence: Duration) -> io::Result<()> {
    let Some(socket) = socket_beneath(stream) else { return Ok(()) };
    let probes = silence.saturating_sub(IDLE_BEFORE_PROBES).as_secs().clamp(PROBES_MIN, PROBES_MAX);
    sockopt::set_tcp_keepidle(socket, IDLE_BEFORE_PROBES)?;
    sockopt::set_tcp_keepintvl(socket, Duration::from_secs(1))?;
    sockopt::set_tcp_keepcnt(socket, probes as u32)?;
    Ok(sockopt::set_socket_keepalive(socket, true)?)
}

fn socket_beneath(stream: &super::Stream) -> Option<&TcpStream> {
    let any: &dyn std::any::Any = &**stream;
    if let Some(accepted) = any.downcast_ref::<Accepted>() {
        return accepted.stream.as_ref();
    }
    let buffered = any.downcast_ref::<BufReader<super::Stream>>();
    socket_beneath(buffered.or_else(|| Some(any.downcast_ref::<Encrypted>()?.beneath()))?.get_ref())
}

/// A connection that a listener of the real network has accepted.
pub(super) struct Accepted {
    /// `None` if moving the socket has failed, which closes it.
    stream: Option<TcpStream>,
    has_moved: bool,
}

impl Accepted {
    pub(super) const fn new(stream: TcpStream) -> Self {
        Self { stream: Some(stream), has_moved: false }
    }

    fn socket(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        self.stream.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if TAKES_OVER.get() && !std::mem::replace(&mut self.has_moved, true) {
            self.stream = self.stream.take().map(|it| TcpStream::from_std(it.into_std()?)).transpose()?;
        }
        self.socket()?.poll_read(cx, buf)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.socket()?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.socket()?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket()?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket()?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::{Net, RealNet};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn keepalive_probes_of_a_wrapped_connection_end_with_the_silence() {
        let mut listener = RealNet.listen("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        let _client = RealNet.connect(&address).await.expect("it listens");
        let stream: crate::env::Stream =
            Box::new(BufReader::new(listener.accept().await.expect("a connection").0));
        fail_after_silence(&stream, Duration::from_secs(8)).expect("the options are set");
        let socket = socket_beneath(&stream).expect("a socket");
        assert_eq!((sockopt::socket_keepalive(socket), sockopt::tcp_keepcnt(socket)), (Ok(true), Ok(6)));
    }

    #[test]
    fn a_connection_that_was_taken_over_no_longer_needs_the_runtime_that_accepted_it() {
        let runtime =
            || tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let first = runtime();
        let mut accepted = first.block_on(async {
            let mut listener = RealNet.listen("127.0.0.1:0").await.expect("a free port");
            let address = listener.local_addr().expect("bound").to_string();
            let mut client = RealNet.connect(&address).await.expect("it listens");
            client.write_u8(7).await.expect("it is open");
            listener.accept().await.expect("a connection").0
        });
        drop(first);
        take_over_sockets();
        assert_eq!(runtime().block_on(accepted.read_u8()).ok(), Some(7));
    }
}
