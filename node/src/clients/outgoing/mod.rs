//! Connections to the target of a MIGRATE command, and the pool that caches them.
//!
//! A tool that moves a slot sends many MIGRATE commands to the same target, so a connection is cached for a
//! while. It is reused only for the same database and credentials. The command's timeout applies to each step
//! separately.

mod replicas;
mod resolver;

pub(crate) use replicas::count_promotable_replicas;

use super::Clients;
use bytes::Bytes;
use capstan_io::tls::{ClusterMode, Connector};
use capstan_node_engine::engine::Engine;
use capstan_node_resp::Error;
use capstan_proto::env::{BootInstant, Stream};
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::topology::{NodeRow, Topology};
use capstan_proto::users::TICKET_USER;
use capstan_resp_client::{Decoder, Limits, Value};
use capstan_resp_connection::{self as wire, Connection, LoginReply};
use parking_lot::Mutex;
use resolver::Resolver;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The maximum number of cached connections, and how long each may stay idle.
const CACHED_MAX: usize = 64;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The limits of a reply. The only array is the pair that WAITAOF returns.
const LIMITS: Limits = Limits { bulk_bytes_max: 64 << 10, line_bytes_max: 4096, values_max: 2, depth_max: 1 };
/// An INFO field that only a Capstan node with a WAL reports. Such a node fsyncs at once for WAITAOF.
const WAL_INFO_FIELD: &[u8] = b"\ncapstan_synced_offset:";
/// Data is written to the target in chunks of this many bytes. MIGRATE's timeout applies to each chunk
/// separately.
const STEP_BYTES: usize = 64 * 1024;

/// The target of a MIGRATE, with its database and credentials. Never print it, because it holds a password.
#[derive(PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) db: i64,
    /// The arguments for AUTH, if any.
    pub(crate) login: Option<Vec<Box<[u8]>>>,
}

/// An I/O failure on the connection to the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TargetIoError {
    step: Step,
    /// `true` for a timeout; `false` if the connection failed or was closed.
    timed_out: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Connecting,
    Writing,
    Reading,
}

impl From<TargetIoError> for Error {
    fn from(error: TargetIoError) -> Self {
        let text = match error.step {
            Step::Connecting => "IOERR error or timeout connecting to the client",
            Step::Writing => "IOERR error or timeout writing to target instance",
            Step::Reading => "IOERR error or timeout reading to target instance",
        };
        Self::Custom(text.into())
    }
}

/// Returns the error for the client if the target's reply `line` is anything but `+OK`. The check is strict,
/// because success deletes the keys on this node.
pub(crate) fn refusal(line: &[u8]) -> Option<Error> {
    (line != b"+OK").then(|| target_error(line))
}

/// Returns the error that passes the target's reply `line` on to the client.
pub(crate) fn target_error(line: &[u8]) -> Error {
    let text = String::from_utf8_lossy(line.strip_prefix(b"-").unwrap_or(line).trim_ascii_end());
    Error::err(format!("Target instance replied with error: {text}"))
}

/// Runs `work` for at most `limit`. Any failure but one of a write is blamed on `step`.
async fn within<T>(
    limit: Duration,
    step: Step,
    work: impl Future<Output = Result<T, wire::Error>>,
) -> Result<T, TargetIoError> {
    match timeout(limit, work).await {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(wire::Error::Write(_))) => Err(TargetIoError { step: Step::Writing, timed_out: false }),
        failed => Err(TargetIoError { step, timed_out: failed.is_err() }),
    }
}

/// A connection to the target on which AUTH and SELECT have succeeded.
pub(crate) struct Target {
    connection: Connection,
    step_timeout: Duration,
    /// The number of bytes that had arrived when the connection was last taken from the cache. Until more arrive,
    /// the target may have closed it.
    received_at_reuse: Option<u64>,
    /// The id of the target, if this node is in a sharded cluster and the target has one.
    pub(crate) node: Option<NodeId>,
    is_ticket_login: bool,
}

