//! The links on which other nodes send the messages that their clients publish.
//!
//! Each of these nodes receives the list of this node's interests (the channels and patterns that have
//! subscribers), and holds a lease on that list (`outgoing/queue.rs`). A subscription is confirmed once every
//! node has acknowledged it or its lease has expired.

use super::ordering::{self, WaitingMessages};
use super::outgoing::LEASE;
use super::wire::{self, Record, Records, Scope};
use super::{Kind, PubSub};
use bytes::BytesMut;
use capstan_node_engine::engine::awake;
use capstan_node_engine::engine::flush;
use capstan_node_engine::services::pubsub_link::Subscribers;
use capstan_node_engine::view::ViewSource;
use capstan_proto::env::{BootInstant, BoxFuture, Clock, Stream};
use capstan_proto::ids::{NodeId, Position};
use capstan_proto::users::Stage;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncReadExt, ReadHalf, WriteHalf};
use tokio::sync::Notify;

/// A publishing node may rely on its list of this node's subscriptions for `LEASE`. This node counts that
/// time longer by this margin, because the other's clock may be slower.
const LEASE_MARGIN: Duration = Duration::from_millis(50);
/// How long the messages of an unknown node wait for a cluster state that lists it.
const MEMBERSHIP_WAIT_MAX: Duration = Duration::from_secs(2);
const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A publishing node is disconnected when this many bytes of subscription changes are waiting to be sent to
/// it. It gets the whole list when it reconnects.
const UNWRITTEN_BYTES_MAX: usize = 16 << 20;
/// The number of deliveries to clients after which a connection from another node yields to the other tasks
/// of its worker thread.
pub(super) const DELIVERIES_PER_YIELD: usize = 10_000;

/// The connections on which other nodes send their published messages, for either ordinary channels or shard
/// channels.
#[derive(Default)]
pub(super) struct Incoming {
    state: Mutex<State>,
    /// Notified when a publishing node acknowledges a new subscription or disconnects.
    progress: Notify,
    pub(super) waiting: WaitingMessages,
}

#[derive(Default)]
struct State {
    /// The sequence number of the newest channel or pattern that was announced to the publishing nodes.
    announced: u64,
    peers: BTreeMap<NodeId, Peer>,
}

struct Peer {
    link: Arc<Link>,
    unwritten: Vec<u8>,
    acknowledged: u64,
    lease_end: BootInstant,
}

/// The state that the tasks of one connection from a publishing node share.
#[derive(Default)]
struct Link {
    has_output: Notify,
    /// Locked while a message is delivered, so that a node's old connection delivers nothing once its new one
    /// has started.
    is_closed: Mutex<bool>,
}

impl Incoming {
    /// Announces to all connected nodes that a channel or pattern now has subscribers here. The caller holds
    /// the registry's write lock.
    pub(super) fn add(&self, interest: wire::Interest<'_>) {
        let mut state = self.state.lock();
        state.announced += 1;
        let record = Record::Add(state.announced, interest);
        state.broadcast(record);
    }

    /// Announces to all connected nodes that a channel or pattern has lost its last subscriber here. The
    /// caller holds the registry's write lock.
    pub(super) fn remove(&self, interest: wire::Interest<'_>) {
        self.state.lock().broadcast(Record::Remove(interest));
    }

    /// Waits until no node can publish without knowing this node's current subscriptions: each has
    /// acknowledged them, or its copy of the list has expired. This takes at most `LEASE` plus a margin.
    pub(super) async fn wait_until_announced(&self, clock: &dyn Clock) {
        let number = self.state.lock().announced;
        // Ignore later renewals of a node's list: a renewal is sent after these subscriptions on the same
        // connection, so the node knows them by then.
        let Some(deadline) = self.state.lock().unacked_lease_end(number) else { return };
        loop {
            let progress = self.progress.notified();
            let Some(until) = self.state.lock().unacked_lease_end(number) else { return };
            let left = until.min(deadline).since(clock.boot());
            if left.is_zero() {
                return;
            }
            // Check again after either progress or the timeout.
            let _ = tokio::time::timeout(left, progress).await;
        }
    }
}

