//! Compares `capstan import` with `redis-cli --cluster import`, and measures how long the cutover pauses
//! writers.
//!
//! redis-cli reads only from a single server, so both copy from one. The cutover is measured with a source of
//! three shards.

use crate::page::count;
use crate::report::Row;
use crate::stats::median;
use capstan_proto::env::{BootInstant, Clock, RealClock};
use capstan_testkit::dev::{DevCluster, Shape};
use capstan_testkit::process::{Process, redis_server};
use capstan_testkit::source::{RedisCluster, Writers, fill};
use capstan_testkit::wire::{info_field, tell};
use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

const TIME_BOUND: f64 = 1.0 / 3.0;
const PAUSE_BOUND_MS: f64 = 200.0;
const TARGET: Shape = Shape { shards: 3, replicas: 0, meta: 1 };

#[derive(clap::Args, Clone, Copy)]
pub(crate) struct Plan {
    /// Number of keys, of mixed types.
    #[arg(long, default_value_t = 2_000_000)]
    keys: u64,
    /// Writes per second during the cutover.
    #[arg(long, default_value_t = 5000)]
    rate: u32,
}

struct Bench<'a> {
    capstan: &'a Path,
    redis: &'a Path,
    plan: Plan,
}

pub(crate) fn run(
    capstan: &Path,
    redis: &Path,
    plan: Plan,
    rounds: usize,
    say: &mut dyn FnMut(String),
) -> io::Result<Vec<Row>> {
    let source = redis_server(redis, &[])?;
    let version =
        info_field(&tell(source.address(), "INFO server")?, "redis_version").unwrap_or_default().to_owned();
    let bench = Bench { capstan, redis, plan };
    fill(&[source.address()], plan.keys)?;
    let (mut ours, mut theirs, mut pauses) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        let seconds = [bench.with_capstan(source.address())?, bench.with_redis_cli(source.address())?];
        say(format!("{} keys: capstan import {:.1} s, redis-cli {:.1} s", plan.keys, seconds[0], seconds[1]));
        ours.push(seconds[0]);
        theirs.push(seconds[1]);
    }
    drop(source);
    for seed in 0..rounds as u64 {
        let pause = bench.cutover(seed)?;
        say(format!("cutover: writers waited {pause:.1} ms"));
        pauses.push(pause);
    }
    let ratios: Vec<f64> = ours.iter().zip(&theirs).map(|(ours, theirs)| ours / theirs).collect();
    let time = Row {
        name: format!("import of {} keys", plan.keys),
        unit: "seconds",
        capstan: ours,
        redis: theirs,
        result: median(&ratios),
        bound: Some(TIME_BOUND),
        notes: vec![format!(
            "from Redis {version} into 3 shards; includes the source's repl-diskless-sync-delay"
        )],
        ..Row::default()
    };
    let pause = Row {
        name: format!("cutover at {} writes a second", plan.rate),
        unit: "ms from a writer's last acknowledgement to the word to switch",
        result: pauses.iter().copied().fold(0.0, f64::max),
        capstan: pauses,
        redis: Vec::new(),
        bound: Some(PAUSE_BOUND_MS),
        notes: vec!["the longest of all rounds".into()],
        ..Row::default()
    };
    let (keys, rate) = (count(plan.keys), count(plan.rate.into()));
    Ok(vec![
        time.with_columns(["capstan", "with redis-cli"]).captioned(
            ("time", "Duration of an import into three shards, in seconds"),
            format!("{keys} keys from Redis {version}"),
        ),
        pause.captioned(("pause", "Pause of the writers at the cutover, in ms"), format!("{rate} writes/s")),
    ])
}

fn seconds_of(command: &mut Command) -> io::Result<f64> {
    let began = RealClock.boot();
    let status = command.stdout(Stdio::null()).status()?;
    let seconds = RealClock.boot().since(began).as_secs_f64();
    if status.success() { Ok(seconds) } else { Err(io::Error::other(format!("{command:?}: {status}"))) }
}

impl Bench<'_> {
    fn target(&self) -> io::Result<DevCluster> {
        DevCluster::start_program(self.capstan.to_owned(), TARGET, &[])
    }

    fn command(&self, verb: &str, source: SocketAddr, target: &DevCluster) -> Command {
        let mut command = Command::new(self.capstan);
        command.args([verb, &source.to_string(), &target.nodes()[0].to_string()]).current_dir(target.dir());
        command
    }

    fn with_capstan(&self, source: SocketAddr) -> io::Result<f64> {
        let target = self.target()?;
        let seconds = seconds_of(self.command("import", source, &target).arg("--once"))?;
        seconds_of(&mut self.command("compare", source, &target)).map(|_| seconds)
    }

    fn with_redis_cli(&self, source: SocketAddr) -> io::Result<f64> {
        let (target, name) = (self.target()?, self.redis.file_name().unwrap_or_default().to_string_lossy());
        let mut command = Command::new(self.redis.with_file_name(name.replace("server", "cli")));
        command.args([
            "--cluster",
            "import",
            &target.nodes()[0].to_string(),
            "--cluster-copy",
            "--cluster-replace",
        ]);
        seconds_of(command.args(["--cluster-from", &source.to_string()]))
    }

    /// The pause as the writers see it, in milliseconds.
    fn cutover(&self, seed: u64) -> io::Result<f64> {
        let (source, target) = (RedisCluster::start(self.redis, 3, false, &[])?, self.target()?);
        let primaries = source.addresses();
        fill(&primaries, self.plan.keys)?;
        let writers = Writers::start(&primaries, self.plan.keys, self.plan.rate, seed);
        // One attempt, however long it takes: a retry would hide a long pause.
        let mut command = self.command("import", primaries[0], &target);
        let mut import =
            Process::spawn(command.args(["--cutover", "--max-pause", "60000"]).stdout(Stdio::piped()))?;
        let output =
            import.child.stdout.take().ok_or_else(|| io::Error::other("the import has no output"))?;
        let mut lines = BufReader::new(output).lines().map_while(Result::ok);
        let switch: Option<BootInstant> =
            lines.find(|line| line.starts_with("switch")).map(|_| RealClock.boot());
        let switch = switch.ok_or_else(|| io::Error::other("the import ended without a cutover"))?;
        let pause = switch.since(writers.waiting_since());
        seconds_of(&mut self.command("compare", primaries[0], &target))?;
        Ok(pause.as_secs_f64() * 1000.0)
    }
}
