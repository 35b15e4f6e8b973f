//! The two ends of a client's connection, and how CLIENT LIST, MONITOR and the slow log show them.

use super::{Client, ClientGuard, ClientKind, Clients, TooManyClients};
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
    pub(super) kind: ClientKind,
    /// Added to the client's id.
    pub(super) id_base: u64,
}

impl Endpoints {
    pub(crate) fn of_tcp(socket: &TcpStream) -> Self {
        let nowhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        Self::direct(socket.peer_addr().unwrap_or(nowhere), socket.local_addr().unwrap_or(nowhere))
    }

    pub(super) const fn direct(from: SocketAddr, to: SocketAddr) -> Self {
        Self { from, to, unix_socket: None, kind: ClientKind::Direct, id_base: 0 }
    }

    /// Returns the endpoints of a gateway's link to the peer port `to`.
    pub(crate) fn of_link(from: SocketAddr, to: SocketAddr) -> Self {
        Self { kind: ClientKind::Link, ..Self::direct(from, to) }
    }

    /// Marks the client as one of the gateway, if it has connected to `gateway_port`.
    pub(crate) fn with_gateway(self, gateway_port: Option<u16>, id_base: u64) -> Self {
        match Some(self.to.port()) == gateway_port {
            true => Self { kind: ClientKind::Gateway, id_base, ..self },
            false => self,
        }
    }

    /// Returns the number of connections at which this one is refused.
    pub(crate) const fn limit(&self, max_clients: u64) -> u64 {
        match self.kind {
            ClientKind::Gateway => super::gateway_client_limit(max_clients),
            ClientKind::Direct | ClientKind::Link => max_clients,
        }
    }

    /// Returns the endpoints of a client of the Unix socket at `path`. Both addresses are loopback with port
    /// 0, so every rule for local clients applies to it, and no rule for a particular port.
    pub(crate) fn of_unix_socket(path: Arc<str>) -> Self {
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        Self { unix_socket: Some(path), ..Self::direct(local, local) }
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
        self.add(None, Endpoints::direct(from, to), -1, u64::MAX, now)
    }
}

impl Client {
    /// Returns the client's address as Redis shows it. During a link's request, that is the gateway client's.
    #[must_use]
    pub fn shown_address(&self) -> String {
        self.shown(self.forwarded_for.lock().unwrap_or(self.from))
    }

    pub(crate) fn set_forwarded_for(&self, address: Option<SocketAddr>) {
        *self.forwarded_for.lock() = address;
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
