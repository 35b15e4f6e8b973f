//! Starts the servers that a scenario needs, runs the scenario, and reports its rows.

use crate::args::{Args, Scenario};
use crate::pairs::Pair;
use crate::report::{Report, Row};
use crate::scenarios::tails::Phase;
use crate::scenarios::{
    applications, big_keys, collections, control, disk, failovers, gateway, held, import, kills, large_shard,
    memory, modules, moves, one_slot, ratios, replica, resync, search, security, standalone, standby, strict,
    tails, thousand, types, unpipelined, vectors,
};
use crate::servers::{Configuration, Kind};
use crate::{floor, page, servers, smoke};
use capstan_proto::env::{Random, RealRandom};
use capstan_testkit::newer::Newer;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// Runs what the command line asks for. Returns whether every bound holds.
pub(crate) fn run(args: &Args) -> io::Result<bool> {
    if let Scenario::Floor { port } = args.scenario {
        return floor::serve(port).map(|()| true);
    }
    if let Scenario::Draw { files } = &args.scenario {
        page::draw(files, &args.out)?;
        say(format!("written: {} and its charts", args.out.join("tables.md").display()));
        return Ok(true);
    }
    if let Scenario::Burn { seconds } = args.scenario {
        return held::burn(Duration::from_secs_f64(seconds)).map(|()| true);
    }
    if let Scenario::Moves(plan) = args.scenario {
        return slot_moves(args, plan);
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
    match args.scenario {
        Scenario::Thousand(plan) => return many_nodes(args, plan),
        Scenario::StandIns(plan) => return stand_ins(args, plan),
        Scenario::Console => return open_console(args),
        Scenario::Standby(plan) => return distant_standby(args, plan),
        Scenario::Failovers => return failover_times(args),
        Scenario::Gateway(ref options) => return gateway::run(args, options),
        _ => {}
    }
    let redis = match &args.beside {
        Some(binary) => capstan(args, Some(binary))?,
        None => Kind::redis(args.redis.clone())?,
    };
    let ours = if args.null { redis.clone() } else { capstan(args, args.capstan.as_ref())? };
    let kinds = [&ours, &redis];
    let scenarios = match args.scenario {
        Scenario::Smoke => return smoke::run(args, kinds).map(|()| true),
        Scenario::All => all_scenarios(),
        ref one => vec![one.clone()],
    };
    let mut holds = true;
    for scenario in scenarios {
        holds &= measure(args, kinds, scenario)?;
    }
    Ok(holds)
}

fn all_scenarios() -> Vec<Scenario> {
    vec![
        Scenario::RedisBenchmark,
        Scenario::Unpipelined,
        Scenario::Ratios { keys: 1_000_000, pipeline: None },
        Scenario::Large { replica: false },
        Scenario::Memory(memory::Options::default()),
        Scenario::Types { everysec: false, elements: types::ELEMENTS },
        Scenario::Types { everysec: true, elements: types::ELEMENTS },
        Scenario::Modules { peer: None },
        Scenario::TimeSeries { peer: None },
        Scenario::Applications,
        Scenario::Security,
        Scenario::Strict,
        Scenario::Collections { keys: 200_000, memory: false, pipeline: None },
        Scenario::Tails,
        Scenario::OneSlot(one_slot::Plan::FULL),
        Scenario::BigKeys(big_keys::Plan::FULL),
        Scenario::Replica { keys: 1_000_000 },
        Scenario::Kills { trials: 20, seed: None },
        Scenario::Resync { keys: 1_000_000, rate: 20_000.0 },
        Scenario::Held { seconds: 9.0, rate: 20_000.0 },
        Scenario::Thousand(thousand::Plan::FULL),
        Scenario::StandIns(thousand::large::Plan::FULL),
        Scenario::Console,
    ]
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
        Scenario::RedisBenchmark => redis_benchmark(args, kinds),
        Scenario::Unpipelined => {
            let (servers, rows) = unpipelined::run(&with_valkey(args, kinds), args.rounds, args.scale)?;
            finish(args, "unpipelined", servers, rows)
        }
        Scenario::OneSlot(plan) => {
            let (servers, rows) = plan.run(&with_valkey(args, kinds), args.rounds)?;
            finish(args, if plan.expiry { "one-slot-expiry" } else { "one-slot" }, servers, rows)
        }
        Scenario::BigKeys(plan) => {
            let (servers, rows) = plan.run(kinds, args.rounds)?;
            finish(args, "big-keys", servers, rows)
        }
        Scenario::Memory(options) => resident_memory(args, kinds, &options),
        Scenario::Collections { keys, memory, pipeline } => {
            small_collections(args, kinds, keys, memory, pipeline)
        }
        Scenario::Types { everysec, elements } => every_type(args, kinds, everysec, elements),
        Scenario::Modules { peer } => module_types(args, kinds, peer.as_deref()),
        Scenario::TimeSeries { peer } => time_series(args, kinds, peer.as_deref()),
        Scenario::Search { peer, copies } => search_index(args, kinds[0], &peer, copies),
        Scenario::Vectors(options) => vector_graphs(args, kinds, &options),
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
            let kinds = with_valkey(args, kinds);
            let configurations = of_pairs(&start_pairs(&kinds)?)?;
            finish(args, "kills", configurations, kills::run(&kinds, plan, &mut say)?)
        }
        Scenario::Resync { keys, rate } => {
            let plan = resync::Plan { keys, rate, rounds: args.rounds, quiet: Duration::from_secs(5) };
            let mut pairs = start_pairs(&with_valkey(args, kinds))?;
            let rows = resync::run(&mut pairs, plan, &mut say)?;
            finish(args, "resync", of_pairs(&pairs)?, rows)
        }
        Scenario::Held { seconds, rate } => held_lane(args, kinds[0], seconds, rate),
        Scenario::Import(plan) => live_import(args, plan),
        Scenario::Failovers => failover_times(args),
        Scenario::Standby(plan) => distant_standby(args, plan),
        Scenario::Control { part } => control::run(args, part),
        Scenario::Gateway(options) => gateway::run(args, &options),
        Scenario::Disk(plan) => on_disk(args, kinds, plan),
        Scenario::Thousand(plan) => many_nodes(args, plan),
        Scenario::StandIns(plan) => stand_ins(args, plan),
        Scenario::OverloadedMeta(plan) => overloaded_meta(args, plan),
        Scenario::LargeShard(plan) => maintenance(args, kinds, plan),
        Scenario::Console => open_console(args),
        Scenario::Moves(_)
        | Scenario::Draw { .. }
        | Scenario::Floor { .. }
        | Scenario::Burn { .. }
        | Scenario::Crowd(_)
        | Scenario::Smoke
        | Scenario::All => Err(io::Error::other("made of other scenarios")),
    }
}

