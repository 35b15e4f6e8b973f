//! The peer port: accepts connections from other nodes, authenticates them, and passes each to the module that serves
//! its link (`replication/wire/opening.rs`).
//!
//! Without a cluster secret it listens on loopback only. Slow or idle peers are disconnected by the timeouts
//! of the handshake and the session, and no peer can make the listener fail.

use crate::config::{Key, PEER_PORT_OFFSET};
use crate::engine::addresses;
use crate::engine::awake;
use crate::key_moves;
use crate::log::FollowerOut;
use crate::migration::source;
use crate::replication::session::{self, HELLO_TIMEOUT, SessionError};
use crate::replication::wire::migration as moving;
use crate::replication::wire::{Inbox, LinkKind, Message, Opening, Refusal, Side, WireError};
use crate::services::Services;
use crate::services::witness_link::AcceptedLink;
use bytes::BytesMut;
use capstan_proto::auth::{Secret, Service};
use capstan_proto::env::{Listener, Stream};
use capstan_proto::rpc::authenticator::Authenticator;
use std::error::Error;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// Maximum concurrent connections, including those still in the handshake. Further connections are closed
/// immediately.
const CONNECTIONS_MAX: usize = 16_384;
/// Maximum concurrent sessions for replicas, migration targets and backups.
const SESSIONS_MAX: usize = 64;
/// Delay after a failed accept, for example when file descriptors run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The peer port could not be bound.
#[derive(Debug, thiserror::Error)]
#[error(
    "peer port {address}: {error}. Peers use the client port + {PEER_PORT_OFFSET}: choose a client port whose peer port is free and at most {}. Outgoing connections can occupy any port of the ephemeral range, by default from 32768",
    u16::MAX
)]
pub struct BindError {
    address: String,
    error: io::Error,
}

/// Binds the peer port that belongs to the client port, and records its number. If the system picked the
/// client port and the matching peer port is taken, the system picks the peer port too.
pub async fn bind(core: &Services, secret: &Secret) -> Result<Vec<Box<dyn Listener>>, BindError> {
    let client = core.engine.port().unwrap_or_default();
    let wanted = client.checked_add(PEER_PORT_OFFSET).unwrap_or(0);
    let picked = core.engine.config.number(Key::Port) == 0 && core.engine.config.has_plaintext_port();
    let mut listeners: Vec<Box<dyn Listener>> = Vec::new();
    let all = addresses(core, secret);
    let has_any_v6 = all.contains(&Ipv6Addr::UNSPECIFIED.into());
    for ip in all {
        let port = core.engine.peer_port().unwrap_or(wanted);
        let first = listeners.is_empty();
        let bound = match core.engine.env.net.listen(&at(ip, port)).await {
            Err(_) if picked && first => core.engine.env.net.listen(&at(ip, 0)).await,
            // On most systems the IPv6 wildcard, which was bound first, covers IPv4 too.
            Err(error) if has_any_v6 && ip.is_ipv4() && error.kind() == io::ErrorKind::AddrInUse => continue,
            bound => bound,
        };
        let listener = bound.map_err(|error| BindError { address: at(ip, port), error })?;
        if let Ok(address) = listener.local_addr() {
            // Set once: every address has the same port.
            core.engine.set_peer_port(address.port());
            tracing::info!(%address, "listening for peers");
        }
        listeners.push(listener);
    }
    Ok(listeners)
}

fn at(ip: IpAddr, port: u16) -> String {
    SocketAddr::new(ip, port).to_string()
}

/// Returns the addresses to listen on: those of the client port, or only loopback if there is no secret.
fn addresses(core: &Services, secret: &Secret) -> Vec<IpAddr> {
    let mut chosen = addresses::bound(&core.engine);
    chosen.retain(|ip| secret.is_set() || ip.is_loopback());
    chosen.sort_by_key(|ip| *ip != Ipv6Addr::UNSPECIFIED);
    if chosen.is_empty() {
        chosen.push(Ipv4Addr::LOCALHOST.into());
    }
    chosen
}

