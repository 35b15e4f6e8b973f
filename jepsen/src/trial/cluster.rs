//! An operator's view of a running cluster: slot owners, health, and planned changes.

use crate::facts;
use crate::history::Shard;
use capstan_jepsen::connection::{Connection, Options};
use capstan_jepsen::resp::{Value, info_field};
use capstan_testkit::redis_cluster;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a cluster may take to form or recover, and a planned change to finish.
pub(super) const CLUSTER_TIMEOUT: Duration = Duration::from_secs(90);
const MIGRATE_PAUSE: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The `capstan` binary, and the options that connect it to the run's meta group.
#[derive(Clone)]
pub(super) struct Admin {
    pub(super) program: PathBuf,
    pub(super) options: Vec<String>,
}

impl Admin {
    /// What a subcommand prints.
    pub(super) async fn run(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = tokio::process::Command::new(&self.program);
        command.args(arguments).args(&self.options).stdin(Stdio::null()).kill_on_drop(true);
        let failed = |why: &str| format!("`capstan {}` failed: {}", arguments.join(" "), why.trim());
        let output =
            timeout(CLUSTER_TIMEOUT, command.output()).await.map_err(|_| failed("it took too long"))?;
        let output = output.map_err(|why| failed(&why.to_string()))?;
        let [out, error] =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        if output.status.success() {
            Ok(out)
        } else {
            Err(failed(if error.is_empty() { &out } else { &error }))
        }
    }

    pub(super) async fn json<T: serde::de::DeserializeOwned>(&self, arguments: &[&str]) -> Result<T, String> {
        let text = self.run(&[arguments, &["--json"]].concat()).await?;
        serde_json::from_str(&text)
            .map_err(|why| format!("`capstan {}` printed unexpected JSON: {why}", arguments.join(" ")))
    }

    /// The shards, now or with `--at` in the past.
    pub(super) async fn shards(&self, options: &[&str]) -> Result<Vec<Shard>, String> {
        #[derive(serde::Deserialize)]
        struct State {
            shards: Vec<Shard>,
        }
        Ok(self.json::<State>(&[&["topology"], options].concat()).await?.shards)
    }
}

/// A line of CLUSTER NODES.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) id: String,
    pub(super) address: String,
    /// The id of this node's primary, if it is a replica.
    pub(super) follows: Option<String>,
    pub(super) is_suspected: bool,
    pub(super) slots: Vec<(u16, u16)>,
}

pub(super) fn parse_nodes(text: &str) -> Vec<Node> {
    let node = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        let range = |range: &&str| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            first.parse().ok().zip(last.parse().ok())
        };
        Some(Node {
            slots: words.get(8..)?.iter().filter_map(range).collect(),
            id: words[0].to_owned(),
            address: words[1].split('@').next()?.to_owned(),
            follows: (words[3] != "-").then(|| words[3].to_owned()),
            is_suspected: ["fail", "handshake", "noaddr"].iter().any(|flag| words[2].contains(flag)),
        })
    };
    let mut nodes: Vec<Node> = text.lines().filter_map(node).collect();
    nodes.sort_by(|a, b| a.address.cmp(&b.address));
    nodes
}

fn has(slots: &[(u16, u16)], slot: u16) -> bool {
    slots.iter().any(|(first, last)| (*first..=*last).contains(&slot))
}

/// The shard that owns a slot, and the other primaries.
pub(super) struct Owner {
    pub(super) slot: u16,
    pub(super) primary: Node,
    pub(super) replicas: Vec<Node>,
    others: Vec<Node>,
}

pub(super) struct Cluster {
    /// The client addresses of the data nodes.
    pub(super) nodes: Vec<String>,
    /// The addresses of the Sentinels. Empty unless the nodes have no cluster support.
    pub(super) sentinels: Vec<String>,
    /// The gateway addresses of the data nodes. Empty unless the clients use them.
    pub(super) gateways: Vec<String>,
    pub(super) options: Options,
    /// Set only for a Capstan cluster that this run started.
    pub(super) admin: Option<Admin>,
    pub(super) shards: usize,
    /// The hash tags of the workloads, with their slots.
    pub(super) tags: Vec<(String, u16)>,
}

