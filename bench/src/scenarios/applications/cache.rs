//! A cache at its memory limit: CPU per SET while it evicts, resident memory, and hit rates on a Zipf load.

use super::Plan;
use crate::commands::{CommandKind, Commands, Keys};
use crate::engine::Engine;
use crate::proc::resident_bytes;
use crate::report::{Better, Row, short};
use crate::scenarios::ratios::Cell;
use crate::scenarios::{CONNECTIONS, VALUE_BYTES, check};
use crate::servers::Server;
use crate::stats::median;
use capstan_testkit::wire::{Value, info_field};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::io;

const MIB: u64 = 1 << 20;
/// `maxmemory` while CPU and resident memory are measured.
const LIMIT: u64 = 128 * MIB;
/// A key range so large that nearly every SET creates a new key.
const KEY_RANGE: u64 = 1 << 32;
/// `maxmemory` while hit rates are measured. With values of `ZIPF_VALUE_BYTES`, each server holds about a
/// tenth of the keys.
const ZIPF_LIMIT: u64 = 64 * MIB;
const ZIPF_VALUE_BYTES: usize = 1000;
const ZIPF_KEYS: u64 = 500_000;
/// Reads sent at once.
const CHUNK: usize = 100;

fn configure(server: &Server, policy: &str, limit: u64) -> io::Result<()> {
    let mut admin = server.admin()?;
    admin.ok(&["FLUSHALL"])?;
    admin.ok(&["CONFIG", "SET", "maxmemory-policy", policy])?;
    admin.ok(&["CONFIG", "SET", "maxmemory", &limit.to_string()])
}

pub(super) fn evicting(plan: &Plan<'_>, servers: &[&Server]) -> io::Result<Vec<Row>> {
    for server in servers {
        configure(server, "allkeys-lru", LIMIT)?;
        let mut commands = Commands::new(&[CommandKind::Set], "key:", Keys::Sequence(0), VALUE_BYTES);
        let closed = Engine::connect(server.address, CONNECTIONS)?.closed(&mut commands, 16, LIMIT / 48)?;
        check(server, CommandKind::Set, &closed, VALUE_BYTES)?;
        if info_field(&server.admin()?.text(&["INFO", "stats"])?, "evicted_keys")
            .is_none_or(|keys| keys == "0")
        {
            return Err(io::Error::other(format!("{} has evicted nothing", server.name)));
        }
    }
    let cell =
        Cell { command: CommandKind::Set, pipeline: 16, ops: plan.scaled(1_000_000), bound: Some(0.6) };
    let cpu = plan.cpu(servers, "SET evicting", cell, KEY_RANGE)?;
    let resident = servers.iter().map(|server| Ok(vec![resident_bytes(server.pid)? as f64 / MIB as f64]));
    let resident = resident.collect::<io::Result<Vec<_>>>()?;
    let memory = Row::compared(
        "resident MiB, evicting".into(),
        "MiB, with a maxmemory of 128",
        Better::Lower,
        servers,
        &resident,
    );
    let memory = Row { bound: Some(1.0), ..memory }
        .captioned(("memory", "Resident memory while evicting, in MiB"), "maxmemory 128mb");
    Ok(vec![cpu, memory])
}

pub(super) fn hits(plan: &Plan<'_>, servers: &[&Server]) -> io::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for policy in ["allkeys-lru", "allkeys-lfu"] {
        let mut rates = Vec::new();
        for server in servers {
            configure(server, policy, ZIPF_LIMIT)?;
            let (reads, mut rng) = (plan.scaled(1_000_000), SmallRng::seed_from_u64(1));
            hit_rate(server, reads, &mut rng)?;
            let rate = hit_rate(server, reads, &mut rng)?;
            (plan.print)(format!("{:<8} {policy}: {} % hits", server.name, short(rate)));
            rates.push(vec![rate]);
        }
        let row = Row::compared(
            format!("points behind, {policy}"),
            "% of reads that hit",
            Better::Higher,
            servers,
            &rates,
        );
        let row = Row { result: median(&row.redis) - rates[0][0], bound: Some(1.0), ..row };
        rows.push(row.captioned(("hits", "Hit rate of a cache on a Zipf load, in percent"), policy));
    }
    Ok(rows)
}

/// Reads keys, and writes each that was missing. The key of rank r is read in proportion to about 1/r.
fn hit_rate(server: &Server, reads: u64, rng: &mut SmallRng) -> io::Result<f64> {
    let (mut admin, value) = (server.admin()?, "v".repeat(ZIPF_VALUE_BYTES));
    let (mut asked, mut missed) = (0, 0);
    while asked < reads {
        let key = |_| format!("key:{}", (ZIPF_KEYS as f64).powf(rng.random_range(0.0..1.0)) as u64);
        let keys: Vec<String> = (0..CHUNK).map(key).collect();
        let gets: Vec<[&str; 2]> = keys.iter().map(|key| ["GET", key]).collect();
        let replies = admin.pipeline(&gets)?;
        let missing = keys.iter().zip(&replies).filter(|(_, reply)| matches!(reply, Value::Null));
        let sets: Vec<[&str; 3]> = missing.map(|(key, _)| ["SET", key, &value]).collect();
        if let Some(error) = admin.pipeline(&sets)?.iter().chain(&replies).find_map(Value::error) {
            return Err(io::Error::other(format!("{} answered {error}", server.name)));
        }
        (asked, missed) = (asked + CHUNK as u64, missed + sets.len() as u64);
    }
    Ok(100.0 * (asked - missed) as f64 / asked as f64)
}
