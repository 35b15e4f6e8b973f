//! Compares server CPU per operation with Redis, in a closed loop on a loaded table. Each pair of runs gives
//! one ratio. The two runs are cut into slices and interleaved, because a shared machine's speed can change
//! by 25% from one second to the next.

use super::{CONNECTIONS, check, load};
use crate::commands::{CommandKind, Commands, Keys};
use crate::engine::{ClosedLoopResult, Engine, histogram};
use crate::proc::{Cpu, load_average};
use crate::report::{Row, short};
use crate::servers::Server;
use crate::stats::{Latency, median, paired_ratio};
use std::io;

/// Number of slices per run. Each slice is still long enough to fill the CPU caches many times.
const SLICES: u64 = 8;

/// One command at one pipeline depth, with its bound.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cell {
    pub(crate) command: CommandKind,
    /// The pipeline depth.
    pub(crate) pipeline: usize,
    /// Number of commands per run.
    pub(crate) ops: u64,
    /// The maximum acceptable ratio.
    pub(crate) bound: Option<f64>,
}

/// The parameters of the scenario.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) cells: Vec<Cell>,
    /// Number of keys to choose from at random.
    pub(crate) keys: u64,
    pub(crate) value_bytes: usize,
    /// Number of rounds in which the servers alternate.
    pub(crate) rounds: usize,
}

impl Plan {
    /// SET and GET at pipeline 1, 16 and 64 on a million keys of 32 bytes.
    pub(crate) fn small_values(rounds: usize, keys: u64, scale: f64) -> Self {
        let cells = [(1, 400_000, 0.85), (16, 2_000_000, 0.4), (64, 4_000_000, 0.3)];
        Self { cells: both(&cells, scale), keys, value_bytes: 32, rounds }
    }

    /// Beside another build of ours nothing is asked but that this one is not slower.
    pub(crate) fn beside_ourselves(&mut self) {
        self.cells.iter_mut().for_each(|cell| cell.bound = Some(if cell.pipeline == 1 { 1.05 } else { 1.1 }));
    }

    /// SET and GET with 16-KiB values on fewer keys: no worse than Redis.
    pub(crate) fn large_values(rounds: usize, scale: f64) -> Self {
        let cells = [(1, 150_000, 1.0), (16, 300_000, 1.0)];
        Self { cells: both(&cells, scale), keys: 20_000, value_bytes: 16 << 10, rounds }
    }
}

fn both(cells: &[(usize, u64, f64)], scale: f64) -> Vec<Cell> {
    let cell = |verb, &(pipeline, ops, bound): &(usize, u64, f64)| {
        let ops = ((ops as f64 * scale) as u64).max(10_000);
        Cell { command: verb, pipeline, ops, bound: Some(bound) }
    };
    [CommandKind::Set, CommandKind::Get]
        .iter()
        .flat_map(|&verb| cells.iter().map(move |c| cell(verb, c)))
        .collect()
}

/// The results of one cell's runs on one server.
#[derive(Default)]
pub(crate) struct Runs {
    /// Microseconds of server CPU per operation.
    pub(crate) cpu_us: Vec<f64>,
    /// Thousands of operations per second.
    pub(crate) kops: Vec<f64>,
    latency: Vec<Latency>,
}

impl Runs {
    /// Adds a run.
    pub(crate) fn push(&mut self, cpu_us: f64, kops: f64, latency: Latency) {
        self.cpu_us.push(cpu_us);
        self.kops.push(kops);
        self.latency.push(latency);
    }
}

/// Loads both servers and measures; `say` hears of each run.
pub(crate) fn run(servers: [&Server; 2], plan: &Plan, say: &mut dyn FnMut(String)) -> io::Result<Vec<Row>> {
    for server in servers {
        load(server, "key:", plan.keys, plan.value_bytes)?;
    }
    let rows = alternate(servers, plan, say)?;
    for server in servers {
        server.admin()?.call(&["FLUSHALL"])?;
    }
    Ok(rows)
}

/// Measures on what the servers hold already.
pub(crate) fn alternate(
    servers: [&Server; 2],
    plan: &Plan,
    say: &mut dyn FnMut(String),
) -> io::Result<Vec<Row>> {
    let mut runs: Vec<[Runs; 2]> = plan.cells.iter().map(|_| <[Runs; 2]>::default()).collect();
    for round in 0..plan.rounds {
        for (cell, runs) in plan.cells.iter().zip(&mut runs) {
            for line in measure(&servers, plan, *cell, round as u64, runs)? {
                say(format!("round {} load {:.1}: {line}", round + 1, load_average()));
            }
        }
    }
    Ok(plan.cells.iter().zip(&runs).map(|(cell, runs)| row(plan, cell, runs)).collect())
}

