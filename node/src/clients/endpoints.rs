//! The two ends of a client's connection, and how CLIENT LIST, MONITOR and the slow log show them.

use super::{Client, ClientGuard, Clients, TooManyClients};
use capstan_proto::env::BootInstant;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::net::TcpStream;

/// The addresses of a connection.
#[derive(Debug)]
pub(crate) struct Endpoints {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
    pub(super) unix_socket: Option<Arc<str>>,
}

impl Endpoints {
    pub(crate) fn of_tcp(socket: &TcpStream) -> Self {
        let nowhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        Self {
            from: socket.peer_addr().unwrap_or(nowhere),
            to: socket.local_addr().unwrap_or(nowhere),
            unix_socket: None,
        }
    }

    /// Returns the endpoints of a client of the Unix socket at `path`. Both addresses are loopback with port
    /// 0, so every rule for local clients applies to it, and no rule for a particular port.
    pub(crate) fn of_unix_socket(path: Arc<str>) -> Self {
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        Self { from: local, to: local, unix_socket: Some(path) }
    }
}

impl Clients {
    /// Registers a client of the address `to` that has no socket, as the simulation's clients are.
    pub fn register_without_socket(
        self: &Arc<Self>,
        to: SocketAddr,
        now: BootInstant,
    ) -> Result<ClientGuard, TooManyClients> {
        let from = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        self.add(None, Endpoints { from, to, unix_socket: None }, -1, u64::MAX, now)
    }
}

impl Client {
    /// Returns the client's address as Redis shows it.
    #[must_use]
    pub fn shown_address(&self) -> String {
        self.shown(self.from)
    }

    /// Returns the address that the client connected to, as Redis shows it.
    #[must_use]
    pub fn shown_local_address(&self) -> String {
        self.shown(self.to)
    }

    fn shown(&self, address: SocketAddr) -> String {
        self.unix_socket.as_ref().map_or_else(|| address.to_string(), |path| format!("{path}:0"))
    }
}
