//! A standby that follows a source under load: its lag, the bytes on its link, and the source's CPU.

use super::clusters::{Cluster, Wal};
use super::{POLL_INTERVAL, ratio_row, time_row};
use crate::commands::{CommandKind, Commands, Keys};
use crate::engine::{Engine, histogram, now, pause};
use crate::launch::say;
use crate::paced::{self, Source, StopCondition, Stream};
use crate::proc::Cpu;
use crate::report::{Row, short};
use crate::scenarios::{CONNECTIONS, VALUE_BYTES, check, load, no_errors};
use crate::servers::{Kind, READY_TIMEOUT, Server};
use crate::stats::Latency;
use capstan_testkit::proxy::LongLink;
use capstan_testkit::wire::info_field;
use std::collections::VecDeque;
use std::io;
use std::time::Duration;

const KEYS: u64 = 100_000;
const WRITES_PER_SECOND: f64 = 20_000.0;
const LOAD_SECONDS: f64 = 5.0;
/// The pipeline depth and the number of SETs of each measurement of CPU.
const DEPTHS: [(usize, f64); 2] = [(1, 50_000.0), (16, 300_000.0)];
const LAG_ROUND_TRIPS_MAX: u32 = 3;
const BYTES_BOUND: f64 = 1.2;
const CPU_BOUND: f64 = 1.2;

fn writes(seed: u64) -> Commands {
    Commands::new(&[CommandKind::Set], "key:", Keys::random(KEYS, seed), VALUE_BYTES)
}

/// Measures the lag under a steady load, and compares the link's bytes with the growth of the source's WAL.
pub(super) fn lag_and_bytes(
    source: &Cluster,
    standby: &Cluster,
    link: &LongLink,
    rounds: usize,
    scale: f64,
) -> io::Result<[Row; 2]> {
    let (primary, duration) = (source.primary(), Duration::from_secs_f64((LOAD_SECONDS * scale).max(1.0)));
    let (mut lags_ms, mut bytes) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        let mut engine = Engine::connect(primary.address, CONNECTIONS)?;
        let stream = Stream {
            source: Source::Commands(writes(round as u64)),
            conns: 0..CONNECTIONS,
            starts: Duration::ZERO,
            rate: WRITES_PER_SECOND,
            burst: 1,
            limit: u64::MAX,
        };
        let (link_before, wal_before) = (link.carried_bytes(), wal_bytes(primary)?);
        let (lag, sent) = std::thread::scope(|scope| {
            let probe = scope.spawn(|| probe_lag(primary, standby.primary(), duration));
            let samples = paced::run(&mut engine, vec![stream], StopCondition::After(duration))?;
            let lag = probe.join().map_err(|_| io::Error::other("the probe of the lag has panicked"))??;
            io::Result::Ok((lag, samples[0].len() as u64 + lag.count))
        })?;
        no_errors(primary, &mut engine)?;
        source.level(Some(standby))?;
        let logged = wal_bytes(primary)?.checked_sub(wal_before);
        let logged = logged.ok_or_else(|| io::Error::other("a checkpoint has truncated the source's WAL"))?;
        let per_write = [link.carried_bytes() - link_before, logged].map(|all| all as f64 / sent as f64);
        let [on_link, in_wal] = per_write.map(short);
        say(format!(
            "round {}: lag {lag}; bytes per SET: {on_link} on the link, {in_wal} in the WAL",
            round + 1
        ));
        lags_ms.push(lag.p99 / 1e3);
        bytes.push(per_write);
    }
    Ok([
        time_row("lag at p99, 20,000 SETs a second", lags_ms, LAG_ROUND_TRIPS_MAX),
        ratio_row("bytes on the link", "bytes per SET", ["link", "WAL"], &bytes, Some(BYTES_BOUND))
            .captioned(
                ("bytes", "Bytes per SET on a standby's link, in both directions"),
                "20,000 SETs a second",
            ),
    ])
}

fn wal_bytes(server: &Server) -> io::Result<u64> {
    let info = server.admin()?.text(&["INFO", "persistence"])?;
    let bytes = info_field(&info, "aof_current_size").and_then(|bytes| bytes.parse().ok());
    bytes.ok_or_else(|| io::Error::other("INFO names no aof_current_size"))
}

/// Writes timestamps to `source` for `duration`. The lag of each is the time until `standby` shows that
/// timestamp or a later one, so a stall counts against every write during it.
fn probe_lag(source: &Server, standby: &Server, duration: Duration) -> io::Result<Latency> {
    let (mut source, mut standby) = (source.admin()?, standby.admin()?);
    let (mut lags, mut unseen) = (histogram(), VecDeque::new());
    let end = now() + duration.as_nanos() as u64;
    loop {
        let time = now();
        if time < end {
            source.ok(&["SET", "stamp", &time.to_string()])?;
            unseen.push_back(time);
        } else if unseen.is_empty() {
            return Ok(Latency::of(&lags));
        } else if Duration::from_nanos(time - end) > READY_TIMEOUT {
            return Err(io::Error::other(format!("the standby lags by more than {READY_TIMEOUT:?}")));
        }
        let reply = standby.call(&["GET", "stamp"])?;
        if let Some(error) = reply.error() {
            return Err(io::Error::other(format!("the standby answered GET with {error}")));
        }
        let shown: u64 = reply.text().and_then(|text| text.parse().ok()).unwrap_or(0);
        let (seen, seen_at) = (unseen.partition_point(|stamp| *stamp <= shown), now());
        unseen.drain(..seen).for_each(|stamp| lags.saturating_record(seen_at - stamp));
        pause(POLL_INTERVAL);
    }
}

/// Compares the CPU per SET of `source`, which has a replica and a standby, with a primary that has two replicas.
pub(super) fn cpu(
    kind: &Kind,
    source: &Cluster,
    standby: &Cluster,
    rounds: usize,
    scale: f64,
) -> io::Result<Vec<Row>> {
    let local = Cluster::start(kind, 2, Wal::On)?;
    let sides = [(source, Some(standby)), (&local, None)];
    for (cluster, standby) in sides {
        cluster.primary().admin()?.ok(&["FLUSHALL"])?;
        load(cluster.primary(), "key:", KEYS, VALUE_BYTES)?;
        cluster.level(standby)?;
    }
    let mut rows = Vec::new();
    for (pipeline, ops) in DEPTHS {
        let (ops, mut runs) = (((ops * scale) as u64).max(10_000), vec![[0.0; 2]; rounds]);
        for (round, run) in runs.iter_mut().enumerate() {
            for side in [round % 2, 1 - round % 2] {
                let (cluster, standby) = sides[side];
                let primary = cluster.primary();
                let mut engine = Engine::connect(primary.address, CONNECTIONS)?;
                let before = Cpu::of(primary.pid)?;
                let closed = engine.closed(&mut writes(round as u64), pipeline, ops)?;
                cluster.level(standby)?;
                run[side] = Cpu::of(primary.pid)?.since(&before) as f64 / 1e3 / ops as f64;
                check(primary, CommandKind::Set, &closed, VALUE_BYTES)?;
            }
            let [remote, local] = (*run).map(short);
            say(format!(
                "round {}: P{pipeline} {remote} us with a standby, {local} with a replica",
                round + 1
            ));
        }
        let (name, columns) = (format!("CPU per SET, pipeline {pipeline}"), ["standby", "further replica"]);
        let row = ratio_row(&name, "us of the primary's CPU", columns, &runs, Some(CPU_BOUND));
        rows.push(row.captioned(("cpu", "The source's CPU per SET, in µs"), format!("pipeline {pipeline}")));
    }
    Ok(rows)
}