fn capstan(args: &Args, named: Option<&PathBuf>) -> io::Result<Kind> {
    let binary = capstan_program(named)?;
    Ok(match args.emulated {
        true => Kind::CapstanEmulated { binary },
        false => Kind::CapstanCluster { binary, meta: args.meta.unwrap_or(3) },
    })
}

/// Returns the absolute path of `named`, or else of the default `capstan` binary.
fn capstan_program(named: Option<&PathBuf>) -> io::Result<PathBuf> {
    std::fs::canonicalize(named.cloned().map_or_else(capstan_testkit::process::capstan_binary, Ok)?)
}

pub(crate) fn own_binary(args: &Args) -> io::Result<PathBuf> {
    capstan_program(args.capstan.as_ref())
}

pub(crate) fn many_nodes(args: &Args, plan: thousand::Plan) -> io::Result<bool> {
    finish(args, "thousand", Vec::new(), thousand::run(&own_binary(args)?, plan, &mut say)?)
}

pub(crate) fn stand_ins(args: &Args, plan: thousand::large::Plan) -> io::Result<bool> {
    finish(args, "stand-ins", Vec::new(), thousand::large::run(&own_binary(args)?, plan, &mut say)?)
}

pub(crate) fn overloaded_meta(args: &Args, plan: thousand::overload::Plan) -> io::Result<bool> {
    finish(args, "overloaded-meta", Vec::new(), thousand::overload::run(&own_binary(args)?, plan)?)
}

pub(crate) fn maintenance(args: &Args, kinds: [&Kind; 2], plan: large_shard::Plan) -> io::Result<bool> {
    let mut kinds = with_valkey(args, kinds);
    kinds.retain(|kind| kind.name().contains(&args.only));
    if kinds.is_empty() {
        return Err(io::Error::other("--only names no server: use capstan, redis or valkey"));
    }
    let (servers, rows) = plan.run(&kinds)?;
    finish(args, "large-shard", servers, rows)
}

fn open_console(args: &Args) -> io::Result<bool> {
    let rows = crate::scenarios::console::run(&own_binary(args)?, args.rounds, args.scale, say)?;
    finish(args, "console", Vec::new(), rows)
}

