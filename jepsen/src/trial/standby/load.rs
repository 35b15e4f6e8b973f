//! The clients of a run with two clusters. Each hash tag has one client in each cluster, which keeps writing
//! whether or not its cluster is the source.

use super::pair::{Pair, TAGS};
use super::verdict::{Lists, Outcome, Side, Write};
use crate::trial::Stopwatch;
use crate::trial::cluster::{Cluster, eventually};
use crate::trial::workload::{tags, words};
use capstan_jepsen::cluster::ClusterClient;
use capstan_jepsen::connection::CallError;
use capstan_jepsen::resp::Value;
use capstan_jepsen::slots::is_refusal;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::task::JoinSet;

/// The names of the two lists of one hash tag.
type Keys = [String; 2];

#[derive(Default)]
struct Shared {
    is_stopped: AtomicBool,
    next_id: AtomicU64,
    /// The number of acknowledged writes, by side and tag.
    acknowledged: [[AtomicU64; TAGS]; 2],
}

pub(super) struct Load {
    keys: Vec<Keys>,
    shared: Arc<Shared>,
    clients: JoinSet<Vec<Write>>,
}

async fn connect(cluster: &Cluster) -> Result<ClusterClient, String> {
    ClusterClient::connect(&cluster.nodes, cluster.options.clone()).await.map_err(|why| why.to_string())
}

/// Returns a transaction that runs `command` on both lists.
fn on_both(keys: &Keys, command: &str, arguments: &[&str]) -> Vec<Vec<String>> {
    let on = |key: &str| [words(&[command, key]), words(arguments)].concat();
    vec![words(&["MULTI"]), on(&keys[0]), on(&keys[1]), words(&["EXEC"])]
}

fn is_read_only(reply: &Result<Value, CallError>) -> bool {
    reply.as_ref().ok().and_then(Value::error).is_some_and(|error| error.contains("READONLY"))
}

fn outcome(reply: &Result<Value, CallError>) -> Outcome {
    let length = |reply: &Value| usize::try_from(reply.items()?.first()?.integer()?).ok();
    let had_no_effect =
        |error: String| is_refusal(&error) || error.starts_with("READONLY") || error.starts_with("EXECABORT");
    match reply {
        Ok(reply) if reply.error().is_some_and(had_no_effect) => Outcome::Refused,
        Ok(reply) => length(reply).map_or(Outcome::Unknown, Outcome::Acknowledged),
        Err(error) if error.may_have_happened() => Outcome::Unknown,
        Err(_) => Outcome::Refused,
    }
}

struct Client {
    connections: ClusterClient,
    side: Side,
    tag: usize,
    keys: Keys,
}

impl Client {
    async fn write(mut self, pause: Duration, stopwatch: Stopwatch, shared: Arc<Shared>) -> Vec<Write> {
        let mut writes = Vec::new();
        while !shared.is_stopped.load(Relaxed) {
            let id = shared.next_id.fetch_add(1, Relaxed);
            let commands = on_both(&self.keys, "RPUSH", &[id.to_string().as_str()]);
            let start = stopwatch.now();
            let reply = self.connections.request(self.keys[0].as_bytes(), &commands).await;
            let (end, outcome) = (stopwatch.now(), outcome(&reply));
            writes.push(Write { id, side: self.side, tag: self.tag, start, end, outcome });
            if matches!(outcome, Outcome::Acknowledged(_)) {
                shared.acknowledged[self.side as usize][self.tag].fetch_add(1, Relaxed);
            } else if !is_read_only(&reply) {
                // After a failed refresh, the next write fails too and refreshes again.
                let _ = self.connections.refresh().await;
            }
            tokio::time::sleep(pause).await;
        }
        writes
    }
}

impl Load {
    /// Starts to send each cluster up to `rate` writes per second, on lists that are named after `phase`.
    pub(super) async fn start(
        pair: &Pair,
        phase: &str,
        rate: u32,
        stopwatch: Stopwatch,
    ) -> Result<Self, String> {
        let keys_of =
            |(tag, _): (String, u16)| ["left", "right"].map(|list| format!("{{{tag}}}{phase}:{list}"));
        let keys: Vec<Keys> = tags(TAGS).into_iter().map(keys_of).collect();
        let (shared, mut clients) = (Arc::new(Shared::default()), JoinSet::new());
        let pause = Duration::from_secs(TAGS as u64) / rate;
        for side in Side::BOTH {
            for (tag, keys) in keys.iter().cloned().enumerate() {
                let client = Client { connections: connect(pair.cluster(side)).await?, side, tag, keys };
                clients.spawn(client.write(pause, stopwatch, Arc::clone(&shared)));
            }
        }
        Ok(Self { keys, shared, clients })
    }

    /// Waits until `side` has acknowledged another write to every tag.
    pub(super) async fn wait_for_writes(&self, side: Side) -> Result<(), String> {
        let counts = || self.shared.acknowledged[side as usize].each_ref().map(|count| count.load(Relaxed));
        let before = counts();
        eventually(async || match counts().iter().zip(&before).position(|(now, then)| now == then) {
            Some(tag) => Err(format!("{} acknowledges no write to tag {tag}", side.name())),
            None => Ok(()),
        })
        .await
    }

    /// Checks that `cluster` answers a write to every tag with READONLY.
    pub(super) async fn check_read_only(&self, cluster: &Cluster) -> Result<(), String> {
        let mut client = connect(cluster).await?;
        for [key, _] in &self.keys {
            let probe = format!("{key}:probe");
            let reply = client.request(probe.as_bytes(), &[words(&["SET", probe.as_str(), "1"])]).await;
            if !is_read_only(&reply) {
                return Err(format!("the old source answers SET {probe} with {reply:?}, not with READONLY"));
            }
        }
        Ok(())
    }

    /// Stops the clients, and returns their writes in the order of their starts.
    pub(super) async fn stop(&mut self) -> Result<Vec<Write>, String> {
        self.shared.is_stopped.store(true, Relaxed);
        let mut writes = Vec::new();
        while let Some(ended) = self.clients.join_next().await {
            writes.extend(ended.map_err(|why| format!("a client has failed: {why}"))?);
        }
        writes.sort_by_key(|write| write.start);
        Ok(writes)
    }

    pub(super) async fn read(&self, cluster: &Cluster) -> Result<Lists, String> {
        let ids = |list: &Value| -> Option<Vec<u64>> {
            list.items()?.iter().map(|id| id.text()?.parse().ok()).collect()
        };
        let (mut client, mut lists) = (connect(cluster).await?, Vec::new());
        for keys in &self.keys {
            let reply = client.request(keys[0].as_bytes(), &on_both(keys, "LRANGE", &["0", "-1"])).await;
            let reply = reply.map_err(|why| why.to_string())?;
            let list = |at: usize| {
                let list = reply.items().and_then(|both| both.get(at)).and_then(ids);
                list.ok_or_else(|| format!("LRANGE {} returned {reply:?}", keys[at]))
            };
            lists.push([list(0)?, list(1)?]);
        }
        Ok(lists)
    }
}
