//! The increment workload: clients that increment random keys in every shard, and record the replies.
//!
//! Each client keeps one slot map per shard that it writes to, and follows redirects. An increment with an
//! unknown outcome is never resent. One that certainly had no effect is dropped, since another follows soon.

use super::ledger::Ledger;
use super::shards::Shard;
use capstan_jepsen::cluster::ClusterClient;
use capstan_jepsen::connection::{CallError, Options};
use capstan_jepsen::resp::Value;
use capstan_jepsen::slots::{Redirect, is_refusal};
use capstan_proto::env::{BootInstant, Clock, Random, RealClock, RealRandom};
use capstan_proto::slot::Slot;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinHandle;

/// Options for the size and rate of the load, and for the clients' timeouts.
#[derive(Debug, Clone, Serialize, clap::Args)]
pub(crate) struct Flags {
    /// Seed nodes of the cluster: HOST:PORT,...
    #[arg(long, required = true, value_delimiter = ',')]
    pub(crate) nodes: Vec<String>,
    /// Number of clients; each has one connection to every shard
    #[arg(long, default_value_t = 20)]
    pub(crate) clients: usize,
    /// Number of keys, spread evenly over the shards
    #[arg(long, default_value_t = 3000)]
    pub(crate) keys: usize,
    /// Total operations per second; 0 for no limit
    #[arg(long, default_value_t = 22_000)]
    pub(crate) rate: u64,
    /// Maximum number of commands that a connection pipelines
    #[arg(long, default_value_t = 8)]
    pub(crate) pipeline: usize,
    /// Timeout for connecting
    #[arg(long, value_name = "MS", default_value_t = 250)]
    pub(crate) connect_timeout: u64,
    /// Timeout for a reply; the outcome of the command then counts as unknown
    #[arg(long, value_name = "MS", default_value_t = 1000)]
    pub(crate) reply_timeout: u64,
    /// Delay before retrying after a refusal or a failed connection
    #[arg(long, value_name = "MS", default_value_t = 20)]
    pub(crate) pause: u64,
}

impl Flags {
    pub(crate) fn options(&self) -> Options {
        Options {
            connect_timeout: Duration::from_millis(self.connect_timeout),
            reply_timeout: Duration::from_millis(self.reply_timeout),
            pause: Duration::from_millis(self.pause),
            ..Options::default()
        }
    }
}

/// State shared by all clients.
pub(crate) struct Shared {
    pub(crate) shards: Vec<Shard>,
    /// The name of each key, by the key's number.
    pub(crate) keys: Vec<String>,
    flags: Flags,
    ledger: Mutex<Ledger>,
    is_over: AtomicBool,
}

impl Shared {
    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        // A client that panics is reported when the load ends.
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A running load.
pub(crate) struct Load {
    pub(crate) shared: Arc<Shared>,
    workers: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts the clients.
    pub(crate) fn start(flags: &Flags, shards: Vec<Shard>, keys: Vec<String>) -> Self {
        let begun = RealClock.boot();
        let ledger = Mutex::new(Ledger::new(&shards, begun));
        let shared =
            Arc::new(Shared { shards, keys, flags: flags.clone(), ledger, is_over: AtomicBool::new(false) });
        let count = flags.clients * shared.shards.len();
        let one = |number: usize| {
            let worker = Worker {
                shared: Arc::clone(&shared),
                shard: number % shared.shards.len(),
                pace: Pace::new(flags, count, begun),
                rng: SmallRng::seed_from_u64(RealRandom.u64()),
            };
            tokio::spawn(worker.run())
        };
        let workers = (0..count).map(one).collect();
        Self { shared, workers }
    }

    /// Ends the clients and waits for them.
    pub(crate) async fn end(self) -> Arc<Shared> {
        self.shared.is_over.store(true, Relaxed);
        for worker in self.workers {
            if let Err(error) = worker.await {
                self.shared.ledger().note_unexpected(format!("a client failed: {error}"));
            }
        }
        self.shared
    }
}

/// The rate limiter of one connection.
struct Pace {
    /// Nanoseconds between commands, or 0 for no limit.
    interval_ns: u64,
    most: usize,
    next: BootInstant,
}

impl Pace {
    fn new(flags: &Flags, workers: usize, begun: BootInstant) -> Self {
        let every = match flags.rate {
            0 => 0,
            rate => 1_000_000_000 * workers as u64 / rate,
        };
        Self { interval_ns: every, most: flags.pipeline.max(1), next: begun.after(spread(every)) }
    }

