//! The time of each server's own atomic slot migration, without persistence or clients.
//!
//! The slots move from the first shard to the second in one round, and back in the next. A move is timed until the
//! target's primary serves its keys.

use super::cluster::Cluster;
use super::{Measured, scaled};
use crate::admin::Admin;
use crate::engine::now;
use crate::launch::say;
use crate::page::{count, server_name};
use crate::report::Row;
use crate::servers::{Kind, READY_TIMEOUT};
use crate::stats::paired_ratio;
use capstan_proto::slot::Slot;
use capstan_testkit::wait::try_until;
use std::io;

/// The slots from 0 to this one move. The first shard keeps some, so that Redis leaves it a primary.
const LAST_SLOT: u16 = 4999;
const KEYS: u32 = 1_000_000;
const VALUE_BYTES: usize = 100;
/// Number of keys written at once.
const CHUNK: usize = 1000;

/// Compares `capstan` with each of `peers`, which must be Redis 8.4, Valkey 9 or later.
pub(super) fn run(capstan: &Kind, peers: &[Kind], rounds: usize, scale: f64) -> io::Result<Measured> {
    let names = (0_u64..).map(|number| format!("key:{number}"));
    let moving = names.filter(|key| Slot::of_key(key.as_bytes()).number() <= LAST_SLOT);
    let keys = Vec::from_iter(moving.take(scaled(KEYS, scale) as usize));
    let mut clusters =
        [capstan].into_iter().chain(peers).map(Cluster::start).collect::<io::Result<Vec<_>>>()?;
    clusters.iter_mut().try_for_each(|cluster| prepare(cluster, &keys))?;
    let mut seconds = vec![Vec::new(); clusters.len()];
    for round in 0..rounds {
        for (cluster, seconds) in clusters.iter().zip(&mut seconds) {
            let took = time_move(cluster, round % 2, &keys)?;
            say(format!("round {}: {} took {took:.2} s", round + 1, cluster.configuration.name));
            seconds.push(took);
        }
    }
    let row = |(peer, theirs): (&Kind, &Vec<f64>)| {
        Row {
            name: format!("atomic move, beside {}", peer.name()),
            unit: "s",
            result: paired_ratio(&seconds[0], theirs),
            capstan: seconds[0].clone(),
            redis: theirs.clone(),
            ..Row::default()
        }
        .with_columns([capstan.name(), peer.name()])
        .captioned(
            ("time", "Duration of an atomic slot migration, in seconds"),
            format!("{} keys, beside {}", count(keys.len() as u64), server_name(peer.name())),
        )
    };
    let servers = clusters.iter().map(|cluster| cluster.configuration.clone()).collect();
    Ok((servers, peers.iter().zip(&seconds[1..]).map(row).collect()))
}

/// Turns off Capstan's WAL, and writes `keys` to the first shard.
fn prepare(cluster: &mut Cluster, keys: &[String]) -> io::Result<()> {
    for node in &cluster.nodes {
        Admin::connect(*node)?.ok(&["CONFIG", "SET", "appendonly", "no"])?;
    }
    let reported = cluster.configuration.settings.iter_mut().filter(|(name, _)| name == "appendonly");
    reported.for_each(|(_, value)| "no".clone_into(value));
    let (mut admin, value) = (Admin::connect(cluster.primaries[0].address)?, "v".repeat(VALUE_BYTES));
    for chunk in keys.chunks(CHUNK) {
        admin.pipeline(&Vec::from_iter(chunk.iter().map(|key| ["SET", key, &value])))?;
    }
    wait_until_settled(cluster, [keys.len() as u64, 0])
}

/// Moves the slots from shard `from`, 0 or 1, to the other of the two. Returns the time in seconds.
fn time_move(cluster: &Cluster, from: usize, keys: &[String]) -> io::Result<f64> {
    let mut reader = Admin::connect(cluster.primaries[1 - from].address)?;
    let began = now();
    begin_move(cluster, from)?;
    try_until(READY_TIMEOUT, "the keys at the target", || match reader.call(&["EXISTS", &keys[0]])? {
        reply if reply.integer() == Some(1) => Ok(()),
        reply => Err(io::Error::other(format!("EXISTS gave {reply:?}"))),
    })?;
    let took = (now() - began) as f64 / 1e9;
    let mut expected = [keys.len() as u64; 2];
    expected[from] = 0;
    wait_until_settled(cluster, expected).map(|()| took)
}

fn begin_move(cluster: &Cluster, from: usize) -> io::Result<()> {
    let (source, target, last) =
        (&cluster.primaries[from], &cluster.primaries[1 - from], LAST_SLOT.to_string());
    if let Some(capstan) = &cluster.capstan {
        let (from, to, slots) = ((1 + from).to_string(), (2 - from).to_string(), format!("0-{last}"));
        return capstan.admin.try_run(&["move-slots", &from, &to, &slots, "--no-wait"]).map(drop);
    }
    if cluster.configuration.name == "valkey" {
        return Admin::connect(source.address)?.ok(&[
            "CLUSTER",
            "MIGRATESLOTS",
            "SLOTSRANGE",
            "0",
            &last,
            "NODE",
            &target.id,
        ]);
    }
    Admin::connect(target.address)?.text(&["CLUSTER", "MIGRATION", "IMPORT", "0", &last]).map(drop)
}

/// Waits until the first two shards have `expected` keys, and every copy agrees. The next move then competes with
/// no cleanup.
fn wait_until_settled(cluster: &Cluster, expected: [u64; 2]) -> io::Result<()> {
    try_until(READY_TIMEOUT, "the expected keys", || {
        let keys_at = |address| Admin::connect(address)?.keys();
        let primaries = [keys_at(cluster.primaries[0].address)?, keys_at(cluster.primaries[1].address)?];
        let all = cluster.nodes.iter().map(|node| keys_at(*node)).sum::<io::Result<u64>>()?;
        match primaries == expected && all == 2 * (expected[0] + expected[1]) {
            true => Ok(()),
            false => Err(io::Error::other(format!("the primaries have {primaries:?}, and all nodes {all}"))),
        }
    })
}