fn slot_moves(args: &Args, plan: moves::Plan) -> io::Result<bool> {
    let mut peers = Vec::new();
    if !plan.no_redis {
        peers.push(Kind::redis(args.redis.clone())?);
        peers.extend(valkey(args));
    }
    let (servers, rows) = moves::run(&capstan(args, args.capstan.as_ref())?, &peers, plan, &mut say)?;
    finish(args, "moves", servers, rows)
}

fn held_lane(args: &Args, kind: &Kind, seconds: f64, rate: f64) -> io::Result<bool> {
    let plan = held::Plan { held: Duration::from_secs_f64(seconds), rate, rounds: args.rounds };
    let pair = Pair::start(&kind.with_meta(args.meta.unwrap_or(1)))?;
    let rows = held::run(&pair, plan, &mut say)?;
    finish(args, "held", pair.configurations()?.into(), rows)
}

fn live_import(args: &Args, plan: import::Plan) -> io::Result<bool> {
    let redis = Kind::redis_binary(args.redis.clone())?;
    let rows = import::run(&own_binary(args)?, &std::path::absolute(redis)?, plan, args.rounds, &mut say)?;
    finish(args, "import", Vec::new(), rows)
}

fn distant_standby(args: &Args, plan: standby::Plan) -> io::Result<bool> {
    let kind = capstan(args, args.capstan.as_ref())?;
    let (servers, rows) = plan.run(&kind, args.rounds, args.scale, &args.only)?;
    finish(args, "standby", servers, rows)
}

fn failover_times(args: &Args) -> io::Result<bool> {
    let rows = failovers::run(&own_binary(args)?, args.rounds, &args.only, &mut say)?;
    finish(args, "failovers", Vec::new(), rows)
}

fn on_disk(args: &Args, kinds: [&Kind; 2], plan: disk::Plan) -> io::Result<bool> {
    let kinds = &with_valkey(args, kinds);
    let mut run =
        disk::Run { kinds, rounds: args.rounds, scale: args.scale, print: say, servers: Vec::new() };
    let rows = run.measure(plan)?;
    finish(args, &format!("disk-{:?}", plan.part).to_lowercase(), run.servers, rows)
}

/// Valkey, unless two builds or two Redis are compared.
pub(crate) fn valkey(args: &Args) -> Option<Kind> {
    let installed =
        || (args.beside.is_none() && !args.null).then(|| Newer::Valkey.installed("server")).flatten();
    args.valkey.clone().or_else(installed).map(|binary| Kind::Redis { binary })
}

/// Returns `kinds`, followed by Valkey if it takes part.
pub(crate) fn with_valkey(args: &Args, kinds: [&Kind; 2]) -> Vec<Kind> {
    kinds.into_iter().cloned().chain(valkey(args)).collect()
}

fn redis_benchmark(args: &Args, kinds: [&Kind; 2]) -> io::Result<bool> {
    let (client, kinds) = (standalone::Client::find(kinds[1])?, &with_valkey(args, kinds));
    let (keys, rounds, scale, only) = (standalone::KEYS, args.rounds, args.scale, args.only.as_str());
    let (servers, rows) = standalone::Plan { kinds, client, keys, rounds, scale, only }.run()?;
    finish(args, "redis-benchmark", servers, rows)
}

fn resident_memory(args: &Args, kinds: [&Kind; 2], options: &memory::Options) -> io::Result<bool> {
    let (kinds, cluster_keys) = (&with_valkey(args, kinds), &[1_000_000, 5_000_000]);
    let plan = memory::Plan {
        kinds,
        options,
        cluster_keys,
        stable_polls: memory::STABLE_POLLS,
        rounds: args.rounds,
        only: &args.only,
    };
    let (servers, rows) = plan.run()?;
    finish(args, "memory", servers, rows)
}

fn small_collections(
    args: &Args,
    kinds: [&Kind; 2],
    keys: u64,
    memory_only: bool,
    pipeline: Option<usize>,
) -> io::Result<bool> {
    let mut rows = Vec::new();
    if pipeline.is_none() {
        rows = collections::memory(kinds, keys, &mut say)?;
    }
    let running = [kinds[0].start()?, kinds[1].start()?];
    let servers = [&running[0].server, &running[1].server];
    if !memory_only {
        rows.extend(collections::commands(servers, keys, args.rounds, args.scale, pipeline, &mut say)?);
    }
    finish(args, "collections", servers::configurations(&servers)?, rows)
}

