//! Single operations on a client's socket: one read, and one wait for room to write.

use super::End;
use crate::clients::Client;
use crate::clients::sweep::output_limit;
use crate::core::NodeCore;
use capstan_io::tls;
use capstan_node_engine::config::LimitVerdict;
use capstan_node_engine::engine::outbox::Outbox;
use rustix::net::RecvFlags;
use std::future::poll_fn;
use std::io;
use std::sync::atomic::Ordering;
use tokio::io::Interest;
use tokio::net::TcpStream;

/// Waits until the socket is writable. Fails if the pending output exceeds the client's output buffer limit.
pub(super) async fn wait_for_socket(
    core: &NodeCore,
    stream: &TcpStream,
    client: &Client,
    outbox: &Outbox,
) -> Result<(), End> {
    let (limits, waiting) = (core.config().output_limits(), outbox.waiting());
    let limit =
        output_limit(client, &limits, if client.is_subscriber() { limits.pubsub } else { limits.normal });
    let now = core.now();
    // A feed buffers one piece at a time, which may be a large value.
    if !client.has_feed() && limit.check(waiting as u64, None, now) == LimitVerdict::Disconnect {
        core.gauges.output_limit_disconnects.fetch_add(1, Ordering::Relaxed);
        return Err(End::Killed);
    }
    client.note_waiting(waiting);
    tokio::select! {
        biased;
        () = poll_fn(|context| outbox.poll_unblocked(context)) => Ok(()),
        writable = stream.writable() => Ok(writable?),
    }
}

/// Reads once with recv(2), which is cheaper than read(2) on a socket. After a short read, it marks the
/// socket as not ready in tokio, which saves a read that would return `WouldBlock`.
#[inline]
pub(super) fn read_once(
    stream: &TcpStream,
    tls: Option<&tls::Session>,
    buffer: &mut [u8],
) -> io::Result<usize> {
    if let Some(tls) = tls {
        return tls.read(stream, buffer);
    }
    let capacity = buffer.len();
    let mut read = None;
    let outcome = stream.try_io(Interest::READABLE, || {
        let (len, _) =
            rustix::io::retry_on_intr(|| rustix::net::recv(stream, &mut *buffer, RecvFlags::empty()))?;
        read = Some(len);
        if len > 0 && len < capacity { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
    });
    match read {
        Some(len) => Ok(len),
        None => outcome.map(|()| 0),
    }
}
