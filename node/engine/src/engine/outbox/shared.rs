//! Writes replies whose large strings are shared with the store, so that only the kernel copies them.
//!
//! A shared value belongs to the reply around it, and is sent under that reply's conditions. No lane is held
//! meanwhile.
//!
//! The copy would take about a third of the time of a large GET, all of it under the lane's lock. A shared
//! value counts in full towards the limits on pending output (I12). Replies to TLS clients and to scripts are
//! copied, because both read the bytes anyway.
//!
//! Writing to the socket under the lock would make the lane wait for the kernel, and a delayed reply would
//! still need a copy. `MSG_ZEROCOPY` needs a notice of completion for each write, and still copies on
//! loopback.

use super::{Inner, Outbox};
use crate::engine::Engine;
use capstan_node_resp::{Reply, Resp};
use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
use std::io::{self, IoSlice};
use std::sync::atomic::Ordering::Relaxed;
use tokio::io::Interest;
use tokio::net::TcpStream;

/// Maximum number of pieces in one system call.
const PIECES_MAX: usize = 64;

impl Outbox {
    /// Returns a writer over `buffer` for the replies that [`Self::end_turn`] takes. It shares large values
    /// unless the client uses TLS, where each piece would be a record and a system call of its own.
    #[inline]
    #[must_use]
    pub fn reply_writer(&self, buffer: Vec<u8>, resp: Resp) -> Reply {
        let writer = Reply::over(buffer, resp);
        if self.tls.is_none() { writer.sharing() } else { writer }
    }
}

impl Inner {
    /// Makes one write of the bytes before `ready` and their shared values. Returns how many bytes of
    /// `buffer` were written.
    pub(super) fn write_with_shared(&mut self, core: &Engine, outbox: &Outbox) -> io::Result<usize> {
        let written = {
            let mut pieces = self.shared.pieces(self.buffer.get(..self.ready).unwrap_or_default(), self.sent);
            if outbox.tls.is_some() {
                outbox.try_write(pieces.next().unwrap_or_default())?
            } else {
                send_pieces(&outbox.stream, pieces)?
            }
        };
        let from_buffer = self.shared.advance(self.sent, written) - self.sent;
        core.stats.bytes_out.fetch_add((written - from_buffer) as u64, Relaxed);
        Ok(from_buffer)
    }
}

/// Sends up to [`PIECES_MAX`] pieces with sendmsg(2), which is cheaper than writev(2) on a socket.
fn send_pieces<'a>(stream: &TcpStream, pieces: impl Iterator<Item = &'a [u8]>) -> io::Result<usize> {
    let (mut slices, mut count) = ([IoSlice::new(&[]); PIECES_MAX], 0);
    for (slice, piece) in slices.iter_mut().zip(pieces) {
        (*slice, count) = (IoSlice::new(piece), count + 1);
    }
    let send = || sendmsg(stream, &slices[..count], &mut SendAncillaryBuffer::default(), SendFlags::NOSIGNAL);
    stream.try_io(Interest::WRITABLE, || Ok(rustix::io::retry_on_intr(send)?))
}
