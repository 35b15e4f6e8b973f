//! `capstan-bench`: compares Capstan with Redis on this machine, alternating between the two in one run.
//!
//! Results are ratios, because a machine's speed varies. Every run is printed, and a missed bound makes the
//! program exit with code 1. By default it compares `capstan dev --shards 1` (a cluster node that serves
//! under a lease, with one worker) and `redis-server --cluster-enabled yes` without persistence.

#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, clippy::print_stderr)] // this program prints its results

mod admin;
mod commands;
mod engine;
mod paced;
mod pairs;
mod proc;
mod process;
mod replies;
mod report;
mod scenarios;
mod servers;
mod smoke;
mod stats;

use capstan_proto::env::{Random, RealRandom};
use capstan_testkit::newer::Newer;
use clap::{Parser, Subcommand};
use pairs::Pair;
use report::{Report, Row};
use scenarios::tails::Phase;
use scenarios::{
    applications, collections, control, disk, failovers, held, import, kills, memory, moves, ratios, replica,
    resync, security, strict, tails, thousand, types,
};
use servers::{Configuration, Kind};
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// The same allocator as in `capstan`, because the nodes of `thousand` run inside this program.
#[global_allocator]
static ALLOCATOR: capstan_node::store::raw::Heap = capstan_node::store::raw::Heap;

/// Benchmarks Capstan against Redis in the same run.
#[derive(Parser)]
#[command(name = "capstan-bench", long_about = None)]
struct Args {
    #[command(subcommand)]
    scenario: Scenario,
    /// Capstan's binary (default: CAPSTAN_BIN, else beside this program).
    #[arg(long, global = true)]
    capstan: Option<PathBuf>,
    /// Redis' binary (default: Redis 8.8 as `.ci/setup` installs it, else redis-server on the PATH).
    #[arg(long, global = true)]
    redis: Option<PathBuf>,
    /// For `types`, `applications`, `security`, `strict` and `control`: Valkey's binary (default: Valkey 9.1
    /// as `.ci/setup` installs it). Each figure is then compared with Valkey too.
    #[arg(long, global = true)]
    valkey: Option<PathBuf>,
    /// Use a standalone node, which checks no lease, instead of a cluster node.
    #[arg(long, global = true)]
    emulated: bool,
    /// Run Redis on both sides, to measure noise.
    #[arg(long, global = true, conflicts_with = "emulated")]
    null: bool,
    /// Compare with this other build of Capstan instead of Redis. Its columns are still labelled redis.
    #[arg(long, global = true, conflicts_with_all = ["null", "redis"])]
    beside: Option<PathBuf>,
    /// Meta servers of the cluster (default: 3, and 1 for `held`).
    #[arg(long, global = true)]
    meta: Option<u16>,
    /// Number of rounds in which the servers alternate.
    #[arg(long, global = true, default_value_t = 5)]
    rounds: usize,
    /// Scale factor for the number of operations in each run.
    #[arg(long, global = true, default_value_t = 1.0)]
    scale: f64,
    /// For `failovers`, `types`, `applications` and `security`: measure only the figures whose name contains
    /// this text.
    #[arg(long, global = true, default_value = "")]
    only: String,
    /// Directory for NAME.json and NAME.svg.
    #[arg(long, global = true, default_value = "target/bench")]
    out: PathBuf,
}

#[derive(Subcommand, Clone, Copy)]
enum Scenario {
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
    },
    /// Server CPU per EVALSHA, per PUBLISH and per SET while evicting; hit rates and resident memory of a
    /// cache.
    Applications,
    /// Server CPU per SET and GET over TLS, and as a user with key patterns.
    Security,
    /// SET throughput with one replica in strict mode, compared with async mode and with `WAIT 1` after each
    /// write.
    Strict,
    /// Resident bytes per key at 1 and at 5 million keys.
    Memory,
    /// Other clients' p99.9 while a table of 5 million keys grows.
    Growth,
    /// Other clients' p99.9 during FLUSHALL of 5 million keys.
    Flushall,
    /// Growth and FLUSHALL, one after the other.
    Tails,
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
    /// The control plane: a committed change, a key-by-key reshard, and a lost host.
    Control { part: control::Part },
    /// Consumes CPU time, as the baseline for `held`.
    #[command(hide = true)]
    Burn {
        /// Seconds of CPU time.
        seconds: f64,
    },
    /// A thousand nodes under three meta servers: idle load, propagation of a change, and killing half of all
    /// primaries (Capstan only).
    Thousand(thousand::Plan),
    /// A quarter of the nodes of `thousand`.
    #[command(hide = true)]
    Crowd(thousand::crowd::Members),
    /// Small versions of the scenarios, to check that they run. Bounds are shown but not enforced.
    Smoke,
    /// Run all scenarios.
    All,
}

