//! A cluster client that follows MOVED and ASK, and always learns the outcome of its commands. It reaches other
//! databases than 0 through a gateway.

use super::cluster::{Cluster, GATEWAY_OFFSET};
use crate::model::Command;
use capstan_tests::ports::{local, port_of};
use capstan_tests::wait::{LIMIT, try_until};
use capstan_tests::wire::{Value, Wire};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;

/// Errors which say that the command had no effect, and may succeed later.
const TRANSIENT_ERRORS: [&str; 4] = ["TRYAGAIN", "CLUSTERDOWN", "LOADING", "NOREPLICAS"];
/// Redirections of one command before the client pauses. Nodes can point at each other for a moment.
const REDIRECTS_MAX: usize = 5;

pub(super) struct Client {
    /// The ports on which nodes may run. The client asks the first, and rotates them after a failure.
    ports: Vec<u16>,
    connections: BTreeMap<u16, Wire>,
    /// Whether the nodes form a plain group. The client then has to find the primary itself.
    pub(super) is_plain: bool,
}

impl Client {
    pub(super) fn new(cluster: &Cluster) -> Self {
        Self { ports: cluster.ports.clone(), connections: BTreeMap::new(), is_plain: cluster.setup.is_plain }
    }

    /// Sends commands for one key, and returns their replies. After a lost connection or a transient error, it
    /// starts again with the first command, so the sequence must be idempotent.
    pub(super) fn call(&mut self, database: u8, commands: &[Command]) -> Vec<Value> {
        let attempt = || {
            let replies = match database {
                0 => commands.iter().map(|command| self.route(command)).collect(),
                _ => {
                    call_gateway(self.ports[0], database, commands).inspect_err(|_| self.ports.rotate_left(1))
                }
            };
            replies.inspect_err(|_| self.connections.clear())
        };
        try_until(LIMIT, &format!("no reply to {:?}", &commands[0][..2]), attempt).expect("the key is served")
    }

    fn route(&mut self, command: &Command) -> io::Result<Value> {
        let mut asked = None;
        for _ in 0..REDIRECTS_MAX {
            let reply = match asked.take() {
                Some(port) => self.send(port, &["ASKING"]).and_then(|_| self.send(port, command)),
                None => self.send(self.ports[0], command),
            };
            let reply = reply.inspect_err(|_| self.ports.rotate_left(1))?;
            let error = reply.error().unwrap_or_default();
            match error.split(' ').collect::<Vec<_>>()[..] {
                ["ASK", _, address] => asked = Some(port_of(address)),
                ["MOVED", _, address] => {
                    let at = self.ports.iter().position(|port| *port == port_of(address));
                    self.ports.rotate_left(at.expect("MOVED names a node of the cluster"));
                }
                ["READONLY" | "MASTERDOWN", ..] if self.is_plain => return Err(io::Error::other(error)),
                [code, ..] if TRANSIENT_ERRORS.contains(&code) => return Err(io::Error::other(error)),
                _ => return Ok(reply),
            }
        }
        Err(io::Error::other("too many redirections"))
    }

    fn send(&mut self, port: u16, command: &[impl AsRef<[u8]>]) -> io::Result<Value> {
        let wire = match self.connections.entry(port) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let mut wire = Wire::connect(local(port))?;
                // A primary closes its clients' connections when it becomes a replica.
                if self.is_plain
                    && !wire
                        .call(&["INFO", "replication"])?
                        .text()
                        .is_some_and(|it| it.contains("role:master"))
                {
                    return Err(io::Error::other("not the primary"));
                }
                entry.insert(wire)
            }
        };
        let reply = wire.call(command);
        // A command that was given up could still run later, and undo a newer write.
        assert!(
            !reply.as_ref().is_err_and(|why| why.kind() == io::ErrorKind::WouldBlock),
            "node {port} does not answer"
        );
        reply
    }
}

/// Sends `commands` in `database` to the gateway of the node at `port`. Fails at the first transient error.
pub(super) fn call_gateway(port: u16, database: u8, commands: &[Command]) -> io::Result<Vec<Value>> {
    let mut wire = Wire::connect(local(port + GATEWAY_OFFSET))?;
    let select = vec!["SELECT".to_owned(), database.to_string()];
    let mut call = |command: &Command| {
        let reply = wire.call(command)?;
        match reply.error().filter(|error| TRANSIENT_ERRORS.iter().any(|code| error.starts_with(code))) {
            Some(error) => Err(io::Error::other(error)),
            None => Ok(reply),
        }
    };
    assert_eq!(call(&select)?.error(), None);
    commands.iter().map(call).collect()
}
