//! The cost of strict mode: time per SET on a shard with one replica. It is compared with the same shard in
//! async mode, and with other servers (peers) whose clients send `WAIT 1` after each write.

use super::{CONNECTIONS, VALUE_BYTES, load};
use crate::commands::{Commands, Keys};
use crate::engine::Engine;
use crate::page::server_name;
use crate::pairs::Pair;
use crate::proc::Cpu;
use crate::report::{Better, Row, short};
use crate::servers::{Configuration, Kind, READY_TIMEOUT};
use crate::stats::{median, paired_ratio};
use capstan_testkit::wait::try_until;
use capstan_testkit::wire::info_field;
use std::io;

const KEYS: u64 = 200_000;
/// Writes that a connection sends at once.
const PIPELINE: usize = 16;
/// Writes per run on Capstan. The peers get a quarter as many.
const WRITES: f64 = 2_000_000.0;
/// The required throughput, as a multiple of async mode's. `OF_PEER` is the required multiple of the faster
/// peer's.
const OF_ASYNC: f64 = 0.85;
const OF_PEER: f64 = 3.0;

/// One server in one write mode, with its results.
struct Side<'a> {
    name: String,
    pair: &'a Pair,
    /// Capstan's `write-safety`, or `None` for a peer, which gets WAIT instead.
    mode: Option<&'static str>,
    /// Elapsed microseconds per write. `cpu` is the primary's CPU time per write.
    elapsed: Vec<f64>,
    cpu: Vec<f64>,
}

/// Measures. `kinds` has Capstan first.
pub(crate) fn run(
    kinds: &[&Kind],
    rounds: usize,
    scale: f64,
    say: fn(String),
) -> io::Result<(Vec<Configuration>, Vec<Row>)> {
    let pairs = kinds.iter().map(|kind| Pair::start(kind)).collect::<io::Result<Vec<_>>>()?;
    for pair in &pairs {
        load(&pair.primary, "key:", KEYS, VALUE_BYTES)?;
    }
    let ours = ["strict", "async"].map(|mode| Side::new(&pairs[0], Some(mode)));
    let mut sides: Vec<Side<'_>> =
        ours.into_iter().chain(pairs[1..].iter().map(|pair| Side::new(pair, None))).collect();
    for round in 0..rounds {
        for side in &mut sides {
            side.measure(round as u64, scale)?;
            say(format!("round {}: {}", round + 1, side.line(side.elapsed[round], side.cpu[round])));
        }
    }
    let peer = sides[2..].iter().min_by(|a, b| median(&a.elapsed).total_cmp(&median(&b.elapsed)));
    let others = [(&sides[1], OF_ASYNC)].into_iter().chain(peer.map(|peer| (peer, OF_PEER)));
    let mut rows = Vec::from_iter(others.map(|(other, least)| row(&sides[0], other, least).unlisted()));
    rows.extend(sides[1..].iter().map(|other| throughput(&sides[0], other)));
    Ok((pairs.iter().map(|pair| pair.primary.configuration()).collect::<io::Result<_>>()?, rows))
}

impl<'a> Side<'a> {
    fn new(pair: &'a Pair, mode: Option<&'static str>) -> Self {
        let name = mode.map_or_else(|| format!("{} with WAIT", pair.primary.name), str::to_owned);
        Self { name, pair, mode, elapsed: Vec::new(), cpu: Vec::new() }
    }

    fn measure(&mut self, seed: u64, scale: f64) -> io::Result<()> {
        let primary = &self.pair.primary;
        let mut commands = Commands::like("SET <key> <value>", Keys::random(KEYS, seed), VALUE_BYTES);
        let mut writes = ((WRITES * scale) as u64).max(20_000);
        let waits = self.mode.is_none();
        if waits {
            (commands, writes) = (commands.each_followed_by("WAIT 1 0"), writes / 4);
        }
        self.enter_mode()?;
        self.pair.level()?;
        let per_write = 1 + usize::from(waits);
        let mut engine = Engine::connect(primary.address, CONNECTIONS)?;
        let mut send = |writes| engine.closed(&mut commands, PIPELINE * per_write, writes * per_write as u64);
        send(writes / 10)?;
        let before = Cpu::of(primary.pid)?;
        let closed = send(writes)?;
        self.cpu.push(Cpu::of(primary.pid)?.since(&before) as f64 / 1e3 / writes as f64);
        self.elapsed.push(closed.took.as_secs_f64() * 1e6 / writes as f64);
        let tally = closed.tally;
        if (tally.statuses, tally.integers) != (writes, writes * u64::from(waits)) {
            return Err(io::Error::other(format!("{} answered {writes} writes with {tally:?}", self.name)));
        }
        self.check_mode()?;
        self.pair.level()
    }

    fn enter_mode(&self) -> io::Result<()> {
        let Some(mode) = self.mode else { return Ok(()) };
        self.pair.set("write-safety", mode)?;
        try_until(READY_TIMEOUT, "write-safety is not in force", || self.check_mode())
    }

    fn check_mode(&self) -> io::Result<()> {
        let Some(mode) = self.mode else { return Ok(()) };
        let info = self.pair.primary.admin()?.text(&["INFO", "replication"])?;
        match info_field(&info, "write_safety") {
            Some(shown) if shown == mode => Ok(()),
            shown => Err(io::Error::other(format!("INFO shows write_safety {shown:?} instead of {mode}"))),
        }
    }

    fn line(&self, elapsed: f64, cpu: f64) -> String {
        format!(
            "{}: {} kops/s, {} us of the primary's CPU a write",
            self.name,
            short(1e3 / elapsed),
            short(cpu)
        )
    }
}

/// Compares the writes per second of strict mode with those of another side.
fn throughput(strict: &Side<'_>, other: &Side<'_>) -> Row {
    let rates = [strict, other].map(|side| side.elapsed.iter().map(|us| 1e6 / us).collect());
    let name = format!("rate beside {}", other.name);
    let label = match other.mode {
        Some(_) => "Beside asynchronous mode".to_owned(),
        None => format!("Beside {} with WAIT 1", server_name(other.pair.primary.name)),
    };
    Row::compared(name, "writes per second", Better::Higher, &["strict mode", "the other"], &rates)
        .captioned(("rate", "SETs per second with one replica at pipeline 16"), label)
}

/// Less is better in every row with a bound, so this compares times: the inverse of the throughput.
fn row(strict: &Side<'_>, other: &Side<'_>, least: f64) -> Row {
    let result = paired_ratio(&strict.elapsed, &other.elapsed);
    let mut notes =
        Vec::from([strict, other].map(|side| side.line(median(&side.elapsed), median(&side.cpu))));
    notes.push(format!("{} times the throughput; at least {least} is asked", short(1.0 / result)));
    Row {
        name: format!("strict / {}", other.name),
        unit: "us a write",
        capstan: strict.elapsed.clone(),
        redis: other.elapsed.clone(),
        result,
        bound: Some(1.0 / least),
        notes,
        ..Row::default()
    }
}
