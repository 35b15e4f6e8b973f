//! Network links that a test can cut. A relay in front of a port withholds all bytes while their link is cut.
//!
//! As in a network that drops packets, a cut closes no connection: sent bytes wait, new connections open but
//! carry no data, and everything is delivered once the link is restored. A relay finds out which server
//! opened a connection by asking the kernel which process owns the other end. Connections of processes that
//! were not passed to [`Cuts::name`] are never withheld.
//!
//! The caller gives each server a number, such as its client port, and uses that number in every rule.

mod long_link;
mod sockets;
#[cfg(test)]
mod tests;

pub use long_link::LongLink;

use parking_lot::{Condvar, Mutex};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

/// The pause after a failed `accept`, as when the process is out of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(20);

/// A link of the data node with this port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Link {
    /// The node's connections to the meta servers.
    Meta(u16),
    /// The bytes that the meta servers send to the node. They still receive the node's.
    FromMeta(u16),
    /// The node's connections with other data nodes, whichever side opened them.
    Peers(u16),
    /// The bytes that one server sends to another, whichever of the two dialled.
    OneWay {
        /// The sender.
        from: u16,
        /// The receiver.
        to: u16,
    },
}

/// The rules, shared by all relays.
#[derive(Debug, Default)]
pub struct Cuts {
    rules: Mutex<Rules>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Rules {
    cut: BTreeSet<Link>,
    /// The server whose output is delayed, and the delay of each read.
    delay: Option<(u16, Duration)>,
    /// The server that each named process, with its descendants, belongs to.
    processes: BTreeMap<u32, u16>,
    /// The number of calls of [`Cuts::name`]. An unknown dialler is looked up again only when this has
    /// changed.
    namings: u64,
    /// Traffic between data nodes is withheld from the first occurrence of these bytes.
    stop: Option<Vec<u8>>,
    /// Whether the bytes in `stop` have been seen.
    has_stopped: bool,
    /// Total bytes relayed between data nodes.
    carried: usize,
}

impl Cuts {
    /// Cuts a link.
    pub fn cut(&self, link: Link) {
        self.rules.lock().cut.insert(link);
    }

    /// Restores every link.
    pub fn mend(&self) {
        self.cut_only(&[]);
    }

    /// Cuts `links`, and atomically restores all other traffic.
    pub fn cut_only(&self, links: &[Link]) {
        let mut rules = self.rules.lock();
        (rules.cut, rules.stop, rules.has_stopped) = (links.iter().copied().collect(), None, false);
        self.changed.notify_all();
    }

    /// Stops one direction of a connection between data nodes just before `bytes` occur in it.
    pub fn stop_before(&self, bytes: &[u8]) {
        self.rules.lock().stop = Some(bytes.to_vec());
    }

    /// Returns whether the bytes passed to [`Cuts::stop_before`] have occurred.
    pub fn has_stopped(&self) -> bool {
        self.rules.lock().has_stopped
    }

    /// Delays everything that one server sends. `None` ends the delay.
    pub fn set_delay(&self, delay: Option<(u16, Duration)>) {
        self.rules.lock().delay = delay;
    }

    /// Returns the number of bytes that data nodes have sent each other.
    pub fn carried(&self) -> usize {
        self.rules.lock().carried
    }

    /// Declares that a process and its descendants belong to `server`.
    pub fn name(&self, pid: u32, server: u16) {
        let mut rules = self.rules.lock();
        rules.processes.insert(pid, server);
        rules.namings += 1;
    }

    /// Forgets the processes of a server that has exited, because their ids may be reused.
    pub fn forget(&self, server: u16) {
        self.rules.lock().processes.retain(|_, owner| *owner != server);
    }

    /// Forwards received bytes, subject to the rules.
    fn send(
        &self,
        carried: &RelayedConnection,
        direction: Direction,
        mut bytes: &[u8],
        mut to: &TcpStream,
    ) -> io::Result<()> {
        self.pass(carried, direction);
        if let Front::Peers(_) = carried.front {
            self.rules.lock().carried += bytes.len();
        }
        let stop = self.rules.lock().stop.clone();
        if let (Front::Peers(_), Some(wanted)) = (carried.front, &stop)
            && let Some(at) = bytes.windows(wanted.len()).position(|some| some == wanted)
        {
            to.write_all(&bytes[..at])?;
            bytes = &bytes[at..];
            let mut rules = self.rules.lock();
            rules.has_stopped |= rules.stop == stop;
            self.changed.wait_while(&mut rules, |rules| rules.stop == stop);
            drop(rules);
            self.pass(carried, direction);
        }
        to.write_all(bytes)
    }

