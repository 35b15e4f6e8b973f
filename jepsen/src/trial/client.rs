//! The cluster client, the Sentinel client and the naive client. None resends a request, and all distinguish
//! a request that had no effect from one that may have had one.

use super::cluster::Cluster;
use super::secure::{NodeConnection, TLS};
use super::sentinel;
use capstan_jepsen::cluster::is_refusal;
use capstan_jepsen::connection::Options;
use capstan_jepsen::resp::{Decoder, Value, encode_command};
use capstan_proto::env::{BootInstant, Clock, RealClock, Stream};
use redis::cluster::ClusterClient;
use redis::cluster_routing::{Route, RoutingInfo, SingleNodeRoutingInfo, SlotAddr};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

type ClusterConnection = redis::cluster_async::ClusterConnection<NodeConnection>;

/// The naive client closes its connection after this many consecutive requests without a reply.
const UNANSWERED_MAX: usize = 12;

/// On CLUSTERDOWN, the cluster client reconnects only if its connection is at least this old.
const RECONNECT_AFTER: Duration = Duration::from_millis(400);

/// The commands that are sent for one operation.
#[derive(Debug, Clone)]
pub(super) enum Request {
    One(Vec<String>),
    /// Commands between MULTI and EXEC.
    Transaction(Vec<Vec<String>>),
}

/// The reason why an operation has no result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Failure {
    NoEffect(String),
    Unknown(String),
}

impl Failure {
    /// An error reply has had no effect only if its code says so, and it does not come from the middle of a
    /// script.
    fn of_reply(error: String) -> Self {
        let codes = [
            "MOVED",
            "ASK",
            "READONLY",
            "NOREPLICAS",
            "MISCONF",
            "EXECABORT",
            "NOAUTH",
            "NOPERM",
            "NOGROUP",
            "BUSYGROUP",
            "OOM",
        ];
        let is_refused =
            is_refusal(&error) || error.split(' ').next().is_some_and(|code| codes.contains(&code));
        if is_refused && !error.contains("script") { Self::NoEffect(error) } else { Self::Unknown(error) }
    }
}

pub(super) struct Client {
    options: Options,
    kind: Kind,
}

enum Kind {
    Cluster {
        seeds: Vec<String>,
        connection: Option<ClusterConnection>,
        opened: BootInstant,
    },
    /// A client that asks a Sentinel for the primary whenever it connects. `node` is the last answer.
    Sentinel {
        sentinels: Vec<String>,
        node: String,
        link: Option<Box<Link>>,
    },
    /// A client that stays with `node`. If replicas serve reads, it connects only while `node` is a primary.
    Naive {
        node: String,
        link: Option<Box<Link>>,
        checks_role: bool,
    },
}

/// A connection that stays open after a timeout, as in a multiplexing client. A node that resumes after being
/// stopped therefore finds new requests on an old connection.
struct Link {
    stream: Stream,
    decoder: Decoder,
    /// Number of outstanding replies.
    owed: usize,
    unanswered: usize,
}

impl Client {
    /// Returns a client that finds the primaries of `cluster` as an application's client does.
    pub(super) fn following(cluster: &Cluster, options: Options) -> Self {
        let kind = match cluster.is_plain() {
            true => Kind::Sentinel { sentinels: cluster.sentinels.clone(), node: String::new(), link: None },
            false => Kind::Cluster { seeds: cluster.nodes.clone(), connection: None, opened: BootInstant(0) },
        };
        Self { options, kind }
    }

    pub(super) fn naive(node: String, checks_role: bool, options: Options) -> Self {
        Self { options, kind: Kind::Naive { node, link: None, checks_role } }
    }

    /// Whether this client only waits while it cannot connect, because its node is usually a replica.
    pub(super) fn waits_for_promotion(&self) -> bool {
        matches!(self.kind, Kind::Naive { checks_role: true, .. })
    }

    pub(super) fn node(&self) -> Option<&str> {
        match &self.kind {
            Kind::Cluster { .. } => None,
            Kind::Sentinel { node, .. } | Kind::Naive { node, .. } => Some(node),
        }
    }

