//! Graphs in a server: an HNSW index, or a vector set.

use super::data::{SPACE, VECTOR_BYTES};
use super::{NEIGHBOURS, Subject};
use crate::proc::{Cpu, lifetime_cpu_seconds};
use crate::scenarios::memory::at_rest;
use crate::servers::{Running, Server};
use capstan_proto::env::{Clock, RealClock};
use capstan_testkit::wait::try_until;
use capstan_testkit::wire::{Value, encode};
use std::io;
use std::time::Duration;

const PIPELINE: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(3600);
/// The server's CPU for answering counts as building.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum StoreKind {
    Index,
    /// With this quantisation.
    Set(&'static str),
}

pub(super) struct Store {
    pub(super) running: Running,
    kind: StoreKind,
    ef_construction: usize,
    empty_bytes: u64,
}

impl Store {
    pub(super) fn start(
        running: Running,
        kind: StoreKind,
        ef_construction: usize,
    ) -> io::Result<Box<dyn Subject>> {
        let mut admin = running.server.admin()?;
        // A node without any persistence would store no graph.
        admin.ok(&["CONFIG", "SET", "save", "86400 1"])?;
        if kind == StoreKind::Index {
            let create = format!(
                "FT.CREATE index SCHEMA v VECTOR HNSW 8 TYPE FLOAT32 DIM {} DISTANCE_METRIC COSINE EF_CONSTRUCTION {ef_construction}",
                SPACE.dimensions
            );
            admin.ok(&Vec::from_iter(create.split(' ')))?;
        }
        Ok(Box::new(Self { empty_bytes: at_rest(&running.server)?, running, kind, ef_construction }))
    }

    pub(super) fn added_bytes(&self) -> io::Result<u64> {
        Ok(at_rest(&self.running.server)?.saturating_sub(self.empty_bytes))
    }

    /// Stops the server and starts it again. Returns the seconds from when the keys are loaded until an index's graph is
    /// complete. A vector set is loaded with its graph, so its whole start counts.
    pub(super) fn restart(&mut self) -> io::Result<f64> {
        let loading = self.running.stop_and_start(TIMEOUT)?;
        let loaded = RealClock.boot();
        self.await_links()?;
        Ok(if self.kind == StoreKind::Index { RealClock.boot().since(loaded) } else { loading }.as_secs_f64())
    }

    fn await_links(&self) -> io::Result<()> {
        if self.kind != StoreKind::Index {
            return Ok(());
        }
        let mut admin = self.running.server.admin()?;
        try_until(TIMEOUT, "the graph is incomplete", || {
            std::thread::park_timeout(POLL_INTERVAL);
            let info = admin.call(&["FT.INFO", "index"])?;
            // Redis links a vector before it replies.
            let is_unfinished = |[name, count]: &&[Value; 2]| {
                matches!(name.text().as_deref(), Some("pending_vectors" | "indexing"))
                    && count.integer() > Some(0)
            };
            let unfinished = info.items().unwrap_or_default().as_chunks().0.iter().find(is_unfinished);
            unfinished.map_or(Ok(()), |pair| Err(io::Error::other(format!("{pair:?}"))))
        })
    }
}

impl Subject for Store {
    fn add(&mut self, first: usize, vectors: &[u8]) -> io::Result<f64> {
        let writes = (first..).zip(vectors.chunks(VECTOR_BYTES)).map(|(number, vector)| match self.kind {
            StoreKind::Index => command(&format!("HSET,{number},v,<vector>"), vector),
            StoreKind::Set(quantization) => command(
                &format!("VADD,set,FP32,<vector>,{number},{quantization},EF,{}", self.ef_construction),
                vector,
            ),
        });
        let server = &self.running.server;
        let before = lifetime_cpu_seconds(server.pid)?;
        send(server, &Vec::from_iter(writes))?;
        self.await_links()?;
        Ok(lifetime_cpu_seconds(server.pid)? - before)
    }

    fn search(&mut self, queries: &[u8], ef: usize) -> io::Result<(f64, Vec<Vec<usize>>)> {
        let template = match self.kind {
            StoreKind::Index => format!(
                "FT.SEARCH,index,*=>[KNN {NEIGHBOURS} @v $v EF_RUNTIME {ef}],NOCONTENT,TIMEOUT,60000,DIALECT,2,PARAMS,2,v,<vector>"
            ),
            StoreKind::Set(_) => format!("VSIM,set,FP32,<vector>,COUNT,{NEIGHBOURS},EF,{ef},NOTHREAD"),
        };
        let server = &self.running.server;
        let before = Cpu::of(server.pid)?;
        let replies = send(
            server,
            &Vec::from_iter(queries.chunks(VECTOR_BYTES).map(|vector| command(&template, vector))),
        )?;
        let seconds = Cpu::of(server.pid)?.since(&before) as f64 / 1e9;
        let number = |item: &Value| str::from_utf8(item.bytes()?).ok()?.parse().ok();
        Ok((
            seconds,
            replies
                .iter()
                .map(|reply| reply.items().unwrap_or_default().iter().filter_map(number).collect())
                .collect(),
        ))
    }

    fn as_store(&mut self) -> Option<&mut Store> {
        Some(self)
    }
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
