//! Resident memory of fresh servers: when they are empty, per key and per element, at a limit, and after
//! deletions.

mod elements;
mod reclaim;
mod records;

use super::{VALUE_BYTES, load};
use crate::launch::say;
use crate::page::count;
use crate::proc::resident_bytes;
use crate::report::{Better, Row, Topic};
use crate::servers::{self, Configuration, Kind, Running, Server};
use crate::stats::median;
use capstan_testkit::process::wait_until;
use clap::value_parser;
use std::io;
use std::time::Duration;

const MIB: f64 = (1 << 20) as f64;
/// The maximum ratio to the peers in a cluster, at 1 and at 5 million keys.
const CLUSTER_BOUND: f64 = 0.55;
/// The maximum resident memory of an empty node, in MiB.
const EMPTY_BOUND_MIB: f64 = 16.0;
/// Memory counts as stable when it is unchanged for this many polls, about 5 ms apart.
pub(crate) const STABLE_POLLS: u32 = 100;
/// How long to wait for memory to stabilise. A table may still be rehashing after the last insert.
const STABLE_TIMEOUT: Duration = Duration::from_secs(30);

const RESIDENT: Topic = ("resident", "Resident memory, in MiB");
const CLUSTER: Topic = ("cluster", "Resident bytes per string in a cluster: 16 bytes of key, 32 of value");

/// The options of the `memory` scenario.
#[derive(Debug, Clone, clap::Parser)]
pub(crate) struct Options {
    /// Total number of elements, or of strings, in each measurement. Those of integers and of 6 bytes in
    /// small collections have twice as many, and those of 100 bytes half.
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1..))]
    pub(crate) elements: u64,
    /// Numbers of elements per key, separated by commas (default: 100, 400, and all in one key).
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u64).range(1..))]
    pub(crate) sizes: Vec<u64>,
    /// Length of fields and members; they are longer if they could not differ otherwise.
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u16).range(2..))]
    pub(crate) member_bytes: u16,
    /// Length of values (default: 20 in hashes and lists, and 32 in strings).
    #[arg(long, value_parser = value_parser!(u16).range(2..))]
    pub(crate) value_bytes: Option<u16>,
    /// `maxmemory` in MiB, while the values grow.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(8..))]
    pub(crate) maxmemory_mib: u32,
    /// Seconds that the servers get to return memory after evictions and deletions.
    #[arg(long, default_value_t = 15)]
    pub(crate) idle_seconds: u64,
    /// Also store the records that `apt-cache dumpavail` prints, in six ways, with and without compression (`--only records`).
    #[arg(long)]
    pub(crate) debian_packages: bool,
}

impl Default for Options {
    fn default() -> Self {
        clap::Parser::parse_from(["memory"])
    }
}

/// The parameters of the scenario.
pub(crate) struct Plan<'a> {
    /// Capstan first, then the peers.
    pub(crate) kinds: &'a [Kind],
    pub(crate) options: &'a Options,
    /// The numbers of keys that are measured in cluster mode.
    pub(crate) cluster_keys: &'a [u64],
    /// The number of polls for which memory must be unchanged: normally [`STABLE_POLLS`].
    pub(crate) stable_polls: u32,
    /// Number of rounds, each on fresh servers.
    pub(crate) rounds: usize,
    /// Only rows whose name contains this text are measured.
    pub(crate) only: &'a str,
}