    /// Opens a connection if there is none.
    pub(super) async fn connect(&mut self) -> Result<(), String> {
        let options = &self.options;
        let connected = async {
            match &mut self.kind {
                Kind::Cluster { seeds, connection, opened } if connection.is_none() => {
                    let first = 1.min(seeds.len());
                    seeds.rotate_left(first);
                    *connection = Some(connect_cluster(seeds, options).await.map_err(|why| why.to_string())?);
                    *opened = RealClock.boot();
                }
                Kind::Sentinel { sentinels, node, link } if link.is_none() => {
                    sentinels.rotate_left(1);
                    *node = sentinel::look_up(&sentinels[0], options).await?;
                    *link = Some(Box::new(Link::open_to_primary(node, options).await?));
                }
                Kind::Naive { node, link, checks_role: true } if link.is_none() => {
                    *link = Some(Box::new(Link::open_to_primary(node, options).await?));
                }
                Kind::Naive { node, link, .. } if link.is_none() => {
                    *link = Some(Box::new(Link::open(node, options).await.map_err(|why| why.to_string())?));
                }
                Kind::Cluster { .. } | Kind::Sentinel { .. } | Kind::Naive { .. } => {}
            }
            Ok(())
        };
        timeout(3 * options.connect_timeout, connected)
            .await
            .unwrap_or_else(|_| Err("the connection timed out".to_owned()))
    }

    pub(super) async fn call(&mut self, key: &str, request: &Request) -> Result<Value, Failure> {
        self.connect().await.map_err(Failure::NoEffect)?;
        let (wait, closed) = (self.options.reply_timeout, || Failure::NoEffect("no connection".to_owned()));
        let late = || Err(Failure::Unknown("no reply in time".to_owned()));
        let reply = match &mut self.kind {
            Kind::Cluster { connection, opened, .. } => {
                let routed = route(connection.as_mut().ok_or_else(closed)?, key, request);
                let reply = timeout(wait, routed).await.unwrap_or_else(|_| late());
                // The crate does not look for a new primary after a timeout or CLUSTERDOWN; a new connection
                // does.
                connection.take_if(|_| match &reply {
                    Ok(_) => false,
                    Err(Failure::Unknown(_)) => true,
                    Err(Failure::NoEffect(error)) => {
                        error.starts_with("CLUSTERDOWN") && RealClock.boot().since(*opened) > RECONNECT_AFTER
                    }
                });
                reply
            }
            Kind::Sentinel { link, .. } => {
                let reply = timeout(wait, link.as_mut().ok_or_else(closed)?.call(request)).await;
                let is_refused =
                    |reply: &Value| reply.error().is_some_and(|error| error.contains("READONLY"));
                link.take_if(|_| !matches!(&reply, Ok(Ok(reply)) if !is_refused(reply)));
                reply.map_or_else(|_| late(), |reply| reply.map_err(|why| Failure::Unknown(why.to_string())))
            }
            Kind::Naive { link, .. } => {
                let reply = timeout(wait, link.as_mut().ok_or_else(closed)?.call(request)).await;
                link.take_if(|link| matches!(reply, Ok(Err(_))) || link.unanswered >= UNANSWERED_MAX);
                reply.map_or_else(|_| late(), |reply| reply.map_err(|why| Failure::Unknown(why.to_string())))
            }
        }?;
        if let Some(error) = reply.error() {
            return Err(Failure::of_reply(error));
        }
        // The other commands of the transaction have run.
        let inner = reply.items().and_then(|items| items.iter().find_map(Value::error));
        inner.map_or(Ok(reply), |error| Err(Failure::Unknown(error)))
    }
}

async fn connect_cluster(seeds: &[String], options: &Options) -> redis::RedisResult<ClusterConnection> {
    // With retries, the crate sends a request again after its connection broke, and it can take effect twice.
    let mut builder = ClusterClient::builder(seeds.iter().map(|seed| format!("redis://{seed}"))).retries(0);
    builder = builder.connection_timeout(options.connect_timeout / 2).response_timeout(options.reply_timeout);
    if let Some((user, password)) = &options.auth {
        builder = builder.username(user).password(password);
    }
    if let Some(connector) = &options.tls {
        TLS.get_or_init(|| (connector.clone(), options.connect_timeout));
    }
    builder.build()?.get_async_generic_connection().await
}

async fn route(connection: &mut ClusterConnection, key: &str, request: &Request) -> Result<Value, Failure> {
    let primary = SingleNodeRoutingInfo::SpecificNode(Route::with_key(key, SlotAddr::Master));
    let command = |words: &Vec<String>| {
        let mut command = redis::Cmd::new();
        command.arg(words);
        command
    };
    let reply = match request {
        Request::One(words) => {
            connection.route_command(command(words), RoutingInfo::SingleNode(primary)).await
        }
        Request::Transaction(commands) => {
            let mut pipeline = redis::pipe();
            pipeline.atomic();
            for words in commands {
                pipeline.add_command(command(words));
            }
            let replies = connection.route_pipeline(pipeline, commands.len() + 1, 1, primary).await;
            replies.map(|mut replies| replies.pop().unwrap_or_default())
        }
    };
    reply.map(convert).map_err(|error| match error.clone().into_server_errors().as_deref() {
        Some([(_, first), ..]) => Failure::of_reply(error_text(first)),
        Some([]) | None => Failure::Unknown(error.to_string()),
    })
}

