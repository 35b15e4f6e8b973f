//! A load of clients that increment counters during a test. It records acknowledged and unknown increments,
//! and how long each shard was unavailable.

use crate::cluster::{LIMIT, Shard, now};
use capstan_jepsen::cluster::ClusterClient;
use capstan_jepsen::connection::Options;
use capstan_proto::slot::Slot;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

/// Number of keys per client. It is enough for every client to have keys in every shard.
pub(crate) const KEYS_EACH: u64 = 40;
/// A client abandons a server that has not replied for this long.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

fn options(reply_timeout: Duration) -> Options {
    Options { connect_timeout: reply_timeout, reply_timeout, ..Options::default() }
}

/// An acknowledged increment. `sent` and `at` are the times of the request and the reply, in nanoseconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ack {
    pub(crate) at: u64,
    pub(crate) sent: u64,
    slot: u16,
    /// The index of the client, and the index of its key.
    pub(crate) counter: (u64, u64),
    /// The counter's value after the increment.
    pub(crate) value: u64,
}

/// The results of one client.
#[derive(Debug, Default)]
struct Tally {
    acked: BTreeMap<String, u64>,
    unknown: BTreeMap<String, u64>,
    acks: Vec<Ack>,
    /// Counts of error replies and other failures that had no effect, by message.
    errors: BTreeMap<String, u64>,
    /// Number of refusals, such as CLUSTERDOWN, that the client retried.
    refusals: u64,
}

/// The acknowledgements so far, shared by all clients.
#[derive(Default)]
struct Acked {
    count: AtomicU64,
    /// When each counter's last increment was sent.
    newest: parking_lot::Mutex<BTreeMap<(u64, u64), u64>>,
}

/// Running clients.
pub(crate) struct Load {
    runtime: Runtime,
    seeds: Vec<String>,
    stop: Arc<AtomicBool>,
    acked: Arc<Acked>,
    clients: Vec<JoinHandle<Tally>>,
}

/// The combined results of all clients, compared with the cluster's final values.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) acked: u64,
    pub(crate) unknown: u64,
    /// Acknowledged increments that are missing, by key.
    pub(crate) lost: BTreeMap<String, u64>,
    pub(crate) errors: BTreeMap<String, u64>,
    /// Number of refusals, such as CLUSTERDOWN, that the clients retried.
    pub(crate) refusals: u64,
    acks: Acks,
}

/// All acknowledgements, in order of arrival.
struct Acks(Vec<Ack>);

impl std::fmt::Debug for Acks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of them", self.0.len())
    }
}

impl Load {
    /// Starts clients that know these nodes, and waits until they are served.
    pub(crate) fn start(nodes: &[SocketAddr], clients: u64) -> Self {
        Self::paced(nodes, 0..clients, Duration::ZERO)
    }

    /// The same, each of them at most once in so long. Clients with other numbers have counters of their own.
    pub(crate) fn paced(nodes: &[SocketAddr], clients: Range<u64>, every: Duration) -> Self {
        Self::cold(nodes, clients, every).warm()
    }

    /// Starts clients that together send about 2,000 increments a second. A test that mostly waits for a
    /// lease uses this load, so that it leaves the cores to other tests.
    pub(crate) fn light(nodes: &[SocketAddr], clients: u64) -> Self {
        Self::paced(nodes, 0..clients, Duration::from_micros(500 * clients))
    }

    /// Like [`Self::paced`], but does not wait until the clients are served.
    pub(crate) fn cold(nodes: &[SocketAddr], clients: Range<u64>, every: Duration) -> Self {
        Self::with(nodes, clients, every, REPLY_TIMEOUT)
    }

    /// Clients that sit out a machine that stalls: for tests in which no outcome may be unknown.
    pub(crate) fn patient(nodes: &[SocketAddr], clients: u64) -> Self {
        Self::patient_and_paced(nodes, clients, Duration::ZERO)
    }

    /// The same, each of them at most once in so long.
    pub(crate) fn patient_and_paced(nodes: &[SocketAddr], clients: u64, every: Duration) -> Self {
        Self::with(nodes, 0..clients, every, LIMIT).warm()
    }

