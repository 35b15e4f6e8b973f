//! `capstan-jepsen standby`: switchovers under faults and then forced promotions, while clients write to both
//! clusters of a pair.
//!
//! All switchovers together are one phase, and each promotion is another. A phase has its own keys, and is
//! judged when it ends (`verdict.rs`).

mod load;
mod pair;
mod verdict;

use super::cluster::eventually;
use super::{Interrupt, Stopwatch};
use crate::commands::create_empty_dir;
use crate::verdict::Verdict;
use capstan_proto::env::{Random, RealRandom};
use clap::value_parser;
use load::Load;
use pair::{Fault, Pair, Status};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use verdict::{Change, Phase, Side};

const SWITCHOVER: [&str; 3] = ["standby", "switchover", "--yes"];
const SHORT_FAULT_MS_MAX: u64 = 3000;
/// The length of one fault in five. It exceeds the 10 s after which a switchover is aborted.
const LONG_FAULT: Duration = Duration::from_secs(12);
/// The allowance for comparing a node's wall clock, in whole milliseconds, with the stopwatch.
const CLOCK_SLACK_MS: u64 = 10;
/// How many violations of each kind are printed.
const SHOWN_VIOLATIONS: usize = 5;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of switchovers; a fault hits each but the first
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(0..=200))]
    switchovers: u32,
    /// Number of forced promotions
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u32).range(0..=200))]
    promotions: u32,
    /// Maximum transactions per second to each cluster
    #[arg(long, default_value_t = 300, value_parser = value_parser!(u32).range(1..=5000))]
    rate: u32,
    /// The server program [default: capstan beside this program, else on the PATH]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Seed for the order of faults, their victims and their timing [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// A new or empty directory for the histories and the servers' files [default: jepsen-SEED]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// Makes one run. Call it on the thread that exits last, because the servers die with that thread.
pub(crate) async fn run(options: &Options, interrupt: &Interrupt) -> Result<Verdict, String> {
    let seed = options.seed.unwrap_or_else(|| RealRandom.u64() >> 32);
    let dir = create_empty_dir(&options.out.clone().unwrap_or_else(|| format!("jepsen-{seed}").into()))?;
    let hosts = dir.join("hosts");
    eprintln!("seed {seed}: starting two clusters in {}", hosts.display());
    let pair = Pair::start(options.program.as_deref(), &hosts)
        .map_err(|why| format!("the servers cannot be started: {why}"))?;
    let (rng, stopwatch) = (SmallRng::seed_from_u64(seed), Stopwatch::start());
    let mut run = Run { pair, rng, stopwatch, dir, source: Side::East, generation: 1 };
    let verdict = interrupt.or(run.play(options)).await.unwrap_or_else(|why| {
        println!("gave up in generation {}: {why}", run.generation);
        Verdict::GaveUp
    });
    if verdict == Verdict::Ok {
        println!("ok: no anomaly was found");
    } else if let Err(why) = interrupt.or(run.pair.print_state()).await {
        println!("the state of the clusters is not shown: {why}");
    }
    let Options { switchovers, promotions, rate, .. } = options;
    println!("logs       {}/{{east,west}}/*/log", hosts.display());
    println!(
        "repeat     capstan-jepsen standby --switchovers {switchovers} --promotions {promotions} \
         --rate {rate} --seed {seed}"
    );
    Ok(verdict)
}

/// Returns every fault once, in random order.
fn shuffled_faults(rng: &mut SmallRng) -> Vec<Fault> {
    let of = |side| [Fault::KillPrimary(side), Fault::KillMetaServers(side), Fault::CutFrom(side)];
    let mut faults = vec![Fault::Cut, Fault::KillCommand];
    faults.extend(Side::BOTH.into_iter().flat_map(of));
    faults.shuffle(rng);
    faults
}

/// Prints a line of progress, with the time of the histories and the time of the servers' logs.
fn say(stopwatch: Stopwatch, what: &str) {
    let elapsed_ms = stopwatch.now() / 1_000_000;
    let day_ms = (stopwatch.wall_ms + elapsed_ms) % 86_400_000;
    let (hour, minute, second) = (day_ms / 3_600_000, day_ms / 60_000 % 60, day_ms / 1000 % 60);
    eprintln!("{elapsed_ms:>7} ms  {hour:02}:{minute:02}:{second:02}.{:03}Z  {what}", day_ms % 1000);
}

struct Run {
    pair: Pair,
    rng: SmallRng,
    stopwatch: Stopwatch,
    dir: PathBuf,
    source: Side,
    generation: u64,
}

impl Run {
    /// Plays the phases, up to the first one that has a violation.
    async fn play(&mut self, options: &Options) -> Result<Verdict, String> {
        self.pair.form().await.map_err(|why| format!("the pair did not form: {why}"))?;
        self.pair.settle(self.source, self.generation).await?;
        say(self.stopwatch, "west follows east");
        for number in 0..=options.promotions {
            let name = if number == 0 { "switchovers".to_owned() } else { format!("promotion-{number}") };
            let first_source = self.source;
            let mut load = Load::start(&self.pair, &name, options.rate, self.stopwatch).await?;
            load.wait_for_writes(self.source).await?;
            let changes = match number {
                0 => self.switchovers(options.switchovers, &load).await?,
                _ => vec![self.promotion(&load).await?],
            };
            let writes = load.stop().await?;
            self.pair.settle(self.source, self.generation).await?;
            let source = eventually(async || load.read(self.pair.cluster(self.source)).await).await?;
            let standby =
                eventually(async || load.read(self.pair.cluster(self.source.other())).await).await?;
            if !self.report(&name, &Phase { first_source, changes, writes, source, standby })? {
                return Ok(Verdict::Broken);
            }
            self.pair.check_logs()?;
        }
        Ok(Verdict::Ok)
    }