fn main() -> ExitCode {
    let args = Args::parse();
    match run(&args) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("capstan-bench: {error}");
            ExitCode::from(2)
        }
    }
}

fn run(args: &Args) -> io::Result<bool> {
    if let Scenario::Burn { seconds } = args.scenario {
        return held::burn(Duration::from_secs_f64(seconds)).map(|()| true);
    }
    if let Scenario::Moves(plan) = args.scenario {
        let redis = (!plan.no_redis).then(|| Kind::redis(args.redis.clone())).transpose()?;
        let (servers, rows) =
            moves::run(&capstan(args, args.capstan.as_ref())?, redis.as_ref(), plan, &mut say)?;
        return finish(args, "moves", servers, rows);
    }
    if let Scenario::Import(plan) = args.scenario {
        return live_import(args, plan);
    }
    if let Scenario::Control { part } = args.scenario {
        return control::run(args, part);
    }
    if let Scenario::Crowd(members) = args.scenario {
        return thousand::crowd::live(members).map(|()| true);
    }
    if let Scenario::Thousand(plan) = args.scenario {
        return many_nodes(args, plan);
    }
    if let Scenario::Failovers = args.scenario {
        return failover_times(args);
    }
    let redis = match &args.beside {
        Some(binary) => capstan(args, Some(binary))?,
        None => Kind::redis(args.redis.clone())?,
    };
    let ours = if args.null { redis.clone() } else { capstan(args, args.capstan.as_ref())? };
    let kinds = [&ours, &redis];
    let scenarios = match args.scenario {
        Scenario::Smoke => return smoke::run(args, kinds).map(|()| true),
        Scenario::All => vec![
            Scenario::Ratios { keys: 1_000_000, pipeline: None },
            Scenario::Large { replica: false },
            Scenario::Memory,
            Scenario::Types { everysec: false },
            Scenario::Types { everysec: true },
            Scenario::Applications,
            Scenario::Security,
            Scenario::Strict,
            Scenario::Collections { keys: 200_000, memory: false, pipeline: None },
            Scenario::Tails,
            Scenario::Replica { keys: 1_000_000 },
            Scenario::Kills { trials: 20, seed: None },
            Scenario::Resync { keys: 1_000_000, rate: 20_000.0 },
            Scenario::Held { seconds: 9.0, rate: 20_000.0 },
            Scenario::Thousand(thousand::Plan::FULL),
        ],
        one => vec![one],
    };
    let mut holds = true;
    for scenario in scenarios {
        holds &= measure(args, kinds, scenario)?;
    }
    Ok(holds)
}

fn measure(args: &Args, kinds: [&Kind; 2], scenario: Scenario) -> io::Result<bool> {
    match scenario {
        Scenario::Ratios { keys, pipeline } => {
            let mut plan = ratios::Plan::small_values(args.rounds, keys, args.scale);
            plan.cells.retain(|cell| pipeline.is_none_or(|only| cell.pipeline == only));
            if args.beside.is_some() {
                plan.beside_ourselves();
            }
            with_servers(args, "ratios", kinds, &plan)
        }
        Scenario::Large { replica } => {
            let plan = ratios::Plan::large_values(args.rounds, args.scale);
            let alone = replica || with_servers(args, "large", kinds, &plan)?;
            if args.emulated {
                return Ok(alone);
            }
            let plan = replica::Plan::large_values(args.rounds, args.scale);
            Ok(with_replicas(args, "large-replica", kinds, plan)? && alone)
        }
        Scenario::Memory => {
            let rows = memory::run(kinds, &[1_000_000, 5_000_000], &mut say)?;
            finish(args, "memory", configurations(kinds)?, rows)
        }
        Scenario::Collections { keys, memory, pipeline } => {
            let mut rows = Vec::new();
            if pipeline.is_none() {
                rows = collections::memory(kinds, keys, &mut say)?;
            }
            let running = [kinds[0].start()?, kinds[1].start()?];
            let servers = [&running[0].server, &running[1].server];
            if !memory {
                let size = (keys, args.rounds, args.scale);
                rows.extend(collections::commands(servers, size, pipeline, &mut say)?);
            }
            finish(args, "collections", vec![servers[0].configuration()?, servers[1].configuration()?], rows)
        }
        Scenario::Types { everysec } => every_type(args, kinds, everysec),
        Scenario::Applications => for_applications(args, kinds),
        Scenario::Security => secured(args, kinds),
        Scenario::Strict => strict_mode(args, kinds),
        Scenario::Growth => tails(args, "growth", kinds, vec![Phase::Growth]),
        Scenario::Flushall => tails(args, "flushall", kinds, vec![Phase::Flush]),
        Scenario::Tails => tails(args, "tails", kinds, vec![Phase::Growth, Phase::Flush]),
        Scenario::Replica { keys } => {
            let plan = replica::Plan::small_values(args.rounds, keys, args.scale);
            with_replicas(args, "replica", kinds, plan)
        }
        Scenario::Kills { trials, seed } => {
            let plan = kills_plan(trials, seed);
            let configurations = of_pairs(&[Pair::start(kinds[0])?, Pair::start(kinds[1])?])?;
            finish(args, "kills", configurations, kills::run(kinds, plan, &mut say)?)
        }
        Scenario::Resync { keys, rate } => {
            let plan = resync::Plan { keys, rate, rounds: args.rounds, quiet: Duration::from_secs(5) };
            let [mut ours, mut redis] = [Pair::start(kinds[0])?, Pair::start(kinds[1])?];
            let rows = resync::run([&mut ours, &mut redis], plan, &mut say)?;
            finish(args, "resync", of_pairs(&[ours, redis])?, rows)
        }
        Scenario::Held { seconds, rate } => held_lane(args, kinds[0], seconds, rate),
        Scenario::Import(plan) => live_import(args, plan),
        Scenario::Failovers => failover_times(args),
        Scenario::Control { part } => control::run(args, part),
        Scenario::Disk(plan) => on_disk(args, kinds, plan),
        Scenario::Thousand(plan) => many_nodes(args, plan),
        Scenario::Moves(_) | Scenario::Burn { .. } | Scenario::Crowd(_) | Scenario::Smoke | Scenario::All => {
            Err(io::Error::other("made of other scenarios"))
        }
    }
}

