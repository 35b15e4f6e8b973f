//! Runs the clients at their rate, records each operation, and reads every key at the end.
//!
//! Keys lie in two slots per shard, and are replaced every 10 s or sooner. Cluster clients follow a failover,
//! so it is the naive clients that reach a deposed primary.

use super::client::{Client, Failure, Request};
use super::documents::{self, Worker};
use super::flags::{Clients, Flags};
use super::moves;
use super::workload::{self, Answer, Workload};
use super::{Stopwatch, cluster::Cluster};
use crate::history::{Action, Op, Outcome, Run, SECOND, name_of};
use crate::synthetic;
use capstan_jepsen::connection::Options;
use capstan_proto::env::{Random, RealRandom};
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Keys are replaced after about this many operations, which bounds the size of reads and searches.
const OPERATIONS_PER_KEY: u64 = 500;
/// After MOVED, a naive client avoids slots that its node does not serve for this many operation intervals.
/// Few operations then fail this way, at any rate.
const MOVED_PAUSE_INTERVALS: u64 = 8;
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long the final read of one key is retried, in nanoseconds.
const FINAL_READ_TIMEOUT: u64 = 20 * SECOND;

/// The keys that were used, each with its workload. The name of the index stands for all of its keys.
type Keys = BTreeSet<(Workload, String)>;

pub(super) struct Shared {
    pub(super) stopwatch: Stopwatch,
    prefix: String,
    /// The parts of the keys that decide their slots. Without cluster support they have no braces, so that
    /// the keys of one operation lie in different slots.
    tags: Vec<String>,
    workloads: Vec<Workload>,
    key_lifetime: u64,
    /// The mean time between two operations of a client, in nanoseconds.
    interval: u64,
    pub(super) next_value: AtomicI64,
    pub(super) is_over: AtomicBool,
}

/// Running clients.
pub(super) struct Load {
    shared: Arc<Shared>,
    clients: JoinSet<(Vec<Op>, Keys)>,
}

/// The operations that the clients performed, and the keys that they used.
pub(super) struct Recorded {
    pub(super) ops: Vec<Op>,
    keys: Keys,
    stopwatch: Stopwatch,
}

/// The names that a run uses in the store.
pub(super) struct Names {
    prefix: String,
    /// Set if the workload `search` runs.
    index: Option<String>,
}

impl Names {
    /// Chooses the names, and creates the index. Notes in `run` if the target cannot have one.
    pub(super) async fn create(flags: &Flags, cluster: &Cluster, run: &mut Run) -> Result<Self, String> {
        // Not from the seed: a repeated run must not meet the keys of an earlier one.
        let prefix = format!("{}:{:012x}:", flags.prefix, RealRandom.u64() >> 16);
        let index = format!("{prefix}search:");
        let searches = flags.workloads().contains(&Workload::Search)
            && documents::create_index(flags, cluster, &index, run).await?;
        Ok(Self { prefix, index: searches.then_some(index) })
    }
}

impl Load {
    pub(super) fn start(
        flags: &Flags,
        cluster: &Cluster,
        names: Names,
        seed: u64,
        stopwatch: Stopwatch,
    ) -> Self {
        let (Names { prefix, index }, mut workloads) = (names, flags.workloads());
        workloads.retain(|workload| *workload != Workload::Search);
        // Each workload has an equal share of the rate.
        let shares = workloads.len() as u64 + u64::from(index.is_some());
        let workload_interval = shares * SECOND / flags.rate;
        let tag =
            |(tag, _): &(String, u16)| if cluster.is_plain() { tag.clone() } else { format!("{{{tag}}}") };
        let keys = cluster.tags.len() as u64 * shares;
        let shared = Arc::new(Shared {
            stopwatch,
            prefix,
            tags: cluster.tags.iter().map(tag).collect(),
            key_lifetime: (OPERATIONS_PER_KEY * keys * SECOND / flags.rate).min(10 * SECOND),
            interval: u64::from(flags.clients) * workload_interval / workloads.len().max(1) as u64,
            workloads,
            next_value: AtomicI64::new(1),
            is_over: AtomicBool::new(false),
        });
        let options =
            Options { reply_timeout: Duration::from_millis(flags.reply_timeout), ..cluster.options.clone() };
        let (mut clients, mut nodes, mut rng) =
            (JoinSet::new(), cluster.nodes.iter().cycle(), SmallRng::seed_from_u64(!seed));
        for process in (0..flags.clients).filter(|_| !shared.workloads.is_empty()) {
            let is_naive =
                flags.client == Clients::Naive || flags.client == Clients::Both && !process.is_multiple_of(3);
            let client = match is_naive.then(|| nodes.next()).flatten() {
                _ if flags.gateway => {
                    Client::of_gateways(cluster.gateways.clone(), rng.random(), options.clone())
                }
                Some(node) => Client::naive(node.clone(), cluster.is_plain(), options.clone()),
                None => Client::following(cluster, options.clone()),
            };
            clients.spawn(work(client, process, SmallRng::seed_from_u64(rng.random()), Arc::clone(&shared)));
        }
        let mut load = Self { shared, clients };
        if let Some(index) = index {
            // The final reads have the number `flags.clients`.
            load.start_search(cluster, &index, &options, flags.clients + 1, workload_interval, &mut rng);
        }
        load
    }

