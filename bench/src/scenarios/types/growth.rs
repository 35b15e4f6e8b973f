//! Measures one large value of each type: the factor by which CPU per command and bytes per element grow with
//! ten times as many elements.

use super::{Plan, send};
use crate::commands::Keys;
use crate::page::count;
use crate::proc::Cpu;
use crate::report::{Row, Topic, short};
use crate::scenarios::VALUE_BYTES;
use crate::scenarios::applications::cpu_row;
use crate::scenarios::memory::at_rest;
use crate::servers::Server;
use std::io;

/// Element counts of the smaller value as multiples of [`Plan::elements`], spread evenly over one doubling.
/// Bytes per element vary with a table's load factor, and each server's tables double at different sizes, so
/// a single size would compare load factors and not growth.
const STEPS: [f64; 4] = [1.0, 1.19, 1.42, 1.68];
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

/// The keys of the two values, with the factors of their element counts.
const VALUES: [(&str, u64); 2] = [("small", 1), ("large", 10)];

const FACTOR: Topic =
    ("factor", "Cost at ten times the elements, as a multiple of that of the smaller value");
const READS: Topic = ("read", "Server CPU per read of one large value, in µs");
const ADDITIONS: Topic = ("add", "Server CPU per addition to one large value, in µs");
const BYTES: Topic = ("bytes", "Resident bytes per element of one large value");

/// For each server, a figure of the small and of the large value.
type Pairs = Vec<[f64; 2]>;

pub(super) fn run(plan: &Plan<'_>) -> io::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (shape, adding, reading) in SHAPES {
        let name = format!("growth of a {shape}");
        if !name.contains(plan.only) {
            continue;
        }
        let running = plan.start_all()?;
        let servers: Vec<&Server> = running.iter().map(|running| &running.server).collect();
        let filled = servers.iter().map(|server| fill(plan, server, adding));
        let (bytes, additions): (Pairs, Pairs) = filled.collect::<io::Result<_>>()?;
        let measures = [
            ("us of CPU", "us of server CPU per read", cpu(plan, &servers, reading)?, Some(1.0), READS),
            ("us of CPU per addition", "us of server CPU per addition", additions, None, ADDITIONS),
            ("bytes", "resident bytes per element", bytes, Some(1.0), BYTES),
        ];
        for (what, unit, pairs, bound, topic) in measures {
            let of_each = |figure: &dyn Fn(&[f64; 2]) -> f64| {
                Vec::from_iter(pairs.iter().map(|pair| vec![figure(pair)]))
            };
            let note = |(server, [small, large]): (&&Server, &[f64; 2])| {
                format!("{}: {} to {}", server.name, short(*small), short(*large))
            };
            let row = Row {
                unit: "times as much at ten times the elements",
                notes: servers.iter().zip(&pairs).map(note).collect(),
                ..cpu_row(
                    format!("{name}: {what}"),
                    &servers,
                    &of_each(&|[small, large]| large / small),
                    bound,
                )
            };
            plan.tell(&row);
            rows.push(
                row.captioned(FACTOR, format!("{shape}: {}", unit.trim_start_matches("us of server "))),
            );
            let per = &unit[unit.find("per ").unwrap_or(0)..];
            for (index, (_, factor)) in VALUES.into_iter().enumerate() {
                let elements = factor * counts(plan)[STEPS.len() - 1];
                let row = cpu_row(
                    format!("{shape} of up to {elements}, {per}"),
                    &servers,
                    &of_each(&|pair| pair[index]),
                    None,
                );
                rows.push(
                    Row { unit, ..row }.captioned(topic, format!("{shape} of up to {}", count(elements))),
                );
            }
        }
    }
    Ok(rows)
}

/// Returns the element counts of the smaller value.
fn counts(plan: &Plan<'_>) -> [u64; STEPS.len()] {
    STEPS.map(|step| (step * plan.elements as f64).round() as u64)
}

/// Makes both values. Returns the mean bytes per element at the sizes of [`counts`] and at ten times those,
/// and the microseconds of CPU per element that it took to build each value.
fn fill(plan: &Plan<'_>, server: &Server, adding: &str) -> io::Result<([f64; 2], [f64; 2])> {
    let add = |key, from, to: u64| {
        let before = Cpu::of(server.pid)?;
        send(server, &adding.replace("<it>", key), Keys::Sequence(from), VALUE_BYTES, to - from)?;
        io::Result::Ok(Cpu::of(server.pid)?.since(&before) as f64 / 1e3)
    };
    let (empty, mut added, mut bytes, mut large_us) = (at_rest(server)?, 0, [0.0; 2], 0.0);
    for (mean, (_, factor)) in bytes.iter_mut().zip(VALUES) {
        for to in counts(plan).map(|count| count * factor) {
            large_us += add(VALUES[1].0, added, to)?;
            *mean += at_rest(server)?.saturating_sub(empty) as f64 / to as f64 / STEPS.len() as f64;
            added = to;
        }
    }
    let small = added / VALUES[1].1;
    Ok((bytes, [add(VALUES[0].0, 0, small)? / small as f64, large_us / added as f64]))
}

/// For each server, the microseconds per command on the small and on the large value.
fn cpu(plan: &Plan<'_>, servers: &[&Server], reading: &str) -> io::Result<Pairs> {
    let (mut all, count) = (vec![[0.0; 2]; servers.len()], plan.scaled(1_000_000 / SLICES));
    for slice in 0..SLICES {
        for (server, figures) in servers.iter().zip(&mut all) {
            for ((key, factor), figure) in VALUES.into_iter().zip(figures) {
                let elements = factor * counts(plan)[STEPS.len() - 1];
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
