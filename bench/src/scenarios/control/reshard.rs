//! The time of the tutorial's `redis-cli --cluster reshard`, which moves slots key by key.
//!
//! The slots move from the first shard to the second in one round, and back in the next. The same `redis-cli`
//! drives every cluster.

use super::cluster::{Cluster, cluster_tool};
use super::{Measured, scaled};
use crate::admin::Admin;
use crate::engine::now;
use crate::launch::say;
use crate::page::{count, server_name};
use crate::report::Row;
use crate::servers::Kind;
use crate::stats::paired_ratio;
use std::io;
use std::path::Path;

const SLOTS: u32 = 1000;
const KEYS: u64 = 100_000;
/// Number of keys written at once.
const CHUNK: usize = 1000;
/// The highest acceptable ratio of Capstan's time to that of Redis.
const BOUND: f64 = 3.0;

/// Compares `capstan` with each of `peers`. The first peer is Redis, for which the target is set.
pub(super) fn run(capstan: &Kind, peers: &[Kind], rounds: usize, scale: f64) -> io::Result<Measured> {
    let Some(Kind::Redis { binary }) = peers.first() else { return Err(io::Error::other("Redis is needed")) };
    let (cli, slots) = (binary.with_file_name("redis-cli"), scaled(SLOTS, scale));
    let clusters = [capstan].into_iter().chain(peers).map(Cluster::start).collect::<io::Result<Vec<_>>>()?;
    clusters.iter().try_for_each(load)?;
    let mut seconds = vec![Vec::new(); clusters.len()];
    for round in 0..rounds {
        for (cluster, seconds) in clusters.iter().zip(&mut seconds) {
            let took = reshard(cluster, &cli, slots, round % 2)?;
            say(format!(
                "round {}: {} moved {slots} slots in {took:.2} s",
                round + 1,
                cluster.configuration.name
            ));
            seconds.push(took);
        }
    }
    let row = |(index, peer): (usize, &Kind)| {
        Row {
            name: format!("reshard, beside {}", peer.name()),
            unit: "s",
            result: paired_ratio(&seconds[0], &seconds[1 + index]),
            bound: (index == 0).then_some(BOUND),
            capstan: seconds[0].clone(),
            redis: seconds[1 + index].clone(),
            notes: Vec::new(),
            ..Row::default()
        }
        .with_columns([capstan.name(), peer.name()])
        .captioned(
            ("time", "Duration of redis-cli --cluster reshard, in seconds"),
            format!("{} slots, beside {}", count(slots.into()), server_name(peer.name())),
        )
    };
    let servers = clusters.iter().map(|cluster| cluster.configuration.clone()).collect();
    Ok((servers, peers.iter().enumerate().map(row).collect()))
}

fn load(cluster: &Cluster) -> io::Result<()> {
    let keys = Vec::from_iter((0..KEYS).map(|number| format!("key:{number}")));
    for primary in &cluster.primaries {
        let sets = Vec::from_iter(keys.iter().filter(|key| primary.owns(key)).map(|key| ["SET", key, key]));
        let mut admin = Admin::connect(primary.address)?;
        sets.chunks(CHUNK).try_for_each(|chunk| admin.pipeline(chunk).map(drop))?;
    }
    key_counts(cluster).map(drop)
}

/// Returns the number of keys of each primary. Fails unless they add up to all keys.
fn key_counts(cluster: &Cluster) -> io::Result<Vec<u64>> {
    let counts = cluster.primaries.iter().map(|primary| Admin::connect(primary.address)?.keys());
    let counts = counts.collect::<io::Result<Vec<u64>>>()?;
    match counts.iter().sum() {
        KEYS => Ok(counts),
        sum => Err(io::Error::other(format!("{} has {sum} of {KEYS} keys", cluster.configuration.name))),
    }
}

/// Moves `slots` slots from shard `from`, 0 or 1, to the other of the two. Returns the time in seconds.
fn reshard(cluster: &Cluster, cli: &Path, slots: u32, from: usize) -> io::Result<f64> {
    let (source, target, before) =
        (&cluster.primaries[from], &cluster.primaries[1 - from], key_counts(cluster)?);
    let line = format!(
        "reshard {} --cluster-from {} --cluster-to {} --cluster-slots {slots}",
        source.address, source.id, target.id
    );
    let began = now();
    cluster_tool(cli, &line)?;
    let took = (now() - began) as f64 / 1e9;
    match key_counts(cluster)?[from] < before[from] {
        true => Ok(took),
        false => Err(io::Error::other(format!("{} has moved no keys", cluster.configuration.name))),
    }
}
