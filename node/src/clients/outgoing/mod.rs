//! Connections to the target of a MIGRATE command, and the pool that caches them.
//!
//! A tool that moves a slot sends many MIGRATE commands to the same target, so a connection is cached for a
//! while. It is reused only for the same database and credentials. The command's timeout applies to each step
//! separately.

mod replicas;
mod resolver;

pub(crate) use replicas::count_promotable_replicas;

use super::Clients;
use capstan_io::tls::{ClusterMode, Connector};
use capstan_node_engine::engine::Engine;
use capstan_node_resp::{Error, Reply, Resp};
use capstan_proto::env::{BootInstant, Stream};
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::topology::{NodeRow, Topology};
use parking_lot::Mutex;
use resolver::Resolver;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The maximum number of cached connections, and how long each may stay idle.
const CACHED_MAX: usize = 64;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum length of a reply line, in bytes.
const LINE_MAX: u64 = 4096;
/// Maximum length of a bulk reply, in bytes.
const TEXT_MAX: usize = 64 * 1024;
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
    if line == b"+OK" {
        return None;
    }
    let text = line.strip_prefix(b"-").unwrap_or(line);
    Some(Error::err(format!("Target instance replied with error: {}", String::from_utf8_lossy(text))))
}

/// A connection to the target on which AUTH and SELECT have succeeded.
pub(crate) struct Target {
    stream: BufReader<Stream>,
    step_timeout: Duration,
    /// The connection came from the cache and has received nothing since, so the target may have closed it.
    maybe_closed: bool,
    /// The id of the target, if this node is in a sharded cluster and the target has one.
    pub(crate) node: Option<NodeId>,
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
        let mut target =
            Self { stream: BufReader::new(stream), step_timeout, maybe_closed: false, node: None };
        let db = to.db.to_string();
        let login =
            to.login.as_ref().map(|login| [&b"AUTH"[..]].into_iter().chain(login.iter().map(|word| &**word)));
        let greeting = [login.map(|words| words.collect()), Some(vec![&b"SELECT"[..], db.as_bytes()])];
        for words in greeting.iter().flatten() {
            if let Some(refusal) = refusal(&target.ask(words).await?) {
                return Err(refusal);
            }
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

    /// Sends a command, and returns the first line of its reply.
    async fn ask(&mut self, words: &[&[u8]]) -> Result<Vec<u8>, TargetIoError> {
        let mut out = Reply::over(Vec::new(), Resp::Two);
        out.array(words.len());
        words.iter().for_each(|word| out.bulk(word));
        self.write(out.bytes()).await?;
        self.line().await
    }

    /// Makes the target fsync everything that was sent, if it is a Capstan node with a WAL. Other targets are
    /// skipped, because on Redis the WAITAOF would wait for the next periodic fsync.
    pub(crate) async fn sync(&mut self) -> Result<(), Error> {
        if memchr::memmem::find(&self.ask_for_text(&[b"INFO", b"persistence"]).await?, WAL_INFO_FIELD)
            .is_none()
        {
            return Ok(());
        }
        let first = self.ask(&[b"WAITAOF", b"1", b"0", b"0"]).await?;
        if first == b"*2" && self.line().await? == b":1" {
            self.line().await?;
            return Ok(());
        }
        let why = first.strip_prefix(b"-").map(|why| format!(": {}", String::from_utf8_lossy(why)));
        Err(Error::err(format!(
            "the target has not synced the keys, which stay here too{}",
            why.unwrap_or_default()
        )))
    }

    /// Sends a command whose reply is a bulk string. Returns that, or an empty text if the target refuses the command.
    async fn ask_for_text(&mut self, words: &[&[u8]]) -> Result<Vec<u8>, TargetIoError> {
        let first = self.ask(words).await?;
        let Some(len) = first.strip_prefix(b"$") else { return Ok(Vec::new()) };
        let trouble = TargetIoError { step: Step::Reading, timed_out: false };
        let len: usize =
            String::from_utf8_lossy(len).parse().ok().filter(|len| *len <= TEXT_MAX).ok_or(trouble)?;
        let mut text = vec![0; len + 2];
        let read = timeout(self.step_timeout, self.stream.read_exact(&mut text)).await;
        text.truncate(len);
        if matches!(read, Ok(Ok(_))) { Ok(text) } else { Err(trouble) }
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) -> Result<(), TargetIoError> {
        for step in bytes.chunks(STEP_BYTES) {
            let written = timeout(self.step_timeout, self.stream.write_all(step)).await;
            if !matches!(written, Ok(Ok(()))) {
                return Err(TargetIoError { step: Step::Writing, timed_out: written.is_err() });
            }
        }
        Ok(())
    }

    /// Reads the next line, without its line ending.
    pub(crate) async fn line(&mut self) -> Result<Vec<u8>, TargetIoError> {
        let mut line = Vec::new();
        let mut limited = (&mut self.stream).take(LINE_MAX);
        let read = timeout(self.step_timeout, limited.read_until(b'\n', &mut line)).await;
        // Even a partial line proves that the connection was open.
        self.maybe_closed &= line.is_empty();
        let is_whole = matches!(read, Ok(Ok(_))) && line.ends_with(b"\n");
        if !is_whole {
            return Err(TargetIoError { step: Step::Reading, timed_out: read.is_err() });
        }
        line.truncate(line.trim_ascii_end().len());
        Ok(line)
    }

    /// Returns whether nothing has arrived since the last reply. Unsolicited data would be mistaken for the
    /// next reply.
    fn is_quiet(&mut self) -> bool {
        // Bypass tokio's task budget: an exhausted budget returns `Pending`, as if there were no data.
        let reading = std::pin::pin!(tokio::task::unconstrained(self.stream.fill_buf()));
        reading.poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    /// Returns whether `error` may only mean that the target closed the connection while it was cached.
    pub(crate) const fn was_closed_before(&self, error: TargetIoError) -> bool {
        self.maybe_closed && !error.timed_out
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
    let is_tls = match known.filter(|_| topology.level >= Level::SIXTH).map(|at| at.tls_port) {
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
            if target.is_quiet() {
                return Some(Target { step_timeout, maybe_closed: true, ..target });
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
