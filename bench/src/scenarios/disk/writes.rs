//! Measures SET with the WAL enabled. The kernel's writeback threads are not counted in either server's CPU
//! time.

use super::Run;
use crate::commands::CommandKind;
use crate::report::{Better, Row};
use crate::scenarios::ratios::{self, Cell, Runs, note};
use crate::scenarios::{VALUE_BYTES, load};
use crate::servers::{self, Running};
use std::io;

const KEYS: u64 = 1_000_000;
/// Pipeline depth, operations per run, and the maximum CPU ratios against no WAL and against Redis.
const EVERYSEC: [(usize, u64, f64, f64); 3] =
    [(1, 100_000, 1.2, 0.85), (16, 600_000, 1.3, 0.4), (64, 1_000_000, 1.4, 0.25)];
/// Pipeline depth, operations per run, and the required speedup over Redis.
const ALWAYS: [(usize, u64, f64); 2] = [(1, 30_000, 1.0), (16, 300_000, 1.5)];

pub(super) fn everysec(run: &mut Run<'_>, only: Option<usize>) -> io::Result<Vec<Row>> {
    let (kinds, mut servers) = (run.kinds, run.start_all("everysec")?);
    servers.push(run.start(&kinds[0], None)?);
    let (plan, mut rows) = (loaded(run, &servers)?, Vec::new());
    for (pipeline, ops, of_none, of_redis) in
        EVERYSEC.into_iter().filter(|it| only.is_none_or(|only| only == it.0))
    {
        let runs = turns(run, &servers, &plan, pipeline, ops)?;
        let (cpu, label) =
            (Vec::from_iter(runs.iter().map(|runs| runs.cpu_us.clone())), format!("Pipeline {pipeline}"));
        let overhead = Row::compared(
            format!("everysec P{pipeline} to no log"),
            "us of server CPU a SET; the second column is capstan without a log",
            Better::Lower,
            &["with the WAL", "without"],
            &[cpu[0].clone(), cpu[kinds.len()].clone()],
        );
        let topic = ("overhead", "Capstan's CPU per SET with appendfsync everysec and without a WAL, in µs");
        rows.push(Row { bound: Some(of_none), ..overhead }.captioned(topic, &label));
        let name = format!("everysec P{pipeline} to Redis");
        let beside = run.row(name, "us of server CPU a SET", &cpu[..kinds.len()], of_redis);
        let topic = ("cpu", "Server CPU per SET with appendfsync everysec, in µs");
        rows.push(Row { notes: notes(run, &runs), ..beside }.captioned(topic, label));
    }
    Ok(rows)
}

pub(super) fn always(run: &mut Run<'_>, only: Option<usize>) -> io::Result<Vec<Row>> {
    let servers = run.start_all("always")?;
    let (plan, mut rows) = (loaded(run, &servers)?, Vec::new());
    for (pipeline, ops, faster) in ALWAYS.into_iter().filter(|it| only.is_none_or(|only| only == it.0)) {
        let runs = turns(run, &servers, &plan, pipeline, ops)?;
        let times = Vec::from_iter(runs.iter().map(|runs| runs.kops.iter().map(|kops| 1e3 / kops).collect()));
        let row = run.row(format!("always P{pipeline}"), "s for a million SETs", &times, 1.0 / faster);
        let topic = ("time", "Time for a million SETs with appendfsync always, in seconds");
        rows.push(Row { notes: notes(run, &runs), ..row }.captioned(topic, format!("Pipeline {pipeline}")));
    }
    Ok(rows)
}

/// Describes each server's runs. Runs after those of the peers are of Capstan without a WAL.
fn notes(run: &Run<'_>, runs: &[Runs]) -> Vec<String> {
    let names = run.kinds.iter().map(servers::Kind::name).chain(["no log"]);
    names.zip(runs).map(|(name, runs)| note(name, runs)).collect()
}

fn loaded(run: &Run<'_>, servers: &[Running]) -> io::Result<ratios::Plan> {
    let keys = run.scaled(KEYS);
    servers.iter().try_for_each(|running| load(&running.server, "key:", keys, VALUE_BYTES))?;
    Ok(ratios::Plan { cells: Vec::new(), keys, value_bytes: VALUE_BYTES, rounds: run.rounds })
}

fn turns(
    run: &Run<'_>,
    servers: &[Running],
    plan: &ratios::Plan,
    pipeline: usize,
    ops: u64,
) -> io::Result<Vec<Runs>> {
    let cell = Cell { command: CommandKind::Set, pipeline, ops: run.scaled(ops), bound: None };
    let mut all = Vec::from_iter(servers.iter().map(|_| Runs::default()));
    for round in 1..=plan.rounds {
        for line in ratios::measure(&servers::of(servers), plan, cell, round as u64, &mut all)? {
            (run.print)(format!("round {round}: {line}"));
        }
    }
    Ok(all)
}
