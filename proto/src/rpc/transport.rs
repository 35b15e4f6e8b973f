//! gRPC over the net seam: how a channel to a meta server is made, and what a meta server accepts connections with.
//!
//! A connection begins with [`crate::auth::handshake`] before the first byte of HTTP/2, or is one of [`super::guests`]. Nothing
//! here waits without a bound: dialling, the handshake and the first byte of a peer have limits, silent peers are
//! found by HTTP/2 pings.

use super::door::{Door, Entered};
use super::guests::{Guest, Guests};
use crate::auth::{Secret, Service, Side, handshake};
use crate::env::{BoxFuture, Env, Listener, Stream};
use hyper_util::rt::TokioIo;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint};

/// The largest message that a client or a server decodes: a whole cluster state with room to spare.
pub const MESSAGE_MAX: usize = 64 << 20;
/// A peer that answers no ping for so long after [`PING_EVERY`] is gone.
pub const PING_TIMEOUT: Duration = Duration::from_millis(1500);
/// How often a silent connection is pinged.
pub const PING_EVERY: Duration = Duration::from_millis(1000);
/// A server that cannot be dialled within this is unreachable.
pub const DIAL_LIMIT: Duration = Duration::from_secs(2);
/// A peer that has authenticated but says nothing for so long is cut off.
const FIRST_BYTE_LIMIT: Duration = Duration::from_secs(10);
/// Connections at once, those in their handshake included; above it new ones are closed at once.
const CONNECTIONS_MAX: usize = 16_384;
/// Authenticated connections that wait for the server to take them.
const ACCEPT_QUEUE: usize = 64;
/// After a failed accept (out of descriptors) wait so long.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// An address that no channel can be made to.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a valid HOST:PORT")]
pub struct BadAddress(pub String);

/// A channel to one meta server. It dials when it is first used and again after every break; the caller bounds each
/// call by a timeout of its own. Unknown, Unavailable, Cancelled and DeadlineExceeded all mean: try another server.
pub fn channel(env: &Env, secret: &Secret, address: &str) -> Result<Channel, BadAddress> {
    channel_over(address, dialer(env, secret))
}

/// A channel to one meta server for large messages. It sends no pings, which on a slow link would time out behind the
/// message, so the caller must detect a dead peer.
pub fn bulk_channel(env: &Env, secret: &Secret, address: &str) -> Result<Channel, BadAddress> {
    Ok(connect_lazily(&endpoint(address)?, address, dialer(env, secret)))
}

fn dialer(
    env: &Env,
    secret: &Secret,
) -> impl Fn(Arc<str>) -> BoxFuture<'static, io::Result<Stream>> + Send + use<> {
    let (env, secret) = (env.clone(), secret.clone());
    move |address| {
        let (env, secret) = (env.clone(), secret.clone());
        Box::pin(async move { dial(&env, Service::Meta, &secret, &address).await })
    }
}

/// A [`channel`] over connections that `open` makes, each within [`DIAL_LIMIT`].
pub(super) fn channel_over(
    address: &str,
    open: impl Fn(Arc<str>) -> BoxFuture<'static, io::Result<Stream>> + Send + 'static,
) -> Result<Channel, BadAddress> {
    let endpoint = endpoint(address)?
        .http2_keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true);
    Ok(connect_lazily(&endpoint, address, open))
}

fn endpoint(address: &str) -> Result<Endpoint, BadAddress> {
    let bad = || BadAddress(address.to_owned());
    let (host, port) = address.rsplit_once(':').ok_or_else(bad)?;
    if host.is_empty() || port.parse::<u16>().is_err() {
        return Err(bad());
    }
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|_| bad())?;
    Ok(endpoint.initial_stream_window_size(1 << 20).initial_connection_window_size(4 << 20))
}

fn connect_lazily(
    endpoint: &Endpoint,
    address: &str,
    open: impl Fn(Arc<str>) -> BoxFuture<'static, io::Result<Stream>> + Send + 'static,
) -> Channel {
    let address = Arc::<str>::from(address);
    // One type for all callers, so that the connector is compiled once.
    let open: Box<dyn Fn(Arc<str>) -> BoxFuture<'static, io::Result<Stream>> + Send> = Box::new(open);
    let connector = tower::service_fn(move |_: tonic::transport::Uri| {
        let opening = open(Arc::clone(&address));
        async move { in_time(opening).await.map(TokioIo::new) }
    });
    endpoint.connect_with_connector_lazy(connector)
}