    /// Waits out the sender's delay, and then until no cut applies to this direction of a connection.
    fn pass(&self, carried: &RelayedConnection, direction: Direction) {
        let delay = self.rules.lock().delay;
        if let Some((server, delay)) = delay
            && direction.ends(carried.front, carried.dialler(self)).0 == Some(server)
        {
            self.changed.wait_while_for(&mut self.rules.lock(), |_| true, delay);
        }
        while !self.rules.lock().cut.is_empty() {
            let links = carried.front.links(carried.dialler(self), direction);
            let mut rules = self.rules.lock();
            if !links.iter().any(|link| rules.cut.contains(link)) {
                return;
            }
            self.changed.wait(&mut rules);
        }
    }
}

/// A connection through a relay.
#[derive(Debug)]
struct RelayedConnection {
    front: Front,
    dialler: Mutex<Dialler>,
}

/// The server that opened a connection.
#[derive(Debug, Clone, Copy)]
enum Dialler {
    Known(u16),
    /// No named process owned the socket with this inode when `Rules::namings` had this value. A process may
    /// be named after it has dialled.
    Unknown {
        socket: Option<u32>,
        namings: u64,
    },
}

impl RelayedConnection {
    /// Returns the server that dialled, or `None` for a client. The lookup reads `/proc`, so it does not hold
    /// the rules' lock.
    fn dialler(&self, cuts: &Cuts) -> Option<u16> {
        let mut dialler = self.dialler.lock();
        let (socket, looked_up_at) = match *dialler {
            Dialler::Known(server) => return Some(server),
            Dialler::Unknown { socket, namings } => (socket?, namings),
        };
        let rules = cuts.rules.lock();
        let namings = rules.namings;
        if namings == looked_up_at {
            return None;
        }
        let processes = rules.processes.clone();
        drop(rules);
        let owner = sockets::owner(socket, &processes);
        *dialler = owner.map_or(Dialler::Unknown { socket: Some(socket), namings }, Dialler::Known);
        owner
    }
}

#[derive(Debug, Clone, Copy)]
enum Direction {
    ToTarget,
    ToDialler,
}

impl Direction {
    /// Returns the sending and the receiving server, where they are known.
    fn ends(self, front: Front, dialler: Option<u16>) -> (Option<u16>, Option<u16>) {
        let target = match front {
            Front::Meta => None,
            Front::Peers(server) | Front::Clients(server) | Front::Server(server) => Some(server),
        };
        match self {
            Self::ToTarget => (dialler, target),
            Self::ToDialler => (target, dialler),
        }
    }
}

/// The port that a relay forwards to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Front {
    /// A meta server's port.
    Meta,
    /// The peer port of this data node.
    Peers(u16),
    /// The client port of this data node. Other data nodes may connect to it too.
    Clients(u16),
    /// Any port of this server. Only [`Link::OneWay`] cuts its connections.
    Server(u16),
}

impl Front {
    /// Returns the links that one direction of a connection depends on.
    fn links(self, dialler: Option<u16>, direction: Direction) -> Vec<Link> {
        let mut links = match (self, dialler) {
            (Self::Meta, Some(dialler)) => match direction {
                Direction::ToTarget => vec![Link::Meta(dialler)],
                Direction::ToDialler => vec![Link::Meta(dialler), Link::FromMeta(dialler)],
            },
            (Self::Peers(node) | Self::Clients(node), Some(peer)) => {
                vec![Link::Peers(node), Link::Peers(peer)]
            }
            (Self::Peers(node), None) => vec![Link::Peers(node)],
            (Self::Meta | Self::Clients(_), None) | (Self::Server(_), _) => Vec::new(),
        };
        if let (Some(from), Some(to)) = direction.ends(self, dialler) {
            links.push(Link::OneWay { from, to });
        }
        links
    }
}

/// Forwards connections from the address `relay` to `target`, until the process exits.
pub fn relay(cuts: &Arc<Cuts>, front: Front, relay: SocketAddr, target: SocketAddr) -> io::Result<()> {
    let listener = TcpListener::bind(relay)?;
    // Without the kernel's socket diagnostics no cut would take effect.
    sockets::inode((relay.port(), 0))?;
    serve(cuts, front, listener, target, move |from| Dialler::Unknown {
        socket: sockets::inode((from.port(), relay.port())).ok(),
        namings: 0,
    });
    Ok(())
}

/// Starts a relay to `target` that only the server `dialler` uses, and returns its address. It is for servers
/// that share a process, which the kernel cannot tell apart.
pub fn relay_for(cuts: &Arc<Cuts>, dialler: u16, front: Front, target: SocketAddr) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(crate::ports::local(0))?;
    let address = listener.local_addr()?;
    serve(cuts, front, listener, target, move |_| Dialler::Known(dialler));
    Ok(address)
}

fn serve(
    cuts: &Arc<Cuts>,
    front: Front,
    listener: TcpListener,
    target: SocketAddr,
    identify: impl Fn(SocketAddr) -> Dialler + Copy + Send + 'static,
) {
    let cuts = Arc::clone(cuts);
    std::thread::spawn(move || {
        loop {
            let Ok((near, from)) = listener.accept() else {
                std::thread::park_timeout(ACCEPT_RETRY);
                continue;
            };
            let cuts = Arc::clone(&cuts);
            std::thread::spawn(move || {
                carry(
                    &cuts,
                    &RelayedConnection { front, dialler: Mutex::new(identify(from)) },
                    &near,
                    target,
                );
            });
        }
    });
}

fn carry(cuts: &Cuts, carried: &RelayedConnection, near: &TcpStream, target: SocketAddr) {
    cuts.pass(carried, Direction::ToTarget);
    let Ok(far) = TcpStream::connect(target) else { return };
    let _ = (near.set_nodelay(true), far.set_nodelay(true));
    std::thread::scope(|scope| {
        scope.spawn(|| pump(cuts, carried, Direction::ToDialler, &far, near));
        pump(cuts, carried, Direction::ToTarget, near, &far);
    });
}

/// Relays one direction of a connection until it is closed. A cut delays the close as it delays bytes.
fn pump(
    cuts: &Cuts,
    carried: &RelayedConnection,
    direction: Direction,
    mut from: &TcpStream,
    to: &TcpStream,
) {
    let mut bytes = [0; 64 << 10];
    loop {
        let count = from.read(&mut bytes).unwrap_or_default();
        if cuts.send(carried, direction, &bytes[..count], to).is_err() || count == 0 {
            let _ = (to.shutdown(Shutdown::Write), from.shutdown(Shutdown::Read));
            return;
        }
    }
}
