//! The registry of client connections, used by CLIENT, INFO, the connection limits and shutdown.
//!
//! Each connection owns a record, and updates it once per chunk of pipelined commands with plain atomic
//! stores, so the hot path has no lock and no shared cache line. Other tasks only read the record, or kill
//! the client. Killing marks the record and shuts down the socket, so a connection needs no timer or wake-up
//! of its own. One lock protects the list of records, and is taken when clients connect, disconnect or are
//! listed.

pub mod blocking;
pub mod deferred_reply;
pub(crate) mod departure;
pub(crate) mod endpoints;
pub(crate) mod line;
pub(crate) mod memory;
pub mod monitors;
pub(crate) mod outgoing;
pub mod pause;
pub(crate) mod peer;
mod pushes;
mod registry;
pub(crate) mod scripts;
pub(crate) mod sweep;
pub mod tracking;

pub(crate) use registry::gateway_client_limit;
#[cfg(test)]
pub(crate) use registry::tests;
pub use registry::{ClientGuard, Clients, TooManyClients};

use capstan_node_resp::Resp;
use capstan_proto::env::BootInstant;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU8, AtomicU64, AtomicUsize, Ordering::Relaxed};
use tokio::net::TcpStream;

/// The ids of gateway clients are at least this number, and those of all other clients are below it.
pub(crate) const GATEWAY_ID_MIN: u64 = 1 << 52;

/// How a client has reached this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ClientKind {
    /// Through any port but the gateway port, or through the Unix socket.
    #[default]
    Direct,
    /// Through the gateway port.
    Gateway,
    /// The client is a gateway, which sends the commands of its own clients.
    Link,
}

/// A client's names and login state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Names {
    /// Set by CLIENT SETNAME.
    pub name: String,
    /// Set by CLIENT SETINFO LIB-NAME.
    pub library: String,
    /// Set by CLIENT SETINFO LIB-VER.
    pub library_version: String,
    /// The client's ACL user.
    pub user: String,
    /// The time since which the client has needed to log in, or `None` if it does not need to.
    pub anonymous_since: Option<BootInstant>,
}

/// The state that a connection reports after it has run the commands that it read together.
#[derive(Debug, Clone, Copy, Default)]
pub struct Activity {
    /// When the commands were read.
    pub at: BootInstant,
    /// The id of the last command, or `None` if it is unchanged.
    pub command: Option<usize>,
    /// Whether the client is waiting for the reply to a command in progress.
    pub awaits_reply: bool,
    /// The selected database.
    pub db: u8,
    /// The protocol version, 2 or 3.
    pub resp: u8,
    /// The number of commands queued for EXEC, or -1 outside MULTI.
    pub multi: i32,
    /// The size of the queued commands, in bytes.
    pub queued: usize,
    /// The memory of the fieldsets of HIMPORT.
    pub fieldset_bytes: usize,
    /// Whether the client has sent READONLY.
    pub readonly: bool,
    /// The bytes of an unfinished request, and the free bytes in the read buffer.
    pub query: (usize, usize),
    /// Bytes of replies that could not be sent yet.
    pub waiting: usize,
}

/// A client's socket, and its TLS state if it has one.
type Socket = (Arc<TcpStream>, Option<Box<capstan_io::tls::Session>>);

/// One connected client.
#[derive(Debug)]
pub struct Client {
    /// The CLIENT ID, which a process never reuses.
    pub id: u64,
    pub kind: ClientKind,
    /// The client's address.
    pub from: SocketAddr,
    /// The local address that the client connected to.
    pub to: SocketAddr,
    /// The path of the Unix socket, if the client connected through it.
    pub unix_socket: Option<Arc<str>>,
    /// The file descriptor number, for CLIENT LIST.
    pub descriptor: i32,
    /// When the client connected.
    pub since: BootInstant,
    /// The client's CLIENT TRACKING options.
    pub tracking: tracking::TrackingInfo,
    names: Mutex<Names>,
    /// For a link: the address of the gateway client whose commands it runs now.
    forwarded_for: Mutex<Option<SocketAddr>>,
    pushes: pushes::Pushes,
    socket: Option<Arc<TcpStream>>,
    killed: AtomicBool,
    no_evict: AtomicBool,
    no_touch: AtomicBool,
    /// Whether the client has sent CLIENT CAPA redirect.
    follows_redirects: AtomicBool,
    monitor: AtomicBool,
    /// Whether a feed has taken the connection over.
    has_feed: AtomicBool,
    blocked: AtomicBool,
    awaits_reply: AtomicBool,
    readonly: AtomicBool,
    used: AtomicU64,
    command: AtomicUsize,
    db: AtomicU8,
    resp: AtomicU8,
    multi: AtomicI32,
    queued: AtomicUsize,
    fieldset_bytes: AtomicUsize,
    query: AtomicUsize,
    query_free: AtomicUsize,
    waiting: AtomicUsize,
    /// When the periodic check of clients first saw the soft output buffer limit exceeded, or `u64::MAX`
    /// while it is not exceeded.
    above_since: AtomicU64,
}

impl Client {
    /// Records the connection's state after it has run the commands that it read together.
    pub fn note(&self, activity: &Activity) {
        self.used.store(activity.at.0, Relaxed);
        if let Some(command) = activity.command {
            self.command.store(command, Relaxed);
        }
        self.awaits_reply.store(activity.awaits_reply, Relaxed);
        self.db.store(activity.db, Relaxed);
        self.resp.store(activity.resp, Relaxed);
        self.multi.store(activity.multi, Relaxed);
        self.queued.store(activity.queued, Relaxed);
        self.fieldset_bytes.store(activity.fieldset_bytes, Relaxed);
        self.readonly.store(activity.readonly, Relaxed);
        self.note_query_buffer(activity.query);
        self.waiting.store(activity.waiting, Relaxed);
    }