impl Plan<'_> {
    /// Measures.
    pub(crate) fn run(&self) -> io::Result<(Vec<Configuration>, Vec<Row>)> {
        let configurations = servers::configurations(&servers::of(&self.standalone()?))?;
        let rows = [
            elements::run(self)?,
            records::run(self)?,
            self.empty()?,
            reclaim::growing_values(self)?,
            reclaim::deletions(self)?,
            self.in_cluster()?,
        ];
        Ok((configurations, rows.concat()))
    }

    fn standalone(&self) -> io::Result<Vec<Running>> {
        servers::start_standalone(self.kinds, &[])
    }

    /// Returns a row for each name and label, unless `only` excludes them all. In each round, `measure` gets
    /// the servers of `start`, and returns every server's figure for each name.
    fn rows<const N: usize>(
        &self,
        names: [(String, String); N],
        topic: Topic,
        unit: &'static str,
        bound: Option<f64>,
        start: impl Fn() -> io::Result<Vec<Running>>,
        measure: impl Fn(&[&Server]) -> io::Result<[Vec<f64>; N]>,
    ) -> io::Result<Vec<Row>> {
        if !names.iter().any(|(name, _)| name.contains(self.only)) {
            return Ok(Vec::new());
        }
        let mut figures = vec![vec![Vec::new(); self.kinds.len()]; N];
        for _ in 0..self.rounds {
            for (row, measured) in figures.iter_mut().zip(measure(&servers::of(&start()?))?) {
                row.iter_mut().zip(measured).for_each(|(runs, figure)| runs.push(figure));
            }
        }
        let row = |((name, label), figures): ((String, String), Vec<Vec<f64>>)| Row {
            bound,
            ..Row::compared(name, unit, Better::Lower, self.kinds, &figures).captioned(topic, label)
        };
        Ok(names.into_iter().zip(figures).map(row).inspect(|row| say(row.progress())).collect())
    }

    fn at_rest(&self, servers: &[&Server]) -> io::Result<Vec<u64>> {
        once_stable(servers, self.stable_polls)
    }

    /// Returns by how many resident bytes per item each server grows when `fill` adds `count` items.
    fn growth(
        &self,
        servers: &[&Server],
        count: u64,
        fill: impl Fn(&Server) -> io::Result<()>,
    ) -> io::Result<Vec<f64>> {
        let empty = self.at_rest(servers)?;
        servers.iter().try_for_each(|server| fill(server))?;
        let full = self.at_rest(servers)?;
        Ok(full
            .iter()
            .zip(empty)
            .map(|(full, empty)| full.saturating_sub(empty) as f64 / count as f64)
            .collect())
    }

    fn empty(&self) -> io::Result<Vec<Row>> {
        let measure = |servers: &[&Server]| Ok([in_mib(&self.at_rest(servers)?)]);
        let names = [("empty server".into(), "An empty server".into())];
        let rows =
            self.rows(names, RESIDENT, "resident MiB", Some(EMPTY_BOUND_MIB), || self.standalone(), measure)?;
        Ok(rows.into_iter().map(|row| Row { result: median(&row.capstan), ..row }).collect())
    }

    fn in_cluster(&self) -> io::Result<Vec<Row>> {
        let mut rows = Vec::new();
        for &keys in self.cluster_keys {
            rows.extend(self.rows(
                [(format!("memory at {keys} keys"), format!("{} keys", count(keys)))],
                CLUSTER,
                "bytes a key (16 of key, 32 of value)",
                Some(CLUSTER_BOUND),
                || self.kinds.iter().map(Kind::start).collect(),
                |servers| Ok([self.growth(servers, keys, |server| load(server, "key:", keys, VALUE_BYTES))?]),
            )?);
        }
        Ok(rows)
    }
}

fn in_mib(bytes: &[u64]) -> Vec<f64> {
    bytes.iter().map(|&bytes| bytes as f64 / MIB).collect()
}

/// Returns the server's resident bytes, once they are stable.
pub(crate) fn at_rest(server: &Server) -> io::Result<u64> {
    Ok(once_stable(&[server], STABLE_POLLS)?[0])
}

/// Returns each server's resident bytes, once they are unchanged on all for `polls` polls.
fn once_stable(servers: &[&Server], polls: u32) -> io::Result<Vec<u64>> {
    let (mut last, mut stable_polls) = (vec![0; servers.len()], 0);
    wait_until(STABLE_TIMEOUT, || {
        let now: Vec<u64> = servers.iter().map(|server| resident_bytes(server.pid).unwrap_or(0)).collect();
        let is_stable = now.iter().zip(&last).all(|(now, last)| now.abs_diff(*last) <= 4096);
        stable_polls = if is_stable { stable_polls + 1 } else { 0 };
        last = now;
        stable_polls >= polls
    });
    servers.iter().map(|server| resident_bytes(server.pid)).collect()
}
