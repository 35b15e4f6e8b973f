//! The source of an import: a Redis Cluster, keys of every type, and clients that keep writing to them.

use crate::process::{Server, redis_server};
use crate::redis_cluster::{form, shard_of};
use crate::wire::{Wire, tell};
use capstan_proto::env::{BootInstant, Clock, RealClock};
use capstan_proto::slot::Slot;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

pub use crate::redis_cluster::await_reply;

/// Key `k:N` has the kind `N % KINDS`.
const KINDS: u64 = 10;
const WRITERS: u32 = 4;
/// A writer reconnects after waiting this long, which also lets it notice a stop request.
const WRITE_TIMEOUT: Duration = Duration::from_millis(500);
/// Keys that are too large to copy for every write, each with the command that grows it.
const LARGE: [&str; 3] = ["RPUSH large:list", "XADD large:stream * field", "ZINCRBY large:zset 1"];

/// A Redis Cluster whose primaries have equal ranges of slots, in order.
pub struct RedisCluster {
    /// The initial primaries.
    pub primaries: Vec<Server>,
    /// Either empty, or one replica for each primary.
    pub replicas: Vec<Server>,
}

impl RedisCluster {
    /// Starts it, and waits until every node serves or follows.
    pub fn start(program: &Path, shards: usize, has_replicas: bool, settings: &[&str]) -> io::Result<Self> {
        let settings = [&["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0"], settings].concat();
        let start =
            |count| (0..count).map(|_| redis_server(program, &settings)).collect::<io::Result<Vec<_>>>();
        let cluster =
            Self { primaries: start(shards)?, replicas: start(if has_replicas { shards } else { 0 })? };
        let nodes = Vec::from_iter(cluster.primaries.iter().chain(&cluster.replicas).map(Server::address));
        form(&nodes, shards).map(|()| cluster)
    }

    /// The addresses of the first primaries.
    #[must_use]
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.primaries.iter().map(Server::address).collect()
    }
}

/// The commands that create key `k:N`. Only newer servers have expiring fields and arrays.
fn creation(n: u64, has_field_expiry: bool, has_arrays: bool) -> String {
    match n % KINDS {
        0 => format!("SET k:{n} {n}"),
        1 => format!("SET k:{n} value-{n:026} EX 100000"),
        2 => format!("HSET k:{n} name user-{n} visits {n}"),
        3 => format!("RPUSH k:{n} a {n} b"),
        4 => format!("SADD k:{n} 1 {n} {}", if n % 20 == 4 { "2" } else { "two" }),
        5 => format!("ZADD k:{n} 1.5 a {n} b"),
        6 => format!(
            "XADD k:{n} 1-1 f {n}\nXADD k:{n} 2-1 f v\nXGROUP CREATE k:{n} g 0\nXREADGROUP GROUP g c COUNT 1 STREAMS k:{n} >"
        ),
        7 => format!("PFADD k:{n} a b {n}"),
        8 if has_arrays && n % 20 == 18 => format!("ARSET k:{n} 1000 a {n} 1.5"),
        8 => format!("GEOADD k:{n} 13.4 52.5 place-{n}"),
        _ if has_field_expiry => format!("HSET k:{n} f 1 g 2\nHEXPIRE k:{n} 100000 FIELDS 1 f"),
        _ => format!("HSET k:{n} f 1 g 2"),
    }
}

/// A write to key `k:N`. Most give another result if they are applied twice.
fn change(n: u64, draw: u64) -> String {
    match (n % KINDS, draw % 4) {
        (0, _) => format!("INCR k:{n}"),
        (1, 0) => format!("DEL k:{n}"),
        (1, 1) => format!("PEXPIRE k:{n} {}", draw % 500 + 1),
        (1, _) => format!("APPEND k:{n} x"),
        (2, _) => format!("HINCRBY k:{n} visits 1"),
        (3, 0) => format!("LPOP k:{n}"),
        (3, _) => format!("RPUSH k:{n} {draw}"),
        (4, 0) => format!("SPOP k:{n}"),
        (4, _) => format!("SADD k:{n} {draw}"),
        (5, _) => format!("ZINCRBY k:{n} 0.1 a"),
        (6, 0) => format!("XREADGROUP GROUP g d COUNT 1 STREAMS k:{n} >"),
        (6, _) => format!("XADD k:{n} MAXLEN ~ 5 * f {draw}"),
        (7, _) => format!("PFADD k:{n} {draw}"),
        (8, _) => format!("COPY k:{n} {{k:{n}}}copy REPLACE"),
        (_, 0) => format!("HPEXPIRE k:{n} {} FIELDS 1 g", draw % 500 + 1),
        _ => format!("HINCRBY k:{n} g 1"),
    }
}

