//! The increment workload: clients that increment random keys in every shard, and record the replies.
//!
//! Each client keeps one slot map per shard that it writes to, and follows redirects. An increment with an
//! unknown outcome is never resent. One that certainly had no effect is dropped, since another follows soon.

use super::ledger::Ledger;
use super::shards::Shard;
use super::timeline::Timeline;
use capstan_jepsen::cluster::ClusterClient;
use capstan_jepsen::connection::{CallError, Options};
use capstan_jepsen::resp::Value;
use capstan_jepsen::slots::{Redirect, is_refusal};
use capstan_proto::env::{BootInstant, Clock, Random, RealClock, RealRandom};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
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

/// The number of commands with each outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Counts {
    pub(crate) acknowledged: u64,
    /// Commands that were sent but got no reply.
    pub(crate) unknown: u64,
    /// Commands refused with CLUSTERDOWN, TRYAGAIN or a similar error.
    pub(crate) refused: u64,
    /// Commands answered with MOVED.
    pub(crate) redirected: u64,
    /// Commands that were not sent because connecting failed.
    pub(crate) not_sent: u64,
    /// Unexpected errors.
    pub(crate) other_errors: u64,
}

/// State shared by all clients.
pub(crate) struct Shared {
    pub(crate) shards: Vec<Shard>,
    pub(crate) ledger: Ledger,
    timelines: Vec<Mutex<Timeline>>,
    counts: Mutex<Counts>,
    first_unexpected: Mutex<Option<String>>,
    end: AtomicBool,
    begun: BootInstant,
}

/// A running load.
pub(crate) struct Load {
    pub(crate) shared: Arc<Shared>,
    workers: Vec<JoinHandle<()>>,
}

impl Shared {
    /// The acknowledgements of a shard.
    pub(crate) fn timeline(&self, shard: usize) -> MutexGuard<'_, Timeline> {
        // It is whole after every call, whoever panicked.
        self.timelines[shard].lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The first error that no client expects.
    pub(crate) fn strange(&self) -> Option<String> {
        self.first_unexpected.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn begun(&self) -> BootInstant {
        self.begun
    }

    fn note_strange(&self, error: String) {
        self.counts().other_errors += 1;
        self.first_unexpected.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(error);
    }
}

impl Load {
    /// Starts the clients.
    pub(crate) fn start(flags: &Flags, shards: Vec<Shard>, ledger: Ledger) -> Self {
        let begun = RealClock.boot();
        let timelines = shards.iter().map(|_| Mutex::new(Timeline::new(begun))).collect();
        let (counts, strange, end) = (Mutex::default(), Mutex::default(), AtomicBool::new(false));
        let shared =
            Arc::new(Shared { shards, ledger, timelines, counts, first_unexpected: strange, end, begun });
        let count = flags.clients * shared.shards.len();
        let one = |number: usize| {
            let worker = Worker {
                shared: Arc::clone(&shared),
                shard: number % shared.shards.len(),
                flags: flags.clone(),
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
        self.shared.end.store(true, Relaxed);
        for worker in self.workers {
            if let Err(error) = worker.await {
                self.shared.note_strange(format!("a client failed: {error}"));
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
    flags: Flags,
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
        self.shared.end.load(Relaxed)
    }

    async fn pause(&self) {
        tokio::time::sleep(Duration::from_millis(self.flags.pause)).await;
    }

    async fn run(mut self) {
        let mut client = loop {
            match ClusterClient::connect(&self.flags.nodes, self.flags.options()).await {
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
        let shared = Arc::clone(&self.shared);
        let of_shard = &shared.shards[self.shard].keys;
        let keys: Vec<usize> = (0..count).map(|_| of_shard[self.rng.gen_range(0..of_shard.len())]).collect();
        let Some(node) = client.owner(shared.ledger.name(keys[0]).as_bytes()).map(str::to_owned) else {
            return Next::WaitAndRefresh;
        };
        let commands: Vec<Vec<&str>> =
            keys.iter().map(|key| vec!["INCR", shared.ledger.name(*key)]).collect();
        let (replies, error) = client.pipeline_at(&node, &commands).await;
        self.note_acknowledged(&keys, &replies, &node);
        let mut next = Next::Continue;
        for reply in &replies {
            next = match self.judge(client, reply, &node) {
                Next::Continue => next,
                other => other,
            };
        }
        let Some(error) = error else { return next };
        let rest = &keys[replies.len()..];
        match error {
            CallError::NotSent { .. } => {
                self.shared.counts().not_sent += rest.len() as u64;
                Next::WaitAndRefresh
            }
            CallError::Unknown { .. } => {
                self.shared.counts().unknown += rest.len() as u64;
                rest.iter().for_each(|key| shared.ledger.leave_unknown(*key));
                Next::Refresh
            }
        }
    }

    fn note_acknowledged(&self, keys: &[usize], replies: &[Value], node: &str) {
        let done = keys.iter().zip(replies).filter(|(_, reply)| matches!(reply, Value::Integer(_)));
        let count = done.inspect(|(key, _)| self.shared.ledger.acknowledge(**key)).count();
        if count > 0 {
            self.shared.counts().acknowledged += count as u64;
            // The clock is read with the lock held, so that instants are noted in their order.
            let mut timeline = self.shared.timeline(self.shard);
            timeline.note(RealClock.boot(), count as u32, node);
        }
    }

    /// What a reply says about who is to be asked next.
    fn judge(&self, client: &mut ClusterClient, reply: &Value, node: &str) -> Next {
        let Some(error) = reply.error() else {
            if !matches!(reply, Value::Integer(_)) {
                self.shared.note_strange(format!("{node} answered INCR with {reply:?}"));
            }
            return Next::Continue;
        };
        match Redirect::parse(&error, node) {
            Some(Redirect::Moved { to, .. }) => {
                self.shared.counts().redirected += 1;
                self.shared.shards[self.shard].slots().for_each(|slot| client.set_owner(slot, &to));
                Next::Continue
            }
            None if is_refusal(&error) => {
                self.shared.counts().refused += 1;
                Next::WaitAndRefresh
            }
            Some(Redirect::Ask { .. }) | None => {
                self.shared.note_strange(format!("{node}: {error}"));
                Next::WaitAndRefresh
            }
        }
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
