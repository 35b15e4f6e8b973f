//! A client for a server or a cluster. It sends one pipeline to each node at once, follows redirects and
//! retries.

use crate::connection::Connection;
use crate::gateway::{self, Port};
use crate::layout::{self, Layout, PLAIN_GROUP_EPOCH, Route};
use crate::resp::{self, Reply};
use crate::{Endpoint, Error, Result, now};
use capstan_proto::env::BootInstant;
use capstan_proto::slot::Slot;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

const BACKOFF_MAX: Duration = Duration::from_millis(200);
/// A gateway refuses CLIENT KILL, so the commands of a broken connection get this long to end before newer ones.
const GATEWAY_DRAIN_TIME: Duration = Duration::from_secs(1);
const ASKING: &[u8] = b"*1\r\n$6\r\nASKING\r\n";

/// One or more commands on one key.
pub(crate) struct Request {
    db: u8,
    slot: Slot,
    command: Vec<u8>,
    /// The number of commands in `command`.
    count: usize,
    /// The node that an ASK redirect has named.
    ask_target: Option<String>,
}

impl Request {
    pub(crate) fn new(db: u8, key: &[u8], command: Vec<u8>) -> Self {
        Self { db, slot: Slot::of_key(key), command, count: 1, ask_target: None }
    }

    /// Creates a request whose `commands` are sent and repeated together. Its reply is [`Reply::of_several`].
    pub(crate) fn of_several(db: u8, key: &[u8], commands: &[Vec<u8>]) -> Self {
        Self { count: commands.len(), ..Self::new(db, key, commands.concat()) }
    }
}

/// Commands for one node.
pub(crate) struct Pipeline {
    pub(crate) address: String,
    pub(crate) db: u8,
    pub(crate) commands: Vec<u8>,
    pub(crate) count: usize,
}

/// The backoff state of an operation that is being retried.
#[derive(Default)]
pub(crate) struct Retries {
    first_failure: Option<BootInstant>,
}

impl Retries {
    /// Waits before the next attempt, except after the first failure. Returns `error` instead if it is
    /// permanent, or if `timeout` has passed since the first failure.
    pub(crate) async fn wait_or_fail(&mut self, error: Error, timeout: Duration) -> Result<()> {
        let Some(first) = self.first_failure else {
            self.first_failure = Some(now());
            return if let Error::Refused(_) = error { Err(error) } else { Ok(()) };
        };
        let waited = now().since(first);
        if matches!(error, Error::Refused(_)) || waited > timeout {
            return Err(error);
        }
        tokio::time::sleep(waited.min(BACKOFF_MAX)).await;
        Ok(())
    }
}

/// Identifies a connection on its server: the server's run id, and the client id.
type Identity = (String, i64);

/// A connection to one database of one node, reopened on demand. Each database has its own connection, so
/// that no command can follow a failed SELECT.
#[derive(Default)]
struct DbConnection {
    connection: Option<Connection>,
    identity: Option<Identity>,
    /// The run id of the server that the latest connection reached.
    run_id: String,
    port: Port,
}

