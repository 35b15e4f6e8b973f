//! Asks the kernel whether a client is still connected, so that nothing is done for one that left while it
//! waited through a gap in the lease or a pause.
//!
//! A read cannot tell in time: the end of the stream may be behind unread input, and tokio learns of it only
//! when a worker thread next polls for events.

use super::Client;
use super::blocking::ServeFn;
use capstan_node_engine::engine::Engine;
use capstan_node_resp::Error;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::sync::Arc;

/// The state of the client's side of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PeerState {
    /// The client is connected, and the socket has no unread input.
    Quiet,
    /// The socket has unread input, and the end of the stream has not arrived.
    HasInput,
    /// The client has closed or reset the connection, or was killed.
    Closed,
}

impl Client {
    /// Returns the current state of the client's side of the connection. Costs one system call.
    pub(crate) fn peer_state(&self) -> PeerState {
        let Some(socket) = &self.socket else { return PeerState::Quiet };
        let mut polled = [PollFd::new(&**socket, PollFlags::IN | PollFlags::RDHUP)];
        let result = rustix::io::retry_on_intr(|| poll(&mut polled, Some(&Timespec::default())));
        let events = polled[0].revents();
        if result.is_err() || events.intersects(PollFlags::RDHUP | PollFlags::HUP | PollFlags::ERR) {
            PeerState::Closed
        } else if events.contains(PollFlags::IN) {
            PeerState::HasInput
        } else {
            PeerState::Quiet
        }
    }

    /// Wraps `attempt`, which serves this client's blocked command, so that it takes nothing if the client
    /// has left during a gap in the lease. The commands that waited through the gap may run before the
    /// client's own connection notices that.
    pub(crate) fn serve_if_connected(self: &Arc<Self>, engine: &Arc<Engine>, attempt: ServeFn) -> ServeFn {
        let (client, tenure_count) = (Arc::downgrade(self), engine.serving.tenure_count());
        let engine = Arc::downgrade(engine);
        Box::new(move |data, out, key| {
            let is_after_gap = engine.upgrade().is_some_and(|it| it.serving.tenure_count() != tenure_count);
            if is_after_gap && client.upgrade().is_none_or(|it| it.peer_state() == PeerState::Closed) {
                return Err(Error::Custom("UNBLOCKED the client has closed its connection".into()));
            }
            attempt(data, out, key)
        })
    }
}
