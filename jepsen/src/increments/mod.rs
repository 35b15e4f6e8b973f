//! The two workloads from start to end: who serves what, the load, the faults, the last reads, the files of
//! the report.
//!
//! These workloads measure the length of an outage to the millisecond. They share the client and the plotter
//! with [`crate::trial`], but not its load loop. That loop has one operation in flight per client and keeps
//! each in a history. At tens of thousands of increments a second, a history would grow by megabytes a second,
//! and a client that waits for a dead shard would show as a silence of the others.

mod kill;
mod ledger;
mod load;
pub(crate) mod marks;
mod report;
mod shards;
mod timeline;

use crate::facts;
use crate::html::plot::{Label, Line, Plot};
use capstan_jepsen::cluster::ClusterClient;
use capstan_jepsen::counter::Account;
use capstan_proto::env::{BootInstant, Clock, Random, RealClock, RealRandom};
use kill::Kill;
pub(crate) use kill::Kills;
use ledger::{Counts, Ledger};
use load::{Flags, Load};
use report::{Outage, Totals};
use serde::Serialize;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long the load runs before the first fault.
const WARM_UP: Duration = Duration::from_secs(3);
/// Timeout for reading all keys at the end.
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Per-millisecond acknowledgement counts are saved from this long before each kill until `RAW_AFTER` after
/// it.
const RAW_BEFORE: Duration = Duration::from_millis(500);
const RAW_AFTER: Duration = Duration::from_secs(10);
/// Bucket width of the plot of the rate over time.
const SPAN_MS: usize = 200;

#[derive(clap::Args)]
pub(crate) struct Increments {
    #[command(flatten)]
    load: load::Flags,
    /// Duration of the run
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// File with one fault per line: nanoseconds of CLOCK_BOOTTIME and a label; read at the end
    #[arg(long)]
    marks: Option<PathBuf>,
    /// Time after a mark in which an outage is attributed to it
    #[arg(long, value_name = "SECONDS", default_value_t = 15)]
    window: u64,
    /// Directory for reports, plots and raw data
    #[arg(long)]
    out: PathBuf,
}

fn now() -> BootInstant {
    RealClock.boot()
}

/// A run in progress, and its output.
struct Run<'a> {
    flags: &'a Flags,
    out: &'a Path,
    servers: Vec<facts::Server>,
    lines: Vec<String>,
}

/// The machine-readable results of a run.
#[derive(Serialize)]
struct Summary<'a> {
    flags: &'a Flags,
    servers: &'a [facts::Server],
    seconds: f64,
    counts: Counts,
    totals: Totals,
    /// Each shard's longest time without an acknowledgement during the run, in milliseconds.
    longest_silences: Vec<f64>,
    median_silence_ms: Option<f64>,
    worst_silences_ms: Vec<f64>,
    outages: &'a [Outage],
}

impl<'a> Run<'a> {
    /// Looks at the cluster and starts the load.
    async fn begin(flags: &'a Flags, out: &'a Path) -> Result<(Self, Load), String> {
        std::fs::create_dir_all(out).map_err(|why| format!("{}: {why}", out.display()))?;
        let mut client =
            ClusterClient::connect(&flags.nodes, flags.options()).await.map_err(|why| why.to_string())?;
        // A seed that has just started may know no slot yet. Each refresh asks the next seed.
        for _seed in 1..flags.nodes.len() {
            if client.nodes().is_empty() {
                let _ = client.refresh().await;
            }
        }
        let mut shards = shards::of(|slot| client.owner(slot));
        if shards.is_empty() {
            return Err(format!("no slot is served in the cluster of {}", flags.nodes.join(", ")));
        }
        let servers = facts::servers(&mut client).await.map_err(|why| why.to_string())?;
        let keys = shards::name_keys(&mut shards, &format!("{:08x}", RealRandom.u64() as u32), flags.keys);
        let mut run = Self { flags, out, servers, lines: Vec::new() };
        run.introduce(shards.len(), keys.len());
        Ok((run, Load::start(flags, shards, keys)))
    }

    fn say(&mut self, line: impl Into<String>) {
        let line = line.into();
        println!("{line}");
        self.lines.push(line);
    }

