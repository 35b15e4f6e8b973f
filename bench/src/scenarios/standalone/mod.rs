//! Drives standalone servers with the real `redis-benchmark`: server CPU per command and requests per second,
//! beside the peers and beside the floor.
//!
//! The servers have their default settings, except that they write no snapshots: one server's snapshot would
//! disturb the runs of the others.

mod client;
mod threads;
mod workloads;

pub(crate) use client::Client;

use crate::launch::say;
use crate::report::{Better, Row, Topic, short};
use crate::servers::{self, Configuration, Kind, Running, Server};
use crate::stats::median;
use std::io;
use workloads::Workload;

/// The number of random keys of most workloads.
pub(crate) const KEYS: u64 = 100_000;
/// The number of requests per test that `redis-benchmark` sends by default.
const DEFAULT_REQUESTS: u64 = 100_000;
/// The number of cells that are named as the worst.
const WORST_CELLS: usize = 3;

/// A pipeline depth, with its targets as ratios of CPU time to the better peer.
struct Depth {
    pipeline: u64,
    /// Requests per run.
    requests: u64,
    median_bound: f64,
    /// The bound of EVALSHA. That of every other workload is 1.
    script_bound: f64,
    cpu_unit: &'static str,
    rate_unit: &'static str,
    cpu_topic: Topic,
    rate_topic: Topic,
}

const DEPTHS: [Depth; 2] = [
    Depth {
        pipeline: 1,
        requests: 30_000,
        median_bound: 0.95,
        script_bound: 1.0,
        cpu_unit: "us of server CPU per command at pipeline 1",
        rate_unit: "requests per second at pipeline 1",
        cpu_topic: ("cpu-1", "Server CPU per command under redis-benchmark at pipeline 1, in µs"),
        rate_topic: ("rate-1", "Requests per second under redis-benchmark at pipeline 1"),
    },
    Depth {
        pipeline: 16,
        requests: 200_000,
        median_bound: 0.7,
        script_bound: 0.8,
        cpu_unit: "us of server CPU per command at pipeline 16",
        rate_unit: "requests per second at pipeline 16",
        cpu_topic: ("cpu-16", "Server CPU per command under redis-benchmark at pipeline 16, in µs"),
        rate_topic: ("rate-16", "Requests per second under redis-benchmark at pipeline 16"),
    },
];

/// The parameters of the scenario.
pub(crate) struct Plan<'a> {
    /// Capstan first, then the peers.
    pub(crate) kinds: &'a [Kind],
    pub(crate) client: Client,
    /// Number of random keys.
    pub(crate) keys: u64,
    /// Number of rounds in which the servers alternate.
    pub(crate) rounds: usize,
    /// Scale factor for the number of requests in each run.
    pub(crate) scale: f64,
    /// Only rows whose name contains this text are measured.
    pub(crate) only: &'a str,
}

/// For each server, its figure in each round.
type Figures = Vec<Vec<f64>>;

