//! Measures one large value of each type: the factor by which CPU per command and bytes per element grow with
//! ten times as many elements.

use super::{Plan, send};
use crate::commands::Keys;
use crate::proc::Cpu;
use crate::report::{Row, short};
use crate::scenarios::VALUE_BYTES;
use crate::scenarios::applications::cpu_row;
use crate::scenarios::memory::at_rest;
use crate::servers::Server;
use std::io;

/// Element counts of the smaller value, spread evenly over one doubling. Bytes per element vary with a
/// table's load factor, and each server's tables double at different sizes, so a single size would compare
/// load factors and not growth.
const ELEMENTS: [u64; 4] = [120_000, 143_000, 170_000, 202_000];
/// Number of times that the two values and the servers alternate, since a shared machine's speed changes from
/// second to second.
const SLICES: u64 = 8;

/// A name, the command that adds an element, and the command that is measured. `<it>` is the value's key, and
/// `<key>` names an element.
const SHAPES: [(&str, &str, &str); 5] = [
    ("hash", "HSET <it> <key> <value>", "HGET <it> <key>"),
    ("list", "RPUSH <it> <key>", "LMOVE <it> <it> LEFT RIGHT"),
    ("set", "SADD <it> <key>", "SISMEMBER <it> <key>"),
    ("sorted set", "ZADD <it> <number> <key>", "ZRANK <it> <key>"),
    ("stream", "XADD <it> 1-* f <value>", "XRANGE <it> 1-<number> + COUNT 1"),
];

/// The keys of the two values, with their final element counts.
const VALUES: [(&str, u64); 2] = [("small", ELEMENTS[3]), ("large", 10 * ELEMENTS[3])];

pub(super) fn run(plan: &Plan<'_>) -> io::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (shape, adding, reading) in SHAPES {
        let name = format!("growth of a {shape}");
        if !name.contains(plan.only) {
            continue;
        }
        let running = plan.start_all()?;
        let servers: Vec<&Server> = running.iter().map(|running| &running.server).collect();
        let bytes = servers.iter().map(|server| fill(server, adding)).collect::<io::Result<Vec<_>>>()?;
        for (what, pairs) in [("us of CPU", cpu(plan, &servers, reading)?), ("bytes", bytes)] {
            let factors: Vec<Vec<f64>> = pairs.iter().map(|[small, large]| vec![large / small]).collect();
            let note = |(server, [small, large]): (&&Server, &[f64; 2])| {
                format!("{}: {} to {}", server.name, short(*small), short(*large))
            };
            let row = Row {
                unit: "times as much at ten times the elements",
                notes: servers.iter().zip(&pairs).map(note).collect(),
                ..cpu_row(format!("{name}: {what}"), &servers, &factors, Some(1.0))
            };
            plan.tell(&row);
            rows.push(row);
        }
    }
    Ok(rows)
}

/// Makes both values. Returns the mean bytes per element at the sizes of [`ELEMENTS`], and at ten times
/// those.
fn fill(server: &Server, adding: &str) -> io::Result<[f64; 2]> {
    let add = |key, from, to: u64| {
        send(server, &adding.replace("<it>", key), Keys::Sequence(from), VALUE_BYTES, to - from)
    };
    let (empty, mut from, mut means) = (at_rest(server)?, 0, [0.0; 2]);
    for (mean, times) in means.iter_mut().zip([1, 10]) {
        for to in ELEMENTS.map(|count| count * times) {
            add(VALUES[1].0, from, to)?;
            *mean += at_rest(server)?.saturating_sub(empty) as f64 / to as f64 / ELEMENTS.len() as f64;
            from = to;
        }
    }
    add(VALUES[0].0, 0, VALUES[0].1)?;
    Ok(means)
}

/// For each server, the microseconds per command on the small and on the large value.
fn cpu(plan: &Plan<'_>, servers: &[&Server], reading: &str) -> io::Result<Vec<[f64; 2]>> {
    let (mut all, count) = (vec![[0.0; 2]; servers.len()], plan.scaled(1_000_000 / SLICES));
    for slice in 0..SLICES {
        for (server, figures) in servers.iter().zip(&mut all) {
            for ((key, elements), figure) in VALUES.into_iter().zip(figures) {
                let before = Cpu::of(server.pid)?;
                send(
                    server,
                    &reading.replace("<it>", key),
                    Keys::random(elements, slice),
                    VALUE_BYTES,
                    count,
                )?;
                *figure += Cpu::of(server.pid)?.since(&before) as f64 / 1e3 / (count * SLICES) as f64;
            }
        }
    }
    Ok(all)
}
