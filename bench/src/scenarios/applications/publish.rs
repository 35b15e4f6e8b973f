//! Server CPU per PUBLISH to one channel. Every subscriber must get every message.

use super::{CPU, Plan, cpu_row};
use crate::commands::{CommandKind, Commands, Keys};
use crate::engine::Engine;
use crate::page::count;
use crate::proc::Cpu;
use crate::report::{Row, short};
use crate::scenarios::{CONNECTIONS, VALUE_BYTES, check};
use crate::servers::{READY_TIMEOUT, Server};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::{self, Read, Write};
use std::net::TcpStream;

const CHANNEL: &str = "chn:000000000000";
/// Number of messages published before the subscribers read. They fit in the socket buffers.
const BURST: u64 = 400;
/// The cases: number of subscribers, and bursts per run.
const CELLS: [(usize, u64); 3] = [(1, 300), (100, 60), (10_000, 1)];

/// Raises this process' limit of open files, which the servers inherit.
pub(super) fn allow_descriptors() -> io::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
}

pub(super) fn run(plan: &Plan<'_>, servers: &[&Server]) -> io::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (subscribers, bursts) in CELLS {
        let mut figures = vec![Vec::new(); servers.len()];
        for _ in 0..plan.rounds {
            for (server, figures) in servers.iter().zip(&mut figures) {
                let cpu_us = measure(server, subscribers, plan.scaled(bursts))?;
                (plan.print)(format!(
                    "{:<8} PUBLISH to {subscribers}: {} us CPU/op",
                    server.name,
                    short(cpu_us)
                ));
                figures.push(cpu_us);
            }
        }
        let row = cpu_row(format!("PUBLISH to {subscribers}"), servers, &figures, Some(0.7));
        let plural = if subscribers == 1 { "" } else { "s" };
        rows.push(row.captioned(CPU, format!("PUBLISH to {} subscriber{plural}", count(subscribers as u64))));
    }
    Ok(rows)
}

fn measure(server: &Server, subscribers: usize, bursts: u64) -> io::Result<f64> {
    let mut subscribers = (0..subscribers).map(|_| subscribe(server)).collect::<io::Result<Vec<_>>>()?;
    let mut engine = Engine::connect(server.address, CONNECTIONS)?;
    let mut commands = Commands::new(
        &[CommandKind::Publish],
        CommandKind::Publish.letters(),
        Keys::random(1, 0),
        VALUE_BYTES,
    );
    let head = format!("*3\r\n$7\r\nmessage\r\n${}\r\n{CHANNEL}\r\n${VALUE_BYTES}\r\n", CHANNEL.len());
    let length = head.len() + VALUE_BYTES + 2;
    let mut burst = || -> io::Result<u64> {
        let closed = engine.closed(&mut commands, 1, BURST)?;
        check(server, CommandKind::Publish, &closed, VALUE_BYTES)?;
        let mut got = vec![0; length * closed.ops as usize];
        for subscriber in &mut subscribers {
            subscriber.read_exact(&mut got)?;
            if !got.chunks(length).all(|message| message.starts_with(head.as_bytes())) {
                return Err(io::Error::other(format!("a subscriber of {} got other bytes", server.name)));
            }
        }
        Ok(closed.ops)
    };
    burst()?;
    let before = Cpu::of(server.pid)?;
    let ops = (0..bursts).map(|_| burst()).sum::<io::Result<u64>>()?;
    let cpu = Cpu::of(server.pid)?.since(&before);
    // The next run needs their places among the clients.
    server.admin()?.call(&["CLIENT", "KILL", "TYPE", "pubsub"])?;
    Ok(cpu as f64 / 1e3 / ops as f64)
}

fn subscribe(server: &Server) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(server.address)?;
    stream.set_read_timeout(Some(READY_TIMEOUT))?;
    stream.write_all(format!("SUBSCRIBE {CHANNEL}\r\n").as_bytes())?;
    let expected = format!("*3\r\n$9\r\nsubscribe\r\n${}\r\n{CHANNEL}\r\n:1\r\n", CHANNEL.len());
    let mut got = vec![0; expected.len()];
    stream.read_exact(&mut got)?;
    match got == expected.as_bytes() {
        true => Ok(stream),
        false => Err(io::Error::other(format!("SUBSCRIBE gave {}", got.escape_ascii()))),
    }
}
