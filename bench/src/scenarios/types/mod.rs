//! Compares every data type with the better of Redis and Valkey: CPU per command, memory per key, and how
//! both scale with the size of a value.

mod cpu;
mod growth;
mod memory;

use super::send;
use crate::report::Row;
use crate::servers::{Configuration, Kind, Running, Server};
use std::io;

/// The default of [`Plan::elements`].
pub(crate) const ELEMENTS: u64 = 120_000;

/// The parameters of the scenario.
pub(crate) struct Plan<'a> {
    /// Capstan first, then the others.
    pub(crate) kinds: &'a [&'a Kind],
    /// Whether all servers write a log, with one fsync a second.
    pub(crate) everysec: bool,
    /// The number of elements at which the measurement of growth starts.
    pub(crate) elements: u64,
    /// Number of rounds in which the servers alternate.
    pub(crate) rounds: usize,
    /// Scale factor for the number of operations in each run.
    pub(crate) scale: f64,
    /// Only rows whose name contains this text are measured.
    pub(crate) only: &'a str,
    /// Called with a progress line for each row.
    pub(crate) print: fn(String),
}

impl Plan<'_> {
    /// Measures.
    pub(crate) fn run(&self) -> io::Result<(Vec<Configuration>, Vec<Row>)> {
        let running = self.start_all()?;
        let servers: Vec<&Server> = running.iter().map(|running| &running.server).collect();
        let configurations =
            servers.iter().map(|server| server.configuration()).collect::<io::Result<_>>()?;
        let mut rows = cpu::run(self, &servers)?;
        drop(running);
        rows.extend(memory::run(self)?);
        rows.extend(growth::run(self)?);
        Ok((configurations, rows))
    }

    /// Fresh servers. They write no checkpoint, since the CPU time of Redis' child process would not be
    /// counted.
    fn start_all(&self) -> io::Result<Vec<Running>> {
        let settings = [
            ("appendonly", if self.everysec { "yes" } else { "no" }),
            ("appendfsync", "everysec"),
            ("auto-aof-rewrite-percentage", "0"),
        ];
        self.kinds.iter().map(|kind| kind.start_with(&settings)).collect()
    }

    fn scaled(&self, usual: u64) -> u64 {
        ((usual as f64 * self.scale) as u64).max(1000)
    }

    fn tell(&self, row: &Row) {
        (self.print)(row.progress());
    }
}
