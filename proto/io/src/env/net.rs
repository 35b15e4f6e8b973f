//! Connections between servers: meta, peers. Client connections of a node do not pass here (hot path).

use super::BoxFuture;
use crate::auth::Secret;
use crate::tls::Tls;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};

/// Connections that may wait to be accepted. All nodes come at once to a new leader, and whom the kernel turns away tries again
/// after a second.
const BACKLOG: i32 = 4096;

/// A connected byte stream.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// A connected byte stream behind the seam.
pub type Stream = Box<dyn Io>;

/// A connection to a meta port, after the TLS handshake if there was one.
#[allow(missing_debug_implementations)]
pub enum Secured {
    /// Plain text.
    Plain(Stream),
    /// Mutual TLS. The handshake of the cluster secret follows.
    Peer(Stream),
    /// TLS with a standard gRPC client, and the common name of its certificate, if it presented one.
    Guest(Stream, Option<String>),
}

/// Connects and listens. Addresses are `host:port`; a name is resolved by the side that implements this.
pub trait Net: Send + Sync + 'static {
    /// Opens a connection. The caller bounds the wait.
    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>>;
    /// Binds and listens.
    fn listen<'a>(&'a self, at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;
    /// The addresses behind a `host:port`; none if its name is unknown. The caller bounds the wait.
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Vec<SocketAddr>> {
        Box::pin(async move { address.parse().into_iter().collect() })
    }
    /// The local address that a connection to this one has, if there is a route. Nothing is sent.
    fn source_for(&self, _to: SocketAddr) -> Option<IpAddr> {
        None
    }
    /// Runs the TLS handshake on a connection that a [`Listener`] has accepted, if servers use TLS. The caller bounds the wait.
    fn secure(&self, accepted: Stream) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move { Ok(accepted) })
    }
    /// The same for a meta port, which also takes standard gRPC clients.
    fn secure_meta<'a>(
        &'a self,
        accepted: Stream,
        _secret: &'a Secret,
    ) -> BoxFuture<'a, io::Result<Secured>> {
        Box::pin(async move { self.secure(accepted).await.map(Secured::Plain) })
    }
    /// Opens a connection without the TLS that servers use between themselves.
    fn connect_plain<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.connect(to)
    }
    /// The TLS credentials of this process, if it has any.
    fn tls(&self) -> Option<&Arc<Tls>> {
        None
    }
}

/// A listening socket.
pub trait Listener: Send + 'static {
    /// The next connection and who opened it.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>>;
    /// The address that is really bound (port 0 asks for any).
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// The machine's own network.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealNet;

impl RealNet {
    /// How many sockets and files this process may have open.
    #[must_use]
    pub fn descriptors() -> usize {
        getrlimit(Resource::Nofile).current.and_then(|most| most.try_into().ok()).unwrap_or(usize::MAX)
    }

    /// As many as the system allows, from now on: the usual 1,024 are used up by 500 nodes.
    pub fn raise_descriptors() -> io::Result<()> {
        let maximum = getrlimit(Resource::Nofile).maximum;
        Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
    }
}

impl Net for RealNet {
    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let stream = tokio::net::TcpStream::connect(to).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Stream)
        })
    }

    fn listen<'a>(&'a self, at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = tokio::net::TcpListener::bind(at).await?;
            rustix::net::listen(&listener, BACKLOG)?;
            Ok(Box::new(listener) as Box<dyn Listener>)
        })
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Vec<SocketAddr>> {
        Box::pin(async move { tokio::net::lookup_host(address).await.into_iter().flatten().collect() })
    }

    fn source_for(&self, to: SocketAddr) -> Option<IpAddr> {
        let any: IpAddr =
            if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        // Connecting a datagram socket only asks the routing table.
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(to).and_then(|()| socket.local_addr()).ok().map(|local| local.ip())
    }
}

impl Listener for tokio::net::TcpListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = tokio::net::TcpListener::accept(self).await?;
            stream.set_nodelay(true)?;
            Ok((Box::new(stream) as Stream, from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        tokio::net::TcpListener::local_addr(self)
    }
}
