//! Benchmarks of scripts, pub/sub and eviction, each compared with the best of the other servers.

mod cache;
mod publish;

use super::VALUE_BYTES;
use super::ratios::{self, Cell, Runs};
use crate::commands::{CommandKind, LIMITER};
use crate::report::{Better, Row, Topic};
use crate::servers::{Configuration, Kind, Running, Server};
use std::io;

const CPU: Topic = ("cpu", "Server CPU per command, in µs");

/// The parameters of the scenario.
pub(crate) struct Plan<'a> {
    /// Capstan first, then the others.
    pub(crate) kinds: &'a [&'a Kind],
    /// Number of rounds in which the servers alternate.
    pub(crate) rounds: usize,
    /// Scale factor for the number of operations in each run.
    pub(crate) scale: f64,
    /// Called with a progress line for each run.
    pub(crate) print: fn(String),
}

/// A part of the scenario, on fresh servers.
type Part = fn(&Plan<'_>, &[&Server]) -> io::Result<Vec<Row>>;

impl Plan<'_> {
    /// Runs the parts that have `only` in their name.
    pub(crate) fn run(&self, only: &str) -> io::Result<(Vec<Configuration>, Vec<Row>)> {
        let parts: [(&str, Part); 4] = [
            ("scripts", scripts),
            ("publish", publish::run),
            ("evicting", cache::evicting),
            ("hits", cache::hits),
        ];
        publish::allow_descriptors()?;
        let (mut configurations, mut rows) = (Vec::new(), Vec::new());
        for (_, part) in parts.into_iter().filter(|(name, _)| name.contains(only)) {
            let running = self.kinds.iter().map(|kind| kind.start_with(&[("maxclients", "11000")]));
            let running = running.collect::<io::Result<Vec<Running>>>()?;
            let servers: Vec<&Server> = running.iter().map(|running| &running.server).collect();
            configurations =
                servers.iter().map(|server| server.configuration()).collect::<io::Result<_>>()?;
            rows.extend(part(self, &servers)?);
        }
        Ok((configurations, rows))
    }

    fn scaled(&self, usual: u64) -> u64 {
        ((usual as f64 * self.scale) as u64).max(1)
    }

    /// Server CPU per command of one cell, on so many random keys.
    fn cpu(&self, servers: &[&Server], name: &str, cell: Cell, keys: u64) -> io::Result<Row> {
        let plan = ratios::Plan { cells: Vec::new(), keys, value_bytes: VALUE_BYTES, rounds: self.rounds };
        let mut runs: Vec<Runs> = servers.iter().map(|_| Runs::default()).collect();
        for round in 0..self.rounds {
            ratios::measure(servers, &plan, cell, round as u64, &mut runs)?.into_iter().for_each(self.print);
        }
        let figures: Vec<Vec<f64>> = runs.into_iter().map(|runs| runs.cpu_us).collect();
        let row = cpu_row(format!("{name} pipeline {}", cell.pipeline), servers, &figures, cell.bound);
        Ok(row.captioned(CPU, format!("{name}, pipeline {}", cell.pipeline)))
    }
}

fn scripts(plan: &Plan<'_>, servers: &[&Server]) -> io::Result<Vec<Row>> {
    for server in servers {
        server.admin()?.text(&["SCRIPT", "LOAD", LIMITER])?;
    }
    let cell = |pipeline, ops, bound| Cell {
        command: CommandKind::Evalsha,
        pipeline,
        ops: plan.scaled(ops),
        bound: Some(bound),
    };
    [cell(1, 200_000, 1.0), cell(16, 600_000, 0.8)]
        .map(|cell| plan.cpu(servers, "EVALSHA", cell, 10_000))
        .into_iter()
        .collect()
}

/// Compares the first server's figures with those of the cheapest other one.
pub(super) fn cpu_row(name: String, servers: &[&Server], figures: &[Vec<f64>], bound: Option<f64>) -> Row {
    Row { bound, ..Row::compared(name, "us of server CPU an operation", Better::Lower, servers, figures) }
}