    fn introduce(&mut self, shards: usize, keys: usize) {
        for server in self.servers.clone() {
            let software = match &server.capstan_version {
                Some(version) => format!("Capstan {version}"),
                None => format!("Redis {}", server.redis_version),
            };
            self.say(format!(
                "{}: {software}, cluster-node-timeout {} ms",
                server.address, server.node_timeout_ms
            ));
        }
        let flags = self.flags;
        let rate = if flags.rate == 0 { "no limit".to_owned() } else { format!("{} per second", flags.rate) };
        self.say(format!(
            "{} clients with a connection to each of {shards} shards, {keys} keys, rate: {rate}, pipeline depth {}",
            flags.clients, flags.pipeline
        ));
        self.say(format!(
            "client timeouts: connect {} ms, reply {} ms, pause after a refusal {} ms",
            flags.connect_timeout, flags.reply_timeout, flags.pause
        ));
    }

    /// Ends the load, reads every key, writes everything down.
    async fn finish(&mut self, load: Load, kills: &[Kill], window: Duration) -> Result<(), String> {
        let end = now();
        let shared = load.end().await;
        let values = read_all(self.flags, &shared.keys).await?;
        let ledger = shared.ledger();
        let seconds = end.since(ledger.begun).as_secs_f64();
        let (counts, totals) = (ledger.counts, report::totals(&ledger.accounts, &values));
        let outages = report::outages(&ledger, kills, end, window);
        if !outages.is_empty() {
            report::table(&outages).into_iter().for_each(|line| self.say(line));
            self.say(report::summary_of(&outages));
        }
        report::counts(&counts, &totals, seconds).into_iter().for_each(|line| self.say(line));
        let longest_silences = report::silences(&ledger, ledger.begun, end);
        for (shard, ms) in longest_silences.iter().enumerate() {
            self.say(format!("shard {shard}: longest silence of the whole run {ms:.1} ms"));
        }
        if let Some(error) = &ledger.first_unexpected {
            self.say(format!("first unexpected error: {error}"));
        }
        let silences: Vec<f64> = outages.iter().map(|outage| outage.longest_silence_ms).collect();
        let summary = Summary {
            flags: self.flags,
            servers: &self.servers,
            seconds,
            counts,
            totals,
            longest_silences,
            median_silence_ms: report::median(&silences),
            worst_silences_ms: report::worst(&silences, 2),
            outages: &outages,
        };
        self.write(&ledger, &summary, &shared.keys, &values, kills, end)
            .map_err(|why| format!("{}: {why}", self.out.display()))
    }

    fn write(
        &self,
        ledger: &Ledger,
        summary: &Summary<'_>,
        names: &[String],
        values: &[u64],
        kills: &[Kill],
        end: BootInstant,
    ) -> io::Result<()> {
        let file = |name: &str| std::fs::File::create(self.out.join(name)).map(BufWriter::new);
        serde_json::to_writer_pretty(file("summary.json")?, summary)?;
        let mut keys = file("keys.csv")?;
        writeln!(keys, "key,acknowledged,unknown,value,lost,surplus")?;
        for ((key, account), &value) in names.iter().zip(&ledger.accounts).zip(values) {
            let Account { acknowledged, unknown } = account;
            let (lost, surplus) = (account.lost(value), account.surplus(value));
            writeln!(keys, "{key},{acknowledged},{unknown},{value},{lost},{surplus}")?;
        }
        keys.flush()?;
        if !kills.is_empty() {
            let mut raw = file("kills.jsonl")?;
            for outage in summary.outages {
                serde_json::to_writer(&mut raw, outage)?;
                writeln!(raw)?;
            }
            raw.flush()?;
            write_acknowledgements(ledger, kills, file("acknowledgements.csv")?)?;
            std::fs::write(self.out.join("silences.svg"), plot_silences(summary))?;
        }
        std::fs::write(self.out.join("rates.svg"), plot_rates(ledger, kills, end))?;
        std::fs::write(self.out.join("report.txt"), self.lines.join("\n") + "\n")
    }
}

/// The acknowledgements of a killed primary's shard, in each millisecond around the kill.
fn write_acknowledgements(ledger: &Ledger, kills: &[Kill], mut file: impl Write) -> io::Result<()> {
    writeln!(file, "kill,shard,ms_from_kill,acknowledged")?;
    for (number, kill) in kills.iter().enumerate() {
        let from = BootInstant(kill.at.0.saturating_sub(RAW_BEFORE.as_nanos() as u64)).max(ledger.begun);
        let before = kill.at.since(from).as_millis() as i64;
        let counts = ledger.timelines[kill.shard].counts(from, kill.at.after(RAW_AFTER), 1);
        for (ms, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
            writeln!(file, "{},{},{},{count}", number + 1, kill.shard, ms as i64 - before)?;
        }
    }
    file.flush()
}