impl State {
    fn broadcast(&mut self, record: Record<'_>) {
        for peer in self.peers.values_mut() {
            if peer.unwritten.len() < UNWRITTEN_BYTES_MAX {
                record.put(&mut peer.unwritten);
            }
            peer.link.has_output.notify_one();
        }
    }

    /// Returns the latest time until which a node that has not acknowledged announcement `number` may rely on
    /// its older list of subscriptions, or `None` if all have acknowledged it.
    fn unacked_lease_end(&self, number: u64) -> Option<BootInstant> {
        self.peers.values().filter(|peer| peer.acknowledged < number).map(|peer| peer.lease_end).max()
    }
}

/// A connection that is registered in `Incoming`. Dropping it unregisters it.
struct RegisteredLink<'p> {
    pubsub: &'p PubSub,
    incoming: &'p Incoming,
    scope: Scope,
    from: NodeId,
    link: Arc<Link>,
}

impl Drop for RegisteredLink<'_> {
    fn drop(&mut self) {
        self.incoming.state.lock().peers.retain(|_, peer| !Arc::ptr_eq(&peer.link, &self.link));
        self.incoming.progress.notify_waiters();
    }
}

impl Subscribers for PubSub {
    fn serve(self: Arc<Self>, stream: Stream, read: BytesMut) -> BoxFuture<'static, io::Error> {
        Box::pin(async move {
            let Err(error) = serve(&self, stream, Records::beginning_with(read)).await;
            error
        })
    }
}

async fn serve(pubsub: &PubSub, stream: Stream, mut records: Records) -> io::Result<!> {
    let (mut read, write) = tokio::io::split(stream);
    let (from, scope) = loop {
        match records.pop()? {
            Some(Record::Hello { from, to, scope }) if pubsub.core.engine.id() == Some(&to) => {
                break (from, scope);
            }
            Some(Record::Hello { .. }) => return Err(io::Error::other("the peer meant another node")),
            Some(_) => return Err(wire::malformed()),
            None => awake::timeout(super::outgoing::PEER_TIMEOUT, fill(&mut read, &mut records)).await??,
        }
    };
    let (admitted, interests) = RegisteredLink::new(pubsub, from, scope);
    tokio::select! {
        biased;
        ended = admitted.write(write, interests) => ended,
        ended = admitted.listen(read, records) => ended,
    }
}

async fn fill(read: &mut ReadHalf<Stream>, records: &mut Records) -> io::Result<()> {
    match read.read_buf(records.read_buffer()).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}

fn replaced() -> io::Error {
    io::Error::other("the peer has opened another connection")
}

impl<'p> RegisteredLink<'p> {
    /// Registers a connection from node `from`, replacing any earlier one. Also returns the encoded list of
    /// this node's subscribed channels and patterns, to be sent first.
    fn new(pubsub: &'p PubSub, from: NodeId, scope: Scope) -> (Self, Vec<u8>) {
        let (incoming, link, mut interests) = (&pubsub.incoming[scope as usize], Arc::default(), Vec::new());
        if scope == Scope::Shard || pubsub.core.engine.is_in_plain_group() {
            wire::REQUEST_POSITIONS.put(&mut interests);
        }
        let registry = pubsub.registry.read();
        let acknowledged = incoming.state.lock().announced;
        for kind in Kind::ALL.into_iter().filter(|kind| kind.scope() == scope) {
            for (name, _) in registry.all(kind) {
                Record::Add(acknowledged, kind.interest(name)).put(&mut interests);
            }
        }
        let peer = Peer {
            link: Arc::clone(&link),
            unwritten: Vec::new(),
            acknowledged,
            lease_end: BootInstant::default(),
        };
        let earlier = incoming.state.lock().peers.insert(from, peer);
        drop(registry);
        if let Some(earlier) = earlier {
            *earlier.link.is_closed.lock() = true;
            earlier.link.has_output.notify_one();
        }
        (Self { pubsub, incoming, scope, from, link }, interests)
    }

    fn with_peer<T>(&self, change: impl FnOnce(&mut Peer) -> T) -> io::Result<T> {
        let mut state = self.incoming.state.lock();
        let peer = state.peers.get_mut(&self.from).filter(|peer| Arc::ptr_eq(&peer.link, &self.link));
        peer.map(change).ok_or_else(replaced)
    }

