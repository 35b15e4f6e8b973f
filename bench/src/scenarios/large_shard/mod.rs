//! Maintenance of a large shard under writes: the time, peak memory, peak disk and clients' p99.9 of each step.
//!
//! The kinds of server run one after the other, because two copies of the shard fill much of the memory.

mod nodes;

use super::resync::joined;
use super::{CONNECTIONS, disk, load};
use crate::commands::{CommandKind, Commands, Keys};
use crate::engine::{Engine, now, pause};
use crate::launch::say;
use crate::paced::{self, Sample, Source, StopCondition, Stream};
use crate::report::{Better, Row, Topic};
use crate::servers::{Configuration, Kind};
use crate::stats::Latency;
use nodes::{Node, Shard};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

const WRITES_PER_SECOND: f64 = 5000.0;
/// The approximate memory of a key beside its value.
const KEY_OVERHEAD_BYTES: u64 = 56;
/// The absent replica misses 200 MB of 6 GiB.
const MISSED_SHARE: u64 = 32;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
const CATCH_UP_RATIO_MAX: f64 = 1.2;
const STEPS: [&str; 7] =
    ["Start", "Start until in sync", "Planned stop", "Rolling restart", "Full sync", "Checkpoint", "Backup"];

/// The options of the `large-shard` scenario.
#[derive(clap::Args, Debug, Clone, Copy)]
pub(crate) struct Plan {
    /// Size of the shard. The machine needs three times as much memory, and six times as much disk.
    #[arg(long, default_value_t = 6144, value_parser = clap::value_parser!(u64).range(1..=1 << 20))]
    pub(crate) mib: u64,
    /// Size of each value.
    #[arg(long, default_value_t = 980, value_parser = clap::value_parser!(u16).range(1..=16_384))]
    pub(crate) value_bytes: u16,
}

/// The cost of one step. Memory and disk are the peaks of the node that has more.
#[derive(Clone, Default)]
struct Cost {
    seconds: f64,
    memory_bytes: u64,
    disk_bytes: u64,
    writes: Vec<Sample>,
}

impl Cost {
    fn then(mut self, next: &Self) -> Self {
        self.seconds += next.seconds;
        self.record_usage((next.memory_bytes, next.disk_bytes));
        self.writes.extend(&next.writes);
        self
    }

    fn record_usage(&mut self, (memory_bytes, disk_bytes): (u64, u64)) {
        (self.memory_bytes, self.disk_bytes) =
            (self.memory_bytes.max(memory_bytes), self.disk_bytes.max(disk_bytes));
    }

    /// Returns the figures in the order of `MEASURES`.
    fn figures(&self) -> [f64; 4] {
        let gib = |bytes| bytes as f64 / f64::from(1 << 30);
        [
            self.seconds,
            gib(self.memory_bytes),
            gib(self.disk_bytes),
            Latency::within(&self.writes, 0..u64::MAX).p999 / 1e3,
        ]
    }
}

const MEASURES: [(Topic, &str); 4] = [
    (("time", "Duration, in seconds"), "s"),
    (("memory", "Peak memory of one node, in GiB"), "GiB"),
    (("disk", "Peak size of one node's files, in GiB"), "GiB"),
    (("tail", "Writers' p99.9 latency, in ms"), "ms"),
];

impl Plan {
    /// Measures each of `kinds`, of which Capstan is the first.
    pub(crate) fn run(self, kinds: &[Kind]) -> io::Result<(Vec<Configuration>, Vec<Row>)> {
        let (mut servers, mut figures, mut rows) = (Vec::new(), Vec::new(), Vec::new());
        for kind in kinds {
            let shard = Shard::start(kind)?;
            servers.push(shard.nodes[0].server.configuration()?);
            figures.push(self.maintain(&shard)?.map(|cost| cost.figures()));
        }
        for (measure, (topic, unit)) in MEASURES.into_iter().enumerate() {
            for (step, name) in STEPS.into_iter().enumerate() {
                let runs = Vec::from_iter(figures.iter().map(|of_kind| vec![of_kind[step][measure]]));
                let row = Row::compared(format!("{name}: {}", topic.0), unit, Better::Lower, kinds, &runs);
                rows.push(row.captioned(topic, name));
            }
        }
        let [[loaded_seconds, ..], [in_sync_seconds, ..], ..] = figures[0];
        let ratio =
            Row::single("in sync, by the time to load".to_owned(), "times", in_sync_seconds / loaded_seconds);
        rows.push(Row { bound: Some(CATCH_UP_RATIO_MAX), ..ratio });
        Ok((servers, rows))
    }

