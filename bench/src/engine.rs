//! The load generator: one thread, one epoll instance, and non-blocking sockets. The closed loop is here, and
//! the open loop is in `paced`.
//!
//! It shares the machine with the server, so it only counts and times each reply.

use crate::commands::Commands;
use crate::replies::{Scanner, Tally};
use capstan_proto::env::{Clock, RealClock};
use hdrhistogram::Histogram;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustls::{ClientConfig, ClientConnection};
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

/// A server that sends no reply for this long is considered stuck.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// Size of the read buffer.
const READ_BYTES: usize = 256 << 10;

/// A socket, and its TLS session if it has one.
struct Link {
    socket: TcpStream,
    tls: Option<ClientConnection>,
}

impl Link {
    /// Connects and completes the handshake. From then on nothing blocks.
    fn connect(to: SocketAddr, tls: Option<&Arc<ClientConfig>>) -> io::Result<Self> {
        let mut socket = TcpStream::connect(to)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
        let tls = tls.map(|config| ClientConnection::new(config.clone(), to.ip().into()));
        let mut tls = tls.transpose().map_err(io::Error::other)?;
        if let Some(tls) = &mut tls {
            tls.complete_io(&mut socket)?;
        }
        socket.set_nonblocking(true)?;
        Ok(Self { socket, tls })
    }

    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            None => self.socket.read(room),
            Some(tls) => rustls::Stream::new(tls, &mut self.socket).read(room),
        }
    }

    /// Writes from `written` on, and advances it. Succeeds once the socket has everything.
    fn write(&mut self, bytes: &[u8], written: &mut usize) -> io::Result<()> {
        loop {
            let rest = &bytes[*written..];
            match &mut self.tls {
                Some(tls) if tls.wants_write() => _ = tls.write_tls(&mut self.socket)?,
                Some(_) | None if rest.is_empty() => return Ok(()),
                Some(tls) => *written += tls.writer().write(rest)?,
                None => *written += self.socket.write(rest)?,
            }
        }
    }
}

/// A connection, with its unsent bytes and outstanding replies.
pub(crate) struct Conn {
    link: Link,
    pub(crate) out: Vec<u8>,
    written: usize,
    blocked: bool,
    scanner: Scanner,
    /// For the outstanding replies: the time when their commands were due, and the number of commands due at
    /// that time.
    pub(crate) due: VecDeque<(u64, u32)>,
    pub(crate) owed: usize,
}

/// Connections to one server, or to several that have the same keys.
pub(crate) struct Engine {
    epoll: OwnedFd,
    pub(crate) conns: Vec<Conn>,
    events: Vec<epoll::Event>,
    buffer: Vec<u8>,
    /// Counts of the replies since the last [`Engine::take_tally`].
    tally: Tally,
}

/// The result of a closed-loop run.
#[derive(Debug, Clone)]
pub(crate) struct ClosedLoopResult {
    /// Number of commands answered.
    pub(crate) ops: u64,
    /// The duration of the run.
    pub(crate) took: Duration,
    /// Nanoseconds from sending a batch to its last reply.
    pub(crate) latency: Histogram<u64>,
    /// Counts of the replies by kind.
    pub(crate) tally: Tally,
}

/// The result of reading from a connection.
#[derive(Debug)]
pub(crate) struct Received {
    /// Number of replies that were completed.
    pub(crate) ended: usize,
    /// The reason why the connection closed, if it did.
    pub(crate) closed: Option<io::Error>,
}

/// Now, in nanoseconds since boot.
pub(crate) fn now() -> u64 {
    RealClock.boot().0
}

/// Blocks for all of `duration`. `park_timeout` alone returns at once after a scoped thread has ended.
pub(crate) fn pause(duration: std::time::Duration) {
    let end = RealClock.boot().after(duration);
    while RealClock.boot() < end {
        std::thread::park_timeout(end.since(RealClock.boot()));
    }
}

/// A histogram of nanoseconds up to ten minutes, three digits.
pub(crate) fn histogram() -> Histogram<u64> {
    // The bounds are constants and valid, so this cannot fail; a default histogram would resize itself.
    Histogram::new_with_bounds(1, 600_000_000_000, 3).unwrap_or_else(|_| unreachable!("constant bounds"))
}

impl Engine {
    /// Opens so many connections.
    pub(crate) fn connect(to: SocketAddr, connections: usize) -> io::Result<Self> {
        Self::connect_with(to, connections, None)
    }

    /// The same, over TLS if there are settings for it.
    pub(crate) fn connect_with(
        to: SocketAddr,
        connections: usize,
        tls: Option<&Arc<ClientConfig>>,
    ) -> io::Result<Self> {
        Self::open(&[to], connections, tls)
    }

    /// Opens `connections` connections in total, to each of `addresses` in turn.
    pub(crate) fn connect_spread(addresses: &[SocketAddr], connections: usize) -> io::Result<Self> {
        Self::open(addresses, connections, None)
    }