    /// Starts the clients of the workload `search`. Together they send an operation every `interval` nanoseconds.
    fn start_search(
        &mut self,
        cluster: &Cluster,
        index: &str,
        options: &Options,
        first_process: u32,
        interval: u64,
        rng: &mut SmallRng,
    ) {
        let patient = Options { reply_timeout: documents::SEARCH_TIMEOUT, ..options.clone() };
        let uses_gateways = !cluster.gateways.is_empty();
        let addresses = if uses_gateways { &cluster.gateways } else { &cluster.nodes };
        let nodes = (0..documents::WRITERS).map(|_| None).chain(addresses.iter().map(Some));
        for (process, node) in (first_process..).zip(nodes) {
            let (client, peers) = match node {
                Some(node) if uses_gateways => {
                    (Client::of_gateways(vec![node.clone()], 0, patient.clone()), addresses.len() as u64)
                }
                Some(node) => (
                    Client::naive(node.clone(), cluster.is_plain(), patient.clone()),
                    cluster.nodes.len() as u64,
                ),
                None => (Client::following(cluster, options.clone()), documents::WRITERS.into()),
            };
            let rng = SmallRng::seed_from_u64(rng.random());
            let mut worker = Worker { client, process, rng, interval: 2 * peers * interval, ops: Vec::new() };
            let (index, shared) = (index.to_owned(), Arc::clone(&self.shared));
            let tags = node.is_none().then(|| documents::tags(cluster));
            self.clients.spawn(async move {
                match tags {
                    Some(tags) => worker.write(&index, &tags, &shared).await,
                    None => worker.search(&index, &shared).await,
                }
                (worker.ops, Keys::from([(Workload::Search, index)]))
            });
        }
    }

    /// Waits for each client's last operation.
    pub(super) async fn stop(mut self) -> Result<Recorded, String> {
        self.shared.is_over.store(true, Relaxed);
        let mut recorded = Recorded { ops: Vec::new(), keys: Keys::new(), stopwatch: self.shared.stopwatch };
        while let Some(ended) = self.clients.join_next().await {
            let (ops, keys) = ended.map_err(|why| format!("a client crashed: {why}"))?;
            recorded.ops.extend(ops);
            recorded.keys.extend(keys);
        }
        recorded.ops.sort_by_key(|op| op.start);
        Ok(recorded)
    }
}

async fn work(mut client: Client, process: u32, mut rng: SmallRng, shared: Arc<Shared>) -> (Vec<Op>, Keys) {
    let (mut ops, mut keys, mut due) = (Vec::new(), Keys::new(), 0);
    let (mut has_moved, mut avoid_until) = (vec![false; shared.tags.len()], 0);
    // By key, the value that this client saw or added last, and its entry id.
    let mut memory: HashMap<String, (i64, String)> = HashMap::new();
    while !shared.is_over.load(Relaxed) {
        let now = shared.stopwatch.now();
        if now < due {
            sleep(Duration::from_nanos(due - now).min(RETRY_PAUSE)).await;
            continue;
        }
        due = now + rng.random_range(0..=2 * shared.interval);
        if client.connect().await.is_err() {
            sleep(RETRY_PAUSE).await;
            if client.waits_for_promotion() {
                continue;
            }
        }
        let Some(tag) =
            (0..shared.tags.len()).filter(|tag| !has_moved[*tag] || avoid_until <= now).choose(&mut rng)
        else {
            continue;
        };
        let workload = shared.workloads[rng.random_range(0..shared.workloads.len())];
        // The last tag is that of the pinned database's home.
        let tag = if workload == Workload::AppendPinned { shared.tags.len() - 1 } else { tag };
        let key = format!(
            "{}{}:{}:{}",
            shared.prefix,
            shared.tags[tag],
            name_of(&workload),
            now / shared.key_lifetime
        );
        let (known, entry) = memory.get(&key).cloned().unzip();
        let action = synthetic::request(
            workload.model(),
            &mut rng,
            shared.next_value.fetch_add(4, Relaxed),
            known,
            known,
        );
        let request = workload::request(workload, &key, &action, &entry.unwrap_or_default());
        let op = Op::new(process, (0, 0), Outcome::Ok, &key, action);
        let (op, entry) = perform(&mut client, op, &request, shared.stopwatch).await;
        let code = op.error.as_deref().and_then(|error| error.split(' ').next());
        has_moved[tag] = code == Some("MOVED") && client.node().is_some();
        match code {
            Some("MOVED") => avoid_until = op.end + MOVED_PAUSE_INTERVALS * shared.interval,
            Some("NOGROUP") => drop(client.call(&key, &workload::create_group(&key)).await),
            _ => {}
        }
        if workload == Workload::ListMove && op.is_ok() {
            // The queue is the same whether or not the move happens.
            let _ = client.call(&key, &moves::random_move(&key, &mut rng)).await;
        }
        if matches!(op.action, Action::Remove { .. } | Action::Ack { .. }) {
            memory.remove(&key);
        } else if let Some(value) = learned(&op) {
            memory.insert(key.clone(), (value, entry));
        }
        keys.insert((workload, key));
        ops.push(op);
    }
    (ops, keys)
}

