//! Links that a test can cut: a relay in front of a port, which holds back every byte while its link is cut.
//!
//! As in a network that drops packets, nothing is closed by a cut: bytes that were sent wait, new connections open and stay
//! silent, and after the cut all of it arrives. A relay knows whose connection it carries by asking the kernel which process has
//! the other end; a connection of a process that nobody has named is never held back.

pub mod sockets;

use sockets::{inode, is_open_in};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::Duration;

/// How long a relay waits before it looks at the rules again.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// In the place of a data node's port: the process that the clients are in. Named so, it need not be looked for again and again.
pub const CLIENTS: u16 = 0;

/// What a data node, named by its port, is connected with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Link {
    /// With the meta servers.
    Meta(u16),
    /// With the other data nodes, by whoever dialled.
    Peers(u16),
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
    /// The port of the data node that a process serves for.
    processes: BTreeMap<u32, u16>,
    /// What data nodes send each other is held back from these bytes on.
    stop: Option<Vec<u8>>,
    /// They have come.
    has_stopped: bool,
    /// Bytes between data nodes so far.
    carried: usize,
}

impl Cuts {
    /// Cuts a link.
    pub fn cut(&self, link: Link) {
        self.rules.lock().expect("no panic").cut.insert(link);
    }

    /// Mends every link.
    pub fn mend(&self) {
        self.cut_only(&[]);
    }

    /// Cuts these links, and in the same moment lets everything else go on.
    pub fn cut_only(&self, links: &[Link]) {
        let mut rules = self.rules.lock().expect("no panic");
        (rules.cut, rules.stop, rules.has_stopped) = (links.iter().copied().collect(), None, false);
        self.changed.notify_all();
    }

    /// Where one data node sends these bytes to another, that direction of their connection stops before them.
    pub fn stop_before(&self, bytes: &[u8]) {
        self.rules.lock().expect("no panic").stop = Some(bytes.to_vec());
    }

    /// Whether one has.
    pub fn has_stopped(&self) -> bool {
        self.rules.lock().expect("no panic").has_stopped
    }

    /// How many bytes data nodes have sent each other.
    pub fn carried(&self) -> usize {
        self.rules.lock().expect("no panic").carried
    }

    /// Sends on what has come, as the rules allow.
    fn send(&self, carried: &Carried, mut bytes: &[u8], to: &mut TcpStream) -> std::io::Result<()> {
        self.pass(carried);
        if let Front::Peers(_) = carried.front {
            self.rules.lock().expect("no panic").carried += bytes.len();
        }
        let stop = self.rules.lock().expect("no panic").stop.clone();
        if let (Front::Peers(_), Some(wanted)) = (carried.front, &stop)
            && let Some(at) = bytes.windows(wanted.len()).position(|some| some == wanted)
        {
            to.write_all(&bytes[..at])?;
            bytes = &bytes[at..];
            let mut rules = self.rules.lock().expect("no panic");
            rules.has_stopped |= rules.stop == stop;
            drop(self.changed.wait_while(rules, |rules| rules.stop == stop));
            self.pass(carried);
        }
        to.write_all(bytes)
    }

    /// This process serves for that data node.
    pub fn name(&self, pid: u32, node: u16) {
        self.rules.lock().expect("no panic").processes.insert(pid, node);
    }

    /// Returns when no link of a connection is cut.
    fn pass(&self, carried: &Carried) {
        let mut rules = self.rules.lock().expect("no panic");
        while !rules.cut.is_empty() && carried.links(&rules).iter().any(|link| rules.cut.contains(link)) {
            rules = self.changed.wait_timeout(rules, LOOK_EVERY).expect("no panic").0;
        }
    }
}

/// A connection through a relay.
#[derive(Debug)]
struct Carried {
    front: Front,
    /// The kernel's number of the dialler's socket.
    socket: Option<u32>,
    /// The data node whose process that is, once it is known. A process may be named after it has dialled.
    dialler: OnceLock<u16>,
}

