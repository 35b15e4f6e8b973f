//! Runs the clients at their rate, records each operation, and reads every key at the end.
//!
//! Keys lie in two slots per shard, and are replaced every 10 s or sooner. Cluster clients follow a failover,
//! so it is the naive clients that reach a deposed primary.

use super::client::{Client, Failure, Request};
use super::flags::{Clients, Flags};
use super::moves;
use super::workload::{self, Answer, Workload};
use super::{Stopwatch, cluster::Cluster};
use crate::history::{Action, Op, Outcome, SECOND, name_of};
use crate::synthetic;
use capstan_proto::env::{Random, RealRandom};
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use rand::{Rng, SeedableRng};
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
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long the final read of one key is retried, in nanoseconds.
const FINAL_READ_TIMEOUT: u64 = 20 * SECOND;

/// The keys that were used, each with its workload.
type Keys = BTreeSet<(Workload, String)>;

struct Shared {
    stopwatch: Stopwatch,
    prefix: String,
    /// The parts of the keys that decide their slots. Without cluster support they have no braces, so that
    /// the keys of one operation lie in different slots.
    tags: Vec<String>,
    workloads: Vec<Workload>,
    key_lifetime: u64,
    /// The mean time between two operations of a client, in nanoseconds.
    interval: u64,
    next_value: AtomicI64,
    is_over: AtomicBool,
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

impl Load {
    pub(super) fn start(flags: &Flags, cluster: &Cluster, seed: u64, stopwatch: Stopwatch) -> Self {
        let workloads = flags.workloads();
        let tag =
            |(tag, _): &(String, u16)| if cluster.is_plain() { tag.clone() } else { format!("{{{tag}}}") };
        let keys = (cluster.tags.len() * workloads.len()) as u64;
        let shared = Arc::new(Shared {
            stopwatch,
            // Not from the seed: a repeated run must not meet the keys of an earlier one.
            prefix: format!("{}:{:012x}:", flags.prefix, RealRandom.u64() >> 16),
            tags: cluster.tags.iter().map(tag).collect(),
            workloads,
            key_lifetime: (OPERATIONS_PER_KEY * keys * SECOND / flags.rate).min(10 * SECOND),
            interval: u64::from(flags.clients) * SECOND / flags.rate,
            next_value: AtomicI64::new(1),
            is_over: AtomicBool::new(false),
        });
        let options = capstan_jepsen::connection::Options {
            reply_timeout: Duration::from_millis(flags.reply_timeout),
            ..cluster.options.clone()
        };
        let (mut clients, mut nodes, mut rng) =
            (JoinSet::new(), cluster.nodes.iter().cycle(), SmallRng::seed_from_u64(!seed));
        for process in 0..flags.clients {
            let is_naive =
                flags.client == Clients::Naive || flags.client == Clients::Both && !process.is_multiple_of(3);
            let client = match is_naive.then(|| nodes.next()).flatten() {
                Some(node) => Client::naive(node.clone(), cluster.is_plain(), options.clone()),
                None => Client::following(cluster, options.clone()),
            };
            clients.spawn(work(client, process, SmallRng::seed_from_u64(rng.r#gen()), Arc::clone(&shared)));
        }
        Self { shared, clients }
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
        due = now + rng.gen_range(0..=2 * shared.interval);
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
        let workload = shared.workloads[rng.gen_range(0..shared.workloads.len())];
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
async fn perform(client: &mut Client, mut op: Op, request: &Request, stopwatch: Stopwatch) -> (Op, String) {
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

    /// Deletes exactly the keys that were used.
    pub(super) async fn delete_keys(&self, cluster: &Cluster) -> Result<(), String> {
        let connected =
            capstan_jepsen::cluster::ClusterClient::connect(&cluster.nodes, cluster.options.clone()).await;
        let mut client = connected.map_err(|why| why.to_string())?;
        for key in self.keys.iter().flat_map(|(workload, key)| workload.stored_keys(key)) {
            let reply = client.call(key.as_bytes(), &["DEL", &key]).await.map_err(|why| why.to_string())?;
            reply.error().map_or(Ok(()), |error| Err(format!("DEL {key}: {error}")))?;
        }
        Ok(())
    }
}
