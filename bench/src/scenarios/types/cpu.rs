//! Server CPU of 20 commands, with three sizes of values and at two pipeline depths; and of SET and GET on a
//! million keys.

use super::{Plan, send};
use crate::commands::{Commands, Keys};
use crate::page::count;
use crate::report::{Better, Row, Topic};
use crate::scenarios::CONNECTIONS;
use crate::scenarios::applications::cpu_row;
use crate::scenarios::load::Load;
use crate::servers::Server;
use crate::stats::median;
use std::io;

const TABLE_CPU: Topic = ("commands", "Server CPU per command in a cluster, in µs");
const MILLION_CPU: Topic = ("cpu", "Server CPU per command on a million keys in a cluster, in µs");
const MILLION_RATE: Topic = ("rate", "Requests per second on a million keys in a cluster");

/// A command of the table. Patterns are those of [`Commands::like`].
struct Case {
    /// Commands that are run on every key beforehand.
    setup: &'static [&'static str],
    /// A command that adds the elements that `command` consumes.
    refill: Option<&'static str>,
    command: &'static str,
}

const fn case(setup: &'static [&'static str], command: &'static str) -> Case {
    Case { setup, refill: None, command }
}

const SET: &str = "SET <key> <value>";
const HASH: &str = "HSET <key> f0 <value> f1 <value> f2 <value> f3 <value> f4 <value>";
const LIST: &str = "RPUSH <key> <value> <value> <value> <value> <value>";
const XADD: &str = "XADD <key> * f <value>";
const MEMBERS: &str = "SADD <key> m0 m1 m2 m3 m4";
const SCORES: &str = "ZADD <key> 0 m0 10 m1 20 m2 30 m3 40 m4";
const PLACES: &str = "GEOADD <key> 13.40 52.50 m0 13.41 52.51 m1 13.45 52.48 m2 13.9 52.9 m3 2.35 48.85 m4";

const TABLE: [Case; 20] = [
    case(&[SET], SET),
    case(&[SET], "GET <key>"),
    case(&[], "INCR <key>"),
    case(&["SET <key> v"], "EXPIRE <key> 10000<n>"),
    case(&[HASH], "HSET <key> f2 <value>"),
    case(&[HASH], "HGET <key> f2"),
    case(&["HSET <key> f0 v f1 v f2 v f3 v f4 v"], "HEXPIRE <key> 10000<n> FIELDS 1 f2"),
    case(&[LIST], "LPUSH <key> <value>"),
    Case { setup: &[LIST], refill: Some("RPUSH <key> <value>"), command: "LPOP <key>" },
    case(&[LIST], "LRANGE <key> 0 4"),
    case(&[MEMBERS], "SADD <key> m<n>"),
    case(&[MEMBERS], "SISMEMBER <key> m<n>"),
    case(&[SCORES], "ZADD <key> <n> m2"),
    case(&[SCORES], "ZRANGE <key> 0 4 WITHSCORES"),
    case(&[XADD], XADD),
    case(&[XADD; 5], "XRANGE <key> - + COUNT 5"),
    Case {
        setup: &["XGROUP CREATE <key> g 0 MKSTREAM"],
        refill: Some(XADD),
        command: "XREADGROUP GROUP g c COUNT 1 STREAMS <key> >",
    },
    case(&["PFADD <key> a b c d e"], "PFADD <key> e<n>"),
    case(&[PLACES], "GEOADD <key> 13.4<n> 52.5 m2"),
    case(&[PLACES], "GEOSEARCH <key> FROMLONLAT 13.4 52.5 BYRADIUS 10 km ASC"),
];

/// The parameters and bound of one measurement.
#[derive(Clone, Copy)]
struct Cell {
    keys: u64,
    value_bytes: usize,
    pipeline: usize,
    ops: u64,
    bound: f64,
}