    /// How many commands are due; nothing, and how long until one is. What a stop has kept from being sent is
    /// not made up for.
    fn due(&mut self, now: BootInstant) -> Result<usize, Duration> {
        if self.interval_ns == 0 {
            return Ok(self.most);
        }
        if now < self.next {
            return Err(self.next.since(now));
        }
        let behind = now.since(self.next).as_nanos() as u64 / self.interval_ns + 1;
        let due = (behind as usize).min(self.most);
        let from = if behind as usize > self.most { now } else { self.next };
        self.next = from.after(Duration::from_nanos(self.interval_ns * due as u64));
        Ok(due)
    }
}

/// Workers do not all begin at once.
fn spread(every: u64) -> Duration {
    Duration::from_nanos(if every == 0 { 0 } else { RealRandom.u64() % every })
}

/// The task that sends one client's commands to one shard.
struct Worker {
    shared: Arc<Shared>,
    shard: usize,
    pace: Pace,
    rng: SmallRng,
}

/// What a worker does before it sends its next commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    Continue,
    /// Look up the shard's current primary.
    Refresh,
    /// Wait briefly, and then look up the shard's current primary.
    WaitAndRefresh,
}

impl Worker {
    fn ends(&self) -> bool {
        self.shared.is_over.load(Relaxed)
    }

    async fn pause(&self) {
        tokio::time::sleep(Duration::from_millis(self.shared.flags.pause)).await;
    }

    async fn run(mut self) {
        let mut client = loop {
            match ClusterClient::connect(&self.shared.flags.nodes, self.shared.flags.options()).await {
                Ok(client) => break client,
                Err(_) if self.ends() => return,
                Err(_) => self.pause().await,
            }
        };
        while !self.ends() {
            match self.pace.due(RealClock.boot()) {
                Err(wait) => tokio::time::sleep(wait).await,
                Ok(due) => match self.send(&mut client, due).await {
                    Next::Continue => {}
                    Next::Refresh => drop(client.refresh().await),
                    Next::WaitAndRefresh => {
                        self.pause().await;
                        // Whoever does not answer now is asked again in a moment.
                        let _ = client.refresh().await;
                    }
                },
            }
        }
    }

    async fn send(&mut self, client: &mut ClusterClient, count: usize) -> Next {
        let (names, shard) = (&self.shared.keys, &self.shared.shards[self.shard]);
        let keys = Vec::from_iter((0..count).map(|_| shard.keys[self.rng.random_range(0..shard.keys.len())]));
        let Some(node) = client.owner(Slot::of_key(names[keys[0]].as_bytes())).map(str::to_owned) else {
            return Next::WaitAndRefresh;
        };
        let commands = Vec::from_iter(keys.iter().map(|key| vec!["INCR", names[*key].as_str()]));
        let (replies, error) = client.pipeline_at(&node, &commands).await;
        let mut ledger = self.shared.ledger();
        // The clock is read with the lock held, so that instants are noted in their order.
        let (now, mut next, mut moved_to) = (RealClock.boot(), Next::Continue, None);
        for (key, reply) in keys.iter().zip(&replies) {
            match reply.error() {
                None if matches!(reply, Value::Integer(_)) => {
                    ledger.acknowledge(self.shard, *key, &node, now)
                }
                None => ledger.note_unexpected(format!("{node} answered INCR with {reply:?}")),
                Some(error) => match Redirect::parse(&error, &node) {
                    Some(Redirect::Moved { to, .. }) => {
                        ledger.counts.redirected += 1;
                        moved_to = Some(to);
                    }
                    None if is_refusal(&error) => {
                        ledger.counts.refused += 1;
                        next = Next::WaitAndRefresh;
                    }
                    Some(Redirect::Ask { .. }) | None => {
                        ledger.note_unexpected(format!("{node}: {error}"));
                        next = Next::WaitAndRefresh;
                    }
                },
            }
        }
        let unanswered = &keys[replies.len()..];
        match error {
            None => {}
            Some(CallError::NotSent { .. }) => {
                ledger.counts.not_sent += unanswered.len() as u64;
                next = Next::WaitAndRefresh;
            }
            Some(CallError::Unknown { .. }) => {
                unanswered.iter().for_each(|key| ledger.leave_unknown(*key));
                next = Next::Refresh;
            }
        }
        drop(ledger);
        if let Some(to) = moved_to {
            shard.slots.iter().for_each(|slot| client.set_owner(*slot, &to));
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pace(every_ms: u64, most: usize) -> Pace {
        Pace { interval_ns: every_ms * 1_000_000, most, next: BootInstant(0) }
    }

    #[test]
    fn commands_follow_the_rate_and_do_not_catch_up_after_a_stall() {
        let at = |ms: u64| BootInstant(ms * 1_000_000);
        let mut pace = pace(10, 4);
        assert_eq!(pace.due(at(0)), Ok(1));
        assert_eq!(pace.due(at(4)), Err(Duration::from_millis(6)));
        assert_eq!(pace.due(at(25)), Ok(2));
        assert_eq!(pace.due(at(1000)), Ok(4));
        assert!(pace.due(at(1001)).is_err(), "the rest of the stop is gone");
    }

    #[test]
    fn full_pipeline_is_always_due_with_no_rate_limit() {
        assert_eq!(pace(0, 4).due(BootInstant(7)), Ok(4));
    }
}
