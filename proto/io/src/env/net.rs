//! The network abstraction for connections to meta servers and peers. A node's client connections are the hot
//! path and bypass it.

use super::BoxFuture;
use super::accepted::Accepted;
use crate::auth::Secret;
use crate::tls::Tls;
use rustix::net::sockopt;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

/// The length of the accept queue. All nodes connect to a new meta leader at once, and a connection that the
/// kernel drops is only retried after a second.
const LISTEN_BACKLOG: i32 = 4096;
/// The interval between the kernel's probes of an idle connection of [`Net::connect_watched`].
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Such a connection fails when its data or its probes have gone unacknowledged for this long.
const SILENCE_MAX_MILLIS: u32 = 15_000;

/// A connected byte stream.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + std::any::Any {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// A boxed, connected byte stream.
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

/// Opens and accepts connections. Addresses are `host:port`, and the implementation resolves host names.
pub trait Net: Send + Sync + 'static {
    /// Opens a connection. The caller must apply a timeout.
    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>>;
    /// Like `connect`, for requests that must arrive soon or never. Closing the connection discards its unsent data,
    /// and it fails once the other host has not responded for about 15 s, even while it is idle.
    fn connect_watched<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.connect(to)
    }
    /// Binds and listens.
    fn listen<'a>(&'a self, at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;
    /// Resolves a `host:port`. The result is empty if the name is unknown. The caller must apply a timeout.
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Vec<SocketAddr>> {
        Box::pin(async move { address.parse().into_iter().collect() })
    }
    /// Returns the local address that a connection to `to` would use, or `None` if there is no route. Sends
    /// no packets.
    fn source_for(&self, _to: SocketAddr) -> Option<IpAddr> {
        None
    }
    /// Runs the TLS handshake on a connection that a [`Listener`] has accepted, if servers use TLS. The
    /// caller must apply a timeout.
    fn secure(&self, accepted: Stream) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move { Ok(accepted) })
    }
    /// Like `secure`, for a meta port, which also accepts standard gRPC clients.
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
    /// Returns the TLS credentials of this process, if it has any.
    fn tls(&self) -> Option<&Arc<Tls>> {
        None
    }
}

/// A listening socket.
pub trait Listener: Send + 'static {
    /// Accepts the next connection, and returns it with the peer's address.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>>;
    /// Returns the bound address, which has the actual port if port 0 was requested.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// The real network.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealNet;

impl RealNet {
    /// Returns this process's limit on open file descriptors.
    #[must_use]
    pub fn descriptors() -> usize {
        getrlimit(Resource::Nofile).current.and_then(|most| most.try_into().ok()).unwrap_or(usize::MAX)
    }

    /// Raises the limit on open file descriptors to the hard limit. The usual 1,024 are exhausted by 500
    /// nodes.
    pub fn raise_descriptors() -> io::Result<()> {
        let maximum = getrlimit(Resource::Nofile).maximum;
        Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
    }
}

async fn connect_socket(to: &str) -> io::Result<tokio::net::TcpStream> {
    let socket = tokio::net::TcpStream::connect(to).await?;
    socket.set_nodelay(true)?;
    Ok(socket)
}

impl Net for RealNet {
    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move { Ok(Box::new(connect_socket(to).await?) as Stream) })
    }

    fn connect_watched<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let socket = connect_socket(to).await?;
            sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
            sockopt::set_socket_keepalive(&socket, true)?;
            sockopt::set_tcp_keepidle(&socket, KEEPALIVE_INTERVAL)?;
            sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_INTERVAL)?;
            sockopt::set_tcp_user_timeout(&socket, SILENCE_MAX_MILLIS)?;
            Ok(Box::new(socket) as Stream)
        })
    }

    fn listen<'a>(&'a self, at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = tokio::net::TcpListener::bind(at).await?;
            rustix::net::listen(&listener, LISTEN_BACKLOG)?;
            Ok(Box::new(listener) as Box<dyn Listener>)
        })
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Vec<SocketAddr>> {
        Box::pin(async move { tokio::net::lookup_host(address).await.into_iter().flatten().collect() })
    }

    fn source_for(&self, to: SocketAddr) -> Option<IpAddr> {
        let any: IpAddr =
            if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        // Connecting a UDP socket only consults the routing table.
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(to).and_then(|()| socket.local_addr()).ok().map(|local| local.ip())
    }
}

impl Listener for tokio::net::TcpListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = tokio::net::TcpListener::accept(self).await?;
            stream.set_nodelay(true)?;
            Ok((Box::new(Accepted::new(stream)) as Stream, from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        tokio::net::TcpListener::local_addr(self)
    }
}