impl Target {
    /// Connects, authenticates and selects the database.
    pub(crate) async fn connect(
        engine: &Engine,
        targets: &Targets,
        clients: &Clients,
        to: &Address,
        step_timeout: Duration,
    ) -> Result<Self, Error> {
        // `Connection::open` would neither limit the lookups nor reveal the two ends of the socket.
        let connecting = async {
            let addresses = targets.resolver.addresses(&to.host, to.port).await?;
            TcpStream::connect(&addresses[..]).await
        };
        let connected = timeout(step_timeout, connecting).await;
        let step = |step| TargetIoError { step, timed_out: false };
        let stream = match connected {
            Ok(Ok(stream)) => stream,
            // Redis notices a refused connection only when it writes, so report the same error.
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                return Err(step(Step::Writing).into());
            }
            Ok(Err(_)) | Err(_) => return Err(step(Step::Connecting).into()),
        };
        // A failure here only affects speed.
        let _ = stream.set_nodelay(true);
        let ends = stream.local_addr().ok().zip(stream.peer_addr().ok());
        let stream: Stream = match connector_for(engine, to) {
            None => Box::new(stream),
            Some(tls) => {
                match timeout(step_timeout, tls.secure(&format!("{}:{}", to.host, to.port), stream)).await {
                    Ok(Ok(stream)) => stream,
                    Ok(Err(why)) => {
                        return Err(Error::Custom(
                            format!("IOERR error or timeout connecting to the client: {why}").into(),
                        ));
                    }
                    Err(_) => return Err(step(Step::Connecting).into()),
                }
            }
        };
        let mut connection = Connection::new(stream, Decoder::new(LIMITS));
        let login = async {
            match connection.log_in(to.login.as_deref().unwrap_or_default()).await {
                Err(wire::Error::Login(LoginReply(line))) => Ok(Err(target_error(&line))),
                other => other.map(Ok),
            }
        };
        within(step_timeout, Step::Reading, login).await??;
        let db = to.db.to_string();
        within(step_timeout, Step::Writing, connection.writer.command(&[b"SELECT", db.as_bytes()])).await?;
        let is_ticket_login =
            matches!(to.login.as_deref(), Some([user, _]) if **user == *TICKET_USER.as_bytes());
        let mut target =
            Self { connection, step_timeout, received_at_reuse: None, node: None, is_ticket_login };
        if let Some(refusal) = refusal(&target.line().await?) {
            return Err(refusal);
        }
        // Refuse a MIGRATE to this node itself. The target has replied, so if it is this node, the connection
        // is in the client list by now.
        if ends.is_some_and(|ends| is_self_connection(clients, ends)) {
            return Err(step(Step::Reading).into());
        }
        if engine.is_sharded {
            let by_address = || node_by_address(&engine.topology(), to, ends.map(|(_, peer)| peer));
            // Operators reach nodes by names that those do not announce, so the address is only a fallback for a
            // target that refuses the command.
            let id = target.ask_for_text(&[b"CLUSTER", b"MYID"]).await?;
            target.node = String::from_utf8_lossy(&id).parse().ok().or_else(by_address);
        }
        Ok(target)
    }

    async fn ask(&mut self, words: &[&[u8]]) -> Result<Value, TargetIoError> {
        within(self.step_timeout, Step::Writing, self.connection.writer.command(words)).await?;
        within(self.step_timeout, Step::Reading, self.connection.reader.reply()).await
    }

    /// Returns whether the reply `error` means that the login has ended. A ticket allows every command that MIGRATE sends,
    /// and the connection then belongs to the user `default`.
    fn has_logged_out(&self, error: &str) -> bool {
        error.starts_with("NOAUTH") || self.is_ticket_login && error.starts_with("NOPERM")
    }

    /// Makes the target fsync everything that was sent, if it is a Capstan node with a WAL. Other targets are
    /// skipped, because on Redis the WAITAOF would wait for the next periodic fsync.
    pub(crate) async fn sync(&mut self) -> Result<(), Error> {
        let may_have_wal = match self.ask(&[b"INFO", b"persistence"]).await? {
            Value::Bulk(text) => memchr::memmem::find(&text, WAL_INFO_FIELD).is_some(),
            other => other.error().is_some_and(|why| self.has_logged_out(&why)),
        };
        if !may_have_wal {
            return Ok(());
        }
        let reply = self.ask(&[b"WAITAOF", b"1", b"0", b"0"]).await?;
        if let Some([Value::Integer(1), _replicas]) = reply.items() {
            return Ok(());
        }
        let why = reply.error().map(|why| format!(": {}", why.trim_end()));
        Err(Error::err(format!(
            "the target has not synced the keys, which stay here too{}",
            why.unwrap_or_default()
        )))
    }

    /// Sends a command whose reply is a bulk string. Returns that, or an empty text if the target refuses the command.
    async fn ask_for_text(&mut self, words: &[&[u8]]) -> Result<Bytes, TargetIoError> {
        Ok(if let Value::Bulk(text) = self.ask(words).await? { text } else { Bytes::new() })
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) -> Result<(), TargetIoError> {
        for chunk in bytes.chunks(STEP_BYTES) {
            within(self.step_timeout, Step::Writing, self.connection.writer.send(chunk)).await?;
        }
        Ok(())
    }

    /// Reads the next line, without its line ending.
    pub(crate) async fn line(&mut self) -> Result<Bytes, TargetIoError> {
        within(self.step_timeout, Step::Reading, self.connection.reader.line()).await
    }

    /// Returns whether `error` may only mean that the target closed the connection while it was cached.
    pub(crate) fn was_closed_before(&self, error: TargetIoError) -> bool {
        self.received_at_reuse == Some(self.connection.reader.received()) && !error.timed_out
    }
}

