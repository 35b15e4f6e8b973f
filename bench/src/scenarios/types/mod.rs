//! Compares every data type with the better of Redis and Valkey: CPU per command, memory per key, and how
//! both scale with the size of a value.

mod cpu;
mod growth;
mod memory;

use crate::commands::{Commands, Keys};
use crate::engine::Engine;
use crate::replies::Tally;
use crate::report::Row;
use crate::servers::{Configuration, Kind, Running, Server};
use std::io;

/// The parameters of the scenario.
pub(crate) struct Plan<'a> {
    /// Capstan first, then the others.
    pub(crate) kinds: &'a [&'a Kind],
    /// Whether all servers write a log, with one fsync a second.
    pub(crate) everysec: bool,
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
        (self.print)(format!("{}: {:.2} ({})", row.name, row.result, row.notes.join(", ")));
    }
}

/// Sends so many commands of one pattern.
fn send(server: &Server, pattern: &str, keys: Keys, value_bytes: usize, count: u64) -> io::Result<()> {
    let mut commands = Commands::like(pattern, keys, value_bytes);
    let closed = Engine::connect(server.address, 4)?.closed(&mut commands, 64, count)?;
    answered(server, pattern, &closed.tally)
}

/// No reply was an error or empty: a fast wrong answer is no result.
fn answered(server: &Server, pattern: &str, tally: &Tally) -> io::Result<()> {
    if tally.errors == 0 && tally.nils == 0 {
        return Ok(());
    }
    Err(io::Error::other(format!("{} answered `{pattern}` with {tally:?}", server.name)))
}
