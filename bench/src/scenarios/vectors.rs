//! Compares an HNSW index with that of a Redis with the search module, and with a vector set of Redis 8: queries per
//! second at equal recall, and the time and memory of the graph. All use FLOAT32, M 16 and EF_CONSTRUCTION 200.

use super::memory::at_rest;
use crate::launch::say;
use crate::proc::Cpu;
use crate::report::{Better, Row, Topic};
use crate::servers::{self, Configuration, Kind, READY_TIMEOUT, Running, Server};
use capstan_distance::{ElementType, Kernel, Metric, Space};
use capstan_proto::env::{Clock, RealClock};
use capstan_testkit::wait::try_until;
use capstan_testkit::wire::{Value, encode};
use std::io;
use std::path::Path;
use std::time::Duration;

const RATE: Topic = ("rate", "Queries per second of server CPU");
/// The vectors of `bench/embeddings`, which have length 1.
const SPACE: Space = Space { element_type: ElementType::Float32, dimensions: 384, metric: Metric::Cosine };
/// The first vectors of the file are the queries, and are not stored.
const QUERIES: usize = 500;
const NEIGHBOURS: usize = 10;
const BREADTHS: [usize; 12] = [10, 15, 22, 32, 48, 64, 96, 128, 192, 256, 384, 512];
const RECALLS: [f64; 2] = [0.95, 0.99];
const PIPELINE: usize = 16;
const LINKING_TIMEOUT: Duration = Duration::from_secs(3600);

/// The parameters of the scenario.
pub(crate) struct Plan<'a> {
    /// Capstan, and a Redis with vector sets.
    pub(crate) kinds: [&'a Kind; 2],
    /// The command line of a peer with search.
    pub(crate) peer: &'a str,
    pub(crate) embeddings: &'a Path,
    pub(crate) rounds: usize,
    /// The fraction of the vectors that is stored.
    pub(crate) scale: f64,
}

#[derive(Clone, Copy, PartialEq)]
enum Store {
    Index,
    VectorSet,
}

/// A query's vector, and the numbers of its true neighbours.
type Query<'a> = (&'a [u8], Vec<String>);

#[derive(Debug, Clone, Copy)]
struct Point {
    recall: f64,
    rate: f64,
}

impl Plan<'_> {
    pub(crate) fn run(&self) -> io::Result<(Vec<Configuration>, Vec<Row>)> {
        let unusable = |why: String| {
            io::Error::other(format!(
                "cannot use {}: {why}; bench/embeddings makes this file",
                self.embeddings.display()
            ))
        };
        let bytes = std::fs::read(self.embeddings).map_err(|why| unusable(why.to_string()))?;
        let vectors = Vec::from_iter(bytes.chunks_exact(SPACE.vector_bytes()));
        if vectors.len() < 2 * QUERIES || bytes.len() % SPACE.vector_bytes() != 0 {
            return Err(unusable(format!("it has {} bytes", bytes.len())));
        }
        let stored = &vectors
            [QUERIES..((vectors.len() as f64 * self.scale) as usize).clamp(2 * QUERIES, vectors.len())];
        let queries =
            Vec::from_iter(vectors[..QUERIES].iter().map(|query| (*query, true_neighbours(query, stored))));
        let running = [
            self.kinds[0].start()?,
            Running::from_command_line(self.peer)?,
            self.kinds[1].start_standalone(&[])?,
        ];
        let (servers, names) = (servers::of(&running), ["capstan", "redis search", "redis vector set"]);
        let stores = || servers.iter().zip([Store::Index, Store::Index, Store::VectorSet]);
        let (mut seconds, mut memory) = (Vec::new(), Vec::new());
        for ((server, store), name) in stores().zip(names) {
            say(format!("{name}: storing {} vectors", stored.len()));
            let (empty, began) = (at_rest(server)?, RealClock.boot());
            store.fill(server, stored)?;
            seconds.push(vec![RealClock.boot().since(began).as_secs_f64()]);
            memory.push(vec![at_rest(server)?.saturating_sub(empty) as f64 / stored.len() as f64]);
        }
        let mut rates = RECALLS.map(|_| vec![Vec::new(); servers.len()]);
        for _ in 0..self.rounds {
            for (position, (server, store)) in stores().enumerate() {
                let curve = store.curve(server, &queries)?;
                say(format!("{}: {curve:.3?}", names[position]));
                rates
                    .iter_mut()
                    .zip(RECALLS)
                    .for_each(|(rates, recall)| rates[position].push(rate_at(&curve, recall)));
            }
        }
        let mut rows = Vec::from_iter(rates.iter().zip(RECALLS).map(|(rates, recall)| {
            let name = format!("queries at recall {recall}");
            Row::compared(name.clone(), "queries a CPU second", Better::Higher, &names, rates)
                .captioned(RATE, name)
        }));
        let time =
            Row::compared("time until the graph is complete".into(), "s", Better::Lower, &names, &seconds);
        // An index and its key each have the vector, so the vector set is no peer here.
        let bytes = Row::compared(
            "memory".into(),
            "resident bytes a vector",
            Better::Lower,
            &names[..2],
            &memory[..2],
        );
        rows.extend([
            Row { bound: Some(0.7), ..time },
            Row { bound: Some(1.0), ..bytes.with_reference(names[2], memory.remove(2)) },
        ]);
        Ok((servers::configurations(&servers)?, rows))
    }
}

