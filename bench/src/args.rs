//! The command line: the scenarios and their options.

use crate::scenarios::{
    big_keys, control, disk, gateway, import, large_shard, memory, moves, one_slot, standby, thousand, types,
};
use clap::{Parser, Subcommand};
use std::path::PathBuf;

/// Benchmarks Capstan against Redis in the same run.
#[derive(Parser)]
#[command(name = "capstan-bench", long_about = None)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) scenario: Scenario,
    /// Capstan's binary (default: CAPSTAN_BIN, else beside this program).
    #[arg(long, global = true)]
    pub(crate) capstan: Option<PathBuf>,
    /// Redis' binary (default: Redis 8.8 as `.ci/setup` installs it, else redis-server on the PATH).
    #[arg(long, global = true)]
    pub(crate) redis: Option<PathBuf>,
    /// Valkey's binary (default: Valkey 9.1 as `.ci/setup` installs it). Figures are then compared with the
    /// better of both peers, except in `ratios`, `collections`, `import`, `big-keys`, and `large` without a replica.
    #[arg(long, global = true)]
    pub(crate) valkey: Option<PathBuf>,
    /// Use a standalone node, which checks no lease, instead of a cluster node.
    #[arg(long, global = true)]
    pub(crate) emulated: bool,
    /// Run Redis on both sides, to measure noise.
    #[arg(long, global = true, conflicts_with = "emulated")]
    pub(crate) null: bool,
    /// Compare with this other build of Capstan instead of Redis. Its columns are still labelled redis.
    #[arg(long, global = true, conflicts_with_all = ["null", "redis"])]
    pub(crate) beside: Option<PathBuf>,
    /// Meta servers of the cluster (default: 3, and 1 for `held`).
    #[arg(long, global = true)]
    pub(crate) meta: Option<u16>,
    /// Number of rounds in which the servers alternate.
    #[arg(long, global = true, default_value_t = 5)]
    pub(crate) rounds: usize,
    /// Scale factor for the number of operations in each run.
    #[arg(long, global = true, default_value_t = 1.0)]
    pub(crate) scale: f64,
    /// For `redis-benchmark`, `memory`, `failovers`, `types`, `modules`, `time-series`, `search`,
    /// `applications`, `security` and `gateway`: measure only the figures whose name contains this text.
    #[arg(long, global = true, default_value = "")]
    pub(crate) only: String,
    /// Directory for NAME.json, which has every run with the versions and the hardware, and for NAME.svg.
    #[arg(long, global = true, default_value = "target/bench")]
    pub(crate) out: PathBuf,
}