fn capstan(args: &Args, named: Option<&PathBuf>) -> io::Result<Kind> {
    let binary = match named {
        Some(path) => path.clone(),
        None => capstan_testkit::process::capstan_binary()?,
    };
    let binary = std::fs::canonicalize(binary)?;
    Ok(match args.emulated {
        true => Kind::CapstanEmulated { binary },
        false => Kind::CapstanCluster { binary, meta: args.meta.unwrap_or(3) },
    })
}

fn many_nodes(args: &Args, plan: thousand::Plan) -> io::Result<bool> {
    let binary = args.capstan.clone().map_or_else(capstan_testkit::process::capstan_binary, Ok)?;
    finish(args, "thousand", Vec::new(), thousand::run(&std::fs::canonicalize(binary)?, plan, &mut say)?)
}

fn held_lane(args: &Args, kind: &Kind, seconds: f64, rate: f64) -> io::Result<bool> {
    let plan = held::Plan { held: Duration::from_secs_f64(seconds), rate, rounds: args.rounds };
    let pair = Pair::start(&kind.with_meta(args.meta.unwrap_or(1)))?;
    let rows = held::run(&pair, plan, &mut say)?;
    finish(args, "held", pair.configurations()?.into(), rows)
}

fn live_import(args: &Args, plan: import::Plan) -> io::Result<bool> {
    let binary = args.capstan.clone().map_or_else(capstan_testkit::process::capstan_binary, Ok)?;
    let redis = args.redis.clone().or_else(|| capstan_testkit::process::on_path("redis-server"));
    let redis =
        redis.ok_or_else(|| io::Error::other("no redis-server on the PATH: name one with --redis"))?;
    let rows = import::run(
        &std::fs::canonicalize(binary)?,
        &std::path::absolute(redis)?,
        plan,
        args.rounds,
        &mut say,
    )?;
    finish(args, "import", Vec::new(), rows)
}

fn failover_times(args: &Args) -> io::Result<bool> {
    let binary = args.capstan.clone().map_or_else(capstan_testkit::process::capstan_binary, Ok)?;
    let rows = failovers::run(&std::fs::canonicalize(binary)?, args.rounds, &args.only, &mut say)?;
    finish(args, "failovers", Vec::new(), rows)
}

fn on_disk(args: &Args, kinds: [&Kind; 2], plan: disk::Plan) -> io::Result<bool> {
    let mut run =
        disk::Run { kinds, rounds: args.rounds, scale: args.scale, print: say, servers: Vec::new() };
    let rows = run.measure(plan)?;
    finish(args, &format!("disk-{:?}", plan.part).to_lowercase(), run.servers, rows)
}

/// Valkey, unless two builds or two Redis are compared.
fn valkey(args: &Args) -> Option<Kind> {
    let installed =
        || (args.beside.is_none() && !args.null).then(|| Newer::Valkey.installed("server")).flatten();
    args.valkey.clone().or_else(installed).map(|binary| Kind::Redis { binary })
}

