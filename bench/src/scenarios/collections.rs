//! Small collections of five elements: resident bytes per key, and server CPU of their common commands.

use super::memory::at_rest;
use super::ratios::{self, Cell, Plan};
use crate::commands::{CommandKind, Keys, Shape};
use crate::engine::Engine;
use crate::report::Row;
use crate::servers::{Kind, Server};
use std::io;

const VALUE_BYTES: usize = 32;

/// What is asked of the memory of each shape.
fn bound(shape: Shape) -> f64 {
    match shape {
        Shape::Hash => 0.82,
        Shape::Zset => 0.75,
        Shape::Integers | Shape::List => 0.7,
    }
}

/// Fills a server with so many collections of a shape.
fn load(server: &Server, shape: Shape, count: u64) -> io::Result<()> {
    let mut engine = Engine::connect(server.address, 16)?;
    let mut commands = shape.making(Keys::Sequence(0), VALUE_BYTES);
    let tally = engine.closed(&mut commands, 64, count)?.tally;
    if tally.integers == count && tally.errors == 0 {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{} answered {count} commands for {} with {tally:?}",
        server.name,
        shape.name()
    )))
}

/// Bytes a key of each shape, on servers of its own.
pub(crate) fn memory(kinds: [&Kind; 2], count: u64, say: &mut dyn FnMut(String)) -> io::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for shape in Shape::ALL {
        let mut bytes_a_key = [0.0; 2];
        for (kind, figure) in kinds.iter().zip(&mut bytes_a_key) {
            let running = kind.start()?;
            let server = &running.server;
            let empty = at_rest(server)?;
            load(server, shape, count)?;
            *figure = at_rest(server)?.saturating_sub(empty) as f64 / count as f64;
            say(format!("{:<8} {count} {}: {figure:.1} bytes a key", server.name, shape.name()));
        }
        let [ours, theirs] = bytes_a_key;
        rows.push(Row {
            name: format!("memory of {count} {}", shape.name()),
            unit: "bytes a key (16 of key, five elements)",
            capstan: vec![ours],
            redis: vec![theirs],
            result: ours / theirs,
            bound: Some(bound(shape)),
            notes: vec![],
            ..Row::default()
        });
    }
    Ok(rows)
}

/// CPU of a command on so many collections of each shape, at every pipeline or at one.
pub(crate) fn commands(
    servers: [&Server; 2],
    keys: u64,
    rounds: usize,
    scale: f64,
    pipeline: Option<usize>,
    say: &mut dyn FnMut(String),
) -> io::Result<Vec<Row>> {
    for server in servers {
        Shape::ALL.into_iter().try_for_each(|shape| load(server, shape, keys))?;
    }
    let verbs = [
        CommandKind::Hset,
        CommandKind::Hget,
        CommandKind::Lpush,
        CommandKind::Lpop,
        CommandKind::Sadd,
        CommandKind::Zadd,
        CommandKind::Incr,
    ];
    let depths = [(1, 200_000, 0.9), (16, 1_000_000, 0.5), (64, 2_000_000, 0.35)];
    let cell = |verb, (pipeline, ops, bound): (usize, u64, f64)| {
        let ops = ((ops as f64 * scale) as u64).max(10_000);
        Cell { command: verb, pipeline, ops, bound: Some(bound) }
    };
    // Depth after depth: what LPUSH has added is what LPOP then takes.
    let depths = depths.iter().filter(|(depth, ..)| pipeline.is_none_or(|only| *depth == only));
    let cells = depths.flat_map(|&depth| verbs.iter().map(move |&verb| cell(verb, depth))).collect();
    let plan = Plan { cells, keys, value_bytes: VALUE_BYTES, rounds };
    let rows = ratios::alternate(servers, &plan, say)?;
    for server in servers {
        server.admin()?.call(&["FLUSHALL"])?;
    }
    Ok(rows)
}