#[derive(Subcommand, Clone)]
pub(crate) enum Scenario {
    /// Standalone servers under the real `redis-benchmark`: server CPU per command and requests per second.
    /// `--only` takes `suite` (18 tests, beside an empty server), `heavy`, `defaults`, `workers`, `threads`, or a test's name.
    RedisBenchmark,
    /// Standalone servers: server CPU per GET without a pipeline, at a light load and saturated, beside an
    /// empty server. Needs `taskset` and `chrt`.
    Unpipelined,
    /// Server CPU per SET and GET at pipeline 1, 16, 64; a million random keys, 32-byte values.
    Ratios {
        /// Number of keys.
        #[arg(long, default_value_t = 1_000_000)]
        keys: u64,
        /// Measure only this pipeline depth.
        #[arg(long)]
        pipeline: Option<usize>,
    },
    /// Like `ratios` with 16-KiB values, and also SET with a replica.
    Large {
        /// SET with a replica only.
        #[arg(long)]
        replica: bool,
    },
    /// Small collections: resident bytes per key, and server CPU per HSET, LPUSH and similar commands.
    Collections {
        /// Number of keys of each type.
        #[arg(long, default_value_t = 200_000)]
        keys: u64,
        /// Memory only.
        #[arg(long, conflicts_with = "pipeline")]
        memory: bool,
        /// Measure only server CPU, at this pipeline depth.
        #[arg(long)]
        pipeline: Option<usize>,
    },
    /// Every data type: server CPU of 20 commands, resident bytes per key, and growth with the size of a
    /// value.
    Types {
        /// All servers write a log, with one fsync a second.
        #[arg(long)]
        everysec: bool,
        /// Growth compares a value of at least this many elements with one ten times as large.
        #[arg(long, default_value_t = types::ELEMENTS, value_parser = clap::value_parser!(u64).range(100..))]
        elements: u64,
    },
    /// JSON and Bloom filters: server CPU per command, and resident bytes per document.
    Modules {
        /// Command line of a Redis with the JSON and Bloom modules, with `{port}` in place of its port.
        /// Without it, `--redis` is the peer if it has them.
        #[arg(long)]
        peer: Option<String>,
    },
    /// Time series: server CPU per write and per query, and resident bytes per sample and per series.
    TimeSeries {
        /// Command line of a Redis with the time series module, with `{port}` in place of its port. Without
        /// it, `--redis` is the peer if it has the module.
        #[arg(long)]
        peer: Option<String>,
    },
    /// Search in WordNet (`apt install wordnet-base`): server CPU per query and per write, and index memory.
    Search {
        /// Command line of a Redis with the search module, with `{port}` in place of its port.
        #[arg(long)]
        peer: String,
        /// How many times each of the 117,659 documents is stored.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
        copies: u64,
    },
    /// HNSW graphs of real embeddings: queries per second at equal recall, and each graph's time and memory.
    Vectors(crate::scenarios::vectors::Options),
    /// Server CPU per EVALSHA, per PUBLISH and per SET while evicting; hit rates and resident memory of a
    /// cache.
    Applications,
    /// Server CPU per SET and GET over TLS, and as a user with key patterns.
    Security,
    /// SET throughput with one replica in strict mode, compared with async mode and with `WAIT 1` after each
    /// write.
    Strict,
    /// Resident memory: per element of collections, per string, of an empty server, under `maxmemory`, after
    /// deletions, and per key of a cluster node with 1 and 5 million keys.
    Memory(memory::Options),
    /// Other clients' p99.9 while a table of 5 million keys grows.
    Growth,
    /// Other clients' p99.9 during FLUSHALL of 5 million keys.
    Flushall,
    /// Growth and FLUSHALL, one after the other.
    Tails,
    /// The longest command while one slot grows to 5 million keys, and while it is emptied again.
    OneSlot(one_slot::Plan),
    /// `capstan keys --big` compared with `redis-cli --memkeys`: the time of a scan, and another client's p99.
    BigKeys(big_keys::Plan),
    /// Server CPU per SET of a primary and of its replica at pipeline 1, 16, 64.
    Replica {
        /// Number of keys.
        #[arg(long, default_value_t = 1_000_000)]
        keys: u64,
    },
    /// Acknowledged writes missing at the replica when the primary is killed -9 at pipeline 1 and 16.
    Kills {
        /// Number of kills per server and pipeline depth.
        #[arg(long, default_value_t = 20)]
        trials: usize,
        /// Seed for the timing of the kills.
        #[arg(long)]
        seed: Option<u64>,
    },
    /// How long failovers, slot migrations and hung disks keep clients waiting (ours only; needs the checkout
    /// and cargo).
    Failovers,
    /// A full sync under load: its duration, the clients' p99, and the primary's memory.
    Resync {
        /// Number of keys.
        #[arg(long, default_value_t = 1_000_000)]
        keys: u64,
        /// Client commands per second.
        #[arg(long, default_value_t = 20_000.0)]
        rate: f64,
    },
    /// Latency in other lanes while a write command holds one lane for seconds (Capstan only).
    Held {
        /// How long the lane is held.
        #[arg(long, default_value_t = 9.0)]
        seconds: f64,
        /// Client commands per second.
        #[arg(long, default_value_t = 20_000.0)]
        rate: f64,
    },
    /// Persistence: the cost of the WAL, a checkpoint under load, and startup. `--scale` also scales the
    /// number of keys.
    Disk(disk::Plan),
    /// Moves 1,000 slots back and forth under writes: lost writes, pauses, other clients' p99, and keys per
    /// second.
    Moves(moves::Plan),
    /// `capstan import` compared with `redis-cli --cluster import`, and the pause of its cutover.
    Import(import::Plan),
    /// A standby at a round trip of 80 ms (Capstan only). `--only` takes `lag` or `bytes` (one run gives both),
    /// `cpu`, `switchover` or `copy`.
    Standby(standby::Plan),
    /// The gateway port: CPU of all servers per SET and GET, compared with twemproxy in front of three Redis, and
    /// a client's wait when a primary crashes. `--only` takes `cpu`, `crash`, or a part of a CPU row's name.
    Gateway(gateway::Options),
    /// The control plane: a committed change, a key-by-key reshard, an atomic slot migration, and a lost host.
    Control { part: control::Part },
    /// Writes Markdown tables and SVG charts into `--out`, from the JSON files of earlier runs.
    Draw {
        /// The files, in the order of their tables.
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Answers every command with OK, as the floor for `redis-benchmark` and `unpipelined`.
    #[command(hide = true)]
    Floor { port: u16 },
    /// Consumes CPU time, as the baseline for `held`.
    #[command(hide = true)]
    Burn {
        /// Seconds of CPU time.
        seconds: f64,
    },
    /// A thousand nodes under three meta servers: idle load, propagation of a change, and killing half of all
    /// primaries (Capstan only).
    Thousand(thousand::Plan),
    /// A thousand light stand-ins for nodes: the idle meta leader, the time until its console shows a
    /// change, and autopilot's planning rounds (Capstan only).
    StandIns(thousand::large::Plan),
    /// Meta servers that are short of CPU form a cluster of stand-ins, which then loses a third of its hosts
    /// (Capstan only).
    OverloadedMeta(thousand::overload::Plan),
    /// Start, full sync, checkpoint, backup, planned stop and rolling restart of a shard of 6 GiB under writes.
    /// `--only` takes the name of one kind of server.
    LargeShard(large_shard::Plan),
    /// Server CPU per SET with an open console, compared with that without (Capstan only).
    Console,
    /// A quarter of the nodes of `thousand`.
    #[command(hide = true)]
    Crowd(thousand::crowd::Members),
    /// Small versions of the scenarios, to check that they run. Bounds are shown but not enforced.
    Smoke,
    /// Run all scenarios.
    All,
}