fn every_type(args: &Args, kinds: [&Kind; 2], everysec: bool) -> io::Result<bool> {
    let valkey = valkey(args);
    let kinds: Vec<&Kind> = kinds.into_iter().chain(&valkey).collect();
    let (rounds, scale, only) = (args.rounds, args.scale, args.only.as_str());
    let (servers, rows) = types::Plan { kinds: &kinds, everysec, rounds, scale, only, print: say }.run()?;
    finish(args, if everysec { "types-everysec" } else { "types" }, servers, rows)
}

fn for_applications(args: &Args, kinds: [&Kind; 2]) -> io::Result<bool> {
    let valkey = valkey(args);
    let kinds: Vec<&Kind> = kinds.into_iter().chain(&valkey).collect();
    let plan = applications::Plan { kinds: &kinds, rounds: args.rounds, scale: args.scale, print: say };
    let (servers, rows) = plan.run(&args.only)?;
    finish(args, "applications", servers, rows)
}

fn secured(args: &Args, kinds: [&Kind; 2]) -> io::Result<bool> {
    let valkey = valkey(args);
    let kinds: Vec<&Kind> = kinds.into_iter().chain(&valkey).collect();
    let binary = args.capstan.clone().map_or_else(capstan_testkit::process::capstan_binary, Ok)?;
    let plan = security::Plan { kinds: &kinds, binary: &binary, rounds: args.rounds, scale: args.scale };
    let (servers, rows) = plan.run(&args.only)?;
    finish(args, "security", servers, rows)
}

fn strict_mode(args: &Args, kinds: [&Kind; 2]) -> io::Result<bool> {
    let valkey = valkey(args);
    let kinds: Vec<&Kind> = kinds.into_iter().chain(&valkey).collect();
    let (servers, rows) = strict::run(&kinds, args.rounds, args.scale, say)?;
    finish(args, "strict", servers, rows)
}

fn kills_plan(trials: usize, seed: Option<u64>) -> kills::Plan {
    let seed = seed.unwrap_or_else(|| RealRandom.u64());
    say(format!("the moments of the kills: --seed {seed}"));
    kills::Plan { trials, seed }
}

fn say(line: String) {
    println!("{line}");
}

fn with_servers(args: &Args, name: &str, kinds: [&Kind; 2], plan: &ratios::Plan) -> io::Result<bool> {
    let running = [kinds[0].start()?, kinds[1].start()?];
    let servers = [&running[0].server, &running[1].server];
    let rows = ratios::run(servers, plan, &mut say)?;
    finish(args, name, vec![servers[0].configuration()?, servers[1].configuration()?], rows)
}

fn with_replicas(args: &Args, name: &str, kinds: [&Kind; 2], plan: replica::Plan) -> io::Result<bool> {
    let pairs = [Pair::start(kinds[0])?, Pair::start(kinds[1])?];
    let rows = replica::run([&pairs[0], &pairs[1]], plan, &mut say)?;
    finish(args, name, of_pairs(&pairs)?, rows)
}

fn tails(args: &Args, name: &str, kinds: [&Kind; 2], phases: Vec<Phase>) -> io::Result<bool> {
    let (keys, growth_rate, quiet) = (5_000_000, 200_000.0, Duration::from_secs(10));
    let plan = tails::Plan { phases, keys, growth_rate, rounds: args.rounds, quiet };
    let running = [kinds[0].start()?, kinds[1].start()?];
    let servers = [&running[0].server, &running[1].server];
    let rows = tails::run(servers, &plan, &mut say)?;
    finish(args, name, vec![servers[0].configuration()?, servers[1].configuration()?], rows)
}

/// Of fresh servers of these kinds.
fn configurations(kinds: [&Kind; 2]) -> io::Result<Vec<Configuration>> {
    kinds.iter().map(|kind| kind.start()?.server.configuration()).collect()
}

fn of_pairs(pairs: &[Pair; 2]) -> io::Result<Vec<Configuration>> {
    let both = pairs.iter().map(Pair::configurations).collect::<io::Result<Vec<_>>>()?;
    Ok(both.into_iter().flatten().collect())
}

fn finish(args: &Args, name: &str, servers: Vec<Configuration>, rows: Vec<Row>) -> io::Result<bool> {
    let report = Report { scenario: name.to_owned(), machine: proc::Machine::look(), servers, rows };
    println!("{}", report.text());
    report.write(&args.out)?;
    println!("written: {}", args.out.join(format!("{name}.{{json,svg}}")).display());
    Ok(report.rows.iter().all(Row::holds))
}