impl DbConnection {
    async fn send(&mut self, endpoint: &Endpoint, route: &Route, pipeline: &Pipeline) -> Result<Vec<Reply>> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.open(endpoint, route, pipeline).await?,
        };
        let replies = connection.pipeline(&pipeline.commands, pipeline.count).await?;
        self.connection = Some(connection);
        Ok(replies)
    }

    async fn open(&mut self, endpoint: &Endpoint, route: &Route, pipeline: &Pipeline) -> Result<Connection> {
        let Pipeline { address, db, .. } = pipeline;
        let mut connection = endpoint.connect(route).await?;
        let info = connection.call(&["INFO", "server"]).await?;
        let info = check_reply(info, "INFO", &connection.reader.label)?.text();
        let run_id = resp::field(&info, "run_id").unwrap_or_default().to_owned();
        self.port = Port::of(&info);
        // Commands of the previous connection may still be in flight. Kill it, so that they cannot run after
        // newer ones.
        if self.port == Port::Gateway && !self.run_id.is_empty() {
            tokio::time::sleep(GATEWAY_DRAIN_TIME).await;
        } else if let Some((_, id)) =
            self.identity.as_ref().filter(|(old, _)| *old == run_id && !old.is_empty())
        {
            optional(&mut connection, &["CLIENT", "KILL", "ID", &id.to_string()]).await?;
        }
        if *db != 0 && self.port == Port::Sharded {
            return Err(gateway::refuse_pinned(&mut connection, endpoint, *db).await);
        }
        if *db != 0 {
            let reply = connection.call(&["SELECT", &db.to_string()]).await?;
            if let (Reply::Error(why), false) = (&reply, reply.is_transient()) {
                return Err(Error::Refused(format!(
                    "the {} {address} has no database {db} ({why}); choose one database with --db and --target-db",
                    endpoint.name
                )));
            }
            check_reply(reply, "SELECT", &connection.reader.label)?;
        }
        // Without NO-TOUCH (Redis 7.2 and later), DUMP makes every key look recently used.
        optional(&mut connection, &["CLIENT", "NO-TOUCH", "ON"]).await?;
        self.run_id.clone_from(&run_id);
        self.identity = match optional(&mut connection, &["CLIENT", "ID"]).await? {
            Reply::Integer(id) => Some((run_id, id)),
            Reply::Text(_) | Reply::Error(_) | Reply::Array(_) | Reply::Nil => None,
        };
        Ok(connection)
    }
}

/// Sends a command that the server may lack or forbid. Such a refusal is returned as a reply.
pub(crate) async fn optional(connection: &mut Connection, words: &[&str]) -> Result<Reply> {
    let reply = connection.call(words).await?;
    unless_transient(reply, words[0], &connection.reader.label)
}

/// Turns a transient error reply into an error, and returns any other reply.
pub(crate) fn unless_transient(reply: Reply, command: &str, server: &str) -> Result<Reply> {
    if reply.is_transient() { check_reply(reply, command, server) } else { Ok(reply) }
}

/// Converts an error reply to an `Error`, and returns any other reply.
pub(crate) fn check_reply(reply: Reply, command: &str, server: &str) -> Result<Reply> {
    let Reply::Error(why) = &reply else { return Ok(reply) };
    let advice = if why.starts_with("NOAUTH") {
        " Give its password with --source-password-file or --target-password-file."
    } else {
        ""
    };
    let message = format!("{server} refuses {command}: {why}{advice}");
    Err(if reply.is_transient() { Error::Unavailable(message) } else { Error::Refused(message) })
}

pub(crate) struct Client {
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) layout: Layout,
    pub(crate) is_cluster: bool,
    /// Whether the endpoint is a plain group, whose primary is followed through failovers.
    pub(crate) is_plain_group: bool,
    /// Whether the server is a sharded Capstan, or its gateway. A standalone Capstan can have `is_cluster` too.
    pub(crate) is_sharded_capstan: bool,
    pub(crate) port: Port,
    /// The client of the nodes behind a gateway, if they have been reached.
    pub(crate) behind_gateway: Option<Box<Client>>,
    /// Whether key counts and walks leave out the pinned databases, which a [`Port::Sharded`] cannot read.
    pub(crate) skips_pinned: bool,
    /// The node whose CLUSTER NODES gave the current `layout`. It is asked first at the next refresh.
    layout_source: String,
    /// Whether the cluster sends its clients to host names (`cluster-preferred-endpoint-type`).
    prefers_host_names: bool,
    connections: HashMap<(String, u8), DbConnection>,
}

impl Client {
    /// Connects, and learns which node serves which slots. A wrong address fails at once; transient errors
    /// are retried until the timeout.
    pub(crate) async fn connect(endpoint: &Endpoint) -> Result<Self> {
        let seed = &endpoint.address;
        let mut client = Self {
            endpoint: Arc::new(endpoint.clone()),
            layout: Layout::single(seed),
            is_cluster: false,
            is_plain_group: false,
            is_sharded_capstan: false,
            port: Port::Other,
            behind_gateway: None,
            skips_pinned: false,
            layout_source: seed.clone(),
            prefers_host_names: false,
            connections: HashMap::new(),
        };
        match client.discover().await {
            Err(Error::Unavailable(_)) if endpoint.answers().await => client.retry(Self::discover).await?,
            other => other?,
        }
        if client.layout.serving().is_empty() {
            return Err(Error::Refused(format!("{} is in a cluster without slots", client.label(seed))));
        }
        Ok(client)
    }

