//! One large value of each type: by what factor CPU per command and bytes per element grow at ten times the elements.

use super::{Plan, send};
use crate::commands::Keys;
use crate::proc::Cpu;
use crate::report::Row;
use crate::scenarios::VALUE_BYTES;
use crate::scenarios::applications::cpu_row;
use crate::scenarios::memory::at_rest;
use crate::servers::Server;
use std::io;

/// Elements of the smaller value.
const ELEMENTS: u64 = 200_000;

/// A name, the command that adds an element, and the command that is measured. `<key>` names the element here.
const SHAPES: [(&str, &str, &str); 5] = [
    ("hash", "HSET large <key> <value>", "HGET large <key>"),
    ("list", "RPUSH large <key>", "LMOVE large large LEFT RIGHT"),
    ("set", "SADD large <key>", "SISMEMBER large <key>"),
    ("sorted set", "ZADD large <number> <key>", "ZRANK large <key>"),
    ("stream", "XADD large 1-* f <value>", "XRANGE large 1-<number> + COUNT 1"),
];

pub(super) fn run(plan: &Plan<'_>) -> io::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (shape, adding, reading) in SHAPES {
        let name = format!("growth of a {shape}");
        if !name.contains(plan.only) {
            continue;
        }
        let running = plan.start_all()?;
        let servers: Vec<&Server> = running.iter().map(|running| &running.server).collect();
        let factors = servers.iter().map(|server| factors(plan, server, adding, reading));
        let factors = factors.collect::<io::Result<Vec<_>>>()?;
        for (at, what) in ["CPU", "bytes"].into_iter().enumerate() {
            let figures: Vec<Vec<f64>> = factors.iter().map(|pair| vec![pair[at]]).collect();
            let row = cpu_row(format!("{name}: {what}"), &servers, &figures, Some(1.0));
            let row = Row { unit: "times as much at ten times the elements", ..row };
            plan.tell(&row);
            rows.push(row);
        }
    }
    Ok(rows)
}

/// The growth of CPU per command, and of bytes per element.
fn factors(plan: &Plan<'_>, server: &Server, adding: &str, reading: &str) -> io::Result<[f64; 2]> {
    let empty = at_rest(server)?;
    let grow = |from: u64, to: u64| -> io::Result<[f64; 2]> {
        send(server, adding, Keys::Sequence(from), VALUE_BYTES, to - from)?;
        let bytes = at_rest(server)?.saturating_sub(empty) as f64 / to as f64;
        let before = Cpu::of(server.pid)?;
        send(server, reading, Keys::random(to, 0), VALUE_BYTES, plan.scaled(500_000))?;
        Ok([Cpu::of(server.pid)?.since(&before) as f64, bytes])
    };
    let (small, large) = (grow(0, ELEMENTS)?, grow(ELEMENTS, 10 * ELEMENTS)?);
    Ok([large[0] / small[0], large[1] / small[1]])
}
