//! Allocates ports for test servers. No port is handed out twice, even across concurrent test processes.
//!
//! A process reserves a block of ports by binding an abstract Unix socket named after the block. Like a port,
//! that name is scoped to the network namespace, and the kernel releases it when the process exits.

use capstan_proto::env::{Random, RealRandom};
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixDatagram};

/// The distance from a client port to its peer port.
pub const PEER_OFFSET: u16 = 10_000;
/// The first client port. Client ports are 11000-20999 and peer ports 21000-30999, both below the ephemeral
/// range.
const FIRST: u16 = 11_000;
const BLOCK: u16 = 100;
const BLOCKS: u16 = PEER_OFFSET / BLOCK;

/// Client ports that this process has reserved, with their peer ports.
struct Block {
    first: u16,
    /// Ports that were handed out. They count as in use even while nothing listens, because a server may be
    /// about to start or temporarily down.
    given: BTreeSet<u16>,
    _reservation: UnixDatagram,
}

impl Block {
    fn reserve(number: u16) -> io::Result<Self> {
        let first = FIRST + number * BLOCK;
        let name = net::SocketAddr::from_abstract_name(format!("capstan-test-ports-{first}"))?;
        Ok(Self { first, given: BTreeSet::new(), _reservation: UnixDatagram::bind_addr(&name)? })
    }

    fn take(&mut self, offsets: &[u16]) -> Option<u16> {
        let block = self.first..self.first + BLOCK;
        let is_free = |port: u16| {
            block.contains(&port)
                && !self.given.contains(&port)
                && [port, port + PEER_OFFSET].into_iter().all(|port| bind(port).is_ok())
        };
        let ports = |base: u16| offsets.iter().map(move |offset| base + offset % PEER_OFFSET);
        let base = block.clone().find(|base| ports(*base).all(is_free))?;
        self.given.extend(ports(base));
        Some(base)
    }
}

/// Binds `port` without listening. A child that another thread is spawning inherits the socket for a moment,
/// and a listening socket would then keep the real server from binding the port.
fn bind(port: u16) -> io::Result<()> {
    let socket = tokio::net::TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(local(port))
}

/// Returns a free port whose peer port is free too.
pub fn free_port() -> io::Result<u16> {
    free_ports(&[0])
}

/// Returns a base port such that the ports at `offsets` (each below 100) and their peer ports are free.
pub fn free_ports(offsets: &[u16]) -> io::Result<u16> {
    static RESERVED: parking_lot::Mutex<Vec<Block>> = parking_lot::Mutex::new(Vec::new());
    let mut reserved = RESERVED.lock();
    if let Some(base) = reserved.iter_mut().find_map(|block| block.take(offsets)) {
        return Ok(base);
    }
    // A random start avoids the block of a process that has just exited, whose servers may still be stopping.
    let start = (RealRandom.u64() % u64::from(BLOCKS)) as u16;
    for mut block in (start..start + BLOCKS).filter_map(|number| Block::reserve(number % BLOCKS).ok()) {
        if let Some(base) = block.take(offsets) {
            reserved.push(block);
            return Ok(base);
        }
    }
    Err(io::Error::other(format!("no block of {BLOCK} ports has the offsets {offsets:?} free")))
}

/// Returns the address `127.0.0.1:port`.
#[must_use]
pub fn local(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// Returns the port of `HOST:PORT`.
#[must_use]
pub fn port_of(address: &str) -> u16 {
    address.rsplit(':').next().and_then(|port| port.parse().ok()).expect("HOST:PORT")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_port_is_given_twice_and_its_block_cannot_be_reserved_again() {
        let mut given = BTreeSet::new();
        for _ in 0..80 {
            let base = free_ports(&[0, 1, 50, PEER_OFFSET]).unwrap();
            assert!([base, base + 1, base + 50].into_iter().all(|port| given.insert(port)), "{base}");
            assert!(Block::reserve((base - FIRST) / BLOCK).is_err());
        }
        assert!(free_ports(&[0, BLOCK]).is_err());
    }

    #[test]
    fn a_port_whose_peer_port_is_in_use_is_skipped() {
        let mut block = (0..BLOCKS).find_map(|number| Block::reserve(number).ok()).unwrap();
        let port = block.take(&[0]).unwrap();
        let _peer = std::net::TcpListener::bind(local(port + PEER_OFFSET)).unwrap();
        block.given.clear();
        assert_ne!(block.take(&[0]), Some(port));
    }
}
