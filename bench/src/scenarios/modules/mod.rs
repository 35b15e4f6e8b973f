//! Compares JSON and Bloom filters with those of a Redis that has the modules: CPU per command at pipeline
//! 16, and memory per document. [`time_series`] does the same for time series.

mod documents;
mod samples;
mod time_series;

use super::CONNECTIONS;
use super::applications::cpu_row;
use super::load::Load;
use super::memory::at_rest;
use crate::commands::{Commands, Keys};
use crate::launch::say;
use crate::report::{Row, Topic};
use crate::servers::{self, Configuration, Kind, READY_TIMEOUT, Running, Server};
use crate::stats::paired_ratio;
use capstan_testkit::wait::try_until;
use documents::order;
use std::io;

const CPU: Topic = ("cpu", "Server CPU per JSON or filter command at pipeline 16, in µs");
const MEMORY: Topic = ("memory", "Resident bytes per JSON document");
/// Commands that need the JSON and Bloom modules.
const PROBES: &[&[&str]] = &[&["JSON.SET", "ready", "$", "true"], &["BF.EXISTS", "missing", "item"]];
const PIPELINE: usize = 16;
/// Number of different commands that a load cycles through.
const VARIANTS: usize = 61;

/// A size of documents.
struct Size {
    label: &'static str,
    /// Number of items in each order.
    items: usize,
    documents: u64,
    /// Number of commands in a run, if each of them processes a whole document.
    whole_ops: u64,
    /// Number of connections for those commands.
    connections: usize,
}

const SIZES: [Size; 3] = [
    Size { label: "200 B", items: 0, documents: 300_000, whole_ops: 200_000, connections: CONNECTIONS },
    Size { label: "5 KB", items: 25, documents: 20_000, whole_ops: 12_800, connections: CONNECTIONS },
    Size { label: "1 MB", items: 5200, documents: 100, whole_ops: 64, connections: 1 },
];

/// A command on one field. `PATH` is a number within an item, or the total of an order without items.
const FIELD_CASES: [(&str, &[&str]); 3] = [
    ("JSON.GET of a field", &["JSON.GET", "<key>", "PATH"]),
    ("JSON.SET of a field", &["JSON.SET", "<key>", "PATH", "19.99"]),
    ("JSON.NUMINCRBY", &["JSON.NUMINCRBY", "<key>", "PATH", "1"]),
];

/// The parameters of the scenario.
pub(crate) struct Plan<'a> {
    /// Capstan, and the peer unless `peer` names one.
    pub(crate) kinds: [&'a Kind; 2],
    /// The command line of a peer with modules.
    pub(crate) peer: Option<&'a str>,
    /// Number of rounds in which the servers alternate.
    pub(crate) rounds: usize,
    /// Scale factor for the number of documents and operations.
    pub(crate) scale: f64,
    /// Only rows whose name contains this text are measured.
    pub(crate) only: &'a str,
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().copied().map(String::from).collect()
}

/// Fails unless the server answers all of `probes` without an error.
fn accepts(server: &Server, probes: &[&[&str]]) -> io::Result<()> {
    let mut admin = server.admin()?;
    probes.iter().try_for_each(|probe| match admin.call(probe)?.error() {
        None => Ok(()),
        Some(error) => Err(io::Error::other(format!("{} is refused: {error}", probe[0]))),
    })
}

