//! gRPC over the `Net` abstraction: channels to meta servers, and the accept loop of a meta server.
//!
//! A connection either runs [`crate::auth::handshake`] before the first byte of HTTP/2, or is one of the
//! [`super::guests`]. Every wait is bounded: dialling, the handshake and a peer's first byte have timeouts,
//! and HTTP/2 pings detect dead peers.

use super::authenticator::{AdmittedStream, Authenticator};
use super::guests::{Guest, Guests};
use crate::auth::{Secret, Service, Side, handshake};
use crate::env::{BoxFuture, Env, Listener, Stream};
use capstan_io::admission::{Place, sleep_while_running};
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

/// The maximum size in bytes of a message that a client or server decodes. A whole cluster state fits easily.
pub const MESSAGE_MAX: usize = 64 << 20;
/// A peer is considered dead if it does not answer a ping within this time.
pub const PING_TIMEOUT: Duration = Duration::from_millis(1500);
/// How often an idle connection is pinged.
pub const PING_EVERY: Duration = Duration::from_millis(1000);
/// The timeout for opening a connection, including its handshakes.
pub const DIAL_LIMIT: Duration = Duration::from_secs(2);
/// An authenticated peer is disconnected if it sends no first byte within this time.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of connections, including those in their handshake. Further connections are closed
/// immediately.
const CONNECTIONS_MAX: usize = 16_384;
/// The maximum number of authenticated connections queued for the gRPC server.
const ACCEPT_QUEUE: usize = 64;
/// The delay after a failed accept, which usually means that no file descriptor is left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// An address that is not a valid `HOST:PORT`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a valid HOST:PORT")]
pub struct BadAddress(pub String);

/// Creates a channel to one meta server. It connects on first use and reconnects after every failure. The
/// caller must apply a timeout to each call, and should try another server after the gRPC codes Unknown,
/// Unavailable, Cancelled and DeadlineExceeded.
pub fn channel(env: &Env, secret: &Secret, address: &str) -> Result<Channel, BadAddress> {
    channel_over(address, dialer(env, secret))
}

/// Creates a channel to one meta server for large messages. It sends no pings, which on a slow link would
/// time out behind the message, so the caller must detect a dead peer.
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

/// Like [`channel`], but opens each connection with `open`, within [`DIAL_LIMIT`].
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
    // Box the closure, so that the connector is compiled only once for all callers.
    let open: Box<dyn Fn(Arc<str>) -> BoxFuture<'static, io::Result<Stream>> + Send> = Box::new(open);
    let connector = tower::service_fn(move |_: tonic::transport::Uri| {
        let opening = open(Arc::clone(&address));
        async move { with_dial_timeout(opening).await.map(TokioIo::new) }
    });
    endpoint.connect_with_connector_lazy(connector)
}

/// Returns whether the host of a `host:port` is `localhost`, `127.x.y.z` or `[::1]`.
#[must_use]
pub fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Opens an authenticated connection, within [`DIAL_LIMIT`].
pub async fn dial(env: &Env, service: Service, secret: &Secret, address: &str) -> io::Result<Stream> {
    dial_with(env, service, secret, env.net.connect(address)).await
}

/// Like [`dial`], on the connection that `connecting` opens.
pub async fn dial_with(
    env: &Env,
    service: Service,
    secret: &Secret,
    connecting: impl Future<Output = io::Result<Stream>>,
) -> io::Result<Stream> {
    let opening = async {
        let mut stream = connecting.await?;
        handshake(&mut stream, Side::Dialer, service, secret, &*env.random).await?;
        Ok(stream)
    };
    with_dial_timeout(opening).await
}

async fn with_dial_timeout(opening: impl Future<Output = io::Result<Stream>>) -> io::Result<Stream> {
    match tokio::time::timeout(DIAL_LIMIT, opening).await {
        Ok(result) => result,
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "connection timed out")),
    }
}

/// The origin of a call, stored in the extensions of every request.
#[derive(Debug, Clone)]
pub struct Origin {
    /// The remote address of the connection.
    pub from: SocketAddr,
    /// The state of a connection that has not proved the cluster secret, and must log in with a token or
    /// certificate instead. `None` if it has proved the secret.
    pub guest: Option<Arc<Guest>>,
}

/// An admitted connection, ready to be served by the gRPC server.
pub struct Accepted {
    stream: Stream,
    origin: Origin,
    /// For a connection that has not proved the cluster secret, a future that completes when it must be
    /// closed.
    eviction: Option<BoxFuture<'static, ()>>,
    /// The deadline for the peer's first byte; `None` once that has arrived.
    first_byte_deadline: Option<BoxFuture<'static, ()>>,
    _permit: OwnedSemaphorePermit,
}

impl Accepted {
    /// Fails if the connection has not proved the cluster secret, and has been evicted or did not log in in
    /// time. Writes check this as well as reads, because a client that stops reading its responses would
    /// block the server in a write.
    fn check_not_evicted(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.eviction.as_mut().is_some_and(|stay| stay.as_mut().poll(cx).is_ready()) {
            self.eviction = None;
        }
        match self.origin.guest.is_some() && self.eviction.is_none() {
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
        self.check_not_evicted(cx)?;
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        if let Some(limit) = &mut self.first_byte_deadline {
            if buf.filled().len() > before {
                self.first_byte_deadline = None;
            } else if polled.is_pending() && limit.as_mut().poll(cx).is_ready() {
                // A finished future must not be polled again, but every further read must fail.
                *limit = Box::pin(std::future::poll_fn(|_| Poll::Ready(())));
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the peer sent nothing")));
            }
        }
        polled
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check_not_evicted(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_not_evicted(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_not_evicted(cx)?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Accepts connections, each with its [`Origin`], until the returned stream is dropped. Pass the stream to
/// `tonic::transport::Server::serve_with_incoming`.
pub fn incoming(
    door: Authenticator,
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
            let pending = door.0.reserve().await;
            tokio::spawn(admit_connection(Arc::clone(&door), pending, stream, from, place, taken.clone()));
        }
    });
    tokio_stream::wrappers::ReceiverStream::new(ready)
}

async fn admit_connection(
    door: Arc<(Authenticator, Guests)>,
    pending: Place,
    stream: Stream,
    from: SocketAddr,
    place: OwnedSemaphorePermit,
    taken: mpsc::Sender<io::Result<Accepted>>,
) {
    let (door, guests) = &*door;
    let (stream, (guest, stay)) = match door.admit_to_meta(pending, stream, from).await {
        Some(AdmittedStream::Trusted(stream)) => (stream, (None, None)),
        Some(AdmittedStream::Guest(stream, certificate)) => (stream, Some(guests.add(certificate)).unzip()),
        None => return,
    };
    let origin = Origin { from, guest };
    let silent_until: BoxFuture<'static, ()> = Box::pin(sleep_while_running(FIRST_BYTE_TIMEOUT));
    // Sending fails only if the server has stopped, in which case the connection is not needed.
    let _ = taken
        .send(Ok(Accepted {
            stream,
            origin,
            eviction: stay,
            first_byte_deadline: Some(silent_until),
            _permit: place,
        }))
        .await;
}
