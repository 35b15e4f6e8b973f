//! A minimal RESP client of a data node's client port. Every error names its node.

use super::client::{Client, Inspector};
use super::view::{View, address};
use capstan_io::tls::Connector;
use capstan_proto::env::{Env, Stream};
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use capstan_proto::topology::Addresses;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const MIGRATE_TIMEOUT_MS: u64 = 60_000;
/// The timeout for any reply. It is longer than MIGRATE's, so that MIGRATE times out first.
const REPLY_TIMEOUT: Duration = Duration::from_millis(MIGRATE_TIMEOUT_MS + 10_000);
/// Maximum length of one line of a reply.
const LINE_BYTES_MAX: u64 = 64 * 1024;
/// Maximum number of values in a reply. SLOT-STATS returns up to eleven per slot.
const REPLY_VALUES_MAX: usize = 200_000;

/// The reason that a request to a client port failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum NodeError {
    #[error("node {at} cannot be queried: {why}")]
    Failed { at: String, why: String },
    #[error("node {at} requires its client password: set CAPSTAN_REQUIREPASS")]
    Password { at: String },
    #[error(
        "key \"{key}\" is on both shards. Clients do not see the copy on {at} (ASKING, then DUMP, shows it); \
         --drop-duplicates deletes such copies"
    )]
    Duplicates { at: String, key: String },
}

impl NodeError {
    /// Returns whether this is a plain node's refusal of a CLUSTER command.
    pub(super) fn is_from_plain_node(&self) -> bool {
        matches!(self, Self::Failed { why, .. } if why.contains("cluster support disabled"))
    }

    /// Returns whether the server lacks the command, as after `rename-command`.
    pub(super) fn is_unknown_command(&self) -> bool {
        matches!(self, Self::Failed { why, .. } if why.contains("ERR unknown command"))
    }
}

/// A reply's values with nested arrays flattened, or the text of an error reply.
pub(super) type RespReply = Result<Vec<Vec<u8>>, String>;

/// The credentials for connecting to the client ports of data nodes.
#[derive(Default, Clone)]
pub(super) struct NodeCredentials {
    pub(super) password: Option<String>,
    /// The connector for nodes that have a TLS port.
    pub(super) tls: Option<Connector>,
    /// Asks the nodes for tickets. A node that issues one needs no `password`.
    pub(super) inspector: Option<Inspector>,
}

/// The arguments of AUTH: a password, or a user and its password. Empty if there is no login.
pub(super) type LoginWords = Vec<String>;

/// The address of a client port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ClientPort {
    /// The `HOST:PORT` that identifies the node in messages. It is dialled unless TLS is used.
    pub(super) name: String,
    /// The `HOST:PORT` to dial if the credentials have a TLS connector.
    pub(super) tls: Option<String>,
}

impl ClientPort {
    /// Returns the client port that the cluster state records for `node`.
    pub(super) fn of(view: &View, node: NodeId) -> Self {
        let with_tls = view.topology.nodes.get(&node).map(|row| &row.addresses).filter(|it| it.tls_port != 0);
        let tls = with_tls.map(|it| address(&Addresses { port: it.tls_port, ..it.clone() }));
        Self { name: view.address(node), tls }
    }

    /// Returns the port at `address`, which is taken for a TLS port if the credentials have a connector.
    pub(super) fn at(address: &str) -> Self {
        Self { name: address.to_owned(), tls: Some(address.to_owned()) }
    }
}

impl NodeCredentials {
    /// Returns credentials that use only `password`, and so work without the meta group.
    pub(super) fn with_password(client: &Client, password: Option<String>) -> Self {
        Self { password, tls: client.connector(), inspector: None }
    }

    /// Returns these credentials, which now prefer a ticket to the password.
    pub(super) fn with_tickets(self, inspector: Inspector) -> Self {
        Self { inspector: Some(inspector), ..self }
    }

    /// Returns a login for `node`. Only an owner gets a ticket, and only from a release after 0.6.0.
    pub(super) async fn login(&self, node: NodeId) -> LoginWords {
        if let Some(inspector) = &self.inspector
            && let Ok(ticket) = inspector.ask(node, v1::LoginQuestion {}).await
        {
            return vec![ticket.user, ticket.password];
        }
        Vec::from_iter(self.password.clone())
    }

    pub(super) async fn dial(&self, view: &View, node: NodeId) -> Result<NodeConnection, NodeError> {
        self.connect(&ClientPort::of(view, node), self.login(node).await).await
    }