/// One run on each server; gives their lines.
pub(crate) fn measure(
    servers: &[&Server],
    plan: &Plan,
    cell: Cell,
    seed: u64,
    runs: &mut [Runs],
) -> io::Result<Vec<String>> {
    let mut all =
        servers.iter().map(|server| Run::warm(server, plan, cell, seed)).collect::<io::Result<Vec<_>>>()?;
    for _ in 0..SLICES {
        all.iter_mut().try_for_each(Run::slice)?;
    }
    all.into_iter().zip(runs).map(|(run, runs)| run.end(runs)).collect()
}

/// One run of one cell on one server.
struct Run<'a> {
    server: &'a Server,
    cell: Cell,
    value_bytes: usize,
    engine: Engine,
    commands: Commands,
    /// The server's CPU time at the start. All later CPU time counts, including that between slices.
    before: Cpu,
    slices: Vec<ClosedLoopResult>,
}

impl<'a> Run<'a> {
    fn warm(server: &'a Server, plan: &Plan, cell: Cell, seed: u64) -> io::Result<Self> {
        let (mut engine, value_bytes) = (Engine::connect(server.address, CONNECTIONS)?, plan.value_bytes);
        let mut commands = Commands::new(
            &[cell.command],
            cell.command.letters(),
            Keys::random(plan.keys, seed),
            value_bytes,
        );
        let warm = engine.closed(&mut commands, cell.pipeline, (cell.ops / 20).max(2_000))?;
        check(server, cell.command, &warm, value_bytes)?;
        let before = Cpu::of(server.pid)?;
        Ok(Self { server, cell, value_bytes, engine, commands, before, slices: Vec::new() })
    }

    fn slice(&mut self) -> io::Result<()> {
        let closed = self.engine.closed(&mut self.commands, self.cell.pipeline, self.cell.ops / SLICES)?;
        check(self.server, self.cell.command, &closed, self.value_bytes)?;
        self.slices.push(closed);
        Ok(())
    }

    /// Adds it to the others, and tells it in a line.
    fn end(self, runs: &mut Runs) -> io::Result<String> {
        let cpu = Cpu::of(self.server.pid)?.since(&self.before);
        let (mut ops, mut seconds, mut latency) = (0.0, 0.0, histogram());
        for slice in self.slices {
            (ops, seconds) = (ops + slice.ops as f64, seconds + slice.took.as_secs_f64());
            latency += slice.latency;
        }
        let (cpu_us, kops, latency) = (cpu as f64 / 1e3 / ops, ops / 1e3 / seconds, Latency::of(&latency));
        runs.push(cpu_us, kops, latency);
        let (name, verb, pipeline) = (self.server.name, self.cell.command.name(), self.cell.pipeline);
        Ok(format!(
            "{name:<8} {verb} P{pipeline:<3} {} us CPU/op, {} kops/s, {latency}",
            short(cpu_us),
            short(kops)
        ))
    }
}

/// Throughput and latencies of these runs, in a line.
pub(crate) fn note(name: &str, runs: &Runs) -> String {
    let of = |pick: fn(&Latency) -> f64| median(&runs.latency.iter().map(pick).collect::<Vec<_>>());
    let (p50, p99, p999) = (of(|l| l.p50), of(|l| l.p99), of(|l| l.p999));
    let kops = short(median(&runs.kops));
    format!("{name}: {kops} kops/s, batch p50 {p50:.0} p99 {p99:.0} p99.9 {p999:.0} us (medians, saturated)")
}

fn row(plan: &Plan, cell: &Cell, [ours, theirs]: &[Runs; 2]) -> Row {
    Row {
        name: format!("{} {} B pipeline {}", cell.command.name(), plan.value_bytes, cell.pipeline),
        unit: "us of server CPU an operation",
        result: paired_ratio(&ours.cpu_us, &theirs.cpu_us),
        bound: cell.bound,
        notes: vec![note("capstan", ours), note("redis  ", theirs)],
        capstan: ours.cpu_us.clone(),
        redis: theirs.cpu_us.clone(),
        ..Row::default()
    }
}
