//! A full sync under load: the replica is killed and restarts empty. Measures the time until it is in sync,
//! the latency of the primary's clients meanwhile, and the primary's extra memory.

use super::{CONNECTIONS, VALUE_BYTES, load, no_errors, present};
use crate::commands::{CommandKind, Commands, Keys};
use crate::engine::{Engine, now};
use crate::paced::{self, Source, StopCondition, Stream};
use crate::page::count;
use crate::pairs::Pair;
use crate::proc::family_bytes;
use crate::report::{Better, Row};
use crate::stats::Latency;
use capstan_testkit::process::wait_until;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const KEY_PREFIX: &str = "key:";
const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Interval for polling the replica.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout for a full sync, which normally takes seconds.
const SYNC_TIMEOUT: Duration = Duration::from_secs(180);
/// Maximum ratio of the primary's peak memory to its memory before the sync.
const MEMORY_BOUND: f64 = 1.1;

/// The parameters of the scenario.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    /// Number of keys to copy.
    pub(crate) keys: u64,
    /// Client commands per second, half SET and half GET, in an open loop.
    pub(crate) rate: f64,
    /// Number of rounds in which the pairs alternate.
    pub(crate) rounds: usize,
    /// How long the load runs without a sync.
    pub(crate) quiet: Duration,
}

/// The measurements of one full sync.
#[derive(Debug, Clone, Copy)]
struct SyncMeasurement {
    quiet: Latency,
    meanwhile: Latency,
    seconds: f64,
    memory: Memory,
}

/// The primary's resident bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Memory {
    before: u64,
    peak: u64,
}

impl Memory {
    fn ratio(self) -> f64 {
        self.peak as f64 / self.before.max(1) as f64
    }
}

/// Loads the pairs, Capstan's first, and measures.
pub(crate) fn run(pairs: &mut [Pair], plan: Plan, say: &mut dyn FnMut(String)) -> io::Result<Vec<Row>> {
    for pair in &*pairs {
        load(&pair.primary, KEY_PREFIX, plan.keys, VALUE_BYTES)?;
        pair.level()?;
    }
    let mut copies = vec![Vec::new(); pairs.len()];
    for round in 0..plan.rounds {
        for (pair, copies) in pairs.iter_mut().zip(&mut copies) {
            let copied = one(pair, plan, round as u64)?;
            say(format!(
                "round {}: {:<8} {} keys whole after {:.2} s at {} commands/s | quiet {} | meanwhile {} | source {} MiB, peak {} MiB",
                round + 1,
                pair.primary.name,
                plan.keys,
                copied.seconds,
                plan.rate,
                copied.quiet,
                copied.meanwhile,
                copied.memory.before >> 20,
                copied.memory.peak >> 20
            ));
            copies.push(copied);
        }
    }
    for pair in &*pairs {
        pair.primary.admin()?.ok(&["FLUSHALL"])?;
        pair.level()?;
    }
    Ok(rows(plan, &Vec::from_iter(pairs.iter().map(|pair| pair.primary.name)), &copies))
}

