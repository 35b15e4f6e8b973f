//! The cluster client, the Sentinel client, the gateway client and the naive client. None resends a request, except
//! that the cluster client follows redirects. All distinguish a request that had no effect from one that may have
//! had one.

use super::cluster::Cluster;
use super::sentinel;
use super::workload::{PINNED_DATABASE, words};
use capstan_jepsen::cluster::ClusterClient;
use capstan_jepsen::connection::{CallError, Connection, Options};
use capstan_jepsen::resp::Value;
use capstan_jepsen::slots::is_refusal;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::time::timeout;

/// A naive or gateway client keeps its connection until this many consecutive requests have timed out. A node that
/// resumes after being stopped therefore finds new requests on an old connection.
const TIMEOUTS_MAX: usize = 12;

/// The commands that are sent for one operation.
#[derive(Debug, Clone)]
pub(super) enum Request {
    One(Vec<String>),
    /// Commands between MULTI and EXEC.
    Transaction(Vec<Vec<String>>),
    /// A transaction in [`PINNED_DATABASE`]. Only the gateway client can send it.
    PinnedTransaction(Vec<Vec<String>>),
}

impl Request {
    fn commands(&self) -> Vec<Vec<String>> {
        match self {
            Self::One(command) => vec![command.clone()],
            Self::Transaction(commands) | Self::PinnedTransaction(commands) => {
                [&[words(&["MULTI"])], &commands[..], &[words(&["EXEC"])]].concat()
            }
        }
    }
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
        client: Option<ClusterClient>,
        /// Whether the slot map must be read again before the next request.
        is_stale: bool,
    },
    /// A client that asks a Sentinel for the primary whenever it connects. `node` is the last answer.
    Sentinel { sentinels: Vec<String>, node: String, link: Option<Connection> },
    /// A client that stays with `node`. If replicas serve reads, it connects only while `node` is a primary.
    Naive { node: String, link: Option<Connection>, checks_role: bool },
    /// A client that picks a gateway at random whenever it connects, as a load balancer would.
    Gateway {
        gateways: Vec<String>,
        rng: SmallRng,
        node: String,
        link: Option<Connection>,
        /// The database that `link` has selected.
        db: u8,
    },
}

impl Client {
    /// Returns a client that finds the primaries of `cluster` as an application's client does.
    pub(super) fn following(cluster: &Cluster, options: Options) -> Self {
        if !cluster.gateways.is_empty() {
            return Self::of_gateways(cluster.gateways.clone(), 0, options);
        }
        let kind = match cluster.is_plain() {
            true => Kind::Sentinel { sentinels: cluster.sentinels.clone(), node: String::new(), link: None },
            false => Kind::Cluster { seeds: cluster.nodes.clone(), client: None, is_stale: false },
        };
        Self { options, kind }
    }

    pub(super) fn naive(node: String, checks_role: bool, options: Options) -> Self {
        Self { options, kind: Kind::Naive { node, link: None, checks_role } }
    }

    pub(super) fn of_gateways(gateways: Vec<String>, seed: u64, options: Options) -> Self {
        let rng = SmallRng::seed_from_u64(seed);
        Self { options, kind: Kind::Gateway { gateways, rng, node: String::new(), link: None, db: 0 } }
    }

    /// Whether `error` is a redirect, and this client was promised never to see one.
    pub(super) fn is_forbidden_redirect(&self, error: &str) -> bool {
        matches!(self.kind, Kind::Gateway { .. }) && matches!(error.split(' ').next(), Some("MOVED" | "ASK"))
    }

    /// Whether this client only waits while it cannot connect, because its node is usually a replica.
    pub(super) fn waits_for_promotion(&self) -> bool {
        matches!(self.kind, Kind::Naive { checks_role: true, .. })
    }

    pub(super) fn node(&self) -> Option<&str> {
        match &self.kind {
            Kind::Cluster { .. } => None,
            Kind::Sentinel { node, .. } | Kind::Naive { node, .. } | Kind::Gateway { node, .. } => Some(node),
        }
    }

    /// Opens a connection if there is none.
    pub(super) async fn connect(&mut self) -> Result<(), String> {
        let options = &self.options;
        let connected = async {
            match &mut self.kind {
                Kind::Cluster { seeds, client: client @ None, .. } => {
                    let first = 1.min(seeds.len());
                    seeds.rotate_left(first);
                    let connected = ClusterClient::connect(seeds, options.clone()).await;
                    *client = Some(connected.map_err(|why| why.to_string())?);
                }
                Kind::Cluster { client: Some(client), is_stale: is_stale @ true, .. } => {
                    client.refresh().await.map_err(|why| why.to_string())?;
                    *is_stale = false;
                }
                Kind::Sentinel { sentinels, node, link: link @ None } => {
                    sentinels.rotate_left(1);
                    *node = sentinel::look_up(&sentinels[0], options).await?;
                    *link = Some(open_to_primary(node, options).await?);
                }
                Kind::Naive { node, link: link @ None, checks_role: true } => {
                    *link = Some(open_to_primary(node, options).await?);
                }
                Kind::Naive { node, link: link @ None, .. } => *link = Some(open(node, options).await?),
                Kind::Gateway { gateways, rng, node, link: link @ None, db } => {
                    (*node, *db) = (gateways.choose(rng).cloned().unwrap_or_default(), 0);
                    *link = Some(open(node, options).await?);
                }
                Kind::Cluster { .. } | Kind::Sentinel { .. } | Kind::Naive { .. } | Kind::Gateway { .. } => {}
            }
            Ok(())
        };
        timeout(3 * options.connect_timeout, connected)
            .await
            .unwrap_or_else(|_| Err("the connection timed out".to_owned()))
    }