    /// Asks the configured address which node serves which slots, and whether clients should connect by host
    /// name or by IP address.
    async fn discover(&mut self) -> Result<()> {
        let seed = self.endpoint.address.clone();
        let info = self.ask(&seed, 0, &["INFO", "cluster"]).await?.text();
        if resp::field(&info, "cluster_enabled").is_none() {
            self.refuse_sentinel(&seed).await?;
        }
        self.is_cluster = resp::field(&info, "cluster_enabled") == Some("1");
        self.port = self.connections.get(&(seed.clone(), 0)).map_or(Port::Other, |line| line.port);
        let is_in_plain_group = resp::field(&info, PLAIN_GROUP_EPOCH).is_some();
        self.is_plain_group = is_in_plain_group && !self.is_gateway();
        self.is_sharded_capstan = self.port == Port::Sharded || self.is_gateway() && !is_in_plain_group;
        self.refresh().await?;
        if !self.layout.host_names.is_empty() {
            let reply = self.call(&seed, 0, &resp::encode(&["CLUSTER", "SLOTS"])).await?;
            let ranges = unless_transient(reply, "CLUSTER SLOTS", &self.label(&seed))?;
            let mut hosts = ranges.items().iter().filter_map(|range| range.items().get(2)?.items().first());
            self.prefers_host_names = hosts.any(|host| {
                let prefix = format!("{}:", host.text());
                self.layout.host_names.values().any(|name| name.starts_with(&prefix))
            });
        }
        Ok(())
    }

    /// Fails if `address` is a Sentinel, and names the primary that it watches.
    async fn refuse_sentinel(&mut self, address: &str) -> Result<()> {
        let info = self.ask(address, 0, &["INFO", "sentinel"]).await?.text();
        if resp::field(&info, "sentinel_masters").is_none() {
            return Ok(());
        }
        let first = resp::field(&info, "master0").unwrap_or_default();
        let primary = first.split(',').find_map(|field| field.strip_prefix("address="));
        let example = primary.map(|primary| format!(", such as {primary}")).unwrap_or_default();
        Err(Error::Refused(format!(
            "{} is a Sentinel: give the address of a primary{example}",
            self.label(address)
        )))
    }

    /// Returns the addresses at which to connect to `node`: its own and its host name, if any, in the order
    /// that the cluster prefers. The layout and the state directory always identify the node as `node`.
    pub(crate) fn route(&self, node: &str) -> Route {
        match self.layout.host_names.get(node).cloned() {
            Some(name) if self.prefers_host_names => Route { first: name, second: Some(node.to_owned()) },
            second => Route { first: node.to_owned(), second },
        }
    }

