//! The CPU of a tag query while indexed keys migrate to its node, against the CPU before the migration.

use super::{Plan, agreed_total, command, create_index, reported};
use crate::commands::{Commands, Keys};
use crate::proc::Cpu;
use crate::report::{Better, Row};
use crate::scenarios::load::Load;
use crate::servers::{Kind, READY_TIMEOUT, Server};
use capstan_testkit::dev::{DevCluster, Shape};
use capstan_testkit::wait::try_until;
use std::io;

const NAME: &str = "CPU of a tag query during a migration, against before it";
const TARGET_DOCUMENTS: f64 = 200_000.0;
/// The source's documents have a kilobyte each, so they take five minutes at `MIGRATION_RATE`.
const SOURCE_DOCUMENTS: u64 = 20_000;
const MIGRATION_RATE: &str = "64kb";
/// Number of queries in a round.
const QUERIES: f64 = 2_000.0;

impl Plan<'_> {
    /// Measures both nodes. The figure includes the copy's own CPU, which is small at its low rate.
    pub(super) fn during_migration(&self) -> io::Result<Option<Row>> {
        let Kind::CapstanCluster { binary, meta } = self.capstan else { return Ok(None) };
        if !NAME.contains(self.only) {
            return Ok(None);
        }
        let cluster =
            DevCluster::start_program(binary.clone(), Shape { shards: 2, replicas: 0, meta: *meta }, &[])?;
        let server = |shard: usize| self.capstan.server_at(cluster.nodes()[shard], "");
        let run = |line: &str| cluster.admin.try_run(&Vec::from_iter(line.split(' ')));
        let (source, target) = (server(0)?, server(1)?);
        create_index(&target)?;
        store(&source, "b", SOURCE_DOCUMENTS, &"x".repeat(1000))?;
        store(&target, "a", self.load(TARGET_DOCUMENTS).ops, "")?;
        let before = self.query_cpu(&source, &target)?;

        let terms = indexed_terms(&target)?;
        run(&format!("settings set migration-rate {MIGRATION_RATE}"))?;
        run("move-slots 1 2 0-7999 --no-wait")?;
        try_until(READY_TIMEOUT, "the migration does not start", || {
            if indexed_terms(&target)? > terms { Ok(()) } else { Err(io::Error::other("no key has arrived")) }
        })?;
        let during = self.query_cpu(&source, &target)?;
        if !run("migrations")?.contains("copying") {
            return Err(io::Error::other("the migration ended before the queries: use fewer --rounds"));
        }
        let (unit, columns) = ("us of server CPU an operation", ["during", "before"]);
        let row = Row::compared(NAME.into(), unit, Better::Lower, &columns, &[during, before]);
        Ok(Some(reported(Row { bound: Some(1.5), ..row })))
    }

    /// Returns the microseconds of CPU per query in each round.
    fn query_cpu(&self, source: &Server, target: &Server) -> io::Result<Vec<f64>> {
        let query = command("FT.SEARCH", "@lemma:{a0}", "");
        if agreed_total(&[target], &query)? != 1 {
            return Err(io::Error::other("the tag query does not find its one document"));
        }
        let words = [Vec::from_iter(query.into_iter().map(String::from))];
        let (load, mut rounds) = (Load { connections: 1, ..self.load(QUERIES) }, Vec::new());
        for _ in 0..self.rounds {
            let start = Cpu::of(source.pid)?;
            let target_us =
                load.alternate(&[target], NAME, || Commands::of_words(&words, Keys::Sequence(0)))?[0].0;
            rounds.push(target_us + Cpu::of(source.pid)?.since(&start) as f64 / 1e3 / load.ops as f64);
        }
        Ok(rounds)
    }
}

/// Stores `count` documents in the slot of `hash_tag`, each with a tag of its own.
fn store(server: &Server, hash_tag: &str, count: u64, padding: &str) -> io::Result<()> {
    let document = |number| (format!("key:{{{hash_tag}}}{number}"), format!("{hash_tag}{number}"));
    let (mut admin, documents) = (server.admin()?, Vec::from_iter((0..count).map(document)));
    for batch in documents.chunks(200) {
        let writes =
            batch.iter().map(|(key, tag)| ["HSET", key.as_str(), "lemma", tag.as_str(), "padding", padding]);
        if let Some(why) = admin.pipeline(&Vec::from_iter(writes))?.iter().find_map(|reply| reply.error()) {
            return Err(io::Error::other(format!("HSET is refused: {why}")));
        }
    }
    Ok(())
}

/// Returns the number of tags that the nodes have indexed, including those of keys that are still migrating.
fn indexed_terms(server: &Server) -> io::Result<i64> {
    let info = server.admin()?.call(&["FT.INFO", "idx"])?;
    let mut pairs = info.items().unwrap_or_default().as_chunks::<2>().0.iter();
    let terms = pairs.find(|pair| pair[0].text().as_deref() == Some("num_terms"));
    terms.and_then(|pair| pair[1].integer()).ok_or_else(|| io::Error::other(format!("FT.INFO says {info:?}")))
}
