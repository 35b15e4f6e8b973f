//! Compares time series with those of a Redis that has the module: resident memory, and CPU per command.

use super::samples::{Shape, Values};
use super::{PIPELINE, Plan, reported, words};
use crate::admin::Admin;
use crate::commands::{Commands, Keys};
use crate::launch::say;
use crate::report::{Row, Topic};
use crate::scenarios::CONNECTIONS;
use crate::scenarios::applications::cpu_row;
use crate::scenarios::load::Load;
use crate::scenarios::memory::at_rest;
use crate::servers::{self, Configuration, Server};
use capstan_jepsen::resp::Value;
use std::io;

const CPU: Topic = ("cpu", "Server CPU per time series command, in µs");
const MEMORY: Topic = ("memory", "Resident bytes per sample");
const PROBES: &[&[&str]] = &[&["TS.ADD", "ready", "*", "1"]];

const START_MS: u64 = 1_700_000_000_000;
const INTERVAL_MS: u64 = 10_000;
/// Number of samples in one TS.MADD.
const BATCH_SAMPLES: u64 = 100;
/// Number of series that TS.ADD writes in turn. Far fewer commands are in flight, so samples arrive in order.
const ADD_SERIES: u64 = 5000;
/// Number of values that TS.ADD cycles through in each series.
const ADD_VALUES: usize = 13;

/// Series of the same shape and length, named `GROUP:NUMBER`, with the label `group`.
#[derive(Clone, Copy)]
struct Group {
    name: &'static str,
    shape: Shape,
    series: u64,
    samples: u64,
}

const LONG: Group = Group { name: "long", shape: Shape::Gauge, series: 1000, samples: 10_000 };
const SHORT: Group = Group { name: "short", series: 100_000, samples: 10, ..LONG };
const RANGE: Group = Group { name: "range", series: 1, samples: 100_000, ..LONG };
const MRANGE: Group = Group { name: "mrange", series: 1000, samples: 1000, ..LONG };

/// Each row's name, data and bound.
const MEMORY_CASES: [(&str, Group, f64); 4] = [
    ("gauges with two decimals", LONG, 0.3),
    ("counters", Group { shape: Shape::Counter, ..LONG }, 0.6),
    ("random doubles", Group { shape: Shape::Random, ..LONG }, 1.0),
    ("series of ten samples", SHORT, 0.25),
];

struct Query {
    name: &'static str,
    command: &'static str,
    /// Number of elements in the reply.
    reply_len: usize,
    /// Number of commands in a run.
    ops: u64,
    bound: f64,
}

/// TS.MRANGE has WITHLABELS, because the load generator takes an empty array for a missing result.
const QUERIES: [Query; 3] = [
    Query {
        name: "TS.RANGE with an average over 100,000 samples",
        command: "TS.RANGE range:0 - + AGGREGATION avg 10000000",
        reply_len: 100,
        ops: 1000,
        bound: 0.4,
    },
    Query {
        name: "TS.MRANGE over 1,000 series, with an average over 1,000 samples of each",
        command: "TS.MRANGE - + WITHLABELS AGGREGATION avg 1000000 FILTER group=mrange",
        reply_len: 1000,
        ops: 100,
        bound: 0.6,
    },
    Query {
        name: "TS.MRANGE over 1,000 series, with the last 60 samples of each",
        command: "TS.MRANGE 1700009400000 + WITHLABELS FILTER group=mrange",
        reply_len: 1000,
        ops: 100,
        bound: 0.6,
    },
];

