//! Moves 1,000 slots back and forth while cluster clients write to them. Checks the data, measures the pause
//! and the latency in other slots, and compares with `redis-cli --cluster reshard`.
//!
//! The quiet run has the same writers but no move. For both servers, a move is timed from the start to the
//! exit of the program that requests it. Redis is slow, so by default it moves only once, at the lowest rate.

mod contents;
mod shards;
mod writers;

use super::held::joined;
use super::{VALUE_BYTES, no_errors};
use crate::commands::{CommandKind, Commands, Keys};
use crate::engine::{Engine, now};
use crate::paced::{self, Sample, Source, StopCondition, Stream};
use crate::page::count;
use crate::report::{Better, Row, Topic};
use crate::servers::{Configuration, Kind, Server};
use crate::stats::{Latency, median};
use capstan_proto::slot::{SLOTS, Slot};
use capstan_testkit::process::wait_until;
use contents::Contents;
use shards::Shards;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use writers::Written;

/// Number of slots that move, starting at slot 0.
const MOVING_SLOTS: u16 = 1000;
/// Write rates for the moving slots, per second.
const RATES: [u64; 4] = [5_000, 30_000, 50_000, 100_000];
/// Commands per second on other slots, at each of the two primaries.
const OTHERS_RATE: f64 = 1000.0;
/// The time without moves before and after the moves at each rate.
const QUIET: Duration = Duration::from_millis(1500);
/// The time after a move in which the old owner frees the slots. Other clients' latency then counts as part
/// of the move.
const CLEANUP_TIME: Duration = Duration::from_millis(150);

/// The highest acceptable p99 during moves, in the moving slots and in the others, in microseconds.
const P99_BOUND_US: f64 = 5000.0;

const PAUSE: Topic = ("pause", "Pause of the moving slots' clients in a migration, in ms");
const PACE: Topic = ("rate", "Keys moved per second");
const LATENCY: Topic = ("p99", "Clients' p99 latency, in µs");

/// The options of the `moves` scenario.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct Plan {
    /// Number of keys in the moving slots; the large hash and the long string scale with it (by default
    /// 500,000 fields and 256 MiB).
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1000..=2_000_000))]
    keys: u64,
    /// Number of moves at each rate.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    moves: u64,
    /// Use only this many writes per second, instead of 5,000, 30,000, 50,000 and 100,000.
    #[arg(long)]
    rate: Option<u64>,
    /// Replicas in each of Capstan's two shards; Redis has none.
    #[arg(long, default_value_t = 0)]
    replicas: u16,
    /// Enable the WAL on Capstan's nodes; Redis has no log.
    #[arg(long)]
    log: bool,
    /// Skip the comparison with Redis and Valkey.
    #[arg(long)]
    pub(crate) no_redis: bool,
    /// Run one Redis move at every rate, which takes minutes.
    #[arg(long, conflicts_with = "no_redis")]
    redis_at_every_rate: bool,
}

/// The results of the moves at one rate.
struct Series {
    rate: u64,
    holds_ms: Vec<f64>,
    keys_per_second: Vec<f64>,
    written: Written,
    /// Latency of the clients of other slots without a move. `moving` is their latency during moves.
    quiet: Latency,
    moving: Latency,
    /// Latency of the writes to the moving slots during moves.
    writers: Latency,
}