impl Carried {
    fn links(&self, rules: &Rules) -> Vec<Link> {
        if self.dialler.get().is_none()
            && let Some(socket) = self.socket
            && let Some((_, node)) = rules.processes.iter().find(|(pid, _)| is_open_in(**pid, socket))
        {
            let _ = self.dialler.set(*node);
        }
        self.front.links(self.dialler.get().copied())
    }
}

/// Whose connections a relay carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Front {
    /// It stands in front of a meta server.
    Meta,
    /// It stands in front of the peer port of this data node.
    Peers(u16),
    /// It stands in front of the client port of this data node, where other data nodes may connect, too.
    Clients(u16),
}

impl Front {
    fn links(self, dialler: Option<u16>) -> Vec<Link> {
        match self {
            Self::Meta => dialler.map(Link::Meta).into_iter().collect(),
            Self::Peers(node) => [Some(node), dialler].into_iter().flatten().map(Link::Peers).collect(),
            Self::Clients(node) => match dialler {
                Some(CLIENTS) | None => Vec::new(),
                Some(peer) => vec![Link::Peers(node), Link::Peers(peer)],
            },
        }
    }
}

/// Relays connections to `relay` on to `target`, for as long as the process lives.
pub fn relay(cuts: &Arc<Cuts>, front: Front, relay: SocketAddr, target: SocketAddr) {
    let listener = TcpListener::bind(relay).expect("a port that was free a moment ago");
    inode((relay.port(), 0)).expect("the kernel's socket diagnostics, without which no cut takes effect");
    let cuts = Arc::clone(cuts);
    std::thread::spawn(move || {
        while let Ok((near, from)) = listener.accept() {
            let cuts = Arc::clone(&cuts);
            std::thread::spawn(move || {
                let socket = inode((from.port(), relay.port())).ok();
                let carried = Arc::new(Carried { front, socket, dialler: OnceLock::new() });
                carry(&cuts, &carried, near, target);
            });
        }
    });
}

fn carry(cuts: &Arc<Cuts>, carried: &Arc<Carried>, near: TcpStream, target: SocketAddr) {
    cuts.pass(carried);
    let Ok(far) = TcpStream::connect(target) else { return };
    let _ = (near.set_nodelay(true), far.set_nodelay(true));
    let (Ok(near_too), Ok(far_too)) = (near.try_clone(), far.try_clone()) else { return };
    let (of_back, carried_back) = (Arc::clone(cuts), Arc::clone(carried));
    let back = std::thread::spawn(move || pump(&of_back, &carried_back, far_too, near_too));
    pump(cuts, carried, near, far);
    let _ = back.join();
}

/// Carries one direction until its end, which passes the cut as bytes do.
fn pump(cuts: &Cuts, carried: &Carried, mut from: TcpStream, mut to: TcpStream) {
    let mut bytes = [0; 64 << 10];
    loop {
        let count = from.read(&mut bytes).unwrap_or_default();
        if cuts.send(carried, &bytes[..count], &mut to).is_err() || count == 0 {
            let _ = (to.shutdown(Shutdown::Write), from.shutdown(Shutdown::Read));
            return;
        }
    }
}

#[test]
fn a_cut_link_holds_bytes_back_and_gives_them_up_when_it_is_mended() {
    let target = TcpListener::bind("127.0.0.1:0").expect("loopback");
    let front = crate::ports::local(crate::ports::free_port().expect("a free port"));
    let cuts = Arc::new(Cuts::default());
    cuts.name(std::process::id(), 7);
    relay(&cuts, Front::Meta, front, target.local_addr().expect("bound"));
    let mut near = TcpStream::connect(front).expect("it listens");
    let (mut far, _) = target.accept().expect("it is relayed");
    near.write_all(b"a").expect("sent");
    let mut byte = [0];
    far.read_exact(&mut byte).expect("it arrives");
    cuts.cut(Link::Meta(7));
    far.set_read_timeout(Some(Duration::from_millis(200))).expect("a socket");
    near.write_all(b"b").expect("sent");
    assert!(far.read_exact(&mut byte).is_err(), "it passed the cut");
    cuts.mend();
    far.set_read_timeout(None).expect("a socket");
    far.read_exact(&mut byte).expect("it arrives after all");
    assert_eq!(&byte, b"b");
}
