//! The client listener: accepts connections and spawns a task for each. Connections beyond `maxclients` get
//! Redis' error.
//!
//! No accept error stops the listener. An error concerns either one connection that is already gone, or a
//! system limit, in which case the listener backs off.

use crate::clients::endpoints::Endpoints;
use crate::clients::{ClientGuard, TooManyClients};
use crate::connection::{self, paused};
use crate::core::NodeCore;
use capstan_io::tls::{Session, Tls};
use capstan_node_engine::config::Key;
use capstan_proto::auth::AuthError;
use capstan_proto::rpc::authenticator::Handshakes;
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::task::JoinSet;

/// The first delay after `accept` fails for lack of descriptors or memory. The delay doubles with each
/// further failure, up to `BACK_OFF_MAX`.
const BACK_OFF_FIRST: Duration = Duration::from_millis(10);
const BACK_OFF_MAX: Duration = Duration::from_secs(1);

/// Accepts clients until the future is dropped.
pub async fn clients(core: Arc<NodeCore>, listener: TcpListener) {
    accept_all(
        &core,
        |context| listener.poll_accept(context),
        |(stream, _)| {
            prepare(&core, &stream)?;
            Ok((Endpoints::of_tcp(&stream), stream))
        },
    )
    .await;
}

/// Accepts clients on the Unix socket until the future is dropped.
pub(crate) async fn unix_clients(core: Arc<NodeCore>, listener: UnixListener) {
    let path: Arc<str> = core.config().text(Key::Unixsocket).as_str().into();
    accept_all(
        &core,
        |context| listener.poll_accept(context),
        |(stream, _)| Ok((Endpoints::of_unix_socket(path.clone()), into_client_stream(stream)?)),
    )
    .await;
}

/// Gives a Unix socket the type of all other client sockets. A connection only receives, sends, polls and
/// shuts down, which works alike on both, so the hot path needs no second kind of socket.
pub(super) fn into_client_stream(stream: UnixStream) -> io::Result<TcpStream> {
    TcpStream::from_std(OwnedFd::from(stream.into_std()?).into())
}