impl Store {
    /// Stores each vector under its number, and waits until all are in the graph.
    fn fill(self, server: &Server, vectors: &[&[u8]]) -> io::Result<()> {
        let write = |(number, vector): (usize, &&[u8])| match self {
            Self::Index => command(&format!("HSET,{number},v,<vector>"), vector),
            Self::VectorSet => {
                command(&format!("VADD,set,FP32,<vector>,{number},NOQUANT,EF,200,M,16"), vector)
            }
        };
        let (writes, mut admin) = (Vec::from_iter(vectors.iter().enumerate().map(write)), server.admin()?);
        if self == Self::VectorSet {
            return send(server, &writes).map(drop);
        }
        let create = format!(
            "FT.CREATE index SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM {} DISTANCE_METRIC COSINE",
            SPACE.dimensions
        );
        // A new cluster needs a moment to raise its feature level.
        try_until(READY_TIMEOUT, "FT.CREATE is refused", || admin.ok(&Vec::from_iter(create.split(' '))))?;
        send(server, &writes)?;
        try_until(LINKING_TIMEOUT, "the graph is incomplete", || {
            let info = admin.call(&["FT.INFO", "index"])?;
            let mut items =
                info.items().unwrap_or_default().iter().skip_while(|item| !is_text(item, "pending_vectors"));
            // Redis lacks this figure, and links a vector before it replies.
            match items.nth(1).and_then(Value::integer) {
                None | Some(0) => Ok(()),
                Some(pending) => Err(io::Error::other(format!("{pending} vectors are pending"))),
            }
        })
    }

    /// Measures ever broader searches, until they reach the highest of [`RECALLS`].
    fn curve(self, server: &Server, queries: &[Query<'_>]) -> io::Result<Vec<Point>> {
        let mut curve = Vec::new();
        for ef in BREADTHS {
            let template = match self {
                Self::Index => format!(
                    "FT.SEARCH,index,*=>[KNN {NEIGHBOURS} @v $v EF_RUNTIME {ef}],NOCONTENT,DIALECT,2,PARAMS,2,v,<vector>"
                ),
                Self::VectorSet => format!("VSIM,set,FP32,<vector>,COUNT,{NEIGHBOURS},EF,{ef},NOTHREAD"),
            };
            let before = Cpu::of(server.pid)?;
            let replies =
                send(server, &Vec::from_iter(queries.iter().map(|(vector, _)| command(&template, vector))))?;
            let rate = QUERIES as f64 * 1e9 / Cpu::of(server.pid)?.since(&before) as f64;
            let found = replies.iter().zip(queries).flat_map(|(reply, (_, neighbours))| {
                neighbours
                    .iter()
                    .filter(|name| reply.items().unwrap_or_default().iter().any(|item| is_text(item, name)))
            });
            let recall = found.count() as f64 / (QUERIES * NEIGHBOURS) as f64;
            curve.push(Point { recall, rate });
            if RECALLS.iter().all(|wanted| recall >= *wanted) {
                break;
            }
        }
        Ok(curve)
    }
}

fn is_text(value: &Value, text: &str) -> bool {
    value.bytes().is_some_and(|bytes| *bytes == *text.as_bytes())
}

/// Encodes the arguments between the commas of `template`.
fn command(template: &str, vector: &[u8]) -> Vec<u8> {
    encode(&Vec::from_iter(
        template.split(',').map(|word| if word == "<vector>" { vector } else { word.as_bytes() }),
    ))
}

fn send(server: &Server, commands: &[Vec<u8>]) -> io::Result<Vec<Value>> {
    let (mut wire, mut replies) = (server.admin()?.0, Vec::new());
    for batch in commands.chunks(PIPELINE) {
        wire.send(&batch.concat())?;
        for _ in batch {
            let reply = wire.value()?;
            if let Some(error) = reply.error() {
                return Err(io::Error::other(format!("`{}` answered {error}", server.command)));
            }
            replies.push(reply);
        }
    }
    Ok(replies)
}

fn true_neighbours(query: &[u8], stored: &[&[u8]]) -> Vec<String> {
    let kernel = Kernel::new(SPACE);
    let mut all = Vec::from_iter(stored.iter().map(|vector| kernel.distance(query, vector)).enumerate());
    let (nearest, ..) = all.select_nth_unstable_by(NEIGHBOURS, |left, right| left.1.total_cmp(&right.1));
    nearest.iter().map(|(number, _)| number.to_string()).collect()
}

/// Interpolates the rate at `recall`. It is NaN if the curve stays below.
fn rate_at(curve: &[Point], recall: f64) -> f64 {
    match curve.iter().position(|point| point.recall >= recall) {
        None => f64::NAN,
        Some(0) => curve[0].rate,
        Some(position) => {
            let (below, above) = (curve[position - 1], curve[position]);
            below.rate + (above.rate - below.rate) * (recall - below.recall) / (above.recall - below.recall)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_interpolated_but_never_extrapolated() {
        let curve = [Point { recall: 0.25, rate: 300.0 }, Point { recall: 0.75, rate: 100.0 }];
        assert_eq!([0.1, 0.5, 0.75].map(|recall| rate_at(&curve, recall)), [300.0, 200.0, 100.0]);
        assert!(rate_at(&curve, 0.8).is_nan());
    }
}
