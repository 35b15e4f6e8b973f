//! One client that sends a GET every 500 microseconds, and never has two commands in flight.
//!
//! The open loop of `paced` does not fit here. It sleeps in epoll, whose timeout is rounded up to a
//! millisecond, so at a light load it sends pipelines, and its own delay exceeds the server's latency.

use super::VALUE_BYTES;
use crate::admin::Admin;
use crate::commands::{CommandKind, Commands, Keys};
use crate::engine::{histogram, now, pause};
use crate::servers::Server;
use crate::stats::Latency;
use capstan_testkit::wire::Value;
use std::io;
use std::time::Duration;

const INTERVAL_NANOS: u64 = 500_000;

pub(super) struct SteadyClient<'a> {
    server: &'a Server,
    connection: Admin,
    commands: Commands,
}

impl<'a> SteadyClient<'a> {
    /// Connects to a server that has the `keys` of [`super::load()`], with the prefix `key:`.
    pub(super) fn connect(server: &'a Server, keys: Keys) -> io::Result<Self> {
        let commands = Commands::new(&[CommandKind::Get], "key:", keys, VALUE_BYTES);
        Ok(Self { server, connection: server.admin()?, commands })
    }

    /// Sends GETs until `is_done`, which gets the number of replies so far. Sends at least one.
    pub(super) fn run(&mut self, is_done: impl Fn(u64) -> bool) -> io::Result<Latency> {
        let (mut latencies, mut latency, mut command) = (histogram(), 0, Vec::new());
        let mut due = now();
        loop {
            command.clear();
            self.commands.append(&mut command);
            let sent = now();
            self.connection.0.send(&command)?;
            let reply = self.connection.0.value()?;
            latency = with_queueing(latency, now() - sent);
            // The floor answers OK.
            if !matches!(reply, Value::Bulk(_)) && !reply.is_ok() {
                return Err(io::Error::other(format!("{} answered GET with {reply:?}", self.server.name)));
            }
            latencies.saturating_record(latency.max(1));
            if is_done(latencies.len()) {
                return Ok(Latency::of(&latencies));
            }
            due += INTERVAL_NANOS;
            pause(Duration::from_nanos(due.saturating_sub(now())));
        }
    }
}

/// Returns the latency in nanoseconds that a command would have had, counted from its due time, if the client
/// had woken on time. A stall of the server thus counts against every command that it delays, and a late
/// wakeup of the client against none.
const fn with_queueing(previous_latency: u64, round_trip: u64) -> u64 {
    previous_latency.saturating_sub(INTERVAL_NANOS) + round_trip
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_counts_against_the_commands_that_it_delays() {
        let mut latency = 0;
        let latencies_us = [50, 1300, 50, 50, 50].map(|round_trip_us| {
            latency = with_queueing(latency, round_trip_us * 1000);
            latency / 1000
        });
        assert_eq!(latencies_us, [50, 1300, 850, 400, 50]);
    }
}