/// Admits each connection that `poll_accept` returns, after `set_up` has prepared it.
async fn accept_all<T>(
    core: &Arc<NodeCore>,
    poll_accept: impl Fn(&mut Context<'_>) -> Poll<io::Result<T>>,
    set_up: impl Fn(T) -> io::Result<(Endpoints, TcpStream)>,
) {
    let serving = &core.engine.serving;
    // A connection in the listener's queue may have waited through any gap in the lease since the queue was
    // last empty. Its client may have sent commands and given up meanwhile.
    let mut empty_in_tenure = serving.tenure_count();
    loop {
        let tenure_count = serving.tenure_count();
        let accepted = match accept_queued(&poll_accept).await {
            Some(accepted) => accepted,
            None => {
                let accepted = accept(&poll_accept).await;
                empty_in_tenure = paused::tenure_of_fresh_input(core, tenure_count);
                accepted
            }
        };
        match set_up(accepted) {
            Ok((endpoints, stream)) => admit(core, stream, endpoints, empty_in_tenure),
            Err(error) => tracing::debug!(%error, "a client was gone before it was served"),
        }
        tokio::task::coop::consume_budget().await;
    }
}

/// Returns a connection that is already in the listener's queue, if there is one.
async fn accept_queued<T>(poll_accept: impl Fn(&mut Context<'_>) -> Poll<io::Result<T>>) -> Option<T> {
    // Without `unconstrained`, an exhausted budget would look like an empty queue.
    let polled = tokio::task::unconstrained(poll_fn(|context| Poll::Ready(poll_accept(context))));
    match polled.await {
        Poll::Ready(Ok(accepted)) => Some(accepted),
        Poll::Ready(Err(_)) | Poll::Pending => None,
    }
}

/// Accepts clients on the TLS port until the future is dropped. Each handshake runs in its own task.
pub(crate) async fn tls_clients(core: Arc<NodeCore>, listener: TcpListener, tls: Arc<Tls>) {
    let handshakes = Arc::new(Handshakes::new(&core.engine.env));
    // Dropping this future aborts the handshakes in this set, so that no client is admitted after the node
    // has begun to stop.
    let mut tasks = JoinSet::new();
    loop {
        let (stream, from) = accept(|context| listener.poll_accept(context)).await;
        let place = handshakes.reserve().await;
        while tasks.try_join_next().is_some() {}
        let (core, handshakes, tls) = (core.clone(), handshakes.clone(), tls.clone());
        tasks.spawn(async move {
            let stream = Arc::new(stream);
            let shaking = async {
                prepare(&core, &stream)?;
                Session::accept(&tls, &stream).await.map_err(AuthError::of_tls)
            };
            if let Some(session) = handshakes.run_in(place, from, shaking).await {
                admit_tls(&core, stream, session);
            }
        });
    }
}

/// Waits for the next connection.
async fn accept<T>(poll_accept: impl Fn(&mut Context<'_>) -> Poll<io::Result<T>>) -> T {
    let mut pause = BACK_OFF_FIRST;
    loop {
        match poll_fn(&poll_accept).await {
            Ok(accepted) => return accepted,
            Err(error) if is_about_one_connection(&error) => {}
            Err(error) => {
                if pause == BACK_OFF_FIRST {
                    tracing::warn!(%error, "cannot accept new clients");
                }
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(BACK_OFF_MAX);
            }
        }
    }
}

/// Returns whether an accept error affects only one connection, and not the listener.
fn is_about_one_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset | io::ErrorKind::Interrupted
    )
}

/// Registers a connection and spawns its task, or rejects it if `maxclients` is reached.
fn admit(core: &Arc<NodeCore>, stream: TcpStream, endpoints: Endpoints, connected_in_tenure: u64) {
    let stream = Arc::new(stream);
    let endpoints = endpoints.with_gateway(core.config().gateway_port(), core.gateway.id_base);
    let most = endpoints.limit(core.config().size(Key::Maxclients));
    let now = core.now();
    match core.clients.add(Some((stream.clone(), None)), endpoints, stream.as_raw_fd(), most, now) {
        Ok(guard) => start(core, stream, guard, connected_in_tenure),
        Err(full @ TooManyClients) => {
            core.engine.stats.connections_rejected.fetch_add(1, Relaxed);
            // A new socket can always buffer one line. If the write fails anyway, the client just sees the
            // close.
            let _ = stream.try_write(format!("-{full}\r\n").as_bytes());
        }
    }
}

/// Like `admit`, after a TLS handshake.
fn admit_tls(core: &Arc<NodeCore>, stream: Arc<TcpStream>, session: Session) {
    let endpoints =
        Endpoints::of_tcp(&stream).with_gateway(core.config().gateway_port(), core.gateway.id_base);
    let most = endpoints.limit(core.config().size(Key::Maxclients));
    if core.clients.is_full(most) {
        core.clients.note_refusal(most, core.now());
        core.engine.stats.connections_rejected.fetch_add(1, Relaxed);
        let _ = session.write(&stream, format!("-{TooManyClients}\r\n").as_bytes());
        return session.close(&stream);
    }
    let socket = (stream.clone(), Some(Box::new(session)));
    match core.clients.add(Some(socket), endpoints, stream.as_raw_fd(), most, core.now()) {
        // The client has just completed its handshake, so none of its commands has waited yet.
        Ok(guard) => start(core, stream, guard, core.engine.serving.tenure_count()),
        // Another client has just reached `maxclients`. This connection is closed without an error message.
        Err(TooManyClients) => _ = core.engine.stats.connections_rejected.fetch_add(1, Relaxed),
    }
}

fn start(core: &Arc<NodeCore>, stream: Arc<TcpStream>, guard: ClientGuard, connected_in_tenure: u64) {
    tokio::spawn(connection::serve(core.clone(), stream, guard, connected_in_tenure));
}

/// Enables `TCP_NODELAY`, so that small replies are sent at once, and TCP keepalive, to detect dead client
/// hosts.
fn prepare(core: &NodeCore, stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let seconds = core.config().size(Key::TcpKeepalive);
    if seconds > 0 {
        let socket = socket2::SockRef::from(stream);
        // As in Redis: send the first probe after `tcp-keepalive` seconds of idleness, and up to three probes
        // in all, a third of that time apart.
        let idle = Duration::from_secs(seconds.min(KEEPALIVE_SECONDS_MAX));
        let every = Duration::from_secs((idle.as_secs() / 3).max(1));
        let probes = socket2::TcpKeepalive::new().with_time(idle).with_interval(every).with_retries(3);
        socket.set_tcp_keepalive(&probes)?;
    }
    Ok(())
}

/// The longest keepalive idle time that Linux accepts.
const KEEPALIVE_SECONDS_MAX: u64 = 32_767;
