//! Compares HNSW graphs with their peers: queries per second at equal recall, and the time and memory of the graph.
//!
//! All have M 16. They take turns while they are built and searched, so that a change in the machine's speed hits all alike.

mod curve;
mod data;
mod libraries;
mod stores;

use crate::launch::say;
use crate::report::{Better, Row, Topic};
use crate::servers::{Configuration, Kind, Running};
use curve::{Point, RECALLS};
use data::{Data, NEIGHBOURS, QUERIES};
use libraries::{Crate, PythonLibrary};
use std::io;
use std::path::{Path, PathBuf};
use stores::{Store, StoreKind};

const RATE: Topic = ("rate", "Queries per CPU second");
const BREADTHS: [usize; 14] = [10, 15, 22, 32, 48, 64, 96, 128, 192, 256, 384, 512, 1024, 2048];
/// Stays below the number of pending vectors at which Capstan slows a writer.
const VECTORS_PER_TURN: usize = 4000;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Options {
    /// Command line of a Redis with the search module, with `{port}` in place of its port. Compares indexes.
    #[arg(long)]
    peer: Option<String>,
    /// A Python with hnswlib, faiss-cpu and usearch. Compares the crate with those.
    #[arg(long)]
    python: Option<PathBuf>,
    /// The file that `bench/embeddings` has made.
    #[arg(long)]
    embeddings: PathBuf,
    /// Multiplies the number of vectors, by blending pairs of embeddings.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    copies: u8,
    /// The candidates for a new vector's links.
    #[arg(long, default_value_t = 200)]
    ef_construction: usize,
}

/// The parameters of the scenario.
pub(crate) struct Plan<'a> {
    /// Capstan, and a Redis with vector sets.
    pub(crate) kinds: [&'a Kind; 2],
    pub(crate) options: &'a Options,
    pub(crate) rounds: usize,
    /// The fraction of the vectors that is stored.
    pub(crate) scale: f64,
    /// A part of the names of the groups to measure.
    pub(crate) only: &'a str,
    pub(crate) chart: &'a Path,
}

/// A graph in a server or a library.
trait Subject {
    /// Adds `vectors`, numbered from `first`, and returns the CPU seconds until all are linked.
    fn add(&mut self, first: usize, vectors: &[u8]) -> io::Result<f64>;
    /// Returns the CPU seconds, and the numbers that each of the `queries` has found.
    fn search(&mut self, queries: &[u8], ef: usize) -> io::Result<(f64, Vec<Vec<usize>>)>;
    fn as_store(&mut self) -> Option<&mut Store> {
        None
    }
}

struct Contender {
    /// The first contender of a group is Capstan's.
    group: &'static str,
    name: &'static str,
    subject: Box<dyn Subject>,
    build_seconds: f64,
    /// One for each round.
    curves: Vec<Vec<Point>>,
}

