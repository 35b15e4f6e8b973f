//! A cluster client that keeps a slot map, follows MOVED and ASK, and reports unknown outcomes.
//!
//! It retries only commands that certainly had no effect: after a redirect, a refusal (TRYAGAIN, CLUSTERDOWN,
//! LOADING), or a failure to connect. An unknown outcome is returned to the caller immediately, because a
//! checker must record it.

use crate::connection::{CallError, Connection, Options};
use crate::resp::Value;
use crate::slots::{Redirect, is_refusal, parse_slots};
use capstan_proto::slot::Slot;
use std::collections::HashMap;
use std::ops::Range;

/// Maximum number of attempts for a call that is redirected or refused.
pub const ATTEMPTS_MAX: usize = 64;

/// A client that routes each command to the primary of its slot.
pub struct ClusterClient {
    seeds: Vec<String>,
    options: Options,
    /// For each slot, the index of its primary in `nodes`.
    owners: Vec<Option<u16>>,
    nodes: Vec<String>,
    connections: HashMap<String, Connection>,
    refusals: u64,
    /// Number of slot map refreshes. Each refresh asks a different node first.
    refreshes: usize,
}

impl ClusterClient {
    /// Connects to the first seed that answers and reads the slot map.
    pub async fn connect(seeds: &[String], options: Options) -> Result<Self, CallError> {
        let mut client = Self {
            seeds: seeds.to_vec(),
            options,
            owners: vec![None; usize::from(capstan_proto::slot::SLOTS)],
            nodes: Vec::new(),
            connections: HashMap::new(),
            refusals: 0,
            refreshes: 0,
        };
        client.refresh().await?;
        Ok(client)
    }

    /// How many refusals (CLUSTERDOWN, TRYAGAIN and their like) were answered by trying again so far.
    #[must_use]
    pub fn refusals(&self) -> u64 {
        self.refusals
    }

    /// Returns the primary that the map names for a slot.
    #[must_use]
    pub fn owner(&self, slot: Slot) -> Option<&str> {
        let at = self.owners[slot.index()]?;
        self.nodes.get(usize::from(at)).map(String::as_str)
    }

    /// The nodes that were heard of so far.
    #[must_use]
    pub fn nodes(&self) -> &[String] {
        &self.nodes
    }

    /// Records that `address` serves `slot`.
    pub fn set_owner(&mut self, slot: Slot, address: &str) {
        let at = self.node_index(address);
        self.owners[slot.index()] = at;
    }

    /// Reads the slot map again from any node that answers; each time the next one is asked first, so that
    /// one that is behind is not asked again and again.
    pub async fn refresh(&mut self) -> Result<(), CallError> {
        self.refreshes += 1;
        let mut last = CallError::NotSent { to: "the cluster".into(), why: "no address is known".into() };
        let mut known: Vec<String> = self.nodes.iter().chain(&self.seeds).cloned().collect();
        let first = self.refreshes % known.len().max(1);
        known.rotate_left(first);
        for address in known {
            match self.call_at(&address, &["CLUSTER", "SLOTS"]).await {
                Err(error) => last = error,
                Ok(reply) => match parse_slots(&reply, &address) {
                    None => {
                        last = CallError::NotSent {
                            to: address,
                            why: format!("CLUSTER SLOTS returned {reply:?}"),
                        }
                    }
                    Some(ranges) => {
                        self.owners.fill(None);
                        for range in ranges {
                            let at = self.node_index(&range.primary);
                            self.owners[usize::from(range.from)..=usize::from(range.to)].fill(at);
                        }
                        return Ok(());
                    }
                },
            }
        }
        Err(last)
    }

