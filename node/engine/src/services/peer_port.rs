//! The peer port: accepts connections from other nodes, authenticates them, and passes each to replication,
//! migration, key moves, backup, search, pub/sub or the witness on the control thread.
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
use crate::replication::wire::migration::{self as moving, MigrationMessage, MigrationRequest};
use crate::replication::wire::{Hello, Inbox, Message, Received, Refusal, Side, WireError};
use crate::services::pubsub_link::OPENING;
use crate::services::witness_link::{self, AcceptedLink};
use crate::services::{Services, search_link};
use capstan_proto::auth::{Secret, Service};
use capstan_proto::env::{Listener, Stream};
use capstan_proto::rpc::authenticator::Authenticator;
use std::error::Error;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, ReadHalf};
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

/// Serves one connection until it ends, dispatching on its first message. Returns why it ended.
pub(crate) async fn serve(
    core: &Services,
    stream: Stream,
    from: SocketAddr,
    sessions: &Semaphore,
) -> Box<dyn Error + Send + Sync> {
    let (mut read, write) = tokio::io::split(stream);
    let mut inbox = Inbox::new(Side::Primary);
    let first = match awake::timeout(HELLO_TIMEOUT, read_first_message(&mut read, &mut inbox)).await {
        Ok(Ok(Some(first))) => first,
        Ok(Ok(None)) if inbox.buffer_mut().starts_with(&OPENING) => {
            let Some(subscribers) = core.subscribers.get().and_then(std::sync::Weak::upgrade) else {
                return WireError::Foreign.into();
            };
            return subscribers
                .serve(read.unsplit(write), inbox.buffer_mut().split_off(OPENING.len()))
                .await
                .into();
        }
        Ok(Ok(None)) if inbox.buffer_mut().starts_with(&witness_link::OPENING) => {
            let received = inbox.buffer_mut().split_off(witness_link::OPENING.len());
            return core.witness_links.pass_on(AcceptedLink { stream: read.unsplit(write), received }).into();
        }
        Ok(Ok(None)) if inbox.buffer_mut().starts_with(&search_link::OPENING) => {
            let Some(searcher) = core.searcher.get().and_then(std::sync::Weak::upgrade) else {
                return WireError::Foreign.into();
            };
            let received = inbox.buffer_mut().split_off(search_link::OPENING.len());
            return searcher.serve(read.unsplit(write), received).await.into();
        }
        Ok(Ok(None)) if inbox.buffer_mut().starts_with(&key_moves::link::OPENING) => {
            let received = inbox.buffer_mut().split_off(key_moves::link::OPENING.len());
            let Err(error) =
                Box::pin(key_moves::link::serve(&core.key_moves, read.unsplit(write), received)).await;
            return error.into();
        }
        Ok(Ok(None)) => {
            let Ok(_place) = sessions.try_acquire() else { return Refusal::Full.into() };
            return Box::pin(crate::backup::session::serve(&core.backups, read.unsplit(write))).await.into();
        }
        Ok(Err(error)) => return error.into(),
        Err(_) => return SessionError::NoHello.into(),
    };
    let out = match Message::RequestAck.to_bytes() {
        Ok(ask) => FollowerOut::new(write).with_ack_request(ask),
        Err(error) => return error.into(),
    };
    let permit = sessions.try_acquire().map_err(|_| Refusal::Full);
    let hello = match (first, &permit) {
        (FirstMessage::Replica(hello), _) => hello,
        (FirstMessage::Target(request), Ok(_)) => {
            return source::serve(&core.migrations, read, out, inbox, request).await.into();
        }
        (FirstMessage::Target(_), Err(_)) => return source::refuse(&out, moving::Refusal::Full).await.into(),
    };
    session::serve(&core.replication, read, out, inbox, hello, from, permit).await.into()
}

/// The first message of a replica or a migration target.
enum FirstMessage {
    Replica(Hello),
    Target(MigrationRequest),
}

/// Reads the peer's first message. Returns `None` for an admin command, and for a pub/sub, search,
/// witness or key move link, whose opening bytes stay in `inbox`.
async fn read_first_message(
    read: &mut ReadHalf<Stream>,
    inbox: &mut Inbox,
) -> Result<Option<FirstMessage>, SessionError> {
    loop {
        if read.read_buf(inbox.buffer_mut()).await? == 0 {
            return Err(SessionError::Closed);
        }
        if [OPENING, search_link::OPENING, witness_link::OPENING, key_moves::link::OPENING]
            .iter()
            .any(|opening| inbox.buffer_mut().starts_with(opening))
        {
            return Ok(None);
        }
        match inbox.pop()? {
            None => {}
            Some(Received::Message(Message::Hello(hello))) => return Ok(Some(FirstMessage::Replica(hello))),
            Some(Received::Message(Message::Migration(MigrationMessage::Request(request)))) => {
                return Ok(Some(FirstMessage::Target(request)));
            }
            Some(Received::Message(Message::Admin)) => return Ok(None),
            Some(Received::Message(_) | Received::Frame(_)) => return Err(WireError::Foreign.into()),
        }
    }
}