impl Plan<'_> {
    pub(crate) fn run(&self) -> io::Result<(Vec<Configuration>, Vec<Row>)> {
        let mut contenders = self.start()?;
        let data = Data::read(&self.options.embeddings, self.scale, self.options.copies.into())?;
        for (turn, vectors) in data.stored.chunks(VECTORS_PER_TURN * data::VECTOR_BYTES).enumerate() {
            say(format!("{} of {} vectors are stored", turn * VECTORS_PER_TURN, data.count()));
            for contender in &mut contenders {
                contender.build_seconds += contender.subject.add(turn * VECTORS_PER_TURN, vectors)?;
            }
        }
        for round in 0..self.rounds {
            contenders.iter_mut().for_each(|contender| contender.curves.push(Vec::new()));
            for ef in BREADTHS {
                for contender in
                    contenders.iter_mut().filter(|contender| !curve::is_complete(&contender.curves[round]))
                {
                    let (seconds, found) = contender.subject.search(&data.queries, ef)?;
                    let point = Point { recall: data.recall(&found), rate: QUERIES as f64 / seconds };
                    say(format!("{}, {}, EF {ef}: {point:.3?}", contender.group, contender.name));
                    contender.curves[round].push(point);
                }
            }
        }
        curve::draw(&contenders, self.chart)?;
        let stores = contenders.iter_mut().filter_map(|contender| contender.subject.as_store());
        let configurations =
            stores.map(|store| store.running.server.configuration()).collect::<io::Result<_>>()?;
        let groups = contenders.chunk_by_mut(|left, right| left.group == right.group);
        Ok((
            configurations,
            groups.map(|group| rows(group, data.count())).collect::<io::Result<Vec<_>>>()?.concat(),
        ))
    }

    fn start(&self) -> io::Result<Vec<Contender>> {
        let (mut contenders, ef) = (Vec::new(), self.options.ef_construction);
        let mut add = |group: &'static str, name, start: &dyn Fn() -> io::Result<Box<dyn Subject>>| {
            if group.contains(self.only) {
                contenders.push(Contender {
                    group,
                    name,
                    subject: start()?,
                    build_seconds: 0.0,
                    curves: Vec::new(),
                });
            }
            io::Result::Ok(())
        };
        let capstan = || self.kinds[0].start_standalone(&[("worker-threads", "1"), ("appendonly", "no")]);
        if let Some(peer) = &self.options.peer {
            add("index", "capstan", &|| Store::start(capstan()?, StoreKind::Index, ef))?;
            add("index", "redis", &|| Store::start(Running::from_command_line(peer)?, StoreKind::Index, ef))?;
        }
        for (group, kind) in
            [("vector set", StoreKind::Set("NOQUANT")), ("vector set with Q8", StoreKind::Set("Q8"))]
        {
            add(group, "capstan", &|| Store::start(capstan()?, kind, ef))?;
            add(group, "redis", &|| Store::start(self.kinds[1].start_standalone(&[])?, kind, ef))?;
        }
        if let Some(python) = &self.options.python {
            add("library", "capstan", &|| Ok(Box::new(Crate::new(ef))))?;
            for name in ["hnswlib", "faiss", "usearch"] {
                add("library", name, &|| Ok(Box::new(PythonLibrary::start(python, name, ef)?)))?;
            }
        }
        Ok(contenders)
    }
}

fn rows(contenders: &mut [Contender], vector_count: usize) -> io::Result<Vec<Row>> {
    let (group, names) =
        (contenders[0].group, Vec::from_iter(contenders.iter().map(|contender| contender.name)));
    let mut rows = Vec::from(RECALLS.map(|recall| {
        let rates = contenders
            .iter()
            .map(|contender| contender.curves.iter().map(|curve| curve::rate_at(curve, recall)).collect());
        let name = format!("{group}: recall {recall}");
        Row::compared(name.clone(), "queries a CPU second", Better::Higher, &names, &Vec::from_iter(rates))
            .captioned(RATE, name)
    }));
    let seconds = Vec::from_iter(contenders.iter().map(|contender| vec![contender.build_seconds]));
    let time = Row::compared(format!("{group}: building"), "CPU seconds", Better::Lower, &names, &seconds);
    let mut stores =
        Vec::from_iter(contenders.iter_mut().filter_map(|contender| contender.subject.as_store()));
    rows.push(Row { bound: stores.first().map(|_| 0.7), ..time });
    if !stores.is_empty() {
        let bytes = stores
            .iter()
            .map(|store| Ok(vec![store.added_bytes()? as f64 / vector_count as f64]))
            .collect::<io::Result<Vec<_>>>()?;
        let memory = Row::compared(
            format!("{group}: memory"),
            "resident bytes a vector",
            Better::Lower,
            &names,
            &bytes,
        );
        let restart = Row::single(
            format!("{group}: restart"),
            "of the time for building",
            stores[0].restart()? / seconds[0][0],
        );
        rows.extend([Row { bound: Some(1.0), ..memory }, Row { bound: Some(0.05), ..restart }]);
    }
    Ok(rows)
}