/// Tries until it works. After [`CLUSTER_TIMEOUT`] it returns the last error.
pub(super) async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Result<T, String>) -> Result<T, String> {
    let mut last = "no answer".to_owned();
    let tries = async {
        loop {
            match attempt().await {
                Ok(done) => return done,
                Err(why) => last = why,
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(CLUSTER_TIMEOUT, tries).await.map_err(|_| last)
}

impl Cluster {
    /// The reply of one node. An error reply is an error.
    pub(super) async fn call(&self, node: &str, words: &[&str]) -> Result<Value, String> {
        let reply = facts::call(node, &self.options, words).await.map_err(|why| why.to_string())?;
        let shown = words.split(|word| *word == "AUTH2").next().unwrap_or_default();
        reply.error().map_or(Ok(reply), |error| Err(format!("{} at {node}: {error}", shown.join(" "))))
    }

    pub(super) async fn text(&self, node: &str, words: &[&str]) -> Result<String, String> {
        Ok(self.call(node, words).await?.text().unwrap_or_default())
    }

    /// A node's CLUSTER NODES, INFO replication and CLUSTER INFO, in one round trip.
    async fn condition(&self, node: &str) -> Result<[String; 3], String> {
        let questions = [["CLUSTER", "NODES"], ["INFO", "replication"], ["CLUSTER", "INFO"]].map(Vec::from);
        let asked = async { Connection::open(node, &self.options).await?.pipeline(&questions).await };
        let replies = asked.await.map_err(|why| why.to_string())?;
        match replies.iter().find_map(Value::error) {
            Some(error) => Err(format!("{node}: {error}")),
            None => Ok([0, 1, 2].map(|at| replies.get(at).and_then(Value::text).unwrap_or_default())),
        }
    }

    pub(super) fn is_plain(&self) -> bool {
        !self.sentinels.is_empty()
    }

    /// The nodes, if all agree on them, all serve, and every replica is in sync.
    pub(super) async fn health(&self) -> Result<Vec<Node>, String> {
        let nodes = if self.is_plain() { self.plain_health().await? } else { self.sharded_health().await? };
        if let Some(admin) = &self.admin {
            admin.run(&["status", "--check"]).await?;
        }
        Ok(nodes)
    }

    async fn sharded_health(&self) -> Result<Vec<Node>, String> {
        let (mut agreed, mut replicas) = (None, 0);
        for node in &self.nodes {
            let [view, info, state] = self.condition(node).await?;
            let view = parse_nodes(&view);
            let is_complete = view.len() == self.nodes.len() && !view.iter().any(|node| node.is_suspected);
            if !is_complete || *agreed.get_or_insert_with(|| view.clone()) != view {
                return Err(format!("{node} misses a node or disagrees with the others"));
            }
            if info_field(&state, "cluster_state") != Some("ok")
                || info_field(&info, "master_link_status") == Some("down")
            {
                return Err(format!("{node} is down or has no link to its primary"));
            }
            replicas += facts::following(&info).unwrap_or(0);
        }
        if replicas + self.shards != self.nodes.len() {
            return Err(format!("only {replicas} replicas are in sync"));
        }
        agreed.ok_or_else(|| "there is no node".to_owned())
    }

    /// Checks that every primary has a grant, and a witness for each of its replicas. A primary that serves
    /// only on promises may yet be replaced, and a fault aimed at witnesses needs them to be there.
    pub(super) async fn check_witnesses(&self, nodes: &[Node]) -> Result<(), String> {
        for Node { id, address, .. } in nodes.iter().filter(|node| node.follows.is_none()) {
            let info = self.text(address, &["INFO", "cluster"]).await?;
            if info_field(&info, "capstan_lease_source") != Some("grant") {
                return Err(format!("the primary {address} has no grant"));
            }
            let replicas = nodes.iter().filter(|node| node.follows.as_ref() == Some(id)).count();
            let witnesses = info_field(&info, "capstan_witnesses").and_then(|count| count.parse().ok());
            if witnesses.unwrap_or(0) < replicas {
                return Err(format!("the primary {address} has fewer witnesses than replicas"));
            }
        }
        Ok(())
    }

    pub(super) fn owner(nodes: &[Node], slot: u16) -> Result<Owner, String> {
        let primary =
            nodes.iter().find(|node| has(&node.slots, slot)).ok_or(format!("no node serves slot {slot}"))?;
        let replicas =
            nodes.iter().filter(|node| node.follows.as_ref() == Some(&primary.id)).cloned().collect();
        let others =
            nodes.iter().filter(|node| node.follows.is_none() && node.id != primary.id).cloned().collect();
        Ok(Owner { slot, primary: primary.clone(), replicas, others })
    }

    async fn shard_number(admin: &Admin, slot: u16) -> Result<String, String> {
        let shard = admin.shards(&[]).await?.into_iter().find(|shard| has(&shard.slots, slot));
        shard.map(|shard| shard.number.to_string()).ok_or(format!("no shard owns slot {slot}"))
    }

    pub(super) async fn failover(&self, owner: &Owner) -> Result<String, String> {
        let replica = &owner.replicas.first().ok_or("the shard has no replica")?.address;
        if self.is_plain() {
            self.request_failover(&owner.primary.address).await?;
        } else if let Some(admin) = &self.admin {
            admin.run(&["failover", &Self::shard_number(admin, owner.slot).await?]).await?;
        } else {
            self.call(replica, &["CLUSTER", "FAILOVER"]).await?;
            let has_taken_over = async || {
                let info = self.text(replica, &["INFO", "replication"]).await?;
                facts::following(&info).ok_or_else(String::new)
            };
            // Redis abandons a manual failover after five seconds.
            let done = timeout(Duration::from_secs(6), eventually(has_taken_over)).await;
            done.map_err(|_| format!("{replica} did not take over"))??;
        }
        Ok(format!("a replica took over from {}", owner.primary.address))
    }

    pub(super) async fn move_slot(&self, owner: &Owner, dice: usize) -> Result<String, String> {
        self.migrate(owner, dice, self.admin.as_ref(), "20").await
    }

    /// Moves one key at a time, so that clients meet the slot while both shards have a part of it.
    pub(super) async fn move_keys(&self, owner: &Owner, dice: usize) -> Result<String, String> {
        self.migrate(owner, dice, None, "1").await
    }

    /// Moves a slot with `admin`, or else with MIGRATE of `batch` keys at a time.
    async fn migrate(
        &self,
        owner: &Owner,
        dice: usize,
        admin: Option<&Admin>,
        batch: &str,
    ) -> Result<String, String> {
        let to = owner.others.get(dice % owner.others.len().max(1)).ok_or("there is no other shard")?;
        let (from, slot) = (&owner.primary, &owner.slot.to_string());
        if let Some(admin) = admin {
            let target =
                Self::shard_number(admin, to.slots.first().ok_or("the other shard has no slot")?.0).await?;
            admin.run(&["move-slots", &Self::shard_number(admin, owner.slot).await?, &target, slot]).await?;
        } else {
            self.call(&to.address, &["CLUSTER", "SETSLOT", slot, "IMPORTING", &from.id]).await?;
            self.call(&from.address, &["CLUSTER", "SETSLOT", slot, "MIGRATING", &to.id]).await?;
            let (host, port) = to.address.rsplit_once(':').ok_or("a node has no port")?;
            loop {
                let keys = self.call(&from.address, &["CLUSTER", "GETKEYSINSLOT", slot, batch]).await?;
                let keys: Vec<String> =
                    keys.items().unwrap_or_default().iter().filter_map(Value::text).collect();
                if keys.is_empty() {
                    break;
                }
                let auth = self.options.auth.iter().flat_map(|(user, password)| ["AUTH2", user, password]);
                let words = ["MIGRATE", host, port, "", "0", "4000"]
                    .into_iter()
                    .chain(auth)
                    .chain(["KEYS"])
                    .chain(keys.iter().map(String::as_str));
                self.call(&from.address, &words.collect::<Vec<_>>()).await?;
                sleep(MIGRATE_PAUSE).await;
            }
            for node in [to, from] {
                self.call(&node.address, &["CLUSTER", "SETSLOT", slot, "NODE", &to.id]).await?;
            }
        }
        Ok(format!("slot {slot} moved from {} to {}", from.address, to.address))
    }

    pub(super) async fn replace_replica(&self, owner: &Owner) -> Result<String, String> {
        let Node { id, address, .. } = owner.replicas.first().ok_or("the shard has no replica")?;
        if let Some(admin) = &self.admin {
            let shard = Self::shard_number(admin, owner.slot).await?;
            admin.run(&["remove-node", address, "--yes"]).await?;
            eventually(async || admin.run(&["add-node", address, "--shard", &shard]).await).await?;
        } else {
            self.call(address, &["CLUSTER", "RESET", "HARD"]).await?;
            for other in self.nodes.iter().filter(|other| *other != address) {
                // Newer versions tell each other, and then refuse.
                let _ = self.call(other, &["CLUSTER", "FORGET", id]).await;
            }
            let (host, port) = owner.primary.address.rsplit_once(':').ok_or("a node has no port")?;
            self.call(address, &["CLUSTER", "MEET", host, port]).await?;
            eventually(async || self.call(address, &["CLUSTER", "REPLICATE", &owner.primary.id]).await)
                .await?;
        }
        Ok(format!("{address} left the cluster and joined it again"))
    }

    /// Makes a cluster of new Redis or Valkey servers. The first `shards` nodes become the primaries.
    pub(super) async fn form_redis(&self) -> Result<(), String> {
        let nodes: Result<Vec<_>, _> = self.nodes.iter().map(|node| node.parse()).collect();
        let (nodes, shards) = (nodes.map_err(|why| format!("a node has no IP address: {why}"))?, self.shards);
        let (done, formed) = tokio::sync::oneshot::channel();
        // Not `spawn_blocking`, for which an interrupted run would wait before it exits.
        std::thread::spawn(move || done.send(redis_cluster::form(&nodes, shards)));
        formed.await.map_err(|why| why.to_string())?.map_err(|why| why.to_string())
    }
}