    /// Stores and judges a phase, and returns whether it has no violation.
    fn report(&self, name: &str, phase: &Phase) -> Result<bool, String> {
        let file = self.dir.join(format!("{name}.json"));
        let json = serde_json::to_vec(phase).map_err(|why| why.to_string())?;
        std::fs::write(&file, json).map_err(|why| format!("{}: {why}", file.display()))?;
        let (violations, acknowledged) = (phase.violations(), phase.acknowledged().count());
        let (sent, found) = (phase.writes.len(), violations.len());
        println!(
            "{name}: {sent} writes, {acknowledged} acknowledged, {found} anomalies; see {}",
            file.display()
        );
        for of_kind in violations.chunk_by(|one, next| one.0 == next.0) {
            for (kind, evidence) in of_kind.iter().take(SHOWN_VIOLATIONS) {
                println!("promise broken: {kind:?} (one of {}): {evidence}", of_kind.len());
            }
        }
        Ok(violations.is_empty())
    }

    fn next_generation(&mut self) {
        (self.source, self.generation) = (self.source.other(), self.generation + 1);
        say(
            self.stopwatch,
            &format!("{} is the source in generation {}", self.source.name(), self.generation),
        );
    }

    async fn switchovers(&mut self, count: u32, load: &Load) -> Result<Vec<Change>, String> {
        let (mut changes, mut faults) = (Vec::new(), Vec::new());
        // The first switchover has no fault. Its duration is the range of the moments at which faults hit.
        let mut usual: Option<Duration> = None;
        for number in 1..=count {
            if faults.is_empty() {
                faults = shuffled_faults(&mut self.rng);
            }
            say(self.stopwatch, &format!("switchover {number} of {count}"));
            let fault = usual.and_then(|usual| Some((faults.pop()?, usual)));
            let (start, end) = self.switch_over(fault).await?;
            usual.get_or_insert(Duration::from_nanos(end - start));
            changes.push(Change::Switchover { start, end });
            self.next_generation();
            load.wait_for_writes(self.source).await?;
            self.pair.settle(self.source, self.generation).await?;
        }
        Ok(changes)
    }

    /// Repeats the command until it succeeds, and returns the times of its first start and of its success.
    /// The fault hits within the duration that comes with it.
    async fn switch_over(&mut self, fault: Option<(Fault, Duration)>) -> Result<(u64, u64), String> {
        let (admin, stopwatch) = (self.pair.admin(self.source.other())?, self.stopwatch);
        let command = async || -> Result<u64, String> {
            let attempt = async || admin.run(&SWITCHOVER).await.inspect_err(|why| say(stopwatch, why));
            eventually(attempt).await.map(|_| stopwatch.now())
        };
        let Some((fault, within)) = fault else {
            let start = stopwatch.now();
            return Ok((start, command().await?));
        };
        let delay = within.mul_f64(self.rng.random_range(0.0..1.0));
        let short = Duration::from_millis(self.rng.random_range(0..SHORT_FAULT_MS_MAX));
        let length = if self.rng.random_ratio(1, 5) { LONG_FAULT } else { short };
        let victims = self.pair.victims(fault, self.rng.random()).await?;
        let start = stopwatch.now();
        if fault == Fault::KillCommand {
            say(stopwatch, &format!("{fault:?} after {delay:.0?}"));
            let _ = timeout(delay, admin.run(&SWITCHOVER)).await;
            return Ok((start, command().await?));
        }
        let pair = &mut self.pair;
        let nemesis = async {
            sleep(delay).await;
            pair.inflict(fault, &victims)?;
            say(stopwatch, &format!("{fault:?} {:?} for {length:.1?}", pair.names(&victims)));
            sleep(length).await;
            pair.heal()
        };
        let (end, ()) = tokio::try_join!(command(), nemesis)?;
        Ok((start, end))
    }

    /// Cuts the clusters apart, promotes the standby, and lets the old source rejoin once it is fenced.
    async fn promotion(&mut self, load: &Load) -> Result<Change, String> {
        let (old, admin) = (self.source, self.pair.admin(self.source.other())?);
        sleep(Duration::from_millis(self.rng.random_range(0..SHORT_FAULT_MS_MAX))).await;
        self.pair.inflict(Fault::Cut, &[])?;
        say(self.stopwatch, "the clusters are cut apart");
        sleep(Duration::from_millis(self.rng.random_range(0..SHORT_FAULT_MS_MAX))).await;

        let start = self.stopwatch.now();
        let status: Status = admin.json(&["standby", "promote", "--force", "--yes"]).await?;
        let before_ms = status.complete_before_ms.ok_or("the promotion reported no complete_before_ms")?;
        let complete_before = self.stopwatch.at_wall(before_ms.saturating_sub(CLOCK_SLACK_MS));
        self.next_generation();
        say(self.stopwatch, &format!("it reports every write before {} ms", complete_before / 1_000_000));
        load.wait_for_writes(self.source).await?;

        self.pair.heal()?;
        self.pair.wait_for_role(old, "fenced", self.generation).await?;
        // The nodes learn of the fence after their meta group.
        eventually(async || load.check_read_only(self.pair.cluster(old)).await).await?;
        let fenced = self.stopwatch.now();
        say(self.stopwatch, &format!("{} is fenced, and rejoins", old.name()));
        self.pair.follow(self.source).await?;
        load.wait_for_writes(self.source).await?;
        Ok(Change::Promotion { start, complete_before, fenced })
    }
}
