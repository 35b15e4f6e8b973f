//! The CPU time of all server processes per SET and GET, through gateways and through twemproxy.
//!
//! Capstan's figure includes the meta servers, the supervisors and `capstan dev`. Each side's figure also includes
//! what its processes use while the other side has its turn.

use super::twemproxy::Twemproxy;
use super::{await_gateway, gateway_flag};
use crate::commands::{CommandKind, Commands, Keys};
use crate::launch::say;
use crate::report::{Better, Row, Topic, short};
use crate::scenarios::control::cluster::SHARDS;
use crate::scenarios::load::{Load, Target};
use crate::scenarios::{CONNECTIONS, VALUE_BYTES, send};
use crate::servers::{Configuration, Kind, Server};
use crate::stats::median;
use capstan_testkit::dev::{DevCluster, Shape};
use capstan_testkit::process::process_tree;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

const TOPIC: Topic = ("cpu", "CPU of all server processes per command, in µs");
const KEYS: u64 = 100_000;
/// Each pipeline depth, with the number of commands for each side in one round.
const PIPELINES: [(usize, f64); 2] = [(1, 50_000.0), (16, 400_000.0)];
/// The fewest commands in one round, however small `--scale` is.
const OPS_MIN: u64 = 4_000;
/// The highest acceptable ratio of Capstan's CPU time to that of twemproxy and Redis, with one gateway.
const BOUND: f64 = 1.0;

/// The gateways to which the clients connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Entry {
    OneGateway,
    AllGateways,
}

/// One row of the table.
#[derive(Debug, Clone, Copy)]
pub(super) struct Case {
    entry: Entry,
    command: CommandKind,
    pipeline: usize,
    /// Number of commands for each side in one round, at scale 1.
    ops: f64,
}

impl Case {
    /// Returns the cases whose names contain `only`.
    pub(super) fn matching(only: &str) -> Vec<Self> {
        let mut cases = Vec::new();
        for command in [CommandKind::Set, CommandKind::Get] {
            for (pipeline, ops) in PIPELINES {
                let entries = [Entry::OneGateway, Entry::AllGateways];
                cases.extend(entries.map(|entry| Self { entry, command, pipeline, ops }));
            }
        }
        cases.retain(|case| case.name().contains(only));
        cases
    }

    fn name(self) -> String {
        format!("cpu: {}", self.label())
    }

    fn label(self) -> String {
        let entry = match self.entry {
            Entry::OneGateway => "one gateway",
            Entry::AllGateways => "three gateways",
        };
        format!("{}, pipeline {}, {entry}", self.command.name(), self.pipeline)
    }

    /// Alternates between `targets` for `rounds` rounds, after a short one that warms them up.
    fn measure(self, targets: &[Target<'_>; 2], rounds: usize, scale: f64) -> io::Result<Row> {
        let ops = ((self.ops * scale) as u64).max(OPS_MIN);
        let run = |ops, seed| {
            let commands = || {
                Commands::new(&[self.command], self.command.letters(), Keys::random(KEYS, seed), VALUE_BYTES)
            };
            let load = Load { connections: CONNECTIONS, pipeline: self.pipeline, ops };
            load.alternate_targets(targets, self.command.name(), commands)
        };
        run(OPS_MIN, 0)?;
        let (mut cpu_us, mut rates) = ([Vec::new(), Vec::new()], [Vec::new(), Vec::new()]);
        for round in 1..=rounds {
            for (side, (cpu, rate)) in run(ops, round as u64)?.into_iter().enumerate() {
                cpu_us[side].push(cpu);
                rates[side].push(rate);
            }
        }
        let names = targets.each_ref().map(|target| target.server.name);
        let mut row = Row::compared(self.name(), "us of CPU per command", Better::Lower, &names, &cpu_us);
        let rate_note =
            |(name, rates): (&&str, &Vec<f64>)| format!("{name}: {} kops/s", short(median(rates) / 1e3));
        row.notes.extend(names.iter().zip(&rates).map(rate_note));
        row.bound = (self.entry == Entry::OneGateway).then_some(BOUND);
        Ok(row.captioned(TOPIC, self.label()))
    }
}

/// Three primaries with a gateway each. Like Redis, each has one worker, no replica and no persistence.
pub(super) struct Gateways {
    pub(super) configuration: Configuration,
    /// The first node, at its gateway port.
    first: Server,
    addresses: Vec<SocketAddr>,
    cluster: DevCluster,
}

impl Gateways {
    pub(super) fn start(binary: &Path, meta: u16) -> io::Result<Self> {
        let gateway_flag = gateway_flag(SHARDS)?;
        let flags = [gateway_flag.as_str(), "--appendonly=no", "--worker-threads=1"];
        let shape = Shape { shards: SHARDS, replicas: 0, meta };
        let cluster = DevCluster::start_program(binary.to_owned(), shape, &flags)?;
        let nodes = cluster.nodes();
        let addresses = nodes.iter().map(|node| await_gateway(*node)).collect::<io::Result<Vec<_>>>()?;
        let command = format!("{} dev --replicas 0 --meta {meta} {}", binary.display(), flags.join(" "));
        let node = Kind::CapstanCluster { binary: binary.to_owned(), meta }.server_at(nodes[0], &command)?;
        let configuration = node.configuration()?;
        Ok(Self { configuration, first: Server { address: addresses[0], ..node }, addresses, cluster })
    }

    fn target(&self, entry: Entry) -> Target<'_> {
        let addresses = match entry {
            Entry::OneGateway => vec![self.first.address],
            Entry::AllGateways => self.addresses.clone(),
        };
        Target { server: &self.first, addresses, pids: process_tree(self.cluster.process.pid()) }
    }
}

/// Fills both sides with keys, and measures each of `cases`.
pub(super) fn run(
    capstan: &Gateways,
    peer: &Twemproxy,
    cases: &[Case],
    rounds: usize,
    scale: f64,
) -> io::Result<Vec<Row>> {
    for server in [&capstan.first, peer.target().server] {
        send(server, "SET <key> <value>", Keys::Sequence(0), VALUE_BYTES, KEYS)?;
    }
    let mut rows = Vec::new();
    for case in cases {
        let row = case.measure(&[capstan.target(case.entry), peer.target()], rounds, scale)?;
        say(row.progress());
        rows.push(row);
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_selects_cases_by_any_part_of_their_name() {
        let counts = ["", "cpu", "GET", "16, one gateway", "crash"].map(|only| Case::matching(only).len());
        assert_eq!(counts, [8, 8, 4, 2, 0]);
    }
}
