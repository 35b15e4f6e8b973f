//! The list of all connected clients, and the limit on their number.

use super::endpoints::Endpoints;
use super::{Client, ClientKind, Names, Socket, pushes, tracking};
use capstan_proto::env::BootInstant;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicI32, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed,
};
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// Returns how many of `max_clients` connections the clients of a gateway and their blocked commands may take. The
/// rest is reserved, so that clients blocked in BLPOP cannot use up the links needed by the LPUSH that wakes them.
pub(crate) const fn gateway_client_limit(max_clients: u64) -> u64 {
    max_clients - max_clients / 10
}

/// The error for a connection beyond the node's client limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("ERR max number of clients reached")]
pub struct TooManyClients;

/// All connected clients of a node.
#[derive(Debug, Default)]
pub struct Clients {
    all: Mutex<BTreeMap<u64, Arc<Client>>>,
    last: AtomicU64,
    count: AtomicU32,
    /// Indexed by [`ClientKind`].
    counts_by_kind: [AtomicU32; 3],
    left: Notify,
    /// When a primary of a plain group last closed its clients' connections, or `None` if it never has.
    pub(super) demoted_at: Mutex<Option<BootInstant>>,
    /// The time at which the cluster became read-only. It is reset once all older connections have been closed.
    pub(super) read_only_at: Mutex<Option<BootInstant>>,
    /// When a connection was last refused, and the value of `maxclients` then.
    last_refusal: Mutex<Option<(BootInstant, u64)>>,
}

/// A connection's entry in `Clients`, which is removed on drop.
#[derive(Debug)]
pub struct ClientGuard {
    client: Arc<Client>,
    clients: Arc<Clients>,
}

impl ClientGuard {
    #[must_use]
    pub const fn client(&self) -> &Arc<Client> {
        &self.client
    }
}

impl Drop for ClientGuard {
    fn drop(&mut self) {
        self.clients.all.lock().remove(&self.client.id);
        self.clients.counts_by_kind[self.client.kind as usize].fetch_sub(1, Relaxed);
        self.clients.count.fetch_sub(1, Relaxed);
        self.clients.left.notify_waiters();
    }
}

impl Clients {
    /// Registers a connection, unless there are already `max_clients`. `descriptor` is only displayed to
    /// operators.
    pub fn register(
        self: &Arc<Self>,
        socket: Arc<TcpStream>,
        descriptor: i32,
        max_clients: u64,
        now: BootInstant,
    ) -> Result<ClientGuard, TooManyClients> {
        let endpoints = Endpoints::of_tcp(&socket);
        self.add(Some((socket, None)), endpoints, descriptor, max_clients, now)
    }

    /// Like `register`, for a connection of any kind.
    pub(crate) fn add(
        self: &Arc<Self>,
        socket: Option<Socket>,
        Endpoints { from, to, unix_socket, kind, id_base }: Endpoints,
        descriptor: i32,
        max_clients: u64,
        now: BootInstant,
    ) -> Result<ClientGuard, TooManyClients> {
        if u64::from(self.count.fetch_add(1, Relaxed)) >= max_clients {
            self.count.fetch_sub(1, Relaxed);
            self.note_refusal(max_clients, now);
            return Err(TooManyClients);
        }
        let client = Arc::new(Client {
            id: id_base + self.last.fetch_add(1, Relaxed) + 1,
            kind,
            forwarded_for: Mutex::default(),
            from,
            to,
            unix_socket,
            descriptor,
            since: now,
            tracking: tracking::TrackingInfo::default(),
            names: Mutex::new(Names { user: "default".into(), ..Names::default() }),
            socket: socket.as_ref().map(|(stream, _)| stream.clone()),
            pushes: pushes::Pushes::new(socket),
            killed: AtomicBool::new(false),
            no_evict: AtomicBool::new(kind == ClientKind::Link),
            no_touch: AtomicBool::new(false),
            follows_redirects: AtomicBool::new(false),
            monitor: AtomicBool::new(false),
            has_feed: AtomicBool::new(false),
            blocked: AtomicBool::new(false),
            awaits_reply: AtomicBool::new(false),
            readonly: AtomicBool::new(false),
            used: AtomicU64::new(now.0),
            command: AtomicUsize::new(usize::MAX),
            db: AtomicU8::new(0),
            resp: AtomicU8::new(2),
            multi: AtomicI32::new(-1),
            queued: AtomicUsize::new(0),
            fieldset_bytes: AtomicUsize::new(0),
            query: AtomicUsize::new(0),
            query_free: AtomicUsize::new(0),
            waiting: AtomicUsize::new(0),
            above_since: AtomicU64::new(u64::MAX),
        });
        self.counts_by_kind[kind as usize].fetch_add(1, Relaxed);
        self.all.lock().insert(client.id, client.clone());
        Ok(ClientGuard { client, clients: self.clone() })
    }

