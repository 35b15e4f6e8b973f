//! Compares the cost of one replica with the peers: CPU per SET on the primary and on the replica, counted
//! until the replica has applied everything.

use super::ratios::{Cell, Runs, note};
use super::{CONNECTIONS, VALUE_BYTES, check, load};
use crate::commands::{CommandKind, Commands, Keys};
use crate::engine::Engine;
use crate::page::count;
use crate::pairs::Pair;
use crate::proc::{Cpu, load_average};
use crate::report::{Better, Row, short};
use crate::stats::Latency;
use std::io;

/// Pipeline depth, operations per run, and the maximum CPU ratios for the primary and for the replica.
type Depth = (usize, u64, f64, f64);
const SMALL: &[Depth] = &[(1, 400_000, 0.95, 0.7), (16, 2_000_000, 0.45, 0.25), (64, 4_000_000, 0.3, 0.2)];
/// The cases for large values. A run must fit in the backlog, because a replica that shares its core may lag
/// by the whole run.
const LARGE: &[Depth] = &[(1, 30_000, 1.0, 1.0), (16, 30_000, 1.0, 1.0)];

/// The parameters of the scenario.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    depths: &'static [Depth],
    keys: u64,
    value_bytes: usize,
    /// Number of rounds in which the pairs alternate.
    rounds: usize,
    /// Scale factor for the number of operations in each run.
    scale: f64,
}

impl Plan {
    /// So many random keys with ordinary values.
    pub(crate) const fn small_values(rounds: usize, keys: u64, scale: f64) -> Self {
        Self { depths: SMALL, keys, value_bytes: VALUE_BYTES, rounds, scale }
    }

    /// The same with 16-KiB values on fewer keys: no worse than Redis.
    pub(crate) const fn large_values(rounds: usize, scale: f64) -> Self {
        Self { depths: LARGE, keys: 5_000, value_bytes: 16 << 10, rounds, scale }
    }
}

/// The results for both servers of a pair.
#[derive(Default)]
struct PairRuns {
    primary: Runs,
    replica_us: Vec<f64>,
}

/// Loads the pairs, Capstan's first, and measures. Calls `say` with a line for each run.
pub(crate) fn run(pairs: &[Pair], plan: Plan, say: &mut dyn FnMut(String)) -> io::Result<Vec<Row>> {
    for pair in pairs {
        if plan.value_bytes > VALUE_BYTES {
            // The usual log is full after a seventh of a run.
            pair.primary.admin()?.ok(&["CONFIG", "SET", "repl-backlog-size", "512mb"])?;
        }
        load(&pair.primary, "key:", plan.keys, plan.value_bytes)?;
        pair.level()?;
    }
    let mut runs: Vec<Vec<PairRuns>> =
        plan.depths.iter().map(|_| pairs.iter().map(|_| PairRuns::default()).collect()).collect();
    for round in 0..plan.rounds {
        for (&(pipeline, ops, bound, _), runs) in plan.depths.iter().zip(&mut runs) {
            let ops = ((ops as f64 * plan.scale) as u64).max(10_000);
            let cell = Cell { command: CommandKind::Set, pipeline, ops, bound: Some(bound) };
            for (pair, runs) in pairs.iter().zip(runs) {
                let line = measure(pair, plan, cell, round as u64, runs)?;
                say(format!("round {} load {:.1}: {line}", round + 1, load_average()));
            }
        }
    }
    for pair in pairs {
        pair.primary.admin()?.ok(&["FLUSHALL"])?;
        pair.level()?;
    }
    let names = Vec::from_iter(pairs.iter().map(|pair| pair.primary.name));
    Ok(plan.depths.iter().zip(runs).flat_map(|(depth, runs)| rows(plan, *depth, &names, &runs)).collect())
}

fn measure(pair: &Pair, plan: Plan, cell: Cell, seed: u64, runs: &mut PairRuns) -> io::Result<String> {
    let server = &pair.primary;
    let mut engine = Engine::connect(server.address, CONNECTIONS)?;
    let mut commands =
        Commands::new(&[cell.command], "key:", Keys::random(plan.keys, seed), plan.value_bytes);
    let warm = engine.closed(&mut commands, cell.pipeline, (cell.ops / 20).max(2_000))?;
    check(server, cell.command, &warm, plan.value_bytes)?;
    pair.level()?;
    let copies = server.admin()?.copies()?;
    let before = [Cpu::of(server.pid)?, Cpu::of(pair.replica.pid)?];
    let closed = engine.closed(&mut commands, cell.pipeline, cell.ops)?;
    pair.level()?;
    let after = [Cpu::of(server.pid)?, Cpu::of(pair.replica.pid)?];
    check(server, cell.command, &closed, plan.value_bytes)?;
    if server.admin()?.copies()? != copies {
        return Err(io::Error::other(format!(
            "{}: the replica fell behind and was copied to anew",
            server.name
        )));
    }
    let us = |at: usize| after[at].since(&before[at]) as f64 / 1e3 / closed.ops as f64;
    let (primary, replica) = (us(0), us(1));
    let latency = Latency::of(&closed.latency);
    let kops = closed.ops as f64 / 1e3 / closed.took.as_secs_f64();
    runs.primary.push(primary, kops, latency);
    runs.replica_us.push(replica);
    Ok(format!(
        "{:<8} {} P{:<3} primary {} us, replica {} us CPU/op, {} kops/s, {latency}",
        server.name,
        cell.command.name(),
        cell.pipeline,
        short(primary),
        short(replica),
        short(kops)
    ))
}

fn rows(
    plan: Plan,
    (pipeline, _, of_primary, of_replica): Depth,
    names: &[&'static str],
    runs: &[PairRuns],
) -> [Row; 2] {
    let row = |role: &str, pick: fn(&PairRuns) -> Vec<f64>, bound| {
        let name = format!("SET {} B pipeline {pipeline}, {role}", plan.value_bytes);
        let figures = Vec::from_iter(runs.iter().map(pick));
        let row = Row::compared(name, "us of its CPU an operation", Better::Lower, names, &figures);
        let label = format!("{} bytes, pipeline {pipeline}: {role}", count(plan.value_bytes as u64));
        Row { bound: Some(bound), ..row }.captioned(("cpu", "CPU per SET with one replica, in µs"), label)
    };
    let notes = names.iter().zip(runs).map(|(name, runs)| note(name, &runs.primary)).collect();
    [
        Row { notes, ..row("primary", |runs| runs.primary.cpu_us.clone(), of_primary) },
        row("replica", |runs| runs.replica_us.clone(), of_replica),
    ]
}
