//! Cluster clients that write at a fixed rate. They send due writes in pipelines, and follow MOVED and ASK.
//!
//! Writes are due by the clock, so clients catch up after a wait. Each slot has only one client, so the
//! replies give the order of its writes.

use super::MOVING_SLOTS;
use super::contents::{Contents, Write};
use crate::admin::Admin;
use crate::engine::{histogram, now};
use crate::servers::Server;
use crate::stats::Latency;
use capstan_jepsen::resp::encode_command;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const CLIENTS: usize = 4;
/// Maximum number of writes in flight, across all clients.
const IN_FLIGHT_MAX: u64 = 512;
/// Writes that become due within this time are sent together.
const TICK: Duration = Duration::from_millis(1);
/// A write that is still being redirected after this long has failed.
const REDIRECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The writers' statistics.
#[derive(Debug, Default)]
pub(super) struct Written {
    writes: u64,
    took: Duration,
    /// The longest time from sending a write to its acknowledgement, including redirects.
    slowest: Duration,
    /// The time at which the first write was due, by [`now`].
    began: u64,
    /// For each pipeline, the numbers of its writes and the time of its last acknowledgement.
    pipelines: Vec<(Range<u64>, u64)>,
}

impl Written {
    /// Returns the latency of the writes that were due in `window`, at `rate` per second. It counts from the
    /// time when a write was due, so it includes up to one [`TICK`] before the write was sent.
    pub(super) fn latency(&self, rate: u64, window: &Range<u64>) -> Latency {
        let mut latencies = histogram();
        for (writes, acknowledged) in &self.pipelines {
            let due =
                writes.clone().map(|write| self.began + ((write + 1) as f64 * 1e9 / rate as f64) as u64);
            for due in due.filter(|due| window.contains(due)) {
                latencies.saturating_record(acknowledged.saturating_sub(due).max(1));
            }
        }
        Latency::of(&latencies)
    }
}

impl std::fmt::Display for Written {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let rate = self.writes as f64 / self.took.as_secs_f64();
        write!(f, "{} writes, {rate:.0} a second, the slowest {:.1?}", self.writes, self.slowest)
    }
}

/// A write, the index of its server, and whether ASK redirected it there.
type Sent = (Write, usize, bool);

struct Clients<'a> {
    /// The connections to the first server, followed by those to the second.
    links: Vec<Admin>,
    /// The last known owner of each slot.
    owners: Vec<usize>,
    contents: &'a mut Contents,
}

/// Writes until it is told to stop.
pub(super) fn run(
    servers: &[Server; 2],
    owner: usize,
    contents: &mut Contents,
    rate: u64,
    done: &AtomicBool,
) -> io::Result<Written> {
    let links = (0..2 * CLIENTS).map(|at| servers[at / CLIENTS].admin()).collect::<io::Result<_>>()?;
    let mut clients = Clients { links, owners: vec![owner; MOVING_SLOTS.into()], contents };
    let began = now();
    let mut written = Written { began, ..Written::default() };
    let passed = || Duration::from_nanos(now() - began);
    while !done.load(Ordering::Acquire) {
        written.took = passed();
        let due = ((written.took.as_secs_f64() * rate as f64) as u64 - written.writes).min(IN_FLIGHT_MAX);
        let writes = (0..due).map(|_| clients.contents.draw());
        let mut open: Vec<Sent> = writes.map(|write| (write, clients.owners[write.slot()], false)).collect();
        while !open.is_empty() {
            if passed() - written.took > REDIRECT_TIMEOUT {
                return Err(io::Error::other(format!("nobody takes {:?}", open.first())));
            }
            open = clients.exchange(&open)?;
        }
        let took = passed() - written.took;
        written.pipelines.push((written.writes..written.writes + due, now()));
        (written.writes, written.slowest) = (written.writes + due, written.slowest.max(took));
        std::thread::park_timeout(TICK.saturating_sub(took));
    }
    Ok(written)
}

impl Clients<'_> {
    /// Sends writes and reads their replies. Gives those that were sent on.
    fn exchange(&mut self, writes: &[Sent]) -> io::Result<Vec<Sent>> {
        let link = |write: Write, server| server * CLIENTS + write.slot() % CLIENTS;
        let mut commands = vec![Vec::new(); self.links.len()];
        for &(write, server, asking) in writes {
            let out: &mut Vec<u8> = &mut commands[link(write, server)];
            if asking {
                encode_command(&["ASKING"], out);
            }
            self.contents.command(write, out);
        }
        self.links.iter_mut().zip(&commands).try_for_each(|(link, commands)| link.0.send(commands))?;
        let mut sent_on = Vec::new();
        for &(write, server, asking) in writes {
            let link: &mut Admin = &mut self.links[link(write, server)];
            if asking {
                link.0.value()?;
            }
            let reply = link.0.value()?;
            match reply.error() {
                Some(error) if error.starts_with("ASK ") => sent_on.push((write, 1 - server, true)),
                Some(error) if error.starts_with("MOVED ") => {
                    self.owners[write.slot()] = 1 - server;
                    sent_on.push((write, 1 - server, false));
                }
                Some(_) | None => self.contents.done(write, &reply)?,
            }
        }
        Ok(sent_on)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_counts_for_every_write_that_was_due_in_it() {
        const MS: u64 = 1_000_000;
        let written = Written { pipelines: vec![(0..1, MS), (1..11, 12 * MS)], ..Written::default() };
        let latency = written.latency(1000, &(2 * MS..20 * MS));
        assert_eq!(latency.count, 10);
        assert!((latency.max - 10_000.0).abs() < 20.0, "{latency}");
    }
}
