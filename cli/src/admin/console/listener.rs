//! The console's HTTP/1 server: one request per connection, with limits on connections, size and time.

use super::{Console, routes, updates};
use axum::Router;
use axum::body::Body;
use capstan_io::admission::Places;
use capstan_proto::env::Stream;
use futures_util::TryFutureExt;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tower::ServiceExt;

/// The maximum number of connections, beside streams. One beyond the limit closes the one that has been idle
/// longest.
const CONNECTIONS_MAX: usize = 4 * updates::STREAMS_MAX;
/// The maximum size of a request line and its headers. A proxy with single sign-on adds several large tokens.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// How long a client may take for the TLS handshake, and again for the head of its request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum lifetime of a connection, also if its client reads nothing.
const CONNECTION_TIMEOUT: Duration = updates::STREAM_LIFETIME.saturating_add(Duration::from_secs(30));
/// The delay after a failed accept, which usually means that no file descriptor is left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves each connection in a task on this thread.
pub(super) async fn accept(listener: TcpListener, console: Arc<Console>) -> ! {
    let (places, router) = (Places::new(CONNECTIONS_MAX), routes::router(Arc::clone(&console)));
    loop {
        let Ok((socket, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (place, console, router) = (places.reserve().await, Arc::clone(&console), router.clone());
        tokio::task::spawn_local(async move {
            let has_stream = Notify::new();
            let serving =
                tokio::time::timeout(CONNECTION_TIMEOUT, serve(socket, console, router, &has_stream));
            let mut serving = pin!(async { serving.await? });
            // A stream of updates has a limit of its own. It gives up its place, so that it is not evicted.
            let until_stream = async {
                tokio::select! {
                    biased;
                    served = &mut serving => Some(served),
                    () = has_stream.notified() => None,
                }
            };
            let served = match place.run(CONNECTION_TIMEOUT, until_stream).await {
                Ok(Some(served)) => served,
                Ok(None) => serving.await,
                Err(dismissal) => Err(io::Error::other(dismissal)),
            };
            if let Err(error) = served {
                tracing::debug!(%from, %error, "a connection to the console failed");
            }
        });
    }
}

/// Answers one request, and notifies `has_stream` if the response is a stream of updates.
async fn serve(
    socket: TcpStream,
    console: Arc<Console>,
    router: Router,
    has_stream: &Notify,
) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let mut stream: Stream = Box::new(socket);
    if let Some(tls) = console.env.net.tls().filter(|_| console.has_tls) {
        stream = tokio::time::timeout(HEAD_TIMEOUT, tls.accept_browser(stream)).await??;
    }
    let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        let is_for_updates = request.uri().path() == updates::PATH;
        router.clone().oneshot(request.map(Body::new)).inspect_ok(move |response| {
            if is_for_updates && response.status().is_success() {
                has_stream.notify_one();
            }
        })
    });
    let served = http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(HEAD_BYTES_MAX)
        .max_header_size(HEAD_BYTES_MAX)
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service);
    served.await.map_err(io::Error::other)
}
