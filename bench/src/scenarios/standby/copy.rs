//! A standby's first copy, compared with the full sync of a local replica. Every copy has new servers without
//! a WAL, so that their peak memory is that of one copy.

use super::clusters::{Cluster, Wal};
use super::{POLL_INTERVAL, ratio_row};
use crate::admin::Admin;
use crate::engine::{now, pause};
use crate::launch::say;
use crate::pairs::Pair;
use crate::proc::peak_resident_bytes;
use crate::report::Row;
use crate::scenarios::load;
use crate::servers::{Configuration, Kind, POLL_TIMEOUT, Server};
use capstan_node::store::raw::Heap;
use std::io;
use std::time::Duration;

/// With its key of 16 bytes, a value makes a thousandth of a megabyte.
const VALUE_BYTES: usize = 984;
const KEYS_PER_MEGABYTE: u64 = 1000;
const COPY_TIMEOUT: Duration = Duration::from_secs(600);
const TIME_BOUND: f64 = 1.5;
const MEMORY_BOUND: f64 = 1.1;
/// The size from which [`MEMORY_BOUND`] applies. In a smaller copy, buffers of a fixed size dominate.
const MEMORY_BOUND_MEGABYTES_MIN: u64 = 2000;

/// The duration of one copy, and the peak resident memory of its two servers.
struct Measurement {
    seconds: f64,
    sender_mib: f64,
    receiver_mib: f64,
}

impl Measurement {
    fn ending_now(began: u64, sender: &Server, receiver: &Server) -> io::Result<Self> {
        let seconds = (now() - began) as f64 / 1e9;
        let mib = |server: &Server| peak_resident_bytes(server.pid).map(|it| it as f64 / f64::from(1 << 20));
        Ok(Self { seconds, sender_mib: mib(sender)?, receiver_mib: mib(receiver)? })
    }
}

/// Measures both kinds of copy in each round, and adds the configuration of a source to `servers`.
pub(super) fn run(
    kind: &Kind,
    megabytes: u64,
    rounds: usize,
    servers: &mut Vec<Configuration>,
) -> io::Result<[Row; 3]> {
    let (keys, mut copies) = (megabytes * KEYS_PER_MEGABYTE, Vec::new());
    for round in 0..rounds {
        let (remote, configuration) = first_copy(kind, keys)?;
        servers.extend((round == 0).then_some(configuration));
        let local = full_sync(kind, keys)?;
        say(format!(
            "round {}: first copy {:.2} s, full sync {:.2} s",
            round + 1,
            remote.seconds,
            local.seconds
        ));
        copies.push([remote, local]);
    }
    let row = |what: &str, unit, pick: fn(&Measurement) -> f64, bound, topic| {
        let runs = Vec::from_iter(copies.iter().map(|both| both.each_ref().map(pick)));
        let name = format!("copy of {megabytes} MB: {what}");
        ratio_row(&name, unit, ["standby", "local replica"], &runs, bound).captioned(topic, name)
    };
    let time = ("copy-time", "Duration of a standby's first copy and of a full sync, in seconds");
    let memory = ("copy-memory", "Peak memory in a standby's first copy and in a full sync, in MiB");
    let memory_bound = (megabytes >= MEMORY_BOUND_MEGABYTES_MIN).then_some(MEMORY_BOUND);
    Ok([
        row("time", "s", |copy| copy.seconds, Some(TIME_BOUND), time),
        row("sender's memory", "MiB", |copy| copy.sender_mib, memory_bound, memory),
        row("receiver's memory", "MiB", |copy| copy.receiver_mib, memory_bound, memory),
    ])
}

/// Measures from the return of `follow --no-wait` until the standby has all keys and serves reads.
fn first_copy(kind: &Kind, keys: u64) -> io::Result<(Measurement, Configuration)> {
    let (source, standby) = (Cluster::start(kind, 0, Wal::Off)?, Cluster::start(kind, 0, Wal::Off)?);
    load(source.primary(), "key:", keys, VALUE_BYTES)?;
    warm_free_memory(keys);
    standby.follow(&source)?;
    let began = now();
    poll("the first copy has not ended", || {
        let mut admin = standby.primary().admin()?;
        Ok(admin.keys()? >= keys && admin.text(&["GET", "key:000000000000"])?.len() == VALUE_BYTES)
    })?;
    Ok((
        Measurement::ending_now(began, source.primary(), standby.primary())?,
        source.primary().configuration()?,
    ))
}

/// Measures from the first answer of a restarted, empty replica until it has all keys.
fn full_sync(kind: &Kind, keys: u64) -> io::Result<Measurement> {
    let mut pair = Pair::start(kind)?;
    load(&pair.primary, "key:", keys, VALUE_BYTES)?;
    pair.level()?;
    warm_free_memory(keys);
    pair.kill_replica()?;
    poll("the replica has not restarted", || {
        Ok(Admin::patient(pair.replica.address, POLL_TIMEOUT)?.pid()? != pair.replica.pid)
    })?;
    let began = now();
    poll("the full sync has not ended", || pair.look_if_whole(keys))?;
    Measurement::ending_now(began, &pair.primary, &pair.replica)
}

/// Fills and frees enough memory for a copy of `keys`. A virtual machine may have returned its free pages to the
/// host, which makes their first use several times slower. Without this only the standby would pay for that,
/// because a restarted replica reuses the pages of its previous process.
fn warm_free_memory(keys: u64) {
    const BYTES_PER_KEY: usize = 1200;
    drop(std::hint::black_box(vec![1_u8; keys as usize * BYTES_PER_KEY]));
    Heap::release_free_memory_blocking();
}

/// Waits for a condition. Unlike `try_until`, it keeps its interval, so that a long wait is timed as exactly.
fn poll(failure: &str, mut holds: impl FnMut() -> io::Result<bool>) -> io::Result<()> {
    let began = now();
    loop {
        match holds() {
            Ok(true) => return Ok(()),
            last if Duration::from_nanos(now() - began) > COPY_TIMEOUT => {
                return Err(io::Error::other(format!("{failure} within {COPY_TIMEOUT:?}: {last:?}")));
            }
            // Each poll opens a connection, which takes CPU from the copy.
            Ok(false) | Err(_) => pause(5 * POLL_INTERVAL),
        }
    }
}
