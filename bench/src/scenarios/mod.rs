//! The benchmark scenarios. Each alternates between running servers and returns rows for the report.

pub(crate) mod applications;
pub(crate) mod big_keys;
pub(crate) mod collections;
pub(crate) mod console;
pub(crate) mod control;
pub(crate) mod disk;
pub(crate) mod failovers;
pub(crate) mod gateway;
pub(crate) mod held;
pub(crate) mod import;
pub(crate) mod kills;
pub(crate) mod large_shard;
mod load;
pub(crate) mod memory;
pub(crate) mod modules;
pub(crate) mod moves;
pub(crate) mod one_slot;
pub(crate) mod ratios;
pub(crate) mod replica;
pub(crate) mod resync;
pub(crate) mod search;
pub(crate) mod security;
pub(crate) mod standalone;
pub(crate) mod standby;
mod steady;
pub(crate) mod strict;
pub(crate) mod tails;
pub(crate) mod thousand;
pub(crate) mod types;
pub(crate) mod unpipelined;
pub(crate) mod vectors;

use crate::admin::Admin;
use crate::commands::{CommandKind, Commands, Keys};
use crate::engine::{ClosedLoopResult, Engine};
use crate::replies::Tally;
use crate::servers::Server;
use bytes::Bytes;
use capstan_jepsen::resp::Value;
use std::io;

/// Number of client connections in a typical run.
pub(crate) const CONNECTIONS: usize = 50;
/// Size of a typical value.
pub(crate) const VALUE_BYTES: usize = 32;
/// Number of keys requested at once.
const CHUNK: usize = 500;

/// Fills a server with keys `from..to`, pipelined, and checks that all are there.
pub(crate) fn load(server: &Server, letters: &str, count: u64, value_bytes: usize) -> io::Result<()> {
    let before = server.admin()?.keys()?;
    let mut engine = Engine::connect(server.address, 16)?;
    let mut commands = Commands::new(&[CommandKind::Set], letters, Keys::Sequence(0), value_bytes);
    let pipeline = if value_bytes > 1024 { 8 } else { 64 };
    let closed = engine.closed(&mut commands, pipeline, count)?;
    check(server, CommandKind::Set, &closed, value_bytes)?;
    let there = server.admin()?.keys()? - before;
    if there != count {
        return Err(io::Error::other(format!("{} holds {there} new keys after {count} SETs", server.name)));
    }
    Ok(())
}

/// Sends `count` commands of one pattern of [`Commands::like`].
pub(crate) fn send(
    server: &Server,
    pattern: &str,
    keys: Keys,
    value_bytes: usize,
    count: u64,
) -> io::Result<()> {
    let mut commands = Commands::like(pattern, keys, value_bytes);
    let closed = Engine::connect(server.address, 4)?.closed(&mut commands, 64, count)?;
    answered(server, pattern, &closed.tally)
}

/// No reply was an error or empty: a fast wrong answer is no result.
pub(crate) fn answered(server: &Server, pattern: &str, tally: &Tally) -> io::Result<()> {
    if tally.errors == 0 && tally.nils == 0 {
        return Ok(());
    }
    Err(io::Error::other(format!("{} answered `{pattern}` with {tally:?}", server.name)))
}

/// Every command was answered as it should be: a fast wrong answer is no result.
pub(crate) fn check(
    server: &Server,
    verb: CommandKind,
    closed: &ClosedLoopResult,
    value_bytes: usize,
) -> io::Result<()> {
    let tally = &closed.tally;
    let right = match verb {
        CommandKind::Set => tally.statuses == closed.ops,
        CommandKind::Get => tally.bulks == closed.ops && tally.bulk_bytes == closed.ops * value_bytes as u64,
        CommandKind::Hget => tally.bulks == closed.ops && tally.bulk_bytes == closed.ops * value_bytes as u64,
        // A list may have become empty before.
        CommandKind::Lpop => tally.bulks + tally.nils == closed.ops && tally.bulks > closed.ops / 2,
        CommandKind::Incr
        | CommandKind::Hset
        | CommandKind::Lpush
        | CommandKind::Sadd
        | CommandKind::Zadd
        | CommandKind::Evalsha
        | CommandKind::Publish => tally.integers == closed.ops,
    };
    if right && tally.errors == 0 {
        return Ok(());
    }
    Err(io::Error::other(format!("{} answered {} {} with {tally:?}", server.name, closed.ops, verb.name())))
}

/// Nothing since the last look was answered by an error.
pub(crate) fn no_errors(server: &Server, engine: &mut Engine) -> io::Result<()> {
    let tally = engine.take_tally();
    match tally.first_error {
        None => Ok(()),
        Some(error) => {
            Err(io::Error::other(format!("{} gave {} errors: {error}", server.name, tally.errors)))
        }
    }
}

/// Which of these keys are there, with a value of the ordinary length.
pub(crate) fn present(admin: &mut Admin, letters: &str, keys: &[u64]) -> io::Result<Vec<bool>> {
    let mut there = Vec::with_capacity(keys.len());
    for chunk in keys.chunks(CHUNK) {
        let names: Vec<String> = chunk.iter().map(|key| format!("{letters}{key:012}")).collect();
        let commands: Vec<[&str; 2]> = names.iter().map(|name| ["GET", name.as_str()]).collect();
        for value in admin.pipeline(&commands)? {
            let length = if value.error().is_none() { value.bytes().map(Bytes::len) } else { None };
            match (length, value) {
                (Some(VALUE_BYTES), _) => there.push(true),
                (_, Value::Null) => there.push(false),
                (_, other) => return Err(io::Error::other(format!("GET gave {other:?}"))),
            }
        }
    }
    Ok(there)
}
