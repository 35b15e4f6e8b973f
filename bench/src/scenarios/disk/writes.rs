//! Measures SET with the WAL enabled. The kernel's writeback threads are not counted in either server's CPU
//! time.

use super::{Run, row};
use crate::commands::CommandKind;
use crate::report::Row;
use crate::scenarios::ratios::{self, Cell, Runs, note};
use crate::scenarios::{VALUE_BYTES, load};
use crate::servers::Running;
use std::io;

const KEYS: u64 = 1_000_000;
/// Pipeline depth, operations per run, and the maximum CPU ratios against no WAL and against Redis.
const EVERYSEC: [(usize, u64, f64, f64); 3] =
    [(1, 100_000, 1.2, 0.85), (16, 600_000, 1.3, 0.4), (64, 1_000_000, 1.4, 0.25)];
/// Pipeline depth, operations per run, and the required speedup over Redis.
const ALWAYS: [(usize, u64, f64); 2] = [(1, 30_000, 1.0), (16, 300_000, 1.5)];

pub(super) fn everysec(run: &mut Run<'_>, only: Option<usize>) -> io::Result<Vec<Row>> {
    let [ours, theirs] = run.kinds;
    let servers =
        [run.start(ours, Some("everysec"))?, run.start(ours, None)?, run.start(theirs, Some("everysec"))?];
    let (plan, mut rows) = (loaded(run, &servers)?, Vec::new());
    for (pipeline, ops, of_none, of_redis) in
        EVERYSEC.into_iter().filter(|it| only.is_none_or(|only| only == it.0))
    {
        let [logged, plain, redis] = turns(run, &servers, &plan, (pipeline, ops))?;
        let notes = vec![note("capstan", &logged), note("no log ", &plain), note("redis  ", &redis)];
        let unit = "us of server CPU a SET; the second column is capstan without a log";
        rows.push(row(
            format!("everysec P{pipeline} to no log"),
            unit,
            [logged.cpu_us.clone(), plain.cpu_us],
            of_none,
        ));
        let beside = row(
            format!("everysec P{pipeline} to Redis"),
            "us of server CPU a SET",
            [logged.cpu_us, redis.cpu_us],
            of_redis,
        );
        rows.push(Row { notes, ..beside });
    }
    Ok(rows)
}

pub(super) fn always(run: &mut Run<'_>, only: Option<usize>) -> io::Result<Vec<Row>> {
    let [ours, theirs] = run.kinds;
    let servers = [run.start(ours, Some("always"))?, run.start(theirs, Some("always"))?];
    let (plan, mut rows) = (loaded(run, &servers)?, Vec::new());
    for (pipeline, ops, faster) in ALWAYS.into_iter().filter(|it| only.is_none_or(|only| only == it.0)) {
        let runs = turns(run, &servers, &plan, (pipeline, ops))?;
        let notes = vec![note("capstan", &runs[0]), note("redis  ", &runs[1])];
        let times = runs.map(|runs| runs.kops.iter().map(|kops| 1e3 / kops).collect());
        rows.push(Row {
            notes,
            ..row(format!("always P{pipeline}"), "s for a million SETs", times, 1.0 / faster)
        });
    }
    Ok(rows)
}

fn loaded(run: &Run<'_>, servers: &[Running]) -> io::Result<ratios::Plan> {
    let keys = run.scaled(KEYS);
    servers.iter().try_for_each(|running| load(&running.server, "key:", keys, VALUE_BYTES))?;
    Ok(ratios::Plan { cells: Vec::new(), keys, value_bytes: VALUE_BYTES, rounds: run.rounds })
}

fn turns<const N: usize>(
    run: &Run<'_>,
    servers: &[Running; N],
    plan: &ratios::Plan,
    (pipeline, ops): (usize, u64),
) -> io::Result<[Runs; N]> {
    let cell = Cell { command: CommandKind::Set, pipeline, ops: run.scaled(ops), bound: None };
    let mut all = servers.each_ref().map(|_| Runs::default());
    for round in 1..=plan.rounds {
        let servers = servers.each_ref().map(|running| &running.server);
        for line in ratios::measure(&servers, plan, cell, round as u64, &mut all)? {
            (run.print)(format!("round {round}: {line}"));
        }
    }
    Ok(all)
}
