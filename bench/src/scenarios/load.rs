//! A closed-loop load that alternates between servers, so that a change of the machine's speed affects all.

use super::answered;
use crate::commands::Commands;
use crate::engine::Engine;
use crate::proc::Cpu;
use crate::servers::Server;
use std::io;
use std::net::SocketAddr;

/// Number of times that the servers alternate within a run.
const SLICES: u64 = 4;

/// Where a load is sent, and which processes work for it.
pub(super) struct Target<'a> {
    /// The server that errors name.
    pub(super) server: &'a Server,
    /// The addresses over which the connections are spread.
    pub(super) addresses: Vec<SocketAddr>,
    /// The processes whose CPU time is added up.
    pub(super) pids: Vec<u32>,
}

impl<'a> Target<'a> {
    fn single(server: &'a Server) -> Self {
        Self { server, addresses: vec![server.address], pids: vec![server.pid] }
    }

    fn cpu(&self) -> io::Result<Vec<Cpu>> {
        self.pids.iter().map(|pid| Cpu::of(*pid)).collect()
    }
}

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
        let targets = Vec::from_iter(servers.iter().map(|server| Target::single(server)));
        self.alternate_targets(&targets, name, commands)
    }

    /// Like [`Self::alternate`], for targets that can consist of several processes.
    pub(super) fn alternate_targets(
        self,
        targets: &[Target<'_>],
        name: &str,
        commands: impl Fn() -> Commands,
    ) -> io::Result<Vec<(f64, f64)>> {
        let slice = self.ops.div_ceil(SLICES);
        let mut runs = Vec::new();
        for target in targets {
            let engine = Engine::connect_spread(&target.addresses, self.connections)?;
            runs.push((target, engine, commands(), target.cpu()?));
        }
        let mut seconds = vec![0.0; targets.len()];
        for _ in 0..SLICES {
            for ((target, engine, commands, _), seconds) in runs.iter_mut().zip(&mut seconds) {
                let closed = engine.closed(commands, self.pipeline, slice)?;
                answered(target.server, name, &closed.tally)?;
                *seconds += closed.took.as_secs_f64();
            }
        }
        let sent = (slice * SLICES) as f64;
        let figures = runs.iter().zip(seconds).map(|((target, .., before), seconds)| {
            let nanos: u64 =
                target.cpu()?.iter().zip(before).map(|(after, before)| after.since(before)).sum();
            Ok((nanos as f64 / 1e3 / sent, sent / seconds))
        });
        figures.collect()
    }
}