/// The value that a later compare-and-set, removal or acknowledgement can use.
fn learned(op: &Op) -> Option<i64> {
    let value = if let Action::Read { value } | Action::Deliver { value } = op.action {
        value
    } else if let Action::Write { value } | Action::Add { value } = op.action {
        Some(value)
    } else if let Action::Cas { from, to, found } = op.action {
        if from == found { Some(to) } else { found }
    } else {
        None
    };
    value.filter(|_| op.is_ok())
}

/// Sends a request, and fills in the operation's times, outcome and result. Also returns the id of a
/// delivered entry.
pub(super) async fn perform(
    client: &mut Client,
    mut op: Op,
    request: &Request,
    stopwatch: Stopwatch,
) -> (Op, String) {
    op.start = stopwatch.now();
    let reply = client.call(&op.key, request).await;
    op.node = client.node().map(str::to_owned);
    op.end = stopwatch.now();
    let mut entry = String::new();
    (op.outcome, op.error) = match reply {
        Err(Failure::NoEffect(error)) => (Outcome::Failed, Some(error)),
        Err(Failure::Unknown(error)) => (Outcome::Unknown, Some(error)),
        Ok(reply) => match workload::interpret(&mut op.action, &reply) {
            Some(Answer::Done) => (Outcome::Ok, None),
            Some(Answer::NoEffect) => (Outcome::Failed, Some("it was not there".to_owned())),
            Some(Answer::Entry(id)) => {
                entry = id;
                (Outcome::Ok, None)
            }
            None => {
                op.malformed = true;
                (Outcome::Unknown, Some(format!("{reply:?}").chars().take(500).collect()))
            }
        },
    };
    op.malformed |= op.error.as_deref().is_some_and(|error| client.is_forbidden_redirect(error));
    (op, entry)
}

impl Recorded {
    /// Reads every key that was used.
    pub(super) async fn read_all(&mut self, cluster: &Cluster, process: u32) -> Result<(), String> {
        let mut client = Client::following(cluster, cluster.options.clone());
        for (workload, key) in &self.keys {
            let deadline = self.stopwatch.now() + FINAL_READ_TIMEOUT;
            loop {
                if *workload == Workload::Stream {
                    // It is refused if the group exists; any other failure shows in the read.
                    let _ = client.call(key, &workload::create_group(key)).await;
                }
                let action = synthetic::final_read(workload.model());
                let request = workload::request(*workload, key, &action, "");
                let op = Op::new(process, (0, 0), Outcome::Ok, key, action);
                let (op, _) = perform(&mut client, op, &request, self.stopwatch).await;
                let (error, is_late) = (op.error.clone(), op.malformed || op.end > deadline);
                self.ops.push(op);
                match error {
                    None => break,
                    Some(error) if is_late => return Err(format!("the final read of {key} failed: {error}")),
                    Some(_) => sleep(RETRY_PAUSE).await,
                }
            }
        }
        Ok(())
    }

    /// Deletes exactly the keys that were used, and the index.
    pub(super) async fn delete_keys(&self, cluster: &Cluster) -> Result<(), String> {
        let connected =
            capstan_jepsen::cluster::ClusterClient::connect(&cluster.nodes, cluster.options.clone()).await;
        let mut client = connected.map_err(|why| why.to_string())?;
        for (workload, key) in &self.keys {
            for key in workload.stored_keys(key) {
                let words: &[&str] = if *workload == Workload::Search {
                    &["FT.DROPINDEX", &key, "DD"]
                } else {
                    &["DEL", &key]
                };
                let reply = client.call(key.as_bytes(), words).await.map_err(|why| why.to_string())?;
                reply.error().map_or(Ok(()), |error| Err(format!("{}: {error}", words.join(" "))))?;
            }
        }
        Ok(())
    }
}
