//! Measures the time from restarting a killed standalone node until it has loaded all keys, with its files in
//! the page cache.
//!
//! The servers run one at a time to save memory. Redis' compression is off, because the test's values are
//! repetitive and its file would be unrealistically small.

use super::{DISK_TIMEOUT, Run, rewrite};
use crate::commands::{Keys, Shape};
use crate::engine::Engine;
use crate::page::count;
use crate::proc::resident_bytes;
use crate::report::Row;
use crate::scenarios::{VALUE_BYTES, load};
use crate::servers::{Kind, Server};
use std::io;

pub(super) fn keys(run: &Run<'_>, server: &Server) -> io::Result<()> {
    load(server, "key:", run.scaled(5_000_000), VALUE_BYTES)
}

/// 128 + 384 + 384 MiB of strings, and 210,000 of each collection, whose hashes and lists have 128 MiB.
pub(super) fn mixed(run: &Run<'_>, server: &Server) -> io::Result<()> {
    for (letters, count, bytes) in
        [("sml:", 1 << 20, 128), ("mid:", 384 << 10, 1024), ("big:", 24 << 10, 16 << 10)]
    {
        load(server, letters, run.scaled(count), bytes)?;
    }
    let mut engine = Engine::connect(server.address, 16)?;
    for shape in Shape::ALL {
        let closed = engine.closed(&mut shape.making(Keys::Sequence(0), 64), 32, run.scaled(210_000))?;
        closed.tally.first_error.map_or(Ok(()), |error| Err(io::Error::other(error)))?;
    }
    Ok(())
}

pub(super) fn run(
    run: &mut Run<'_>,
    what: &str,
    fill: fn(&Run<'_>, &Server) -> io::Result<()>,
) -> io::Result<Vec<Row>> {
    let mut times = ["log", "checkpoint"].map(|from| (from, vec![Vec::new(); run.kinds.len()]));
    let (kinds, mut keys, mut resident) = (run.kinds, 0, 0);
    for (side, kind) in kinds.iter().enumerate() {
        let mut running = run.start(&kind.alone(), Some("everysec"))?;
        fill(run, &running.server)?;
        // Redis puts writes off while a sync is under way.
        let mut admin = running.server.admin()?;
        admin.ok(&["CONFIG", "SET", "appendfsync", "always"])?;
        if side == 0 {
            (keys, resident) = (admin.keys()?, resident_bytes(running.server.pid)?);
        }
        admin.ok(&["SET", "last", "one"])?;
        for (from, times) in &mut times {
            if *from == "checkpoint" {
                if let Kind::Redis { .. } = kind {
                    running.server.admin()?.ok(&["CONFIG", "SET", "rdbcompression", "no"])?;
                }
                rewrite(&running.server)?;
            }
            for round in 1..=run.rounds {
                let seconds = running.kill_and_start(DISK_TIMEOUT)?.as_secs_f64();
                (run.print)(format!("round {round}: {:<8} from its {from} in {seconds:.2} s", kind.name()));
                times[side].push(seconds);
            }
        }
    }
    let row = |(from, times): (&str, Vec<Vec<f64>>)| {
        let topic = ("time", "Time from the start until all keys are loaded, in seconds");
        run.row(format!("{what} from {from}"), "s until all keys are there", &times, 0.5).captioned(
            topic,
            format!("{} keys, {} MiB resident, from the {from}", count(keys), count(resident >> 20)),
        )
    };
    Ok(times.map(row).into())
}