    /// Sends a command to the primary of `key`. Follows redirects, and retries after a refusal or a failure to
    /// connect.
    pub async fn call<A: AsRef<[u8]>>(&mut self, key: &[u8], args: &[A]) -> Result<Value, CallError> {
        let slot = Slot::of_key(key);
        let (commands, mut attempts) = ([Vec::from_iter(args)], 0..ATTEMPTS_MAX);
        loop {
            if self.owner(slot).is_none() {
                self.refresh().await?;
            }
            let error = match self.follow(slot, &commands, &mut attempts).await {
                Ok((reply, node)) => {
                    let Some(why) = reply.error().filter(|error| is_refusal(error)) else { return Ok(reply) };
                    self.refusals += 1;
                    CallError::NotSent { to: node, why }
                }
                Err(error) => error,
            };
            if error.may_have_happened() || attempts.is_empty() {
                return Err(error);
            }
            tokio::time::sleep(self.options.pause).await;
            let _ = self.refresh().await;
        }
    }

    /// Sends a [request](Connection::request) to the primary of `key`. Follows redirects, but does not retry.
    pub async fn request<A: AsRef<[u8]>>(
        &mut self,
        key: &[u8],
        commands: &[Vec<A>],
    ) -> Result<Value, CallError> {
        Ok(self.follow(Slot::of_key(key), commands, &mut (0..ATTEMPTS_MAX)).await?.0)
    }

    /// Returns the first reply that is no redirect, and the node that gave it. Each node takes one of `attempts`.
    async fn follow<A: AsRef<[u8]>>(
        &mut self,
        slot: Slot,
        commands: &[Vec<A>],
        attempts: &mut Range<usize>,
    ) -> Result<(Value, String), CallError> {
        let not_sent = |why: &str| CallError::NotSent { to: "the cluster".into(), why: why.into() };
        let mut importing: Option<String> = None;
        for _attempt in attempts {
            let asking = importing.is_some().then(|| vec![&b"ASKING"[..]]);
            let address = importing.take().or_else(|| self.owner(slot).map(str::to_owned));
            let address = address.ok_or_else(|| not_sent("no node serves the slot"))?;
            let commands = commands.iter().map(|args| args.iter().map(AsRef::as_ref).collect());
            let commands = Vec::from_iter(asking.into_iter().chain(commands));
            let reply = self.request_at(&address, &commands).await?;
            match reply.error().and_then(|error| Redirect::parse(&error, &address)) {
                Some(Redirect::Moved { to, .. }) => self.set_owner(slot, &to),
                Some(Redirect::Ask { to, .. }) => importing = Some(to),
                None => return Ok((reply, address)),
            }
        }
        Err(not_sent("too many redirects"))
    }

    /// Sends a command to one node, and follows no redirect.
    pub async fn call_at(&mut self, address: &str, args: &[&str]) -> Result<Value, CallError> {
        self.request_at(address, &[args.to_vec()]).await
    }

    async fn request_at<A: AsRef<[u8]>>(
        &mut self,
        address: &str,
        commands: &[Vec<A>],
    ) -> Result<Value, CallError> {
        let mut connection = self.take(address).await?;
        let reply = connection.request(commands).await?;
        self.connections.insert(address.to_owned(), connection);
        Ok(reply)
    }

    /// Sends many commands to one node: the replies that came, and the error that kept the others away.
    pub async fn pipeline_at<A: AsRef<[u8]>>(
        &mut self,
        address: &str,
        commands: &[Vec<A>],
    ) -> (Vec<Value>, Option<CallError>) {
        let mut connection = match self.take(address).await {
            Ok(connection) => connection,
            Err(error) => return (Vec::new(), Some(error)),
        };
        let (replies, error) = connection.pipeline_as_far(commands).await;
        if error.is_none() {
            self.connections.insert(address.to_owned(), connection);
        }
        (replies, error)
    }

    /// A connection leaves the pool while it is used, so that a failed one is simply not put back.
    async fn take(&mut self, address: &str) -> Result<Connection, CallError> {
        if let Some(mut connection) = self.connections.remove(address)
            && !connection.has_ended()
        {
            return Ok(connection);
        }
        Connection::open(address, &self.options).await
    }

    fn node_index(&mut self, address: &str) -> Option<u16> {
        let at = self.nodes.iter().position(|node| node == address).unwrap_or_else(|| {
            self.nodes.push(address.to_owned());
            self.nodes.len() - 1
        });
        u16::try_from(at).ok()
    }
}