/// Accepts and serves peers until the future is dropped.
pub async fn run(core: Arc<Services>, mut listener: Box<dyn Listener>, secret: Secret) {
    let door = Arc::new(Authenticator::new(&core.engine.env, &secret, Service::Peer));
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let sessions = Arc::new(Semaphore::new(SESSIONS_MAX));
    let mut tasks = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            Some(_) = tasks.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection on the peer port");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let Ok(permit) = Arc::clone(&connections).try_acquire_owned() else { continue };
        let place = door.reserve().await;
        let (core, door, sessions) = (core.clone(), door.clone(), sessions.clone());
        tasks.spawn(async move {
            if let Some(stream) = door.admit_in(place, stream, from).await {
                let ended = serve(&core, stream, from, &sessions).await;
                tracing::debug!(%from, %ended, "a peer's connection has ended");
            }
            drop(permit);
        });
    }
}

/// Why a connection has ended.
type Ended = Box<dyn Error + Send + Sync>;

/// Serves one connection until it ends.
pub(crate) async fn serve(
    core: &Services,
    mut stream: Stream,
    from: SocketAddr,
    sessions: &Semaphore,
) -> Ended {
    let mut inbox = Inbox::new(Side::Primary);
    let opening = match awake::timeout(HELLO_TIMEOUT, read_opening(&mut stream, &mut inbox)).await {
        Ok(Ok(opening)) => opening,
        Ok(Err(error)) => return error.into(),
        Err(_) => return SessionError::NoHello.into(),
    };
    let ack_request = match Message::RequestAck.to_bytes() {
        Ok(ack_request) => ack_request,
        Err(error) => return error.into(),
    };
    let split = |stream| {
        let (read, write) = tokio::io::split(stream);
        (read, FollowerOut::new(write).with_ack_request(ack_request))
    };
    match opening {
        Opening::Replica(hello) => {
            let ((read, out), permit) = (split(stream), sessions.try_acquire().map_err(|_| Refusal::Full));
            session::serve(&core.replication, read, out, inbox, hello, from, permit).await.into()
        }
        Opening::Migration(request) => match (split(stream), sessions.try_acquire()) {
            ((read, out), Ok(_permit)) => {
                source::serve(&core.migrations, read, out, inbox, request).await.into()
            }
            ((_read, out), Err(_)) => source::refuse(&out, moving::Refusal::Full).await.into(),
        },
        Opening::Other(kind) => {
            serve_link(core, kind, stream, inbox.buffer_mut().split(), from, sessions).await
        }
    }
}

/// Serves a link with a framing of its own. `received` holds the bytes after its first message.
async fn serve_link(
    core: &Services,
    kind: LinkKind,
    stream: Stream,
    received: BytesMut,
    from: SocketAddr,
    sessions: &Semaphore,
) -> Ended {
    match kind {
        // A subcommand sends nothing before it has the node's greeting.
        LinkKind::Admin => match sessions.try_acquire() {
            Ok(_permit) => Box::pin(crate::backup::session::serve(&core.backups, stream)).await.into(),
            Err(_) => Refusal::Full.into(),
        },
        LinkKind::PubSub => match core.subscribers.get().and_then(Weak::upgrade) {
            Some(subscribers) => subscribers.serve(stream, received).await.into(),
            None => WireError::Foreign.into(),
        },
        LinkKind::Witness => core.witness_links.pass_on(AcceptedLink { stream, received }).into(),
        LinkKind::Search => match core.searcher.get().and_then(Weak::upgrade) {
            Some(searcher) => searcher.serve(stream, received).await.into(),
            None => WireError::Foreign.into(),
        },
        // A gateway sends nothing before it has the node's greeting.
        LinkKind::Gateway => match core.link_acceptor.get().and_then(Weak::upgrade) {
            Some(acceptor) => {
                acceptor.accept(stream, from).await.map_or_else(Ended::from, |()| "it is a client now".into())
            }
            None => WireError::Foreign.into(),
        },
        LinkKind::KeyMoves => {
            let Err(error) = Box::pin(key_moves::link::serve(&core.key_moves, stream, received)).await;
            error.into()
        }
    }
}

async fn read_opening(stream: &mut Stream, inbox: &mut Inbox) -> Result<Opening, SessionError> {
    loop {
        if stream.read_buf(inbox.buffer_mut()).await? == 0 {
            return Err(SessionError::Closed);
        }
        if let Some(opening) = Opening::pop(inbox)? {
            return Ok(opening);
        }
    }
}