fn rows(plan: Plan, names: &[&'static str], copies: &[Vec<SyncMeasurement>]) -> Vec<Row> {
    type Pick = fn(&SyncMeasurement) -> f64;
    let figures = |pick: Pick| Vec::from_iter(copies.iter().map(|all| Vec::from_iter(all.iter().map(pick))));
    let worst = |all: &[f64]| all.iter().copied().fold(0.0, f64::max);
    let row = |name: &str, unit, pick: Pick, topic| {
        let row = Row::compared(name.to_owned(), unit, Better::Lower, names, &figures(pick));
        Row { bound: Some(1.0), ..row }.captioned(topic, format!("{} keys", count(plan.keys)))
    };
    let note = |what: &str, pick: Pick| {
        let each =
            names.iter().zip(figures(pick)).map(|(name, all)| format!("{name} at most {:.0}", worst(&all)));
        format!("{what}: {}", each.collect::<Vec<_>>().join(", "))
    };
    let duration = row(
        &format!("copy of {} keys", plan.keys),
        "s from the replica's death until it is whole",
        |copy| copy.seconds,
        ("time", "Duration of a full sync, in seconds"),
    );
    let mut p99 = row(
        "p99 during the copy",
        "us, of the primary's clients",
        |copy| copy.meanwhile.p99,
        ("p99", "Clients' p99 latency during a full sync, in µs"),
    );
    p99.notes.extend([
        note("p99 without a copy, us", |copy| copy.quiet.p99),
        note("worst command meanwhile, us", |copy| copy.meanwhile.max),
        format!("open loop, {} commands/s, half SET, half GET", plan.rate),
    ]);
    let mut memory = row(
        "memory during the copy",
        "of what it had before, at its peak",
        |copy| copy.memory.ratio(),
        ("memory", "The primary's peak memory during a full sync, as a multiple of that before"),
    );
    memory.notes.extend([
        note("MiB before", |copy| copy.memory.before as f64 / f64::from(1 << 20)),
        note("MiB at the peak", |copy| copy.memory.peak as f64 / f64::from(1 << 20)),
        "a peer's memory includes the private pages of its child process".to_owned(),
    ]);
    vec![duration, p99, Row { result: worst(&memory.capstan), bound: Some(MEMORY_BOUND), ..memory }]
}

fn one(pair: &mut Pair, plan: Plan, seed: u64) -> io::Result<SyncMeasurement> {
    let source = pair.primary.clone();
    let mut engine = Engine::connect(source.address, CONNECTIONS)?;
    let clients = |seed| {
        vec![Stream {
            source: Source::Commands(Commands::new(
                &[CommandKind::Get, CommandKind::Set],
                KEY_PREFIX,
                Keys::random(plan.keys, seed),
                VALUE_BYTES,
            )),
            conns: 0..CONNECTIONS,
            starts: Duration::ZERO,
            rate: plan.rate,
            burst: 1,
            limit: u64::MAX,
        }]
    };
    let (quiet, before) =
        with_peak(source.pid, || paced::run(&mut engine, clients(seed), StopCondition::After(plan.quiet)))?;
    no_errors(&source, &mut engine)?;
    let copies = source.admin()?.copies()?;
    let start = now();
    let ((window, samples), peak) = with_peak(source.pid, || {
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let copying = scope.spawn(|| {
                let window = copy(pair, plan.keys);
                done.store(true, Ordering::Release);
                window
            });
            let samples = paced::run(&mut engine, clients(seed + 1000), StopCondition::Until(&done))?;
            Ok((joined(copying)?, samples))
        })
    })?;
    no_errors(&source, &mut engine)?;
    if source.admin()?.copies()? == copies {
        return Err(io::Error::other(format!("{}: the replica was not copied to", source.name)));
    }
    pair.level()?;
    let mut replica = pair.replica.admin()?;
    replica.ok(&["READONLY"])?;
    let keys: Vec<u64> = (0..plan.keys).collect();
    let missing = present(&mut replica, KEY_PREFIX, &keys)?.iter().filter(|there| !**there).count();
    if missing > 0 {
        return Err(io::Error::other(format!("{}: {missing} keys are missing in the copy", source.name)));
    }
    let seconds = Duration::from_nanos(window.end - window.start).as_secs_f64();
    let window = window.start - start..window.end - start;
    Ok(SyncMeasurement {
        quiet: Latency::within(&quiet[0], 0..u64::MAX),
        meanwhile: Latency::within(&samples[0], window),
        seconds,
        memory: Memory { before, peak },
    })
}

/// Kills the replica and waits until it is whole again; gives the time from the one to the other.
fn copy(pair: &mut Pair, keys: u64) -> io::Result<Range<u64>> {
    let killed = now();
    pair.kill_replica()?;
    loop {
        let looked = pair.look_if_whole(keys);
        let time = now();
        if matches!(looked, Ok(true)) {
            return Ok(killed..time);
        }
        if time > killed + SYNC_TIMEOUT.as_nanos() as u64 {
            return Err(io::Error::other(format!(
                "{}: the replica is not whole after {SYNC_TIMEOUT:?}: {looked:?}",
                pair.primary.name
            )));
        }
        std::thread::park_timeout(POLL_INTERVAL);
    }
}

/// Does something, and looks at the memory of a process meanwhile.
pub(crate) fn with_peak<T>(pid: u32, work: impl FnOnce() -> io::Result<T>) -> io::Result<(T, u64)> {
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let sampling = scope.spawn(|| {
            let mut peak = 0;
            loop {
                // Once more after the end: what was done may have taken less than a pause.
                let last = wait_until(MEMORY_SAMPLE_INTERVAL, || done.load(Ordering::Acquire));
                peak = family_bytes(pid)?.max(peak);
                if last {
                    return Ok(peak);
                }
            }
        });
        let worked = work();
        done.store(true, Ordering::Release);
        let peak = joined(sampling)?;
        Ok((worked?, peak))
    })
}

pub(crate) fn joined<T>(thread: std::thread::ScopedJoinHandle<'_, io::Result<T>>) -> io::Result<T> {
    thread.join().unwrap_or_else(|_| Err(io::Error::other("a thread of the benchmark panicked")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peak_is_seen_from_another_thread() {
        let (held, peak) = with_peak(std::process::id(), || {
            let held = vec![1_u8; 64 << 20];
            assert_eq!(held.iter().filter(|byte| **byte == 1).count(), 64 << 20);
            Ok(held)
        })
        .unwrap();
        assert!(peak > held.len() as u64);
    }
}