    pub(super) async fn call(&mut self, key: &str, request: &Request) -> Result<Value, Failure> {
        self.connect().await.map_err(Failure::NoEffect)?;
        let (mut commands, closed) = (request.commands(), || Failure::NoEffect("no connection".to_owned()));
        let failed_or_refused = |reply: &Result<Value, CallError>, code: &str| match reply {
            Ok(reply) => reply.error().is_some_and(|error| error.contains(code)),
            Err(_) => true,
        };
        if let Kind::Gateway { db, .. } = &mut self.kind {
            let wanted = if matches!(request, Request::PinnedTransaction(_)) { PINNED_DATABASE } else { 0 };
            if std::mem::replace(db, wanted) != wanted {
                commands.insert(0, words(&["SELECT", &wanted.to_string()]));
            }
        }
        let reply = match &mut self.kind {
            Kind::Cluster { client, is_stale, .. } => {
                let reply = client.as_mut().ok_or_else(closed)?.request(key.as_bytes(), &commands).await;
                *is_stale = failed_or_refused(&reply, "CLUSTERDOWN");
                reply
            }
            Kind::Sentinel { link, .. } => {
                let reply = link.as_mut().ok_or_else(closed)?.request(&commands).await;
                link.take_if(|_| failed_or_refused(&reply, "READONLY"));
                reply
            }
            Kind::Naive { link, .. } | Kind::Gateway { link, .. } => {
                let reply = link.as_mut().ok_or_else(closed)?.request(&commands).await;
                link.take_if(|link| {
                    reply.is_err() && (link.timeouts() == 0 || link.timeouts() >= TIMEOUTS_MAX)
                });
                reply
            }
        };
        let reply = reply.map_err(|error| match error {
            CallError::NotSent { .. } => Failure::NoEffect(error.to_string()),
            CallError::Unknown { .. } => Failure::Unknown(error.to_string()),
        })?;
        if let Some(error) = reply.error() {
            return Err(Failure::of_reply(error));
        }
        // The other commands of the transaction have run.
        let inner = reply.items().and_then(|items| items.iter().find_map(Value::error));
        inner.map_or(Ok(reply), |error| Err(Failure::Unknown(error)))
    }
}

async fn open(node: &str, options: &Options) -> Result<Connection, String> {
    Connection::open_without_waiting(node, options).await.map_err(|why| why.to_string())
}

/// Connects, and fails unless ROLE says that `node` is a primary. The server must close the connection before it
/// serves the reads of a replica.
async fn open_to_primary(node: &str, options: &Options) -> Result<Connection, String> {
    let mut link = open(node, options).await?;
    let reply = link.call(&["ROLE"]).await.map_err(|why| why.to_string())?;
    let role = reply.items().and_then(|items| items.first()?.text());
    if role.as_deref() == Some("master") { Ok(link) } else { Err(format!("{node} is no primary")) }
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

    #[test]
    fn redirect_is_a_violation_only_at_a_gateway() {
        let gateway = Client::of_gateways(Vec::new(), 0, Options::default());
        assert!(gateway.is_forbidden_redirect("MOVED 1 a:1") && gateway.is_forbidden_redirect("ASK 1 a:1"));
        assert!(!gateway.is_forbidden_redirect("TRYAGAIN later"));
        assert!(
            !Client::naive(String::new(), false, Options::default()).is_forbidden_redirect("MOVED 1 a:1")
        );
    }

    #[tokio::test]
    async fn the_naive_client_keeps_its_connection_until_too_many_requests_time_out() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let options = Options { reply_timeout: std::time::Duration::from_millis(5), ..Options::default() };
        let mut client = Client::naive(listener.local_addr().unwrap().to_string(), false, options);
        while client.connect().await.is_err() {}
        for timeouts in 1..=TIMEOUTS_MAX {
            let reply = client.call("k", &Request::One(words(&["INCR", "k"]))).await;
            assert!(matches!(reply, Err(Failure::Unknown(_))), "{reply:?}");
            assert_eq!(matches!(client.kind, Kind::Naive { link: None, .. }), timeouts == TIMEOUTS_MAX);
        }
    }
}