impl Plan<'_> {
    /// Measures time series.
    pub(crate) fn time_series(&self) -> io::Result<(Vec<Configuration>, Vec<Row>)> {
        let running = self.start_all(PROBES)?;
        let servers = servers::of(&running);
        if servers.len() == 1 {
            say("NO PEER: Redis has no time series module, so there are no ratios. Use --peer.".into());
        }
        let configurations = servers::configurations(&servers)?;
        let mut rows = self.queries(&servers)?;
        rows.extend(self.additions(&servers)?);
        drop(running);
        for (label, group, bound) in MEMORY_CASES {
            rows.extend(self.sample_memory(
                label,
                Group { series: self.scaled(group.series), ..group },
                bound,
            )?);
        }
        Ok((configurations, rows))
    }

    fn queries(&self, servers: &[&Server]) -> io::Result<Vec<Row>> {
        let queries = Vec::from_iter(QUERIES.iter().filter(|query| query.name.contains(self.only)));
        if !queries.is_empty() {
            servers.iter().try_for_each(|server| RANGE.store(server).and_then(|()| MRANGE.store(server)))?;
        }
        let mut rows = Vec::new();
        for query in queries {
            let command = Vec::from_iter(query.command.split(' '));
            for server in servers {
                if elements(&mut server.admin()?, &command)? != query.reply_len {
                    let message = format!("{} answered `{}` incompletely", server.name, query.command);
                    return Err(io::Error::other(message));
                }
            }
            let load = Load { connections: 1, pipeline: 1, ops: self.scaled(query.ops) };
            let commands = |_| Commands::of_words(&[words(&command)], Keys::Sequence(0));
            rows.push(self.series_cpu(servers, query.name, load, commands, query.bound)?);
        }
        Ok(rows)
    }

    fn additions(&self, servers: &[&Server]) -> io::Result<Option<Row>> {
        let name = "TS.ADD at pipeline 16";
        if !name.contains(self.only) {
            return Ok(None);
        }
        let group = Group { name: "add", series: ADD_SERIES, samples: 0, ..LONG };
        servers.iter().try_for_each(|server| group.store(server))?;
        let (mut values, mut templates) = (group.values(), Vec::new());
        for _ in 0..ADD_VALUES {
            for (number, values) in values.iter_mut().enumerate() {
                // The number of the command is its timestamp, after a digit that avoids leading zeros.
                templates.push(words(&["TS.ADD", &group.key(number), "1<number>", &values.next_text()]));
            }
        }
        let load = Load { connections: CONNECTIONS, pipeline: PIPELINE, ops: self.scaled(1_000_000) };
        // A run can have a few more commands than `ops`, so the rounds leave gaps between their timestamps.
        let commands =
            |round| Commands::of_words(&templates, Keys::Sequence(round * (load.ops + ADD_SERIES)));
        self.series_cpu(servers, name, load, commands, 0.8).map(Some)
    }

    /// Measures the CPU for the commands that `commands` returns for each round.
    fn series_cpu(
        &self,
        servers: &[&Server],
        name: &str,
        load: Load,
        commands: impl Fn(u64) -> Commands,
        bound: f64,
    ) -> io::Result<Row> {
        let mut figures = vec![Vec::new(); servers.len()];
        for round in 0..self.rounds as u64 {
            let results = load.alternate(servers, name, || commands(round))?;
            figures.iter_mut().zip(results).for_each(|(runs, (cpu_us, _))| runs.push(cpu_us));
        }
        Ok(reported(cpu_row(name.to_owned(), servers, &figures, Some(bound)), servers).captioned(CPU, name))
    }

    /// Measures by how many resident bytes per sample fresh servers grow when they store `group`.
    fn sample_memory(&self, label: &str, group: Group, bound: f64) -> io::Result<Option<Row>> {
        let name = format!("memory, {label}");
        if !name.contains(self.only) {
            return Ok(None);
        }
        let running = self.start_all(PROBES)?;
        let (servers, mut figures) = (servers::of(&running), Vec::new());
        for server in &servers {
            // The first writes also fill buffers and touch code, which would distort a result of a few MiB.
            Group { name: "warm-up", series: group.series.div_ceil(10), ..group }.store(server)?;
            let before = at_rest(server)?;
            group.store(server)?;
            let growth = at_rest(server)?.saturating_sub(before);
            figures.push(vec![growth as f64 / (group.series * group.samples) as f64]);
        }
        let row = Row { unit: "resident bytes a sample", ..cpu_row(name, &servers, &figures, Some(bound)) };
        Ok(Some(reported(row, &servers).captioned(MEMORY, label)))
    }
}

impl Group {
    fn key(self, number: usize) -> String {
        format!("{}:{number}", self.name)
    }

    fn values(self) -> Vec<Values> {
        (0..self.series).map(|seed| Values::new(self.shape, seed)).collect()
    }

    /// Creates the series, and lets them grow side by side, as metrics do.
    fn store(self, server: &Server) -> io::Result<()> {
        let (mut admin, mut values) = (server.admin()?, self.values());
        for number in 0..values.len() {
            admin.ok(&["TS.CREATE", &self.key(number), "LABELS", "group", self.name])?;
        }
        for first in (0..self.samples).step_by(BATCH_SAMPLES as usize) {
            for (number, values) in values.iter_mut().enumerate() {
                let times =
                    (first..self.samples.min(first + BATCH_SAMPLES)).map(|n| START_MS + n * INTERVAL_MS);
                let sample = |time: u64| [self.key(number), time.to_string(), values.next_text()];
                let samples = Vec::from_iter(times.flat_map(sample));
                let command =
                    Vec::from_iter(["TS.MADD"].into_iter().chain(samples.iter().map(String::as_str)));
                elements(&mut admin, &command)?;
            }
        }
        Ok(())
    }
}

/// Returns the length of the array that answers `command`. Fails if the reply has an error.
fn elements(admin: &mut Admin, command: &[&str]) -> io::Result<usize> {
    match admin.call(command)? {
        Value::Array(items) if items.iter().all(|item| item.error().is_none()) => Ok(items.len()),
        other => Err(io::Error::other(format!("{} was answered with {other:?}", command[0]))),
    }
}
