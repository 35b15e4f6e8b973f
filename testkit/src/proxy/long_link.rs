//! A long network link on loopback: it delays all bytes, and keeps many of them in flight.
//!
//! The delay of [`super::Cuts`] pauses between reads, and so limits throughput too. Here one thread reads
//! ahead, and another delivers each chunk when it is due.

use super::ACCEPT_RETRY;
use crate::ports::local;
use capstan_proto::env::{BootInstant, Clock, RealClock};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

const CHUNK_BYTES_MAX: usize = 64 << 10;
/// The most chunks in flight in one direction of a connection, which makes a window of up to 128 MiB.
const CHUNKS_MAX: usize = 2048;

/// Relays with one round-trip time, and a count of their bytes.
#[derive(Debug, Clone)]
pub struct LongLink {
    round_trip: Duration,
    carried_bytes: Arc<AtomicU64>,
}

impl LongLink {
    /// Returns a link that has no relay yet.
    #[must_use]
    pub fn new(round_trip: Duration) -> Self {
        Self { round_trip, carried_bytes: Arc::default() }
    }

    /// Starts a relay to the loopback port `target`, and returns its address. It runs until the process exits.
    pub fn relay_to(&self, target: u16) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind(local(0))?;
        let (address, link) = (listener.local_addr()?, self.clone());
        std::thread::spawn(move || {
            loop {
                let Ok((near, _)) = listener.accept() else {
                    std::thread::park_timeout(ACCEPT_RETRY);
                    continue;
                };
                let link = link.clone();
                std::thread::spawn(move || link.carry(&near, target));
            }
        });
        Ok(address)
    }

    /// Returns the bytes that all relays have received, in both directions.
    #[must_use]
    pub fn carried_bytes(&self) -> u64 {
        self.carried_bytes.load(Ordering::Relaxed)
    }

    fn carry(&self, near: &TcpStream, target: u16) {
        // TCP's handshake takes a round trip.
        pause_until(RealClock.boot().after(self.round_trip));
        let Ok(far) = TcpStream::connect(local(target)) else { return };
        let _ = (near.set_nodelay(true), far.set_nodelay(true));
        std::thread::scope(|scope| {
            scope.spawn(|| self.pump(&far, near));
            self.pump(near, &far);
        });
    }

    /// Relays one direction of a connection until it is closed. The close is delayed too, as an empty chunk.
    fn pump(&self, mut from: &TcpStream, mut to: &TcpStream) {
        let (sender, in_flight) = mpsc::sync_channel::<(BootInstant, Vec<u8>)>(CHUNKS_MAX);
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let mut buffer = vec![0; CHUNK_BYTES_MAX];
                loop {
                    let count = from.read(&mut buffer).unwrap_or_default();
                    self.carried_bytes.fetch_add(count as u64, Ordering::Relaxed);
                    let due = RealClock.boot().after(self.round_trip / 2);
                    if sender.send((due, buffer[..count].to_vec())).is_err() || count == 0 {
                        return;
                    }
                }
            });
            for (due, chunk) in in_flight {
                pause_until(due);
                if to.write_all(&chunk).is_err() {
                    break;
                }
            }
            let _ = (to.shutdown(Shutdown::Write), from.shutdown(Shutdown::Read));
        });
    }
}

fn pause_until(end: BootInstant) {
    while RealClock.boot() < end {
        std::thread::park_timeout(end.since(RealClock.boot()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_arrive_late_complete_and_counted() {
        let target = TcpListener::bind(local(0)).unwrap();
        let link = LongLink::new(Duration::from_millis(80));
        let relay = link.relay_to(target.local_addr().unwrap().port()).unwrap();
        let mut near = TcpStream::connect(relay).unwrap();
        let (mut far, _) = target.accept().unwrap();
        let sent_at = RealClock.boot();
        far.write_all(b"a").unwrap();
        near.read_exact(&mut [0]).unwrap();
        assert!(RealClock.boot().since(sent_at) >= Duration::from_millis(40));

        // Nothing reads yet, so the window has to hold what the sockets' buffers cannot.
        let sent = b"0123456".repeat(3 << 20);
        near.set_write_timeout(Some(crate::wait::LIMIT)).unwrap();
        near.write_all(&sent).unwrap();
        near.shutdown(Shutdown::Write).unwrap();
        let mut received = Vec::new();
        far.read_to_end(&mut received).unwrap();
        assert!(received == sent, "{} of {} bytes arrived, or they differ", received.len(), sent.len());
        assert_eq!(link.carried_bytes(), sent.len() as u64 + 1);
    }
}
