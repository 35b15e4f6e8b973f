//! Clients whose commands and replies are lines of text. They fail the test when they get no reply.

use crate::ports::local;
use crate::wait::{LIMIT, wait_for};
use crate::wire::{Wire, encode};
use capstan_proto::slot::Slot;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// One connection to one node.
pub struct Talk(pub Wire);

impl Talk {
    /// Connects to a port of 127.0.0.1.
    #[must_use]
    pub fn to(port: u16) -> Self {
        Self(Wire::connect(local(port)).expect("it listens"))
    }

    /// Sends a command, split at spaces.
    pub fn say(&mut self, line: &str) {
        self.0.send(&encode(&line.split(' ').collect::<Vec<_>>())).expect("connected");
    }

    /// Returns the next reply or push as one line, without the lengths of its strings.
    pub fn hear(&mut self) -> String {
        let text = String::from_utf8_lossy(&self.0.reply().expect("it answers")).into_owned();
        text.lines().filter(|line| !line.starts_with('$')).collect::<Vec<_>>().join(" ")
    }

    /// Sends a command, and returns its reply as [`Talk::hear`] does.
    pub fn ask(&mut self, line: &str) -> String {
        self.say(line);
        self.hear()
    }
}

/// Sends a command on a new connection, and returns the reply.
pub fn ask(port: u16, line: &str) -> String {
    Talk::to(port).ask(line)
}

/// Returns a key in `slot`. It is a hash tag, so it stays in `slot` with any suffix.
#[must_use]
pub fn key_in(slot: u16) -> String {
    let mut keys = (0..u32::MAX).map(|n| format!("{{{n}}}"));
    keys.find(|key| Slot::of_key(key.as_bytes()).number() == slot).expect("every slot has keys")
}

/// A cluster client that follows MOVED, and retries after any other error. After a lost connection it starts
/// from its seed again.
pub struct Routed {
    seed: SocketAddr,
    owners: BTreeMap<Slot, SocketAddr>,
    connections: BTreeMap<SocketAddr, Wire>,
}

impl Routed {
    /// Creates a client that starts from the node at `seed` (`HOST:PORT`).
    #[must_use]
    pub fn of(seed: &str) -> Self {
        Self { seed: seed.parse().expect("HOST:PORT"), owners: BTreeMap::new(), connections: BTreeMap::new() }
    }

    /// Sends a command whose second word is its key, and returns the reply as [`Wire::tell`] does.
    pub fn ask(&mut self, line: &str) -> String {
        let slot = Slot::of_key(line.split(' ').nth(1).expect("a key").as_bytes());
        let mut last = Ok(String::new());
        let reply = wait_for(LIMIT, || {
            last = self.ask_owner(slot, line);
            last.as_ref().ok().filter(|reply| !reply.starts_with('-')).cloned()
        });
        reply.unwrap_or_else(|| panic!("{line:.80}: {last:?}"))
    }

    fn ask_owner(&mut self, slot: Slot, line: &str) -> std::io::Result<String> {
        // Only an owner that answers is remembered: during a failover, MOVED can name the stopped primary.
        let owner = self.owners.remove(&slot).unwrap_or(self.seed);
        let mut wire = self.connections.remove(&owner).map_or_else(|| Wire::connect(owner), Ok)?;
        let reply = wire.tell(line)?;
        self.connections.insert(owner, wire);
        let redirect = reply.strip_prefix("-MOVED ").and_then(|rest| rest.split_once(' '));
        self.owners.insert(slot, redirect.map_or(owner, |(_, to)| to.parse().expect("HOST:PORT")));
        Ok(reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::free_port;
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    #[test]
    fn client_returns_to_its_seed_after_a_redirect_to_a_stopped_node() {
        let seed = TcpListener::bind(local(0)).unwrap();
        let mut client = Routed::of(&seed.local_addr().unwrap().to_string());
        let redirect = format!("-MOVED 12539 {}\r\n", local(free_port().unwrap()));
        let server = std::thread::spawn(move || {
            let mut connection = BufReader::new(seed.accept().unwrap().0);
            for reply in [redirect.as_str(), "+OK\r\n"] {
                connection.read_line(&mut String::new()).unwrap();
                connection.get_mut().write_all(reply.as_bytes()).unwrap();
            }
        });
        assert_eq!(client.ask("SET key value"), "+OK");
        server.join().unwrap();
    }
}