    async fn write(&self, mut write: WriteHalf<Stream>, mut bytes: Vec<u8>) -> io::Result<!> {
        loop {
            super::write_with_timeout(&mut write, &std::mem::take(&mut bytes)).await?;
            self.link.has_output.notified().await;
            bytes = self.with_peer(|peer| std::mem::take(&mut peer.unwritten))?;
            if bytes.len() >= UNWRITTEN_BYTES_MAX {
                return Err(io::Error::other("the peer does not read the changes of subscriptions"));
            }
        }
    }

    /// Returns whether this node does not know the sender. A saved cluster state may merely be outdated, so it counts only
    /// if it has passwords.
    fn is_from_stranger(&self) -> bool {
        let view = self.pubsub.core.engine.view();
        let topology = view.topology();
        (view.source() == ViewSource::Live || topology.users.stage() != Stage::Unused)
            && !topology.nodes.contains_key(&self.from)
    }

    /// Fails unless the sender becomes known soon, as a node does that has just joined. A node that was removed while it
    /// was cut off may admit clients without the present password.
    async fn await_membership(&self) -> io::Result<()> {
        let known = async {
            while self.is_from_stranger() {
                tokio::time::sleep(MEMBERSHIP_POLL_INTERVAL).await;
            }
        };
        let waited = tokio::time::timeout(MEMBERSHIP_WAIT_MAX, known).await;
        waited.map_err(|_| io::Error::other("the peer is not a node of the cluster"))
    }

    async fn listen(&self, mut read: ReadHalf<Stream>, mut records: Records) -> io::Result<!> {
        let (gate, clock) = (&self.pubsub.gate, &*self.pubsub.core.engine.env.clock);
        let mut awaited = None;
        loop {
            if self.is_from_stranger() {
                self.await_membership().await?;
            }
            let mut deliveries = 0;
            while let Some(record) = records.pop()? {
                if self.incoming.waiting.is_full() {
                    flush::flush_gathered();
                    self.incoming.waiting.until_has_room().await;
                }
                if matches!(record, Record::Message { .. }) && !gate.is_open(clock) {
                    flush::flush_gathered();
                    gate.wait_until_open(clock).await;
                }
                deliveries += flush::gathering_pushes(|| self.handle_record(record, &mut awaited))?;
                if deliveries >= DELIVERIES_PER_YIELD {
                    deliveries = 0;
                    flush::flush_gathered();
                    tokio::task::yield_now().await;
                }
            }
            // Send the buffered pushes now: the worker thread would do so only when it goes idle, which it
            // does not while messages keep arriving.
            flush::flush_gathered();
            fill(&mut read, &mut records).await?;
        }
    }

    /// Handles a record. Returns the number of clients that received a message. `awaited` is the log position
    /// that the next message follows, until this node is known to have reached it.
    fn handle_record(&self, record: Record<'_>, awaited: &mut Option<Position>) -> io::Result<usize> {
        match record {
            Record::Message { channel, message } => {
                let is_closed = self.link.is_closed.lock();
                if *is_closed {
                    return Err(replaced());
                }
                self.pubsub.traffic.received.fetch_add(1, Relaxed);
                let (core, waiting) = (&*self.pubsub.core, &self.incoming.waiting);
                *awaited = awaited.filter(|position| ordering::lacks_writes(core, *position));
                if awaited.is_none() && waiting.is_empty() {
                    return Ok(self.pubsub.deliver_received(self.scope, channel, message));
                }
                waiting.push(awaited.unwrap_or_default(), core.engine.now(), channel, message);
            }
            Record::After(position) => *awaited = Some(position),
            Record::Ping => {
                self.with_peer(|peer| {
                    peer.lease_end = self.pubsub.core.engine.now().after(LEASE + LEASE_MARGIN);
                    if peer.unwritten.len() < UNWRITTEN_BYTES_MAX {
                        Record::Pong.put(&mut peer.unwritten);
                    }
                })?;
                self.link.has_output.notify_one();
            }
            Record::Ack(number) => {
                self.with_peer(|peer| peer.acknowledged = number)?;
                self.incoming.progress.notify_waiters();
            }
            Record::Hello { .. } | Record::Pong | Record::Add(..) | Record::Remove(_) => {
                return Err(wire::malformed());
            }
        }
        Ok(0)
    }
}