impl Plan<'_> {
    /// Measures.
    pub(crate) fn run(&self) -> io::Result<(Vec<Configuration>, Vec<Row>)> {
        let running = self.start_all(PROBES)?;
        let servers = servers::of(&running);
        if servers.len() == 1 {
            say("NO PEER: Redis has no JSON and Bloom modules, so there are no ratios. Use --peer.".into());
        }
        let (configurations, mut rows) = (servers::configurations(&servers)?, self.filters(&servers)?);
        drop(running);
        for size in &SIZES {
            rows.extend(self.documents(size)?);
        }
        let growth = Vec::from_iter(FIELD_CASES.iter().filter_map(|(name, _)| growth(&rows, name)));
        Ok((configurations, [rows, growth].concat()))
    }

    /// Starts Capstan, and the peer if there is one that accepts the commands `probes`.
    fn start_all(&self, probes: &[&[&str]]) -> io::Result<Vec<Running>> {
        let capstan = self.kinds[0].start()?;
        // A new cluster needs a moment to raise its feature level.
        try_until(READY_TIMEOUT, "Capstan is not ready", || accepts(&capstan.server, probes))?;
        let peer = self.peer.map_or_else(|| self.kinds[1].start(), Running::from_command_line)?;
        match (accepts(&peer.server, probes), self.peer) {
            (Ok(()), _) => Ok(vec![capstan, peer]),
            (Err(_), None) => Ok(vec![capstan]),
            (Err(error), Some(line)) => Err(io::Error::other(format!("`{line}` lacks a module: {error}"))),
        }
    }

    fn scaled(&self, usual: u64) -> u64 {
        ((usual as f64 * self.scale) as u64).max(1)
    }

    /// Returns the load for commands that take about a microsecond.
    fn quick_load(&self) -> Load {
        Load { connections: CONNECTIONS, pipeline: PIPELINE, ops: self.scaled(200_000) }
    }

    fn filters(&self, servers: &[&Server]) -> io::Result<Vec<Row>> {
        for server in servers {
            server.admin()?.ok(&["BF.RESERVE", "filter", "0.001", "10000000"])?;
        }
        // Each round has the same seed in all cases, so BF.EXISTS asks for the items that BF.ADD has added.
        let cases = [
            ("BF.ADD", ["BF.ADD", "filter", "<key>"]),
            ("BF.EXISTS of a present item", ["BF.EXISTS", "filter", "<key>"]),
            ("BF.EXISTS of an absent item", ["BF.EXISTS", "filter", "other:<number>"]),
        ];
        let mut rows = Vec::new();
        for (name, command) in cases {
            rows.extend(self.cpu(
                servers,
                name,
                self.quick_load(),
                &[words(&command)],
                1_000_000_000_000,
                0.7,
            )?);
        }
        Ok(rows)
    }

    /// Measures memory and CPU for one size, on fresh servers.
    fn documents(&self, size: &Size) -> io::Result<Vec<Row>> {
        let running = self.start_all(PROBES)?;
        let (servers, count) = (servers::of(&running), self.scaled(size.documents));
        let named = |name: &str| format!("{name}, {}", size.label);
        let bytes = servers.iter().map(|server| Ok(vec![store(server, size, count)? / count as f64]));
        let row = cpu_row(named("memory"), &servers, &bytes.collect::<io::Result<Vec<_>>>()?, Some(0.6));
        let row = reported(Row { unit: "resident bytes a document", ..row }, &servers);
        let mut rows = vec![row.captioned(MEMORY, size.label)];
        for (name, command) in FIELD_CASES {
            let variant = |variant: usize| {
                let path = match size.items {
                    0 => "$.total".to_owned(),
                    items => format!("$.items[{}].price", variant * items / VARIANTS),
                };
                command.iter().map(|word| word.replace("PATH", &path)).collect()
            };
            let commands = Vec::from_iter((0..VARIANTS).map(variant));
            rows.extend(self.cpu(&servers, &named(name), self.quick_load(), &commands, count, 0.7)?);
        }
        let load =
            Load { connections: size.connections, pipeline: PIPELINE, ops: self.scaled(size.whole_ops) };
        if size.items > 0 {
            let filter = [words(&["JSON.GET", "<key>", "$.items[?(@.warehouse.id==7)].price"])];
            rows.extend(self.cpu(&servers, &named("JSON.GET with a filter"), load, &filter, count, 0.7)?);
        }
        let get = [words(&["JSON.GET", "<key>"])];
        rows.extend(self.cpu(&servers, &named("JSON.GET"), load, &get, count, 0.6)?);
        let set = |seed| words(&["JSON.SET", "<key>", "$", &order(count + seed, size.items)]);
        let sets = Vec::from_iter((0..load.ops.min(VARIANTS as u64)).map(set));
        rows.extend(self.cpu(&servers, &named("JSON.SET"), load, &sets, count, 0.6)?);
        Ok(rows)
    }

    /// Measures `commands` on random ones of `keys` keys, unless `--only` excludes `name`.
    fn cpu(
        &self,
        servers: &[&Server],
        name: &str,
        load: Load,
        commands: &[Vec<String>],
        keys: u64,
        bound: f64,
    ) -> io::Result<Option<Row>> {
        if !name.contains(self.only) {
            return Ok(None);
        }
        let mut figures = vec![Vec::new(); servers.len()];
        for seed in 0..self.rounds as u64 {
            let round =
                load.alternate(servers, name, || Commands::of_words(commands, Keys::random(keys, seed)))?;
            figures.iter_mut().zip(round).for_each(|(runs, (cpu_us, _))| runs.push(cpu_us));
        }
        let row = cpu_row(name.to_owned(), servers, &figures, Some(bound));
        Ok(Some(reported(row, servers).captioned(CPU, name)))
    }
}

/// Prints the row's progress line. Without a peer, the row has no ratio and so no bound.
fn reported(row: Row, servers: &[&Server]) -> Row {
    say(row.progress());
    Row { bound: row.bound.filter(|_| servers.len() > 1), ..row }
}

/// Stores `count` different documents. Returns by how many resident bytes the server grows.
fn store(server: &Server, size: &Size, count: u64) -> io::Result<f64> {
    let (empty, mut admin) = (at_rest(server)?, server.admin()?);
    let batch_len = (500 / (size.items + 1)).max(1);
    for first in (0..count).step_by(batch_len) {
        let numbers = (first..count).take(batch_len);
        let batch = Vec::from_iter(numbers.map(|n| (format!("key:{n:012}"), order(n, size.items))));
        let commands = Vec::from_iter(batch.iter().map(|(key, text)| ["JSON.SET", key, "$", text]));
        if let Some(error) = admin.pipeline(&commands)?.iter().find(|reply| reply.error().is_some()) {
            return Err(io::Error::other(format!("{} answered JSON.SET with {error:?}", server.name)));
        }
    }
    Ok(at_rest(server)?.saturating_sub(empty) as f64)
}

/// Compares Capstan's CPU for the command `name` in the largest documents with that in the middle size.
fn growth(rows: &[Row], name: &str) -> Option<Row> {
    let [_, middle, largest] = SIZES.map(|size| size.label);
    let runs = |label| Some(&rows.iter().find(|row| row.name == format!("{name}, {label}"))?.capstan);
    let ratio = paired_ratio(runs(largest)?, runs(middle)?);
    Some(Row::summary(format!("{name}, {largest} against {middle}"), ratio, Some(2.0)))
}