    /// Repeats `attempt` while it fails with [`Error::Unavailable`], for at most the endpoint's timeout.
    pub(crate) async fn retry<T>(
        &mut self,
        mut attempt: impl AsyncFnMut(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let mut retries = Retries::default();
        loop {
            match attempt(self).await {
                Ok(value) => return Ok(value),
                Err(error) => self.recover(&mut retries, error).await?,
            }
        }
    }

    pub(crate) fn label(&self, address: &str) -> String {
        format!("the {} {address}", self.endpoint.name)
    }

    /// Returns the run id of the process that last answered for `node` and `db`, or an empty string if it is
    /// unknown.
    pub(crate) fn run_id(&self, node: &str, db: u8) -> &str {
        self.connections.get(&(node.to_owned(), db)).map_or("", |line| line.run_id.as_str())
    }

    /// Fetches the nodes and their slots again, from the first node that answers with a usable layout.
    pub(crate) async fn refresh(&mut self) -> Result<()> {
        if !self.is_cluster && !self.is_plain_group {
            return Ok(());
        }
        let mut candidates = vec![self.layout_source.clone()];
        candidates.extend(self.layout.nodes.iter().filter(|node| **node != self.layout_source).cloned());
        let mut outcome = Ok(());
        for node in candidates {
            match self.layout_at(&node).await {
                Ok(layout) => {
                    // A node that was removed from its cluster knows no slots.
                    if !layout.serving().is_empty() || self.layout.nodes.len() == 1 {
                        (self.layout, self.layout_source) = (layout, node);
                        return Ok(());
                    }
                    outcome = Err(Error::Unavailable(format!("{} knows no slots", self.label(&node))));
                }
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    async fn layout_at(&mut self, node: &str) -> Result<Layout> {
        if self.is_plain_group {
            let info = self.ask(node, 0, &["INFO", "cluster", "replication"]).await?.text();
            let no_member = || Error::Unavailable(format!("{} is in no shard", self.label(node)));
            return self.layout.of_plain_group(&info, node).ok_or_else(no_member);
        }
        let reply = self.ask(node, 0, &["CLUSTER", "NODES"]).await?;
        Ok(Layout::parse(&reply.text(), node, self.endpoint.tls.is_some()))
    }

    /// Sends `pipelines` concurrently, and returns the results in the same order. Each must be for a
    /// different node or database.
    pub(crate) async fn exchange(&mut self, pipelines: Vec<Pipeline>) -> Vec<Result<Vec<Reply>>> {
        let mut results = vec![Err(Error::Refused("a connection's task has failed".into())); pipelines.len()];
        let mut tasks = JoinSet::new();
        for (index, pipeline) in pipelines.into_iter().enumerate() {
            let place = (pipeline.address.clone(), pipeline.db);
            let (mut line, endpoint) =
                (self.connections.remove(&place).unwrap_or_default(), self.endpoint.clone());
            let route = self.route(&pipeline.address);
            tasks.spawn(async move {
                let result = line.send(&endpoint, &route, &pipeline).await;
                (index, result, place, line)
            });
        }
        while let Some(joined) = tasks.join_next().await {
            if let Ok((index, result, place, line)) = joined {
                results[index] = result;
                self.connections.insert(place, line);
            }
        }
        results
    }

    /// Sends one command to each of `nodes`, without retries. Error replies are returned as replies.
    pub(crate) async fn call_each(&mut self, nodes: &[String], db: u8, command: &[u8]) -> Vec<Result<Reply>> {
        let to = |address: &String| Pipeline {
            address: address.clone(),
            db,
            commands: command.to_vec(),
            count: 1,
        };
        let results = self.exchange(nodes.iter().map(to).collect()).await;
        results.into_iter().map(|result| Ok(result?.pop().unwrap_or(Reply::Nil))).collect()
    }

    /// Sends one command to one node, without retries. An error reply is returned as a reply.
    pub(crate) async fn call(&mut self, node: &str, db: u8, command: &[u8]) -> Result<Reply> {
        self.call_each(&[node.to_owned()], db, command).await.pop().unwrap_or(Ok(Reply::Nil))
    }

    /// Sends one command to one node, without retries. An error reply is returned as an error.
    pub(crate) async fn ask(&mut self, node: &str, db: u8, words: &[&str]) -> Result<Reply> {
        check_reply(self.call(node, db, &resp::encode(words)).await?, words[0], &self.label(node))
    }

    /// Sends one command to every primary, without retries. An error reply is returned as an error.
    pub(crate) async fn ask_primaries(&mut self, words: &[&str]) -> Result<Vec<Reply>> {
        let nodes = self.layout.primaries.clone();
        let replies = self.call_each(&nodes, 0, &resp::encode(words)).await;
        replies
            .into_iter()
            .zip(&nodes)
            .map(|(reply, node)| check_reply(reply?, words[0], &self.label(node)))
            .collect()
    }

    /// Prepares a retry after `error`: waits, and refreshes the slot map. Fails if the error is permanent or
    /// the timeout has passed.
    pub(crate) async fn recover(&mut self, retries: &mut Retries, error: Error) -> Result<()> {
        retries.wait_or_fail(error, self.endpoint.timeout).await?;
        match self.refresh().await {
            Ok(()) | Err(Error::Unavailable(_)) => Ok(()),
            Err(error @ Error::Refused(_)) => Err(error),
        }
    }

    pub(crate) fn node_for(&self, slot: Slot) -> &str {
        self.layout.owner(slot).unwrap_or(&self.layout_source)
    }

    /// Sends each request once. Requests for the same key keep their order.
    pub(crate) async fn run_once(&mut self, requests: &[Request]) -> Vec<Result<Reply>> {
        let mut groups: HashMap<(&str, u8), Vec<usize>> = HashMap::new();
        for (index, request) in requests.iter().enumerate() {
            let node = request.ask_target.as_deref().unwrap_or_else(|| self.node_for(request.slot));
            groups.entry((node, request.db)).or_default().push(index);
        }
        let (mut pipelines, mut members) = (Vec::new(), Vec::new());
        for ((address, db), indexes) in groups {
            let commands =
                Vec::with_capacity(indexes.iter().map(|index| requests[*index].command.len()).sum());
            let mut pipeline = Pipeline { address: address.to_owned(), db, commands, count: 0 };
            for request in indexes.iter().map(|index| &requests[*index]) {
                if request.ask_target.is_some() {
                    pipeline.commands.extend_from_slice(ASKING);
                    pipeline.count += 1;
                }
                pipeline.commands.extend_from_slice(&request.command);
                pipeline.count += request.count;
            }
            pipelines.push(pipeline);
            members.push(indexes);
        }
        let mut results = vec![Ok(Reply::Nil); requests.len()];
        for (result, indexes) in self.exchange(pipelines).await.into_iter().zip(members) {
            let mut replies = result.map(Vec::into_iter);
            for index in indexes {
                let skipped = usize::from(requests[index].ask_target.is_some());
                let count = requests[index].count;
                results[index] = match &mut replies {
                    Ok(replies) if count > 1 => {
                        Ok(Reply::of_several(replies.skip(skipped).take(count).collect()))
                    }
                    Ok(replies) => Ok(replies.nth(skipped).unwrap_or(Reply::Nil)),
                    Err(error) => Err(error.clone()),
                };
            }
        }
        results
    }

    /// Repeats each request until it has a final reply, which may be an error. The requests must be
    /// idempotent.
    pub(crate) async fn run(&mut self, mut requests: Vec<Request>) -> Result<Vec<Reply>> {
        let mut replies = vec![Reply::Nil; requests.len()];
        let (mut places, mut retries) = (Vec::from_iter(0..requests.len()), Retries::default());
        while !requests.is_empty() {
            let results = self.run_once(&requests).await;
            let attempted = std::mem::take(&mut requests).into_iter().zip(std::mem::take(&mut places));
            let mut failure = None;
            for ((mut request, place), result) in attempted.zip(results) {
                let asked = request.ask_target.take();
                match result {
                    Ok(reply) if !reply.is_transient() => {
                        replies[place] = reply;
                        continue;
                    }
                    Ok(reply) => {
                        let node = asked.as_deref().unwrap_or_else(|| self.node_for(request.slot)).to_owned();
                        request.ask_target = self.redirect(&reply, &node);
                        failure =
                            failure.or_else(|| check_reply(reply, "a command", &self.label(&node)).err());
                    }
                    Err(error @ Error::Refused(_)) => return Err(error),
                    Err(error) => failure = Some(error),
                }
                requests.push(request);
                places.push(place);
            }
            if let Some(error) = failure {
                self.recover(&mut retries, error).await?;
            }
        }
        Ok(replies)
    }

    /// Handles a redirect from `node`. For ASK, returns the address to use. For MOVED, arranges for the slot
    /// map to be refreshed from `node`, which has a newer one than this client.
    fn redirect(&mut self, reply: &Reply, node: &str) -> Option<String> {
        let Reply::Error(text) = reply else { return None };
        match text.split(' ').collect::<Vec<_>>()[..] {
            ["ASK", _, address] => Some(layout::complete(address, node)),
            ["MOVED", ..] => {
                node.clone_into(&mut self.layout_source);
                None
            }
            _ => None,
        }
    }

    /// Returns whether each of `keys` exists.
    pub(crate) async fn exist<'k>(
        &mut self,
        keys: impl Iterator<Item = (u8, &'k [u8])>,
    ) -> Result<Vec<bool>> {
        let requests = keys.map(|(db, key)| Request::new(db, key, resp::encode(&[&b"EXISTS"[..], key])));
        let replies = self.run(requests.collect()).await?;
        let label = format!("the {}", self.endpoint.name);
        replies
            .into_iter()
            .map(|reply| Ok(check_reply(reply, "EXISTS", &label)? != Reply::Integer(0)))
            .collect()
    }
}