/// Returns the TLS connector for `to`, or `None` for plain text.
///
/// TLS is used with `tls-cluster yes`, as in Redis, and for the TLS port of a node of this cluster. A node of
/// this cluster that has no TLS port is reached in plain text.
fn connector_for(engine: &Engine, to: &Address) -> Option<Connector> {
    let tls = engine.env.net.tls()?;
    let topology = engine.topology();
    let known = node_at(&topology, &to.host, to.port).map(|row| &row.addresses);
    let is_tls = match known.filter(|_| topology.level >= Level::TLS_PORT).map(|at| at.tls_port) {
        Some(0) => false,
        Some(port) if port == to.port => true,
        Some(_) | None => engine.config.tls_cluster() == ClusterMode::Yes,
    };
    is_tls.then(|| tls.connector())
}

/// Returns the node of this cluster that announces `to`, or else `peer`, the address that `to` has resolved to.
fn node_by_address(topology: &Topology, to: &Address, peer: Option<SocketAddr>) -> Option<NodeId> {
    let at_peer = || node_at(topology, &peer?.ip().to_canonical().to_string(), to.port);
    node_at(topology, &to.host, to.port).or_else(at_peer).map(|row| row.id)
}

/// Returns the node of this cluster that announces `host` and `port`.
fn node_at<'t>(topology: &'t Topology, host: &str, port: u16) -> Option<&'t NodeRow> {
    topology.nodes.values().filter(|row| !row.dead).find(|row| {
        let at = &row.addresses;
        at.has_port(port) && (at.ip == host || at.hostname == host)
    })
}

/// Returns whether the connection from `from` to `to` leads back to this node. Both ends are compared,
/// because the kernel can give one source port to several connections with different destinations.
fn is_self_connection(clients: &Clients, (from, to): (SocketAddr, SocketAddr)) -> bool {
    let place = |address: SocketAddr| (address.ip().to_canonical(), address.port());
    clients.list().iter().any(|client| place(client.from) == place(from) && place(client.to) == place(to))
}

struct IdleConnection {
    to: Arc<Address>,
    since: BootInstant,
    target: Target,
}

/// The cache of idle connections to MIGRATE targets.
#[derive(Default)]
pub(crate) struct Targets {
    idle: Mutex<Vec<IdleConnection>>,
    resolver: Resolver,
}

impl Targets {
    /// Takes a cached connection to `to`, if there is a usable one.
    pub(crate) fn take(&self, to: &Address, step_timeout: Duration) -> Option<Target> {
        let mut kept = self.idle.lock();
        loop {
            let at = kept.iter().rposition(|kept| *kept.to == *to)?;
            let mut target = kept.swap_remove(at).target;
            if target.connection.reader.is_quiet() {
                let received_at_reuse = Some(target.connection.reader.received());
                return Some(Target { step_timeout, received_at_reuse, ..target });
            }
        }
    }

    /// Caches a connection for reuse, unless the cache is full.
    pub(crate) fn keep(&self, to: Arc<Address>, target: Target, now: BootInstant) {
        let mut kept = self.idle.lock();
        if kept.len() < CACHED_MAX {
            kept.push(IdleConnection { to, since: now, target });
        }
    }

    /// Closes the connections that have been idle for `IDLE_TIMEOUT`.
    pub(crate) fn sweep(&self, now: BootInstant) {
        self.idle.lock().retain(|kept| now.since(kept.since) < IDLE_TIMEOUT);
    }

    /// Returns the number of cached connections.
    pub(crate) fn count(&self) -> usize {
        self.idle.lock().len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_with_the_same_source_port_is_another_connection() {
        let clients = Arc::new(Clients::default());
        let place = crate::clients::tests::enter(&clients, 1, BootInstant(0)).expect("room");
        let (from, to) = (place.client().from, place.client().to);
        assert!(is_self_connection(&clients, (from, to)));
        assert!(!is_self_connection(&clients, (from, SocketAddr::new(to.ip(), to.port() + 1))));
    }

    #[test]
    fn any_reply_but_ok_is_a_refusal() {
        assert!(refusal(b"+OK").is_none());
        let told = |line| refusal(line).map(|error| format!("{error:?}")).unwrap_or_default();
        assert!(told(b"-BUSYKEY is there").contains("error: BUSYKEY is there"));
        for line in [&b"HTTP/1.1 400 Bad Request"[..], b"+PONG", b":1", b"$-1", b""] {
            assert!(told(line).contains("Target instance replied with error"), "{line:?}");
        }
    }
}