/// Measures ours, then theirs. Whatever is not as it was written is an error.
pub(crate) fn run(
    ours: &Kind,
    peers: &[Kind],
    plan: Plan,
    say: &mut dyn FnMut(String),
) -> io::Result<(Vec<Configuration>, Vec<Row>)> {
    let rates = plan.rate.map_or(RATES.to_vec(), |rate| vec![rate]);
    let mut servers = Vec::new();
    let mut measure = |kind: &Kind, rates: &[u64], moves| {
        let mut shards = Shards::start(kind, plan)?;
        servers.push(shards.servers[0].configuration()?);
        let mut contents = Contents::load(&shards.servers[0], plan.keys as usize)?;
        let each = rates.iter().map(|rate| {
            let series = series(&mut shards, &mut contents, *rate, moves)?;
            contents.check(&shards.servers[shards.owner], &shards.servers[1 - shards.owner])?;
            say(format!("{}, {moves} moves: {}; all is as it was written", kind.name(), series.written));
            Ok(series)
        });
        each.collect::<io::Result<Vec<Series>>>()
    };
    let kinds = [std::slice::from_ref(ours), peers].concat();
    let ours = measure(ours, &rates, plan.moves)?;
    let their_rates = if plan.redis_at_every_rate { &rates[..] } else { &rates[..1] };
    let theirs = peers.iter().map(|peer| measure(peer, their_rates, 1)).collect::<io::Result<Vec<_>>>()?;
    let mut rows = Vec::new();
    for (index, ours) in ours.iter().enumerate() {
        let all: Vec<&Series> =
            [ours].into_iter().chain(theirs.iter().filter_map(|peer| peer.get(index))).collect();
        rows.extend(self::rows(ours, all.get(1).copied()));
        rows.extend(beside_peers(&kinds, &all));
    }
    let holds: Vec<f64> = ours.into_iter().flat_map(|series| series.holds_ms).collect();
    let longest = holds.iter().copied().fold(0.0, f64::max);
    rows.push(
        Row { bound: Some(10.0), ..row("median hold".to_owned(), "ms", vec![median(&holds)]) }
            .captioned(PAUSE, "Median of all migrations"),
    );
    rows.push(
        Row { bound: Some(50.0), ..row("longest hold".to_owned(), "ms", vec![longest]) }
            .captioned(PAUSE, "Longest of all migrations"),
    );
    Ok((servers, rows))
}

fn row(name: String, unit: &'static str, capstan: Vec<f64>) -> Row {
    Row {
        name,
        unit,
        result: median(&capstan),
        capstan,
        redis: Vec::new(),
        bound: None,
        notes: Vec::new(),
        ..Row::default()
    }
}

fn rows(ours: &Series, theirs: Option<&Series>) -> [Row; 3] {
    let name = |what| format!("{}/s: {what}", ours.rate);
    let holds =
        Row { notes: vec![ours.written.to_string()], ..row(name("hold"), "ms", ours.holds_ms.clone()) };
    let others = Row {
        bound: Some(1.2 * ours.quiet.p99 + 1000.0),
        redis: theirs.iter().map(|theirs| theirs.moving.p99).collect(),
        notes: vec![format!("moving: {}", ours.moving), format!("quiet: {}", ours.quiet)],
        ..row(name("others' p99"), "us", vec![ours.moving.p99])
    };
    let mut pace = row(name("keys a second"), "keys/s", ours.keys_per_second.clone());
    if let Some(theirs) = theirs {
        let (redis, result) = (theirs.keys_per_second.clone(), median(&theirs.keys_per_second) / pace.result);
        let notes = vec![format!("{:.1} times as many", 1.0 / result)];
        pace = Row { name: name("time beside Redis"), redis, result, bound: Some(0.1), notes, ..pace };
    }
    [
        holds.captioned(PAUSE, format!("Median at {} writes/s", count(ours.rate))),
        others.unlisted(),
        pace.unlisted(),
    ]
}

/// Returns each server's p99 latencies and keys per second at one rate. `all` has Capstan's series first.
fn beside_peers(kinds: &[Kind], all: &[&Series]) -> [Row; 4] {
    let (rate, load) = (all[0].rate, format!("{} writes/s", count(all[0].rate)));
    let row = |name: &str, label: &str, bound, p99: fn(&Series) -> f64| {
        let figures: Vec<Vec<f64>> = all.iter().map(|series| vec![p99(series)]).collect();
        let row = Row::compared(
            format!("{rate}/s: p99 {name}"),
            "us, p99 during a migration",
            Better::Lower,
            kinds,
            &figures,
        );
        Row { result: p99(all[0]), bound, ..row }.captioned(LATENCY, format!("{load}: {label}"))
    };
    let paces = Vec::from_iter(all.iter().map(|series| series.keys_per_second.clone()));
    let pace = Row::compared(format!("{rate}/s: keys moved"), "keys/s", Better::Higher, kinds, &paces);
    [
        row("in moving slots", "moving slots", Some(P99_BOUND_US), |series| series.writers.p99),
        row("in other slots", "other slots", Some(P99_BOUND_US), |series| series.moving.p99),
        Row { unit: "us", ..row("without a migration", "no migration", None, |series| series.quiet.p99) },
        Row { result: median(&paces[0]) / median(&pace.redis), ..pace }.captioned(PACE, &load),
    ]
}

