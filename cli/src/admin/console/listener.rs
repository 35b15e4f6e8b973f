//! The console's HTTP/1 server: one request per connection, with limits on connections, size and time.

use super::{Console, routes, updates};
use axum::Router;
use axum::body::Body;
use capstan_io::admission::Places;
use capstan_proto::env::Stream;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tower::ServiceExt;

/// The maximum number of connections. One beyond the limit closes the one that has been idle longest.
const CONNECTIONS_MAX: usize = 4 * updates::STREAMS_MAX;
/// The maximum size of a request line and its headers.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// How long a client may take for the TLS handshake, and again for the head of its request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum lifetime of a connection, also if its client reads nothing.
const CONNECTION_TIMEOUT: Duration = updates::STREAM_LIFETIME.saturating_add(Duration::from_secs(30));
/// The delay after a failed accept, which usually means that no file descriptor is left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves each connection in a task on this thread.
pub(super) async fn accept(listener: TcpListener, console: Arc<Console>) -> Infallible {
    let (places, router) = (Places::new(CONNECTIONS_MAX), routes::router(Arc::clone(&console)));
    loop {
        let Ok((socket, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let served = places
            .reserve()
            .await
            .run(CONNECTION_TIMEOUT, serve(socket, Arc::clone(&console), router.clone()));
        tokio::task::spawn_local(async move {
            if let Err(error) = served.await.unwrap_or_else(|dismissal| Err(io::Error::other(dismissal))) {
                tracing::debug!(%from, %error, "a connection to the console failed");
            }
        });
    }
}

async fn serve(socket: TcpStream, console: Arc<Console>, router: Router) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let mut stream: Stream = Box::new(socket);
    if let Some(tls) = console.env.net.tls().filter(|_| console.has_tls) {
        stream = tokio::time::timeout(HEAD_TIMEOUT, tls.accept_browser(stream)).await??;
    }
    let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        router.clone().oneshot(request.map(Body::new))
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
