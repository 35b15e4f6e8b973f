//! Sockets that accept no more bytes, as when the process at the other end has stopped reading.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::TcpStream;

/// The address of the machine that has accepted a connection, and that of the machine that has opened it.
pub(crate) type Ends = (IpAddr, IpAddr);

/// The connections on which the accepting side cannot write, with the tasks that wait for them.
#[derive(Debug, Clone, Default)]
pub(crate) struct FullSockets(Arc<Mutex<BTreeMap<Ends, Vec<Waker>>>>);

impl FullSockets {
    pub(crate) fn fill(&self, ends: Ends) {
        self.0.lock().entry(ends).or_default();
    }

    pub(crate) fn drain(&self, ends: Ends) {
        let waiting = self.0.lock().remove(&ends);
        waiting.into_iter().flatten().for_each(Waker::wake);
    }

    /// Makes the writes to an accepted connection wait while its socket is full.
    pub(crate) fn wrap(&self, stream: TcpStream) -> io::Result<Accepted> {
        let ends = (stream.local_addr()?.ip(), stream.peer_addr()?.ip());
        Ok(Accepted { stream, ends, full: self.clone() })
    }
}

/// The accepting side of a connection.
pub(crate) struct Accepted {
    stream: TcpStream,
    ends: Ends,
    full: FullSockets,
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if let Some(waiting) = self.full.0.lock().get_mut(&self.ends) {
            waiting.push(context.waker().clone());
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
