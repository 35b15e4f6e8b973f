//! A closed-loop load that alternates between servers, so that a change of the machine's speed affects all.

use super::answered;
use crate::commands::Commands;
use crate::engine::Engine;
use crate::proc::Cpu;
use crate::servers::Server;
use std::io;

/// Number of times that the servers alternate within a run.
const SLICES: u64 = 4;

/// The size of one run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    pub(super) connections: usize,
    pub(super) pipeline: usize,
    /// Number of commands for each server.
    pub(super) ops: u64,
}

impl Load {
    /// Sends the same `commands` to every server. Returns each server's microseconds of CPU per command, and
    /// its commands per second. `name` describes the commands in an error.
    pub(super) fn alternate(
        self,
        servers: &[&Server],
        name: &str,
        commands: impl Fn() -> Commands,
    ) -> io::Result<Vec<(f64, f64)>> {
        let slice = self.ops.div_ceil(SLICES);
        let mut runs = Vec::new();
        for server in servers {
            let engine = Engine::connect(server.address, self.connections)?;
            runs.push((server, engine, commands(), Cpu::of(server.pid)?));
        }
        let mut seconds = vec![0.0; servers.len()];
        for _ in 0..SLICES {
            for ((server, engine, commands, _), seconds) in runs.iter_mut().zip(&mut seconds) {
                let closed = engine.closed(commands, self.pipeline, slice)?;
                answered(server, name, &closed.tally)?;
                *seconds += closed.took.as_secs_f64();
            }
        }
        let sent = (slice * SLICES) as f64;
        let figures = runs.iter().zip(seconds).map(|((server, .., before), seconds)| {
            Ok((Cpu::of(server.pid)?.since(before) as f64 / 1e3 / sent, sent / seconds))
        });
        figures.collect()
    }
}
