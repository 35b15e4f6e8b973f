//! Calls the client ports of data nodes. Every error names its node.

use super::client::{Client, Inspector};
use super::view::{View, address};
use capstan_io::tls::Connector;
use capstan_proto::env::RealNet;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use capstan_proto::topology::Addresses;
use capstan_resp_client::{Decoder, Limits, Value, encode_command};
use capstan_resp_connection::{Connection, Error, LoginReply};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const MIGRATE_TIMEOUT_MS: u64 = 60_000;
/// The timeout for any reply. It is longer than MIGRATE's, so that MIGRATE times out first.
const REPLY_TIMEOUT: Duration = Duration::from_millis(MIGRATE_TIMEOUT_MS + 10_000);
/// The limits of a reply. SLOT-STATS returns up to 13 values per slot, including its arrays.
const LIMITS: Limits = Limits {
    bulk_bytes_max: u32::MAX as usize,
    line_bytes_max: 64 << 10,
    values_max: 250_000,
    depth_max: 16,
};
const NOT_RESP: &str = "it closed the connection, or does not speak RESP";

/// The reason that a request to a client port failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum NodeError {
    #[error("node {at} cannot be queried: {why}")]
    Failed { at: String, why: String },
    #[error(
        "node {at} requires a login: set CAPSTAN_REQUIREPASS to the password of the user default; this cannot work while that user is off"
    )]
    Password { at: String },
    #[error(
        "node {at} refuses the login: if you have set CAPSTAN_REQUIREPASS, it is not the password of the user default, or that user is off"
    )]
    LoginRefused { at: String },
    #[error(
        "key \"{key}\" is on both shards. Clients do not see the copy on {at} (ASKING, then DUMP, shows it); \
         --drop-duplicates deletes such copies"
    )]
    Duplicates { at: String, key: String },
    #[error("node {at} has no room for more keys. Raise its maxmemory, or pass --allow-eviction")]
    Full { at: String },
    #[error(
        "node {at} has keys of database {db}, which MIGRATE cannot move. To serve them, give it slot {home}: send it \
         MULTI, CLUSTER DELSLOTS {home}, CLUSTER ADDSLOTS {home} and EXEC. That fails if the slot's owner has keys in \
         that database too: then save the keys of {at} to a new file with `redis-cli --rdb FILE`, keep that file for \
         an import (docs/troubleshoot/data.md), and send {at} CLUSTER FLUSHSLOT {home}. Afterwards run \
         `capstan repair` again"
    )]
    PinnedKeys { at: String, db: u8, home: capstan_proto::slot::Slot },
}

impl NodeError {
    fn new(at: &str, why: impl ToString) -> Self {
        let (at, why) = (at.to_owned(), why.to_string());
        match why.split(' ').next() {
            Some("NOAUTH") => Self::Password { at },
            Some("WRONGPASS") => Self::LoginRefused { at },
            _ => Self::Failed { at, why },
        }
    }

    /// Returns whether this is a plain node's refusal of a CLUSTER command.
    pub(super) fn is_from_plain_node(&self) -> bool {
        matches!(self, Self::Failed { why, .. } if why.contains("cluster support disabled"))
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
        let at = port.name.clone();
        let (address, tls) = match (&port.tls, &self.tls) {
            (Some(address), Some(tls)) => (address, Some(tls)),
            _ => (&at, None),
        };
        let opening = Connection::open(&RealNet, address, tls, Decoder::new(LIMITS));
        let mut connection = within(CONNECT_TIMEOUT, &at, opening).await?;
        within(REPLY_TIMEOUT, &at, connection.log_in(&login)).await?;
        Ok(NodeConnection { at, connection, unsent: Vec::new() })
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
        let late = |_| Err(NodeError::new(&port.name, "no answer in time"));
        tokio::time::timeout(limit, exchange).await.unwrap_or_else(late)
    }
}

/// A RESP connection to one node.
pub(super) struct NodeConnection {
    /// The node's client address, which identifies it in messages.
    pub(super) at: String,
    connection: Connection,
    unsent: Vec<u8>,
}

impl NodeConnection {
    pub(super) fn failed(&self, why: impl ToString) -> NodeError {
        NodeError::new(&self.at, why)
    }

    pub(super) fn enqueue(&mut self, words: &[&[u8]]) {
        encode_command(words, &mut self.unsent);
    }

    /// Sends the queued commands and reads one reply.
    pub(super) async fn read_reply(&mut self) -> Result<RespReply, NodeError> {
        let exchange = async {
            self.connection.writer.send(&std::mem::take(&mut self.unsent)).await?;
            self.connection.reader.reply().await
        };
        Ok(flatten(&within(REPLY_TIMEOUT, &self.at, exchange).await?))
    }

    pub(super) async fn call(&mut self, words: &[&[u8]]) -> Result<Vec<Vec<u8>>, NodeError> {
        self.enqueue(words);
        self.read_reply().await?.map_err(|why| self.failed(why))
    }

    /// Sends a command whose reply is one string, and returns that string.
    async fn text(&mut self, words: &[&[u8]]) -> Result<String, NodeError> {
        Ok(String::from_utf8_lossy(&self.call(words).await?.concat()).into_owned())
    }
}

fn flatten(reply: &Value) -> RespReply {
    match reply {
        Value::Simple(word) | Value::Bulk(word) => Ok(vec![word.to_vec()]),
        Value::Integer(number) => Ok(vec![number.to_string().into_bytes()]),
        Value::Array(items) => Ok(items.iter().map(flatten).collect::<Result<Vec<_>, _>>()?.concat()),
        other => Err(other.error().unwrap_or_else(|| NOT_RESP.to_owned())),
    }
}

/// Runs `step` on the connection to the node `at`, for at most `limit`.
async fn within<T>(
    limit: Duration,
    at: &str,
    step: impl Future<Output = Result<T, Error>>,
) -> Result<T, NodeError> {
    let done = tokio::time::timeout(limit, step).await.map_err(|_| NodeError::new(at, "timed out"))?;
    done.map_err(|error| match error {
        Error::Connect(why) | Error::Handshake(why) | Error::Write(why) | Error::Read(why) => {
            NodeError::new(at, why)
        }
        Error::Login(LoginReply(line)) if line.starts_with(b"-") => {
            NodeError::new(at, String::from_utf8_lossy(&line[1..]))
        }
        Error::Closed | Error::Decode(_) | Error::Login(_) => NodeError::new(at, NOT_RESP),
    })
}

pub(super) fn number<T: std::str::FromStr>(word: &[u8]) -> Option<T> {
    std::str::from_utf8(word).ok()?.parse().ok()
}
