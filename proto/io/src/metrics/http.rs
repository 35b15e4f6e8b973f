//! The HTTP/1 server of the metrics port: one request per connection, with limits on connections, size and
//! time.

use super::{EndpointError, Reason, Reporter};
use crate::admission::{Places, timeout_while_running};
use crate::env::{Env, Listener, Stream};
use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// The module's path in release 0.2.0, which operators' log filters may name.
const LOG_TARGET: &str = "capstan_proto::metrics::http";

/// The maximum number of connections per listening address. A connection beyond the limit closes an idle
/// one, so idle connections cannot lock out a health probe.
const CONNECTIONS_MAX: usize = 32;
/// The maximum size of a request line and its headers.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// The maximum lifetime of a connection, without the time in which its TLS handshake waits for a CPU.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for producing the response to `/metrics` or `/readyz`.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
/// The delay after a failed accept, which usually means that no file descriptor is left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const _: () = assert!(RESPONSE_TIMEOUT.as_secs() < CONNECTION_TIMEOUT.as_secs());

const PLAIN: &str = "text/plain; charset=utf-8";
const EXPOSITION: &str = "text/plain; version=0.0.4; charset=utf-8";

type Answer = Response<Full<Bytes>>;

/// Starts the server's thread and waits until it is listening. The thread exits when the sender of `closed`
/// is dropped.
pub(super) async fn spawn(
    reporter: Arc<Reporter>,
    bind: String,
    port: u16,
    closed: oneshot::Receiver<()>,
) -> Result<(), EndpointError> {
    const NAME: &str = "capstan-metrics";
    let (tell, told) = oneshot::channel::<Result<(), EndpointError>>();
    std::thread::Builder::new().name(NAME.to_owned()).spawn(move || {
        let runtime =
            match tokio::runtime::Builder::new_current_thread().thread_name(NAME).enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => return drop(tell.send(Err(error.into()))),
            };
        runtime.block_on(async {
            let listeners = listen(&reporter.env, &bind, port).await;
            let turn = || Arc::new(Semaphore::new(1));
            let routes = Arc::new(Routes { reporter, scraping: turn(), probing: turn() });
            let _ = tell.send(listeners.map(|listeners| {
                for listener in listeners {
                    tokio::spawn(accept(listener, Arc::clone(&routes)));
                }
            }));
            let _ = closed.await;
        });
        runtime.shutdown_background();
    })?;
    told.await.map_err(io::Error::other)?
}

/// Listens on every address of `bind`. An address with a leading `-` is skipped if it cannot be bound.
async fn listen(env: &Env, bind: &str, port: u16) -> Result<Vec<Box<dyn Listener>>, EndpointError> {
    let mut wanted = Vec::new();
    for word in bind.split_ascii_whitespace() {
        let (name, is_optional) = word.strip_prefix('-').map_or((word, false), |name| (name, true));
        let addresses = resolve(env, name, port).await;
        if addresses.is_empty() && !is_optional {
            let error = io::Error::other("the name cannot be resolved");
            return Err(EndpointError::Listen { at: format!("{name}:{port}"), error });
        }
        wanted.extend(addresses.into_iter().map(|address| (address, is_optional)));
    }
    // Bind the IPv6 wildcard first: it usually covers IPv4 too, and then cannot be bound after an IPv4
    // address.
    let covers_all = |address: &SocketAddr| address.ip() == Ipv6Addr::UNSPECIFIED;
    wanted.sort_by_key(|(address, is_optional)| (!covers_all(address), *address, *is_optional));
    wanted.dedup_by_key(|(address, _)| *address);
    let (mut listeners, mut is_covered) = (Vec::new(), false);
    for (address, is_optional) in wanted {
        let at = address.to_string();
        let listener = env.net.listen(&at).await;
        match listener {
            Ok(listener) => {
                tracing::info!(target: LOG_TARGET, %address, "listening for metrics");
                is_covered |= covers_all(&address);
                listeners.push(listener);
            }
            Err(error) if is_covered && error.kind() == io::ErrorKind::AddrInUse => {}
            Err(error) if is_optional => {
                tracing::debug!(target: LOG_TARGET, %address, %error, "not listening for metrics")
            }
            Err(error) => return Err(EndpointError::Listen { at, error }),
        }
    }
    if listeners.is_empty() {
        tracing::warn!(
            target: LOG_TARGET,
            bind,
            port,
            "no metrics are served: the port cannot be opened at any of these addresses"
        );
    }
    Ok(listeners)
}

async fn resolve(env: &Env, name: &str, port: u16) -> Vec<SocketAddr> {
    let ip: IpAddr = match name.trim_start_matches('[').trim_end_matches(']') {
        "*" => Ipv4Addr::UNSPECIFIED.into(),
        "::*" => Ipv6Addr::UNSPECIFIED.into(),
        bare => match bare.parse() {
            Ok(ip) => ip,
            Err(_) => return env.net.resolve(&format!("{bare}:{port}")).await,
        },
    };
    vec![SocketAddr::new(ip, port)]
}