    fn keys(self) -> u64 {
        (self.mib << 20) / (u64::from(self.value_bytes) + KEY_OVERHEAD_BYTES)
    }

    /// Returns the costs in the order of `STEPS`.
    fn maintain(self, shard: &Shard) -> io::Result<[Cost; 7]> {
        let [first, second] = &shard.nodes;
        for node in &shard.nodes {
            node.server.admin()?.ok(&["CONFIG", "SET", "auto-aof-rewrite-percentage", "0"])?;
        }
        load(&first.server, "key:", self.keys(), self.value_bytes.into())?;
        second.until_in_sync(first)?;
        disk::rewrite(&second.server)?;
        let checkpoint = self.measure("checkpoint", shard, first, || disk::rewrite(&first.server))?;
        let backup = self.measure("backup", shard, first, || shard.back_up(first))?;
        first.remove(&["backup", "dump.rdb"])?;

        let replica_stop = self.measure("replica stops", shard, first, || second.stop())?;
        load(&first.server, "new:", self.keys() / MISSED_SHARE, self.value_bytes.into())?;
        let start = self.measure("replica starts", shard, first, || second.start_again())?;
        let in_sync =
            start.clone().then(&self.measure("replica syncs", shard, first, || second.until_in_sync(first))?);
        let failover = self.measure("failover", shard, first, || second.take_over())?;
        let planned_stop = failover.then(&self.measure("old primary stops", shard, second, || first.stop())?);
        let rejoin = || first.start_again().and_then(|()| first.until_in_sync(second));
        let rejoined = self.measure("old primary rejoins", shard, second, rejoin)?;
        let rolling_restart = replica_stop.then(&in_sync).then(&planned_stop).then(&rejoined);

        first.stop()?;
        first.remove(&["node/data", "appendonlydir", "dump.rdb"])?;
        let full_sync =
            self.measure("full sync", shard, second, || rejoin().and_then(|()| first.until_on_disk()))?;
        let (copied, wanted) = (first.server.admin()?.keys()?, self.keys() + self.keys() / MISSED_SHARE);
        if copied < wanted {
            return Err(io::Error::other(format!(
                "{} ends with {copied} of {wanted} keys",
                first.server.name
            )));
        }
        Ok([start, in_sync, planned_stop, rolling_restart, full_sync, checkpoint, backup])
    }

    /// Runs `work` while clients overwrite random keys on `primary`.
    fn measure(
        self,
        name: &str,
        shard: &Shard,
        primary: &Node,
        work: impl FnOnce() -> io::Result<()> + Send,
    ) -> io::Result<Cost> {
        let (mut engine, is_done) =
            (Engine::connect(primary.server.address, CONNECTIONS)?, AtomicBool::new(false));
        let commands = Commands::new(
            &[CommandKind::Set],
            "key:",
            Keys::random(self.keys(), now()),
            self.value_bytes.into(),
        );
        let (source, conns, rate) = (Source::Commands(commands), 0..CONNECTIONS, WRITES_PER_SECOND);
        let writers = Stream { source, conns, starts: Duration::ZERO, rate, burst: 1, limit: u64::MAX };
        let cost = std::thread::scope(|scope| {
            let sampling = scope.spawn(|| {
                let mut peaks = Cost::default();
                while !is_done.load(SeqCst) {
                    shard.nodes.iter().for_each(|node| peaks.record_usage(node.usage()));
                    pause(SAMPLE_INTERVAL);
                }
                Ok(peaks)
            });
            let working = scope.spawn(|| {
                let (began, worked) = (now(), work());
                is_done.store(true, SeqCst);
                worked.map(|()| (now() - began) as f64 / 1e9)
            });
            let writes = paced::run(&mut engine, vec![writers], StopCondition::Until(&is_done))?.concat();
            io::Result::Ok(Cost { seconds: joined(working)?, writes, ..joined(sampling)? })
        })?;
        // After a failover, the old primary redirects.
        if let Some(error) = engine.take_tally().first_error.filter(|error| !error.contains("MOVED")) {
            return Err(io::Error::other(format!("{}, {name}: a write got {error}", primary.server.name)));
        }
        let [seconds, memory, disk, tail] = cost.figures();
        say(format!(
            "{}, {name}: {seconds:.1} s, {memory:.1} GiB of memory, {disk:.1} GiB of files, p99.9 {tail:.1} ms",
            primary.server.name
        ));
        Ok(cost)
    }
}