fn every_type(args: &Args, kinds: [&Kind; 2], everysec: bool, elements: u64) -> io::Result<bool> {
    let valkey = valkey(args);
    let kinds: Vec<&Kind> = kinds.into_iter().chain(&valkey).collect();
    let (rounds, scale, only) = (args.rounds, args.scale, args.only.as_str());
    let (servers, rows) =
        types::Plan { kinds: &kinds, everysec, elements, rounds, scale, only, print: say }.run()?;
    finish(args, if everysec { "types-everysec" } else { "types" }, servers, rows)
}

fn search_index(args: &Args, capstan: &Kind, peer: &str, copies: u64) -> io::Result<bool> {
    let (rounds, scale, only) = (args.rounds, args.scale, args.only.as_str());
    let (servers, rows) = search::Plan { capstan, peer, copies, rounds, scale, only }.run()?;
    finish(args, &format!("search-{copies}"), servers, rows)
}

fn vector_graphs(args: &Args, kinds: [&Kind; 2], options: &vectors::Options) -> io::Result<bool> {
    std::fs::create_dir_all(&args.out)?;
    let (only, chart) = (args.only.as_str(), &args.out.join("vectors-recall.svg"));
    let (servers, rows) =
        vectors::Plan { kinds, options, rounds: args.rounds, scale: args.scale, only, chart }.run()?;
    finish(args, "vectors", servers, rows)
}

fn module_types(args: &Args, kinds: [&Kind; 2], peer: Option<&str>) -> io::Result<bool> {
    let (rounds, scale, only) = (args.rounds, args.scale, args.only.as_str());
    let (servers, rows) = modules::Plan { kinds, peer, rounds, scale, only }.run()?;
    finish(args, "modules", servers, rows)
}

fn time_series(args: &Args, kinds: [&Kind; 2], peer: Option<&str>) -> io::Result<bool> {
    let (rounds, scale, only) = (args.rounds, args.scale, args.only.as_str());
    let (servers, rows) = modules::Plan { kinds, peer, rounds, scale, only }.time_series()?;
    finish(args, "time-series", servers, rows)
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
    let binary = own_binary(args)?;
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

pub(crate) fn kills_plan(trials: usize, seed: Option<u64>) -> kills::Plan {
    let seed = seed.unwrap_or_else(|| RealRandom.u64());
    say(format!("the moments of the kills: --seed {seed}"));
    kills::Plan { trials, seed }
}

pub(crate) fn say(line: String) {
    println!("{line}");
}

fn with_servers(args: &Args, name: &str, kinds: [&Kind; 2], plan: &ratios::Plan) -> io::Result<bool> {
    let running = [kinds[0].start()?, kinds[1].start()?];
    let servers = [&running[0].server, &running[1].server];
    let rows = ratios::run(servers, plan, &mut say)?;
    finish(args, name, vec![servers[0].configuration()?, servers[1].configuration()?], rows)
}

fn with_replicas(args: &Args, name: &str, kinds: [&Kind; 2], plan: replica::Plan) -> io::Result<bool> {
    let pairs = start_pairs(&with_valkey(args, kinds))?;
    let rows = replica::run(&pairs, plan, &mut say)?;
    finish(args, name, of_pairs(&pairs)?, rows)
}

fn tails(args: &Args, name: &str, kinds: [&Kind; 2], phases: Vec<Phase>) -> io::Result<bool> {
    let (keys, growth_rate, quiet) = (5_000_000, 200_000.0, Duration::from_secs(10));
    let plan = tails::Plan { phases, keys, growth_rate, rounds: args.rounds, quiet };
    let running = with_valkey(args, kinds).iter().map(Kind::start).collect::<io::Result<Vec<_>>>()?;
    let servers = servers::of(&running);
    let rows = tails::run(&servers, &plan, &mut say)?;
    finish(args, name, servers::configurations(&servers)?, rows)
}

pub(crate) fn start_pairs(kinds: &[Kind]) -> io::Result<Vec<Pair>> {
    kinds.iter().map(Pair::start).collect()
}

pub(crate) fn of_pairs(pairs: &[Pair]) -> io::Result<Vec<Configuration>> {
    let both = pairs.iter().map(Pair::configurations).collect::<io::Result<Vec<_>>>()?;
    Ok(both.into_iter().flatten().collect())
}

pub(crate) fn finish(
    args: &Args,
    name: &str,
    servers: Vec<Configuration>,
    rows: Vec<Row>,
) -> io::Result<bool> {
    let report = Report::new(name, servers, rows);
    println!("{}", report.text());
    report.write(&args.out)?;
    println!("written: {}", args.out.join(format!("{name}.{{json,svg}}")).display());
    Ok(report.rows.iter().all(Row::holds))
}