    fn open(
        addresses: &[SocketAddr],
        connections: usize,
        tls: Option<&Arc<ClientConfig>>,
    ) -> io::Result<Self> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let mut conns = Vec::with_capacity(connections);
        for (at, to) in addresses.iter().cycle().take(connections).enumerate() {
            let link = Link::connect(*to, tls)?;
            epoll::add(&epoll, &link.socket, EventData::new_u64(at as u64), EventFlags::IN)?;
            conns.push(Conn {
                link,
                out: Vec::new(),
                written: 0,
                blocked: false,
                scanner: Scanner::default(),
                due: VecDeque::new(),
                owed: 0,
            });
        }
        let events = Vec::with_capacity(connections.max(1));
        Ok(Self { epoll, conns, events, buffer: vec![0; READ_BYTES], tally: Tally::default() })
    }

    /// The replies counted since the last call.
    pub(crate) fn take_tally(&mut self) -> Tally {
        std::mem::take(&mut self.tally)
    }

    /// Closed loop: every connection sends `pipeline` commands, waits for all replies, and so on.
    pub(crate) fn closed(
        &mut self,
        commands: &mut Commands,
        pipeline: usize,
        ops: u64,
    ) -> io::Result<ClosedLoopResult> {
        let mut latency = histogram();
        let (start, mut issued, mut done) = (now(), 0, 0);
        for at in 0..self.conns.len() {
            self.issue(at, commands, pipeline, ops, &mut issued)?;
        }
        while done < issued {
            let ready = self.wait(Some(REPLY_TIMEOUT))?;
            if ready == 0 {
                return Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!("no reply within {REPLY_TIMEOUT:?}"),
                ));
            }
            for event in 0..ready {
                let (at, writable) = self.event(event);
                if writable {
                    self.flush(at)?;
                }
                done += self.receive(at)? as u64;
                if self.conns[at].owed == 0 {
                    if let Some((sent, _)) = self.conns[at].due.pop_front() {
                        latency.saturating_record(now() - sent);
                    }
                    self.issue(at, commands, pipeline, ops, &mut issued)?;
                }
            }
        }
        let took = Duration::from_nanos(now() - start);
        Ok(ClosedLoopResult { ops: done, took, latency, tally: self.take_tally() })
    }

    fn issue(
        &mut self,
        at: usize,
        with: &mut Commands,
        pipeline: usize,
        ops: u64,
        issued: &mut u64,
    ) -> io::Result<()> {
        let batch = (pipeline as u64).min(ops - *issued);
        if batch == 0 {
            return Ok(());
        }
        *issued += batch;
        let conn = &mut self.conns[at];
        for _ in 0..batch {
            with.append(&mut conn.out);
        }
        conn.owed += batch as usize;
        conn.due.push_back((now(), batch as u32));
        self.flush(at)
    }

    /// Waits for sockets; says how many events there are.
    pub(crate) fn wait(&mut self, limit: Option<Duration>) -> io::Result<usize> {
        let limit = limit.map(|d| rustix::event::Timespec {
            tv_sec: d.as_secs() as i64,
            tv_nsec: i64::from(d.subsec_nanos()),
        });
        self.events.clear();
        match epoll::wait(&self.epoll, rustix::buffer::spare_capacity(&mut self.events), limit.as_ref()) {
            Ok(count) => Ok(count),
            Err(rustix::io::Errno::INTR) => Ok(0),
            Err(error) => Err(error.into()),
        }
    }

    /// The connection of an event, and whether it may be written again.
    pub(crate) fn event(&self, index: usize) -> (usize, bool) {
        let event = &self.events[index];
        let flags = event.flags;
        (event.data.u64() as usize, flags.contains(EventFlags::OUT))
    }

    /// Reads what is there; says how many replies ended. A closed connection is an error.
    pub(crate) fn receive(&mut self, at: usize) -> io::Result<usize> {
        let received = self.receive_last(at)?;
        received.closed.map_or(Ok(received.ended), Err)
    }

    /// Reads what is there, up to the end of the connection if it has one.
    pub(crate) fn receive_last(&mut self, at: usize) -> io::Result<Received> {
        let conn = &mut self.conns[at];
        let (mut ended, mut closed) = (0, None);
        loop {
            match conn.link.read(&mut self.buffer) {
                Ok(0) => {
                    closed =
                        Some(io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed a connection"));
                    break;
                }
                Ok(count) => {
                    ended += conn.scanner.feed(&self.buffer[..count], &mut self.tally);
                    if count < self.buffer.len() {
                        break;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => {
                    closed = Some(error);
                    break;
                }
            }
        }
        if ended > conn.owed {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "more replies than commands"));
        }
        conn.owed -= ended;
        Ok(Received { ended, closed })
    }

    /// Hears no more of a connection that was closed.
    pub(crate) fn forget(&mut self, at: usize) -> io::Result<()> {
        Ok(epoll::delete(&self.epoll, &self.conns[at].link.socket)?)
    }

    /// Writes what can be written.
    pub(crate) fn flush(&mut self, at: usize) -> io::Result<()> {
        let conn = &mut self.conns[at];
        match conn.link.write(&conn.out, &mut conn.written) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return self.watch_writable(at, true),
            done => done?,
        }
        conn.out.clear();
        conn.written = 0;
        self.watch_writable(at, false)
    }

    fn watch_writable(&mut self, at: usize, blocked: bool) -> io::Result<()> {
        let conn = &mut self.conns[at];
        if conn.blocked == blocked {
            return Ok(());
        }
        conn.blocked = blocked;
        let flags = if blocked { EventFlags::IN | EventFlags::OUT } else { EventFlags::IN };
        Ok(epoll::modify(&self.epoll, &conn.link.socket, EventData::new_u64(at as u64), flags)?)
    }
}