    fn with(nodes: &[SocketAddr], clients: Range<u64>, every: Duration, patience: Duration) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let seeds: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        let (stop, acked) = (Arc::new(AtomicBool::new(false)), Arc::<Acked>::default());
        let client = |number| {
            let (seeds, stop, acked) = (seeds.clone(), Arc::clone(&stop), Arc::clone(&acked));
            runtime.spawn(work(number, every, patience, seeds, stop, acked))
        };
        let clients = clients.map(client).collect();
        Self { runtime, seeds, stop, acked, clients }
    }

    fn warm(self) -> Self {
        self.wait_for(1000);
        self
    }

    /// Waits until so many more increments were acknowledged.
    pub(crate) fn wait_for(&self, more: u64) {
        let wanted = self.acked.count.load(Ordering::Relaxed) + more;
        let reached = || self.acked.count.load(Ordering::Relaxed) >= wanted;
        assert!(capstan_tests::process::wait_until(LIMIT, reached), "nothing is acknowledged");
    }

    /// Whether every counter has gone on since then.
    pub(crate) fn has_gone_on(&self, since: u64) -> bool {
        self.acked.newest.lock().values().filter(|sent| **sent > since).count()
            == self.clients.len() * KEYS_EACH as usize
    }

    /// Ends the clients and reads every counter.
    pub(crate) fn finish(self) -> Outcome {
        self.stop.store(true, Ordering::Relaxed);
        let Self { runtime, seeds, clients, .. } = self;
        runtime.block_on(async move {
            let mut all = Tally::default();
            for client in clients {
                let tally = client.await.expect("a client does not panic");
                all.acked.extend(tally.acked);
                all.unknown.extend(tally.unknown);
                all.acks.extend(tally.acks);
                all.refusals += tally.refusals;
                tally
                    .errors
                    .into_iter()
                    .for_each(|(why, count)| *all.errors.entry(why).or_default() += count);
            }
            all.acks.sort_unstable_by_key(|ack| ack.at);
            let mut reader = ClusterClient::connect(&seeds, options(LIMIT)).await.expect("a node answers");
            let mut lost = BTreeMap::new();
            for (key, acked) in &all.acked {
                let reply = reader.call(key.as_bytes(), &["GET", key]).await.expect("a counter can be read");
                let value: u64 = reply.text().and_then(|text| text.parse().ok()).unwrap_or_default();
                let most = acked + all.unknown.get(key).copied().unwrap_or_default();
                assert!(value <= most, "{key} is {value}, more than {most} increments were sent");
                if value < *acked {
                    lost.insert(key.clone(), acked - value);
                }
            }
            Outcome {
                acked: all.acked.values().sum(),
                unknown: all.unknown.values().sum(),
                lost,
                errors: all.errors,
                refusals: all.refusals,
                acks: Acks(all.acks),
            }
        })
    }
}

impl Outcome {
    /// The longest time after an instant in which no client of a shard heard anything, in milliseconds.
    pub(crate) fn longest_silence(&self, shard: &Shard, after: u64) -> u64 {
        self.longest_silence_within(shard, after..u64::MAX)
    }

    /// The same within a time.
    pub(crate) fn longest_silence_within(&self, shard: &Shard, time: Range<u64>) -> u64 {
        let after = time.start;
        let ours = self.acks.0.iter().filter(|ack| time.contains(&ack.at) && shard.owns(ack.slot));
        let mut last = after;
        let mut longest = 0;
        for ack in ours {
            longest = longest.max(ack.at - last);
            last = ack.at;
        }
        assert!(last > after, "nobody was served on shard {} any more", shard.number);
        longest / 1_000_000
    }

    /// The longest that an acknowledgement took whose question was sent within a time, in milliseconds.
    pub(crate) fn slowest_within(&self, time: Range<u64>) -> u64 {
        let took = self.acks.0.iter().filter(|ack| time.contains(&ack.sent)).map(|ack| ack.at - ack.sent);
        took.max().expect("somebody was answered") / 1_000_000
    }

    /// When the first increment was acknowledged.
    pub(crate) fn begun(&self) -> u64 {
        self.acks.0.first().map(|ack| ack.at).unwrap_or_default()
    }

    /// Asserts that no other shard than this one has lost an increment.
    #[track_caller]
    pub(crate) fn lost_only_in(&self, shard: &Shard) {
        assert!(self.lost.keys().all(|key| shard.owns_key(key)), "other shards lost keys: {:?}", self.lost);
    }