    async fn connect(&self, port: &ClientPort, login: LoginWords) -> Result<NodeConnection, NodeError> {
        let (at, net) = (port.name.clone(), Env::real().net);
        let stream = match (&port.tls, &self.tls) {
            (Some(address), Some(tls)) => within(CONNECT_TIMEOUT, tls.connect(address)).await,
            _ => within(CONNECT_TIMEOUT, net.connect(&at)).await,
        };
        let stream = stream.map_err(|why| NodeError::Failed { at: at.clone(), why: why.to_string() })?;
        let mut connection = NodeConnection { at, stream: BufReader::new(stream), unsent: Vec::new() };
        if !login.is_empty() {
            let words = [&b"AUTH"[..]].into_iter().chain(login.iter().map(String::as_bytes));
            connection.call(&Vec::from_iter(words)).await?;
        }
        Ok(connection)
    }

    /// Connects to `port`, sends one command, and returns its reply as text, all within `limit`.
    pub(super) async fn ask(
        &self,
        port: &ClientPort,
        words: &[&[u8]],
        limit: Duration,
    ) -> Result<String, NodeError> {
        let exchange =
            async { self.connect(port, Vec::from_iter(self.password.clone())).await?.text(words).await };
        let late = |_| Err(NodeError::Failed { at: port.name.clone(), why: "no answer in time".to_owned() });
        tokio::time::timeout(limit, exchange).await.unwrap_or_else(late)
    }
}

/// A RESP connection to one node.
pub(super) struct NodeConnection {
    /// The node's client address, which identifies it in messages.
    pub(super) at: String,
    stream: BufReader<Stream>,
    unsent: Vec<u8>,
}

impl NodeConnection {
    pub(super) fn failed(&self, why: impl ToString) -> NodeError {
        let (at, why) = (self.at.clone(), why.to_string());
        match why.starts_with("NOAUTH") || why.starts_with("WRONGPASS") {
            true => NodeError::Password { at },
            false => NodeError::Failed { at, why },
        }
    }

    pub(super) fn enqueue(&mut self, words: &[&[u8]]) {
        self.unsent.extend(format!("*{}\r\n", words.len()).bytes());
        for word in words {
            self.unsent.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
        }
    }

    pub(super) async fn read_reply(&mut self) -> Result<RespReply, NodeError> {
        within(REPLY_TIMEOUT, self.exchange()).await.map_err(|why| self.failed(why))
    }

    pub(super) async fn call(&mut self, words: &[&[u8]]) -> Result<Vec<Vec<u8>>, NodeError> {
        self.enqueue(words);
        self.read_reply().await?.map_err(|why| self.failed(why))
    }

    /// Sends a command whose reply is one string, and returns that string.
    async fn text(&mut self, words: &[&[u8]]) -> Result<String, NodeError> {
        Ok(String::from_utf8_lossy(&self.call(words).await?.concat()).into_owned())
    }

    /// Sends the queued commands and reads one reply. It allocates only for bytes that have arrived, so a
    /// bogus length in the reply cannot exhaust memory (I12).
    async fn exchange(&mut self) -> io::Result<RespReply> {
        self.stream.write_all(&std::mem::take(&mut self.unsent)).await?;
        let garbled = || io::Error::other("it closed the connection, or does not speak RESP");
        let (mut words, mut due) = (Vec::new(), 1usize);
        while due > 0 {
            let (mut head, mut word) = (Vec::new(), Vec::new());
            (&mut self.stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut head).await?;
            due -= 1;
            match head.strip_suffix(b"\r\n").filter(|_| words.len() < REPLY_VALUES_MAX) {
                Some([b'-', why @ ..]) => return Ok(Err(String::from_utf8_lossy(why).into_owned())),
                Some([b'+' | b':', word @ ..]) => words.push(word.to_vec()),
                Some([b'*', count @ ..]) => due = due.saturating_add(number(count).ok_or_else(garbled)?),
                Some([b'$', length @ ..]) => {
                    (&mut self.stream)
                        .take(number(length).ok_or_else(garbled)?)
                        .read_to_end(&mut word)
                        .await?;
                    self.stream.read_exact(&mut [0; 2]).await?;
                    words.push(word);
                }
                Some(_) | None => return Err(garbled()),
            }
        }
        Ok(Ok(words))
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(limit, work).await?
}

pub(super) fn number<T: std::str::FromStr>(word: &[u8]) -> Option<T> {
    std::str::from_utf8(word).ok()?.parse().ok()
}