pub(super) fn run(plan: &Plan<'_>, servers: &[&Server]) -> io::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for case in &TABLE {
        let has_value = case.command.contains("<value>") || case.refill.is_some();
        let has_value = has_value || case.setup.iter().any(|line| line.contains("<value>"));
        let sizes = [(32, 50_000, 1), (512, 20_000, 1), (16 << 10, 1000, 8)];
        for (value_bytes, keys, fewer) in sizes.into_iter().take(if has_value { 3 } else { 1 }) {
            let cells = [(1, 60_000), (16, 200_000)].map(|(pipeline, ops)| Cell {
                keys,
                value_bytes,
                pipeline,
                ops: plan.scaled(ops / fewer),
                bound: 1.0,
            });
            rows.extend(measure(plan, servers, case, "table", &cells)?);
        }
    }
    if !rows.is_empty() {
        let results: Vec<f64> = rows.iter().map(|row| row.result).collect();
        let (name, result) = (format!("median of {} cells", results.len()), median(&results));
        let by_depth = [1, 16].map(|pipeline| {
            let at_depth = rows.iter().filter(|row| row.name.ends_with(&format!(" pipeline {pipeline}")));
            let result = median(&Vec::from_iter(at_depth.map(|row| row.result)));
            Row::summary(format!("median at pipeline {pipeline}"), result, None)
        });
        rows.push(Row::summary(name, result, Some(0.6)));
        rows.extend(by_depth);
    }
    let cells =
        [(1, 200_000, 0.85), (16, 1_000_000, 0.45), (64, 2_000_000, 0.3)].map(|(pipeline, ops, bound)| {
            Cell { keys: 1_000_000, value_bytes: 32, pipeline, ops: plan.scaled(ops), bound }
        });
    for case in &TABLE[..2] {
        rows.extend(measure(plan, servers, case, "million", &cells)?);
    }
    Ok(rows)
}

/// Cells of one command on the same keys.
fn measure(
    plan: &Plan<'_>,
    servers: &[&Server],
    case: &Case,
    part: &str,
    cells: &[Cell],
) -> io::Result<Vec<Row>> {
    let Cell { keys, value_bytes, .. } = cells[0];
    let verb = case.command.split(' ').next().unwrap_or_default();
    let name = format!("{part} {verb} {value_bytes} B");
    if !name.contains(plan.only) {
        return Ok(Vec::new());
    }
    for server in servers {
        server.admin()?.ok(&["FLUSHALL", "SYNC"])?;
        case.setup.iter().try_for_each(|line| send(server, line, Keys::Sequence(0), value_bytes, keys))?;
    }
    let mut rows = Vec::new();
    for cell in cells {
        let (mut cpu, mut rates) = (vec![Vec::new(); servers.len()], vec![Vec::new(); servers.len()]);
        for round in 0..plan.rounds {
            for (index, (cpu_us, rate)) in
                one_round(servers, case, cell, round as u64)?.into_iter().enumerate()
            {
                cpu[index].push(cpu_us);
                rates[index].push(rate);
            }
        }
        let name = format!("{name} pipeline {}", cell.pipeline);
        let row = cpu_row(name.clone(), servers, &cpu, Some(cell.bound));
        plan.tell(&row);
        if part == "million" {
            let label = format!("{verb}, pipeline {}", cell.pipeline);
            let rate = Row::compared(
                format!("{name}: rate"),
                "requests per second",
                Better::Higher,
                servers,
                &rates,
            );
            rows.extend([row.captioned(MILLION_CPU, &label), rate.captioned(MILLION_RATE, label)]);
        } else {
            let label = format!("{verb}, {} bytes, pipeline {}", count(value_bytes as u64), cell.pipeline);
            rows.push(row.captioned(TABLE_CPU, label));
        }
    }
    Ok(rows)
}

/// Returns each server's microseconds of CPU per command, and its commands per second.
fn one_round(servers: &[&Server], case: &Case, cell: &Cell, seed: u64) -> io::Result<Vec<(f64, f64)>> {
    let keys = Keys::random(cell.keys, seed);
    if let Some(refill) = case.refill {
        servers
            .iter()
            .try_for_each(|server| send(server, refill, keys.clone(), cell.value_bytes, cell.ops))?;
    }
    let load = Load { connections: CONNECTIONS, pipeline: cell.pipeline, ops: cell.ops };
    load.alternate(servers, case.command, || Commands::like(case.command, keys.clone(), cell.value_bytes))
}