fn colour(shard: usize) -> &'static str {
    let all = ["#3366aa", "#cc6633", "#339966", "#993366", "#777733", "#336677"];
    all[shard % all.len()]
}

fn plot_silences(summary: &Summary<'_>) -> String {
    let bars = summary.outages.iter().map(|outage| (colour(outage.shard), outage.longest_silence_ms));
    let title = "Longest time without an acknowledged operation on the shard's keys after each SIGKILL, ms";
    let mut plot = Plot::bars(title, &Vec::from_iter(bars));
    if let Some(median) = summary.median_silence_ms {
        plot.level(median, &format!("median {median:.1} ms"));
    }
    plot.svg()
}

fn plot_rates(ledger: &Ledger, kills: &[Kill], end: BootInstant) -> String {
    let bucket_seconds = SPAN_MS as f64 / 1000.0;
    let line = |shard: usize| {
        let counts = ledger.timelines[shard].counts(ledger.begun, end, SPAN_MS);
        let values = counts.into_iter().map(|count| Some(f64::from(count) / bucket_seconds)).collect();
        Line { name: format!("shard {shard}"), colour: colour(shard), values }
    };
    let lines = Vec::from_iter((0..ledger.timelines.len()).map(line));
    let buckets = lines.iter().map(|line| line.values.len()).fold(1, usize::max);
    let title = "Acknowledged operations per second";
    let mut plot = Plot::over_time(title, buckets as f64 * bucket_seconds, &lines);
    for kill in kills {
        let at = kill.at.since(ledger.begun).as_secs_f64();
        plot.band(at, at, colour(kill.shard), &kill.node, Label::Above);
    }
    plot.svg()
}

/// Reads every key, once nobody writes any more.
async fn read_all(flags: &Flags, keys: &[String]) -> Result<Vec<u64>, String> {
    let deadline = now().after(FINAL_READ_TIMEOUT);
    let mut client =
        ClusterClient::connect(&flags.nodes, flags.options()).await.map_err(|e| e.to_string())?;
    let mut values = Vec::with_capacity(keys.len());
    for name in keys {
        let value = loop {
            match client.call(name.as_bytes(), &["GET", name]).await {
                // A read may be asked for again, whatever became of the last one.
                Err(error) if now() > deadline => return Err(format!("{name} cannot be read: {error}")),
                Err(_) => {
                    tokio::time::sleep(flags.options().pause).await;
                    // It is asked for again in any case.
                    let _ = client.refresh().await;
                }
                Ok(reply) => match (reply.error(), reply.integer()) {
                    (Some(error), _) => return Err(format!("{name} cannot be read: {error}")),
                    (None, value) => break value.and_then(|value| u64::try_from(value).ok()).unwrap_or(0),
                },
            }
        };
        values.push(value);
    }
    Ok(values)
}

/// `capstan-jepsen increments`
pub(crate) async fn increments(args: Increments) -> Result<(), String> {
    let (mut run, load) = Run::begin(&args.load, &args.out).await?;
    tokio::time::sleep(Duration::from_secs(args.seconds)).await;
    let window = Duration::from_secs(args.window);
    if let Some(path) = &args.marks {
        let text = std::fs::read_to_string(path).map_err(|why| format!("{}: {why}", path.display()))?;
        let found = marks::read(&text).map_err(|why| format!("{}: {why}", path.display()))?;
        let (end, begun) = (now(), load.shared.ledger().begun);
        for mark in found.iter().filter(|mark| mark.at >= begun) {
            let silences = report::silences(&load.shared.ledger(), mark.at, mark.at.after(window).min(end));
            let silences: Vec<String> = silences.iter().map(|ms| format!("{ms:.1}")).collect();
            let label = &mark.label;
            run.say(format!(
                "{} {label}: longest silence of each shard {} ms",
                mark.at.0,
                silences.join(", ")
            ));
        }
    }
    run.finish(load, &[], window).await
}

/// `capstan-jepsen kills`
pub(crate) async fn kills(args: Kills) -> Result<(), String> {
    let (mut run, load) = Run::begin(&args.load, &args.out).await?;
    let victims = args.victims(load.shared.shards.len())?;
    tokio::time::sleep(WARM_UP).await;
    let mut killed = Vec::new();
    let ended = args.run(&load.shared, &victims, &mut killed).await;
    // What was seen until then is written down, however it ended.
    run.finish(load, &killed, Duration::from_secs(args.window)).await?;
    ended
}