    /// Records the pending and the free bytes in the read buffer.
    #[inline]
    pub(crate) fn note_query_buffer(&self, (pending, free): (usize, usize)) {
        self.query.store(pending, Relaxed);
        self.query_free.store(free, Relaxed);
    }

    /// Records the current session state, so that a client that inspects itself in the middle of a pipeline
    /// sees current values.
    pub fn note_session(&self, db: u8, resp: Resp, readonly: bool, now: BootInstant, command: Option<usize>) {
        self.used.store(now.0, Relaxed);
        self.db.store(db, Relaxed);
        self.resp.store(if resp == Resp::Three { 3 } else { 2 }, Relaxed);
        self.readonly.store(readonly, Relaxed);
        if let Some(command) = command {
            self.command.store(command, Relaxed);
        }
    }

    /// Records the size in bytes of the current CLIENT INFO or CLIENT LIST request, which is reported as the
    /// query buffer.
    pub fn note_request(&self, bytes: usize) {
        self.query.store(bytes, Relaxed);
    }

    /// Returns the id of the client's last command, or `None` before its first.
    #[must_use]
    pub fn last_command(&self) -> Option<usize> {
        Some(self.command.load(Relaxed)).filter(|id| *id != usize::MAX)
    }

    /// Records whether the client is blocked waiting for an element.
    pub fn note_blocked(&self, blocked: bool) {
        self.blocked.store(blocked, Relaxed);
    }

    /// Records the bytes of unsent replies while the connection waits for its socket.
    pub fn note_waiting(&self, bytes: usize) {
        self.waiting.store(bytes, Relaxed);
    }

    /// Records that all pending replies have been sent, which counts as activity of the client.
    pub fn note_drained(&self, now: BootInstant) {
        self.waiting.store(0, Relaxed);
        self.used.store(now.0, Relaxed);
    }

    /// Closes the connection gracefully: no more commands run, but the replies to executed commands are still
    /// sent.
    pub fn finish(&self) {
        self.killed.store(true, Relaxed);
        if let Some(socket) = &self.socket {
            let _ = socket2::SockRef::from(&**socket).shutdown(std::net::Shutdown::Read);
        }
    }

    /// Closes the connection at once. Commands that were received but have not started are not executed.
    pub fn kill(&self) {
        self.killed.store(true, Relaxed);
        if let Some(socket) = &self.socket {
            self.outbox().into_iter().for_each(|outbox| outbox.close_tls());
            // An error means that the socket is already closed.
            let _ = socket2::SockRef::from(&**socket).shutdown(std::net::Shutdown::Both);
        }
    }

    /// Returns whether `kill` or `finish` was called. The connection checks this before it runs the next
    /// commands that it has read.
    #[inline]
    #[must_use]
    pub fn is_killed(&self) -> bool {
        self.killed.load(Relaxed)
    }

    /// Returns when the client last sent a request or received a reply.
    #[must_use]
    pub fn last_used(&self) -> BootInstant {
        BootInstant(self.used.load(Relaxed))
    }

    /// Returns the bytes of unsent replies and pushes.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting.load(Relaxed).max(self.unsent_pushes())
    }

    /// Returns the size of the request buffer, in bytes.
    #[must_use]
    pub fn query_size(&self) -> usize {
        self.query.load(Relaxed) + self.query_free.load(Relaxed)
    }

    /// Returns a copy of the client's names.
    #[must_use]
    pub fn names(&self) -> Names {
        self.names.lock().clone()
    }

    /// Returns the time since which the client has needed to log in, or `None` if it does not need to.
    #[must_use]
    pub fn anonymous_since(&self) -> Option<BootInstant> {
        self.names.lock().anonymous_since
    }

    /// Returns whether the client is a subscriber or a monitor.
    #[must_use]
    pub fn is_listening(&self) -> bool {
        self.is_subscriber() || self.monitor.load(Relaxed)
    }

    /// Records that a feed or a standby's link has taken the connection over, which makes its type `replica`.
    pub fn note_feed(&self) {
        self.has_feed.store(true, Relaxed);
    }

    #[must_use]
    pub fn has_feed(&self) -> bool {
        self.has_feed.load(Relaxed)
    }

    /// Records that the client has announced the capability `redirect`.
    pub(crate) fn note_follows_redirects(&self) {
        self.follows_redirects.store(true, Relaxed);
    }

    pub(crate) fn follows_redirects(&self) -> bool {
        self.follows_redirects.load(Relaxed)
    }

    /// Returns the selected database.
    pub(crate) fn db(&self) -> u8 {
        self.db.load(Relaxed)
    }

    /// Updates the client's names.
    pub fn rename(&self, change: impl FnOnce(&mut Names)) {
        change(&mut self.names.lock());
    }

    /// Sets the CLIENT NO-EVICT flag.
    pub fn set_no_evict(&self, on: bool) {
        self.no_evict.store(on, Relaxed);
    }

    /// Sets the CLIENT NO-TOUCH flag for display. The session enforces it.
    pub fn set_no_touch(&self, on: bool) {
        self.no_touch.store(on, Relaxed);
    }
}