/// Gives a server, or the primaries of a new [`RedisCluster`], this many small keys and three large ones.
pub fn fill(primaries: &[SocketAddr], keys: u64) -> io::Result<()> {
    let knows = |name| tell(primaries[0], name).map(|reply| reply.contains("wrong number of arguments"));
    let (has_field_expiry, has_arrays) = (knows("HEXPIRE")?, knows("ARSET")?);
    let mut random = SmallRng::seed_from_u64(keys);
    let large = (0..3000).flat_map(|_| LARGE).map(|grow| format!("{grow} {:x}", random.random::<u128>()));
    let mut scripts = (0..keys).map(|n| creation(n, has_field_expiry, has_arrays)).chain(large).peekable();
    let mut wires = primaries.iter().map(|it| Wire::connect(*it)).collect::<io::Result<Vec<_>>>()?;
    while scripts.peek().is_some() {
        let mut batches = vec![String::new(); wires.len()];
        for script in scripts.by_ref().take(2000) {
            let slot = Slot::of_key(script.split(' ').nth(1).unwrap_or_default().as_bytes());
            batches[shard_of(slot, wires.len())] += &(script + "\n");
        }
        for (wire, batch) in wires.iter_mut().zip(batches) {
            wire.send(batch.as_bytes())?;
            for line in batch.lines() {
                if let Some(why) = wire.value()?.error() {
                    return Err(io::Error::other(format!("{line}: {why}")));
                }
            }
        }
    }
    Ok(())
}

/// Clients that write to the keys of [`fill`] until this is dropped. They continue after any error.
pub struct Writers {
    shared: Arc<Tally>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Tally {
    is_stopped: AtomicBool,
    acknowledged: AtomicU64,
    last_acknowledged: [AtomicU64; WRITERS as usize],
}

impl Writers {
    /// Starts them with `rate` writes a second in all. They follow redirects from any of `nodes`.
    #[must_use]
    pub fn start(nodes: &[SocketAddr], keys: u64, rate: u32, seed: u64) -> Self {
        let shared = Arc::new(Tally::default());
        let start = |index: u32| {
            let (tally, nodes) = (shared.clone(), nodes.to_vec());
            let random = SmallRng::seed_from_u64(seed.wrapping_add(index.into()));
            let interval = Duration::from_secs(WRITERS.into()) / rate;
            std::thread::spawn(move || write(&tally, index as usize, &nodes, keys, interval, random))
        };
        Self { threads: (0..WRITERS).map(start).collect(), shared }
    }

    /// How many writes were acknowledged.
    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// Since when the writer that has waited longest has had no acknowledgement.
    #[must_use]
    pub fn waiting_since(&self) -> BootInstant {
        BootInstant(
            self.shared
                .last_acknowledged
                .iter()
                .map(|at| at.load(Ordering::Relaxed))
                .min()
                .unwrap_or_default(),
        )
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| _ = thread.join());
    }
}

fn write(
    tally: &Tally,
    index: usize,
    nodes: &[SocketAddr],
    keys: u64,
    interval: Duration,
    mut random: SmallRng,
) {
    let (mut wires, mut owners) = (HashMap::<SocketAddr, Wire>::new(), HashMap::new());
    let mut due = RealClock.boot();
    while !tally.is_stopped.load(Ordering::Relaxed) {
        due = due.after(interval);
        std::thread::park_timeout(due.since(RealClock.boot()));
        let (n, draw) = (random.random_range(0..keys), random.random::<u64>());
        let (key, line) = match LARGE.get(random.random_range(0..30)) {
            Some(grow) => {
                (grow.split(' ').nth(1).unwrap_or_default().to_owned(), format!("{grow} {}", draw % 1000))
            }
            None => (format!("k:{n}"), change(n, draw)),
        };
        let slot = Slot::of_key(key.as_bytes());
        let mut node = owners.remove(&slot).unwrap_or(nodes[random.random_range(0..nodes.len())]);
        for _redirect in 0..3 {
            let wire = wires.remove(&node).map_or_else(|| Wire::with_timeout(node, WRITE_TIMEOUT), Ok);
            let Ok((reply, wire)) = wire.and_then(|mut wire| Ok((wire.tell(&line)?, wire))) else { break };
            wires.insert(node, wire);
            match reply.strip_prefix("-MOVED ").and_then(|rest| rest.split_once(' ')?.1.parse().ok()) {
                Some(owner) => node = owner,
                None if reply.starts_with('-') => break,
                None => {
                    owners.insert(slot, node);
                    tally.acknowledged.fetch_add(1, Ordering::Relaxed);
                    tally.last_acknowledged[index].store(RealClock.boot().0, Ordering::Relaxed);
                    break;
                }
            }
        }
    }
}