/// Lets the clients run for so long, unless they have failed.
fn pass(time: Duration, done: &AtomicBool) -> Range<u64> {
    let began = now();
    wait_until(time, || done.load(Ordering::Acquire));
    began..now()
}

fn series(shards: &mut Shards, contents: &mut Contents, rate: u64, moves: u64) -> io::Result<Series> {
    let (done, servers, owner, keys) =
        (&AtomicBool::new(false), &shards.servers.clone(), shards.owner, contents.keys());
    let (mut holds_ms, mut keys_per_second) = (Vec::new(), Vec::new());
    std::thread::scope(|scope| {
        let writing = scope.spawn(move || {
            let written = writers::run(servers, owner, contents, rate, done);
            done.store(true, Ordering::Release);
            written
        });
        let others = [0, 1].map(|side| scope.spawn(move || others(&servers[side], side, done)));
        let before = pass(QUIET, done);
        let moved = (0..moves).take_while(|_| !done.load(Ordering::Acquire)).try_for_each(|_| {
            let began = now();
            holds_ms.extend(shards.move_slots()?.map(|hold| hold.as_secs_f64() * 1e3));
            keys_per_second.push(keys as f64 * 1e9 / (now() - began) as f64);
            pass(CLEANUP_TIME, done);
            Ok::<_, io::Error>(())
        });
        let during = before.end..pass(QUIET, done).start;
        done.store(true, Ordering::Release);
        let (written, [first, second]) = (joined(writing)?, others.map(joined));
        moved?;
        let (moving, quiet): (Vec<_>, Vec<_>) =
            first?.into_iter().chain(second?).partition(|sample| during.contains(&sample.due));
        let [moving, quiet] = [moving, quiet].map(|samples| Latency::within(&samples, 0..u64::MAX));
        let writers = written.latency(rate, &during);
        Ok(Series { rate, holds_ms, keys_per_second, written, quiet, moving, writers })
    })
}

/// Clients of slots that stay with the first or the second shard. Their samples are due by [`now`].
fn others(server: &Server, side: usize, done: &AtomicBool) -> io::Result<Vec<Sample>> {
    const TAGS: usize = 16;
    let slots = if side == 0 { MOVING_SLOTS..SLOTS / 2 } else { SLOTS / 2..SLOTS };
    let tags = (10..100)
        .map(|n| format!("{{{n}}}"))
        .filter(|tag| slots.contains(&Slot::of_key(tag.as_bytes()).number()));
    let stream = |(at, tag): (usize, String)| Stream {
        source: Source::Commands(Commands::new(
            &[CommandKind::Set, CommandKind::Get],
            &tag,
            Keys::random(100, at as u64),
            VALUE_BYTES,
        )),
        conns: at..at + 1,
        starts: Duration::from_secs_f64(at as f64 / OTHERS_RATE),
        rate: OTHERS_RATE / TAGS as f64,
        burst: 1,
        limit: u64::MAX,
    };
    let (mut engine, began) = (Engine::connect(server.address, TAGS)?, now());
    let samples = paced::run(
        &mut engine,
        tags.take(TAGS).enumerate().map(stream).collect(),
        StopCondition::Until(done),
    )?;
    no_errors(server, &mut engine)?;
    Ok(samples.into_iter().flatten().map(|sample| Sample { due: began + sample.due, ..sample }).collect())
}