impl Plan<'_> {
    /// Measures.
    pub(crate) fn run(&self) -> io::Result<(Vec<Configuration>, Vec<Row>)> {
        let running = servers::start_standalone(self.kinds, &[])?;
        let (servers, floor) = (servers::of(&running), Running::floor()?);
        let mut rows = Vec::new();
        for depth in &DEPTHS {
            rows.extend(self.suite(&servers, &floor.server, depth)?);
        }
        rows.extend(self.heavy(&servers)?);
        rows.extend(self.defaults(&servers)?);
        // With `--null`, the first server is Redis.
        if !matches!(self.kinds[0], Kind::Redis { .. }) {
            rows.extend(self.workers(&servers[1..])?);
            rows.extend(self.threads()?);
        }
        Ok((servers::configurations(&servers)?, rows))
    }

    /// Measures every workload at one depth.
    fn suite(&self, servers: &[&Server], floor: &Server, depth: &Depth) -> io::Result<Vec<Row>> {
        let with_floor = [servers, &[floor]].concat();
        let (mut cpu_rows, mut rate_rows) = (Vec::new(), Vec::new());
        for workload in &workloads::ALL {
            let name = format!("{}, pipeline {}", workload.name, depth.pipeline);
            if !format!("suite: {name}").contains(self.only) {
                continue;
            }
            servers.iter().try_for_each(|server| workload.load(server, self.keys))?;
            let [cpu, rates] = self.alternate(&with_floor, workload, depth)?;
            let row = |unit, better, figures: &Figures| {
                Row::compared(name.clone(), unit, better, servers, &figures[..servers.len()])
                    .with_reference(floor.name, figures[servers.len()].clone())
            };
            let bound = if workload.name == "EVALSHA" { depth.script_bound } else { 1.0 };
            let cpu = Row { bound: Some(bound), ..row(depth.cpu_unit, Better::Lower, &cpu) };
            say(cpu.progress());
            cpu_rows.push(cpu.captioned(depth.cpu_topic, workload.name));
            rate_rows.push(
                row(depth.rate_unit, Better::Higher, &rates).captioned(depth.rate_topic, workload.name),
            );
        }
        let summary = summary(&cpu_rows, &rate_rows, depth);
        Ok([cpu_rows, rate_rows, summary].concat())
    }

    /// Measures the commands that combine collections, and the longer script, at pipeline 16.
    fn heavy(&self, servers: &[&Server]) -> io::Result<Vec<Row>> {
        let (topic, [_, depth]) = (("heavy", "Server CPU per heavy command at pipeline 16, in µs"), &DEPTHS);
        let mut rows = Vec::new();
        for workload in workloads::HEAVY.iter().filter(|it| format!("heavy: {}", it.name).contains(self.only))
        {
            servers.iter().try_for_each(|server| workload.load(server, self.keys))?;
            let [cpu, _] = self.alternate(servers, workload, depth)?;
            let unit = "us of server CPU per heavy command";
            let row = Row::compared(workload.name.into(), unit, Better::Lower, servers, &cpu);
            say(row.progress());
            rows.push(Row { bound: Some(1.0), ..row }.captioned(topic, workload.name));
        }
        Ok(rows)
    }

    /// Returns the microseconds of CPU per command, and the requests per second. Each round starts with
    /// another server.
    fn alternate(&self, servers: &[&Server], workload: &Workload, depth: &Depth) -> io::Result<[Figures; 2]> {
        let requests =
            self.scaled(depth.requests / workload.requests_divisor).next_multiple_of(depth.pipeline);
        let arguments = workload.arguments(self.keys, depth.pipeline, requests);
        let (mut cpu, mut rates) = (vec![Vec::new(); servers.len()], vec![Vec::new(); servers.len()]);
        for index in turns(self.rounds, servers.len()) {
            workload.refill(servers[index], requests)?;
            let outcome = self.client.run(servers[index], &arguments)?;
            cpu[index].push(outcome.cpu_us / requests as f64);
            rates[index].push(outcome.rates[0].1);
        }
        Ok([cpu, rates])
    }

    /// Runs `redis-benchmark` with no option but the port, unless the run is scaled.
    fn defaults(&self, servers: &[&Server]) -> io::Result<Vec<Row>> {
        if !"defaults".contains(self.only) {
            return Ok(Vec::new());
        }
        let requests = self.scaled(DEFAULT_REQUESTS);
        let arguments = if requests == DEFAULT_REQUESTS { String::new() } else { format!("-n {requests}") };
        let no_figures = vec![Vec::new(); servers.len()];
        let (mut cpu, mut tests) = (no_figures.clone(), Vec::<(String, Figures)>::new());
        for index in turns(self.rounds, servers.len()) {
            servers[index].admin()?.ok(&["FLUSHALL", "SYNC"])?;
            let outcome = self.client.run(servers[index], &arguments)?;
            say(format!("defaults: {} used {} s of CPU", servers[index].name, short(outcome.cpu_us / 1e6)));
            cpu[index].push(outcome.cpu_us / (requests * outcome.rates.len() as u64) as f64);
            if tests.is_empty() {
                tests.extend(outcome.rates.iter().map(|(name, _)| (name.clone(), no_figures.clone())));
            }
            tests.iter_mut().zip(outcome.rates).for_each(|((_, rates), (_, rate))| rates[index].push(rate));
        }
        let unit = "requests per second with the defaults of redis-benchmark";
        let rate_row = |(name, rates): (String, Figures)| {
            // redis-benchmark's names explain themselves at length, as in `LRANGE_100 (first 100 elements)`.
            let label = if name.contains("needed") {
                "LPUSH before LRANGE"
            } else {
                name.split(" (").next().unwrap_or(&name)
            };
            Row::compared(name.clone(), unit, Better::Higher, servers, &rates).captioned(
                ("rate", "Requests per second under redis-benchmark with its default settings"),
                label,
            )
        };
        let mut rows: Vec<Row> = tests.into_iter().map(rate_row).collect();
        let ratio = median(&Vec::from_iter(rows.iter().map(|row| row.result)));
        rows.push(Row::summary(
            format!("median rate ratio of {} tests with the defaults", rows.len()),
            ratio,
            None,
        ));
        let unit = "us of server CPU per command with the defaults of redis-benchmark";
        let topic = ("cpu", "Server CPU per command under redis-benchmark with its default settings, in µs");
        rows.push(
            Row::compared("mean of all tests".into(), unit, Better::Lower, servers, &cpu)
                .captioned(topic, "Mean of all tests"),
        );
        Ok(rows)
    }

    /// Measures SET and GET on a node with one worker and on a node with two, in the same rounds as the
    /// peers.
    fn workers(&self, peers: &[&Server]) -> io::Result<Vec<Row>> {
        if !"workers".contains(self.only) {
            return Ok(Vec::new());
        }
        let start = |workers| self.kinds[0].start_standalone(&[("worker-threads", workers)]);
        let nodes = [start("1")?, start("2")?];
        let servers = [&servers::of(&nodes), peers].concat();
        let mut rows = Vec::new();
        for workload in [workloads::SET, workloads::GET] {
            servers.iter().try_for_each(|server| workload.load(server, self.keys))?;
            for depth in &DEPTHS {
                let [cpu, rates] = self.alternate(&servers, &workload, depth)?;
                for (index, workers) in ["1 worker", "2 workers"].into_iter().enumerate() {
                    let name = format!("{}, pipeline {}, {workers}", workload.name, depth.pipeline);
                    let compared = [&[servers[index]], peers].concat();
                    let row = |unit, better, figures: &Figures| {
                        let figures = [&figures[index..=index], &figures[nodes.len()..]].concat();
                        Row::compared(name.clone(), unit, better, &compared, &figures)
                    };
                    let cpu = row("us of server CPU per command by workers", Better::Lower, &cpu);
                    say(cpu.progress());
                    let rate = row("requests per second by workers", Better::Higher, &rates);
                    rows.push(cpu.captioned(
                        ("cpu", "Server CPU per command with one and two worker threads, in µs"),
                        &name,
                    ));
                    rows.push(
                        rate.captioned(
                            ("rate", "Requests per second with one and two worker threads"),
                            &name,
                        ),
                    );
                }
            }
        }
        Ok(rows)
    }

    fn scaled(&self, requests: u64) -> u64 {
        ((requests as f64 * self.scale) as u64).max(200)
    }
}