/// `localhost`, `127.x.y.z` or `[::1]`, with a port.
#[must_use]
pub fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Opens an authenticated connection, within [`DIAL_LIMIT`].
pub async fn dial(env: &Env, service: Service, secret: &Secret, address: &str) -> io::Result<Stream> {
    let opening = async {
        let mut stream = env.net.connect(address).await?;
        handshake(&mut stream, Side::Dialer, service, secret, &*env.random).await?;
        Ok(stream)
    };
    in_time(opening).await
}

async fn in_time(opening: impl Future<Output = io::Result<Stream>>) -> io::Result<Stream> {
    match tokio::time::timeout(DIAL_LIMIT, opening).await {
        Ok(result) => result,
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "connection timed out")),
    }
}

/// Where a call comes from. It is in the extensions of every request.
#[derive(Debug, Clone)]
pub struct Origin {
    /// The other end of its connection.
    pub from: SocketAddr,
    /// `None` if the connection has proved the cluster secret.
    pub guest: Option<Arc<Guest>>,
}

/// A connection that was let in, as a gRPC server takes it.
pub struct Accepted {
    stream: Stream,
    origin: Origin,
    /// Ready when a guest has to go.
    stay: Option<BoxFuture<'static, ()>>,
    /// Until the first byte came.
    silent_until: Option<Pin<Box<tokio::time::Sleep>>>,
    _place: OwnedSemaphorePermit,
}

impl Accepted {
    /// Checked for reads and for writes: a guest that takes no answer must go too.
    fn may_stay(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.stay.as_mut().is_some_and(|stay| stay.as_mut().poll(cx).is_ready()) {
            self.stay = None;
        }
        match self.origin.guest.is_some() && self.stay.is_none() {
            true => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the client has not logged in, or its place is needed",
            )),
            false => Ok(()),
        }
    }
}

impl Connected for Accepted {
    type ConnectInfo = Origin;

    fn connect_info(&self) -> Origin {
        self.origin.clone()
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.may_stay(cx)?;
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        if let Some(limit) = &mut self.silent_until {
            if buf.filled().len() > before {
                self.silent_until = None;
            } else if polled.is_pending() && limit.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the peer sent nothing")));
            }
        }
        polled
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.may_stay(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.may_stay(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.may_stay(cx)?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Accepts connections, with the [`Origin`] of each, until the returned stream is dropped: give it to
/// `tonic::transport::Server::serve_with_incoming`.
pub fn incoming(
    door: Door,
    mut listener: Box<dyn Listener>,
) -> tokio_stream::wrappers::ReceiverStream<io::Result<Accepted>> {
    let (taken, ready) = mpsc::channel(ACCEPT_QUEUE);
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let door = Arc::new((door, Guests::new()));
    tokio::spawn(async move {
        loop {
            let accepted = tokio::select! {
                biased;
                () = taken.closed() => return,
                accepted = listener.accept() => accepted,
            };
            let (stream, from) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };
            let Ok(place) = Arc::clone(&places).try_acquire_owned() else {
                tracing::debug!(%from, "connection closed: {CONNECTIONS_MAX} are open");
                continue;
            };
            tokio::spawn(welcome(Arc::clone(&door), stream, from, place, taken.clone()));
        }
    });
    tokio_stream::wrappers::ReceiverStream::new(ready)
}

async fn welcome(
    door: Arc<(Door, Guests)>,
    stream: Stream,
    from: SocketAddr,
    place: OwnedSemaphorePermit,
    taken: mpsc::Sender<io::Result<Accepted>>,
) {
    let (door, guests) = &*door;
    let (stream, (guest, stay)) = match door.admit_to_meta(stream, from).await {
        Some(Entered::Trusted(stream)) => (stream, (None, None)),
        Some(Entered::Guest(stream, certificate)) => (stream, Some(guests.add(certificate)).unzip()),
        None => return,
    };
    let origin = Origin { from, guest };
    let silent_until = Some(Box::pin(tokio::time::sleep(FIRST_BYTE_LIMIT)));
    // If the server has ended meanwhile nobody misses this connection.
    let _ = taken.send(Ok(Accepted { stream, origin, stay, silent_until, _place: place })).await;
}