    /// Asserts that clients noticed nothing but a wait (I10).
    #[track_caller]
    pub(crate) fn nobody_noticed(&self) {
        assert_eq!((self.lost(), self.unknown), (0, 0), "I10: {self:?}");
        assert!(self.errors.is_empty(), "{:?}", self.errors);
        assert_eq!(self.refusals, 0, "clients were refused instead of paused");
    }

    /// How many acknowledged increments are gone.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.values().sum()
    }

    /// For how long increments were acknowledged that are gone, in milliseconds: from the first to the last
    /// of them. A client that is slow to read the last reply adds nothing.
    pub(crate) fn lost_ms(&self) -> u64 {
        let gone = self.gone();
        gone.first()
            .zip(gone.last())
            .map_or(0, |(last, first)| last.sent.saturating_sub(first.at).div_ceil(1_000_000))
    }

    /// Those increments, the newest first. A counter that has been counted up since then shows which: it came
    /// by the same value again.
    pub(crate) fn gone(&self) -> Vec<Ack> {
        let mut least: BTreeMap<(u64, u64), u64> = BTreeMap::new();
        let gone = |ack: &&Ack| {
            let later = least.get(&ack.counter).copied();
            least.insert(ack.counter, later.map_or(ack.value, |later| later.min(ack.value)));
            later.is_some_and(|later| later <= ack.value)
        };
        self.acks.0.iter().rev().filter(gone).copied().collect()
    }

    /// Prints the totals, and the longest silence of a shard since an instant, under the name of the test.
    pub(crate) fn say_silence(&self, test: &str, shard: &Shard, since: u64) {
        self.say(test, self.longest_silence(shard, since));
    }

    /// The same with a silence that the test has measured.
    pub(crate) fn say(&self, test: &str, silence_ms: u64) {
        self.say_worst(test, silence_ms);
        self.say_totals(test);
    }

    /// Says a time of one fault, for `capstan-bench failovers` and `tests/repeat`.
    pub(crate) fn say_worst(&self, what: &str, ms: u64) {
        println!("worst {what} {ms}");
    }

    /// Says how many were acknowledged, unknown and lost, and which errors there were.
    pub(crate) fn say_totals(&self, test: &str) {
        println!(
            "{test}: {} acknowledged, {} unknown, {} lost, {} refusals, errors {:?}",
            self.acked,
            self.unknown,
            self.lost(),
            self.refusals,
            self.errors
        );
    }
}

/// A key of a client.
pub(crate) fn counter(client: u64, key: u64) -> String {
    format!("counter-{client}-{key}")
}

async fn work(
    number: u64,
    every: Duration,
    patience: Duration,
    seeds: Vec<String>,
    stop: Arc<AtomicBool>,
    acked: Arc<Acked>,
) -> Tally {
    let mut tally = Tally::default();
    let mut client = None;
    let mut sent = 0;
    for turn in 0.. {
        let pause = every.saturating_sub(Duration::from_nanos(now() - sent));
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        if stop.load(Ordering::Relaxed) {
            break;
        }
        if client.is_none() {
            client = ClusterClient::connect(&seeds, options(patience)).await.ok();
        }
        let Some(connected) = client.as_mut() else { continue };
        let refusals = connected.refusals();
        sent = now();
        let key = counter(number, turn % KEYS_EACH);
        let outcome = connected.call(key.as_bytes(), &["INCR", &key]).await;
        tally.refusals += connected.refusals() - refusals;
        match outcome {
            Ok(reply) => match reply.error() {
                None => {
                    let (slot, counter) = (Slot::of_key(key.as_bytes()).number(), (number, turn % KEYS_EACH));
                    let value = reply.integer().and_then(|value| value.try_into().ok()).expect("a count");
                    tally.acks.push(Ack { at: now(), sent, slot, counter, value });
                    *tally.acked.entry(key).or_default() += 1;
                    acked.count.fetch_add(1, Ordering::Relaxed);
                    acked.newest.lock().insert(counter, sent);
                }
                Some(error) => *tally.errors.entry(error).or_default() += 1,
            },
            Err(error) if error.may_have_happened() => *tally.unknown.entry(key).or_default() += 1,
            Err(error) => *tally.errors.entry(error.to_string()).or_default() += 1,
        }
    }
    tally
}