    /// Returns the number of connected clients.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count.load(Relaxed)
    }

    pub(crate) fn count_of(&self, kind: ClientKind) -> u32 {
        self.counts_by_kind[kind as usize].load(Relaxed)
    }

    /// Returns whether more than 97.5% of `max_clients` are connected. The node then refuses exclusive links, to
    /// reserve the remaining connections for direct clients and shared links.
    pub(crate) fn is_crowded(&self, max_clients: u64) -> bool {
        u64::from(self.count()) > max_clients - max_clients / 40
    }

    /// Returns whether another connection would be refused at this value of `maxclients`.
    pub(crate) fn is_full(&self, max_clients: u64) -> bool {
        u64::from(self.count()) >= max_clients
    }

    pub(crate) fn note_refusal(&self, max_clients: u64, now: BootInstant) {
        *self.last_refusal.lock() = Some((now, max_clients));
    }

    /// Returns whether the node is full, or has just refused a connection and has no higher limit since. Short
    /// connections can fill a node between any two looks at its count.
    pub(crate) fn refuses_connections(&self, max_clients: u64, now: BootInstant) -> bool {
        const RECENT: std::time::Duration = std::time::Duration::from_secs(5);
        let last_refusal = *self.last_refusal.lock();
        self.is_full(max_clients)
            || last_refusal.is_some_and(|(at, limit)| now.since(at) < RECENT && max_clients <= limit)
    }

    /// Waits until no client is connected.
    pub async fn all_gone(&self) {
        loop {
            let left = self.left.notified();
            tokio::pin!(left);
            // Register for the notification before checking, so that a disconnect in between is not missed.
            left.as_mut().enable();
            if self.count() == 0 {
                return;
            }
            left.await;
        }
    }

    /// Returns all clients, ordered by id.
    #[must_use]
    pub fn list(&self) -> Vec<Arc<Client>> {
        self.all.lock().values().cloned().collect()
    }

    #[must_use]
    pub fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.all.lock().get(&id).cloned()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use std::net::SocketAddr;

    pub(crate) fn enter(
        clients: &Arc<Clients>,
        most: u64,
        now: BootInstant,
    ) -> Result<ClientGuard, TooManyClients> {
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        clients.add(None, Endpoints::direct(address(5000), address(6379)), 8, most, now)
    }

    #[test]
    fn clients_beyond_the_limit_are_refused_until_one_leaves() {
        let clients = Arc::new(Clients::default());
        let first = enter(&clients, 2, BootInstant(0)).expect("room");
        let second = enter(&clients, 2, BootInstant(0)).expect("room");
        assert!(enter(&clients, 2, BootInstant(0)).is_err());
        assert_eq!((first.client().id, second.client().id, clients.count()), (1, 2, 2));
        drop(first);
        let third = enter(&clients, 2, BootInstant(0)).expect("room again");
        assert_eq!(third.client().id, 3, "ids are not given twice");
        assert_eq!(clients.list().iter().map(|c| c.id).collect::<Vec<_>>(), [2, 3]);
        assert!(clients.get(1).is_none());
    }

    #[test]
    fn refusal_is_reported_for_a_few_seconds_unless_the_limit_is_raised() {
        let (clients, at) = (Arc::new(Clients::default()), |second: u64| BootInstant(second * 1_000_000_000));
        let only = enter(&clients, 1, at(0)).expect("room");
        assert!(enter(&clients, 1, at(0)).is_err());
        drop(only);
        let refuses = |max_clients, second| clients.refuses_connections(max_clients, at(second));
        assert_eq!([refuses(1, 4), refuses(1, 5), refuses(2, 4)], [true, false, false]);
    }
}