/// Accepts the connections of one address.
async fn accept(mut listener: Box<dyn Listener>, routes: Arc<Routes>) {
    let places = Places::new(CONNECTIONS_MAX);
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(target: LOG_TARGET, %error, "a connection to the metrics port was not accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let served = places.reserve().await.run(CONNECTION_TIMEOUT, connection(stream, Arc::clone(&routes)));
        tokio::spawn(async move {
            if let Err(error) = served.await.unwrap_or_else(|dismissal| Err(io::Error::other(dismissal))) {
                tracing::debug!(target: LOG_TARGET, %from, %error, "a connection to the metrics port failed");
            }
        });
    }
}

/// Serves the single request of an accepted connection.
async fn connection(stream: Stream, routes: Arc<Routes>) -> io::Result<()> {
    let stream = match routes.reporter.env.net.tls() {
        Some(tls) => tls.accept_scraper(stream).await?,
        None => stream,
    };
    let service = service_fn(move |request: Request<hyper::body::Incoming>| {
        let (routes, method, uri) = (Arc::clone(&routes), request.method().clone(), request.uri().clone());
        async move { Ok::<_, !>(routes.answer(&method, uri.path()).await) }
    });
    let served = http1::Builder::new()
        .keep_alive(false)
        .half_close(true)
        .max_buf_size(HEAD_BYTES_MAX)
        .max_header_size(HEAD_BYTES_MAX)
        .header_read_timeout(None)
        .serve_connection(TokioIo::new(stream), service);
    served.await.map_err(io::Error::other)
}

struct Routes {
    reporter: Arc<Reporter>,
    /// Limits `/metrics` to one request at a time.
    scraping: Arc<Semaphore>,
    /// Limits `/readyz`, `/primary` and `/active` to one request at a time. It is separate from `scraping`, so that a
    /// probe does not wait for a scrape.
    probing: Arc<Semaphore>,
}

impl Routes {
    async fn answer(&self, method: &Method, path: &str) -> Answer {
        // HAProxy checks with OPTIONS unless it is told otherwise.
        let is_proxy_check = method == Method::OPTIONS && matches!(path, "/primary" | "/active");
        if method != Method::GET && method != Method::HEAD && !is_proxy_check {
            let mut answer = text(StatusCode::METHOD_NOT_ALLOWED, PLAIN, "use GET\n");
            answer.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return answer;
        }
        match path {
            "/healthz" => verdict(&self.reporter.unhealthy()),
            "/readyz" => self.off_thread(&self.probing, |reporter| verdict(&reporter.unready())).await,
            "/primary" => self.off_thread(&self.probing, primary).await,
            "/active" => self.off_thread(&self.probing, active).await,
            "/metrics" => self.off_thread(&self.scraping, metrics).await,
            _ => text(
                StatusCode::NOT_FOUND,
                PLAIN,
                "this port serves /metrics, /healthz, /readyz and, on a data node, /primary and /active\n",
            ),
        }
    }

    /// Builds a response with `make` on a blocking thread. `make` takes the server's locks, and waiting for
    /// them on the HTTP thread would delay `/healthz`.
    async fn off_thread(&self, turn: &Arc<Semaphore>, make: fn(&Reporter) -> Answer) -> Answer {
        let (reporter, turn) = (Arc::clone(&self.reporter), Arc::clone(turn));
        let made = async move {
            let permit = turn.acquire_owned().await.ok()?;
            let task = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                make(&reporter)
            });
            task.await.ok()
        };
        let made = timeout_while_running(RESPONSE_TIMEOUT, made).await.flatten();
        made.unwrap_or_else(|| {
            verdict(&[Reason::new("stalled", "the server's state could not be read in time")])
        })
    }
}

fn primary(reporter: &Reporter) -> Answer {
    match reporter.not_primary() {
        Some(reasons) => verdict(&reasons),
        None => text(StatusCode::NOT_FOUND, PLAIN, "only a data node serves /primary\n"),
    }
}

fn active(reporter: &Reporter) -> Answer {
    match reporter.source.not_active() {
        Some(reasons) => verdict(&reasons),
        None => text(StatusCode::NOT_FOUND, PLAIN, "only a data node serves /active\n"),
    }
}

fn metrics(reporter: &Reporter) -> Answer {
    match reporter.metrics() {
        Ok(page) => text(StatusCode::OK, EXPOSITION, page),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, PLAIN, format!("{error}\n")),
    }
}

/// Returns 200 with `ok` if there are no reasons, and otherwise 503 with one line per reason.
fn verdict(reasons: &[Reason]) -> Answer {
    if reasons.is_empty() {
        return text(StatusCode::OK, PLAIN, "ok\n");
    }
    let line =
        |reason: &Reason| [reason.kind, ": ", &reason.text.replace(char::is_control, " "), "\n"].concat();
    text(StatusCode::SERVICE_UNAVAILABLE, PLAIN, reasons.iter().map(line).collect::<String>())
}

fn text(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Answer {
    let mut answer = Response::new(Full::new(body.into()));
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    answer
}