fn error_text(error: &redis::ServerError) -> String {
    format!("{} {}", error.code(), error.details().unwrap_or_default())
}

fn convert(value: redis::Value) -> Value {
    match value {
        redis::Value::Nil => Value::Null,
        redis::Value::Int(number) => Value::Integer(number),
        redis::Value::BulkString(bytes) => Value::Bulk(bytes.into()),
        redis::Value::Array(items) => Value::Array(items.into_iter().map(convert).collect()),
        redis::Value::Okay => Value::Simple("OK".into()),
        redis::Value::ServerError(error) => Value::Error(error_text(&error).into()),
        other => Value::Simple(format!("{other:?}").into()),
    }
}

impl Link {
    async fn open(node: &str, options: &Options) -> io::Result<Self> {
        let mut stream = options.dial(node).await?;
        // Nobody waits for the reply to AUTH. If it is refused, so are the requests.
        let mut bytes = Vec::new();
        if let Some((user, password)) = &options.auth {
            encode_command(&["AUTH", user, password], &mut bytes);
        }
        stream.write_all(&bytes).await?;
        Ok(Self { stream, decoder: Decoder::default(), owed: usize::from(!bytes.is_empty()), unanswered: 0 })
    }

    /// Connects, and fails unless ROLE says that `node` is a primary. The server must close the connection
    /// before it serves the reads of a replica.
    async fn open_to_primary(node: &str, options: &Options) -> Result<Self, String> {
        let mut link = Self::open(node, options).await.map_err(|why| why.to_string())?;
        let reply = link.call(&Request::One(vec!["ROLE".to_owned()])).await.map_err(|why| why.to_string())?;
        let role = reply.items().and_then(|items| items.first()?.text());
        if role.as_deref() == Some("master") { Ok(link) } else { Err(format!("{node} is no primary")) }
    }

    /// The reply to the request's last command.
    async fn call(&mut self, request: &Request) -> io::Result<Value> {
        let mut bytes = Vec::new();
        match request {
            Request::One(words) => encode_command(words, &mut bytes),
            Request::Transaction(commands) => {
                encode_command(&["MULTI"], &mut bytes);
                commands.iter().for_each(|words| encode_command(words, &mut bytes));
                encode_command(&["EXEC"], &mut bytes);
                self.owed += commands.len() + 1;
            }
        }
        self.owed += 1;
        // A timeout in the middle of the write must end the connection.
        let unanswered = std::mem::replace(&mut self.unanswered, UNANSWERED_MAX);
        self.stream.write_all(&bytes).await?;
        self.unanswered = unanswered + 1;
        let mut redirect = None;
        loop {
            match self.decoder.decode().map_err(io::Error::other)? {
                Some(reply) if self.owed == 1 => {
                    (self.owed, self.unanswered) = (0, 0);
                    // The reason for an aborted transaction says more than EXECABORT.
                    let is_aborted = reply.error().is_some_and(|error| error.starts_with("EXECABORT"));
                    return Ok(redirect.filter(|_| is_aborted).unwrap_or(reply));
                }
                Some(reply) => {
                    self.owed -= 1;
                    let is_redirect =
                        |error: String| error.starts_with("MOVED") || error.starts_with("READONLY");
                    redirect = reply.error().is_some_and(is_redirect).then_some(reply);
                }
                None if self.stream.read_buf(self.decoder.buffer()).await? == 0 => {
                    return Err(io::Error::other("the server closed the connection"));
                }
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_counts_as_having_no_effect() {
        let has_no_effect = |error: &str| matches!(Failure::of_reply(error.to_owned()), Failure::NoEffect(_));
        assert!(has_no_effect("MOVED 1 a:1") && has_no_effect("CLUSTERDOWN The cluster is down"));
        assert!(
            !has_no_effect("ERR anything")
                && !has_no_effect("OOM not allowed script: 12ab, on @user_script:1.")
        );
    }

    #[tokio::test]
    async fn the_naive_client_does_not_take_a_late_reply_for_that_of_its_next_request() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let options = Options { reply_timeout: Duration::from_millis(20), ..Options::default() };
        let mut client = Client::naive(listener.local_addr().unwrap().to_string(), false, options);
        let request = Request::One(vec!["INCR".into(), "k".into()]);
        while client.connect().await.is_err() {}
        assert!(matches!(client.call("k", &request).await, Err(Failure::Unknown(_))));
        let (mut server, _) = listener.accept().await.unwrap();
        server.write_all(b":1\r\n:2\r\n").await.unwrap();
        client.options.reply_timeout = Duration::from_secs(60);
        assert_eq!(client.call("k", &request).await, Ok(Value::Integer(2)));
    }
}