/// Returns the indices of the servers in the order of their runs.
fn turns(rounds: usize, servers: usize) -> impl Iterator<Item = usize> {
    (0..rounds).flat_map(move |round| (0..servers).map(move |turn| (round + turn) % servers))
}

/// Returns the median ratios of one depth, and its cells with the highest CPU ratios.
fn summary(cpu_rows: &[Row], rate_rows: &[Row], depth: &Depth) -> Vec<Row> {
    if cpu_rows.is_empty() {
        return Vec::new();
    }
    let median_of = |what: &str, rows: &[Row], bound| {
        let name = format!("median {what} ratio of {} tests, pipeline {}", rows.len(), depth.pipeline);
        Row::summary(name, median(&rows.iter().map(|row| row.result).collect::<Vec<_>>()), bound)
    };
    let mut worst: Vec<&Row> = cpu_rows.iter().collect();
    worst.sort_by(|a, b| b.result.total_cmp(&a.result));
    let worst = worst.iter().take(WORST_CELLS);
    [median_of("CPU", cpu_rows, Some(depth.median_bound)), median_of("rate", rate_rows, None)]
        .into_iter()
        .chain(worst.map(|row| Row::summary(format!("worst CPU ratios: {}", row.name), row.result, None)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_round_starts_with_another_server() {
        assert_eq!(turns(2, 3).collect::<Vec<_>>(), [0, 1, 2, 1, 2, 0]);
    }

    #[test]
    fn summary_has_the_median_and_the_worst_cells() {
        let rows =
            [("a", 0.5), ("b", 1.2), ("c", 1.0)].map(|(name, ratio)| Row::summary(name.into(), ratio, None));
        let summary = summary(&rows, &rows, &DEPTHS[0]);
        assert_eq!((summary[0].result, summary[0].holds()), (1.0, false));
        assert_eq!(summary[2].name, "worst CPU ratios: b");
    }
}
