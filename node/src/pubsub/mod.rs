//! Pub/sub: the subscriptions on this node, and the delivery of messages to local subscribers and to other
//! nodes.
//!
//! Publishers share a read lock on the registry, and a change of subscriptions takes the write lock. The lock
//! order is lane, registry, then link or outbox. This module never locks a lane, and a publisher never waits
//! for a client or a node.
//!
//! A message goes only to nodes with a subscriber, because a broadcast, as in Redis, makes every node pay for
//! every message. A publisher must then know of each subscription in time, because a client may get its
//! confirmation and then cause a message on another node. Publishing nodes therefore lease each node's list
//! of subscriptions (`outgoing/queue.rs`). Without a lease, either a hung node would delay every
//! subscription, or a node that resumes would lose messages. The first subscription to a name waits for a
//! round trip to every node that has published, or for the lease if one hangs. Each message is looked up in
//! every node's list.
//!
//! In the cluster state, each SUBSCRIBE would be a Raft commit, and fail without a meta leader. In the
//! replication log, messages would reach only one shard, wait for the disk, and need a primary. `ordering.rs`
//! keeps them behind the writes in that log instead.
//!
//! Revisit the look-up in each node's list if clusters of hundreds of nodes publish on all of them; one index
//! over all lists would then be cheaper.

mod gate;
pub(crate) mod held;
mod incoming;
mod ordering;
mod outgoing;
mod registry;
pub(crate) mod relayed;
pub mod shards;
mod wire;

pub use ordering::OpenTransaction;

use crate::clients::{Client, ClientKind, GATEWAY_ID_MIN};
use capstan_node_engine::config::Mode;
use capstan_node_engine::engine::awake;
use capstan_node_engine::engine::output;
use capstan_node_engine::services::Services;
use capstan_node_resp::glob::{self, Case};
use capstan_node_resp::{Reply, Resp};
use gate::DeliveryGate;
use incoming::Incoming;
use outgoing::Outgoing;
use parking_lot::RwLock;
use registry::{Audience, Registry};
use relayed::Relayed;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use wire::{Interest, Scope};

/// Sets of subscribers, as ranges of client ids. Gateway clients get keyspace events and shard messages only through
/// their relay, which has those of all primaries.
const ALL_CLIENTS: Range<u64> = 0..u64::MAX;
const OTHER_CLIENTS: Range<u64> = 0..GATEWAY_ID_MIN;
const GATEWAY_CLIENTS: Range<u64> = GATEWAY_ID_MIN..u64::MAX;

/// The kind of a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A channel of the whole cluster.
    Channel,
    /// Every channel that matches a glob pattern.
    Pattern,
    /// A channel of the shard that owns its slot.
    Shard,
}

impl Kind {
    const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];

    const fn scope(self) -> Scope {
        match self {
            Self::Channel | Self::Pattern => Scope::Cluster,
            Self::Shard => Scope::Shard,
        }
    }

    /// Returns the `Interest` in `name`: the channel hash or pattern that is sent to other nodes, so that
    /// they forward matching messages.
    fn interest(self, name: &[u8]) -> Interest<'_> {
        match self {
            Self::Channel | Self::Shard => Interest::Channel(wire::hash(name)),
            Self::Pattern => Interest::in_pattern(name),
        }
    }

    /// Returns the first word of the reply that confirms a subscription.
    #[must_use]
    pub const fn subscribed(self) -> &'static str {
        match self {
            Self::Channel => "subscribe",
            Self::Pattern => "psubscribe",
            Self::Shard => "ssubscribe",
        }
    }

    /// Returns the first word of the reply that confirms an unsubscription.
    #[must_use]
    pub const fn unsubscribed(self) -> &'static str {
        match self {
            Self::Channel => "unsubscribe",
            Self::Pattern => "punsubscribe",
            Self::Shard => "sunsubscribe",
        }
    }

    /// Returns the subscription count to report in a confirmation, given a client's numbers of channels,
    /// patterns and shard channels.
    #[must_use]
    pub const fn count(self, [channels, patterns, shard_channels]: [usize; 3]) -> usize {
        match self {
            Self::Channel | Self::Pattern => channels + patterns,
            Self::Shard => shard_channels,
        }
    }
}

/// Writes the confirmation that a subscription has begun or ended.
pub fn confirm(out: &mut Reply, word: &str, name: Option<&[u8]>, count: usize) {
    out.push(3);
    out.bulk(word.as_bytes());
    out.bulk_or_null(name);
    out.count(count);
}

/// The numbers that INFO shows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Channels with a subscriber.
    pub channels: u64,
    /// Patterns with a subscriber.
    pub patterns: u64,
    /// Shard channels with a subscriber.
    pub shard_channels: u64,
    /// Clients with a subscription.
    pub clients: u64,
    /// Messages written to other nodes.
    pub sent: u64,
    /// Messages received from other nodes.
    pub received: u64,
    /// Messages dropped because their destination node was too slow or unreachable.
    pub dropped: u64,
}

/// Counters of messages between nodes. A message counts once for each destination.
#[derive(Debug, Default)]
struct Traffic {
    sent: AtomicU64,
    received: AtomicU64,
    dropped: AtomicU64,
}

/// Writes `bytes` to another node. Fails if the write makes no progress for `PEER_TIMEOUT`.
async fn write_with_timeout(write: &mut (impl AsyncWrite + Unpin), mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        if awake::timeout(outgoing::PEER_TIMEOUT, write.write_buf(&mut bytes)).await?? == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
    }
    awake::timeout(outgoing::PEER_TIMEOUT, write.flush()).await?
}

/// The other nodes that get a published message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Those that are known to have a subscriber.
    Subscribed,
    /// All nodes, for a message from the gateway. Programs for a standalone Redis, such as Celery, rely on a
    /// subscription as soon as they have sent SUBSCRIBE, which is before the publishing node can know of it.
    All,
}

/// The subscriptions of a node.
pub struct PubSub {
    core: Arc<Services>,
    registry: RwLock<Registry>,
    has_subscribers: AtomicBool,
    /// Indexed by `Scope`, like `incoming`.
    outgoing: [Outgoing; 2],
    incoming: [Incoming; 2],
    traffic: Arc<Traffic>,
    pub(crate) gate: DeliveryGate,
    pub(crate) relayed: Relayed,
}

impl std::fmt::Debug for PubSub {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PubSub").field("counts", &self.counts()).finish_non_exhaustive()
    }
}

impl PubSub {
    /// Creates the pub/sub state without subscriptions, and registers it as the handler of other nodes'
    /// pub/sub connections to the peer port. Starts no task.
    #[must_use]
    pub fn new(core: Arc<Services>) -> Arc<Self> {
        Arc::new_cyclic(|me: &std::sync::Weak<Self>| {
            core.subscribers.get_or_init(|| me.clone());
            Self::unlinked(core)
        })
    }

    /// Creates channels that no other node knows of. Only [`Self::publish_local`] delivers to them.
    pub(crate) fn unlinked(core: Arc<Services>) -> Self {
        let (registry, has_subscribers, incoming, traffic, gate, relayed) = Default::default();
        let outgoing = [Scope::Cluster, Scope::Shard].map(Outgoing::new);
        Self { core, registry, has_subscribers, outgoing, incoming, traffic, gate, relayed }
    }

    /// Returns whether any client of this node subscribes to a channel or a pattern.
    #[inline]
    #[must_use]
    pub fn has_subscribers(&self) -> bool {
        self.has_subscribers.load(Relaxed)
    }

    /// Sends a message to the subscribers on all nodes. Returns how many there are on this one. `within` is the
    /// transaction or script that publishes it on a primary.
    pub fn publish(&self, channel: &[u8], message: &[u8], within: Option<&OpenTransaction>) -> usize {
        self.publish_with(Reach::Subscribed, channel, message, within)
    }

    /// Like [`Self::publish`], to the nodes that `reach` selects.
    pub(crate) fn publish_with(
        &self,
        reach: Reach,
        channel: &[u8],
        message: &[u8],
        within: Option<&OpenTransaction>,
    ) -> usize {
        self.send_to_peers(Scope::Cluster, reach, channel, message, within);
        self.publish_local(channel, message)
    }

    /// Sends a message to the subscribers of a shard channel in this node's shard. Returns how many there are
    /// on this node.
    pub fn publish_to_shard(
        &self,
        channel: &[u8],
        message: &[u8],
        within: Option<&OpenTransaction>,
    ) -> usize {
        self.send_to_peers(Scope::Shard, Reach::Subscribed, channel, message, within);
        self.publish_to_shard_local(channel, message)
    }

    #[inline]
    fn send_to_peers(
        &self,
        scope: Scope,
        reach: Reach,
        channel: &[u8],
        message: &[u8],
        within: Option<&OpenTransaction>,
    ) {
        if self.core.engine.mode == Mode::Cluster {
            self.outgoing[scope as usize].send(&self.core, &self.traffic, channel, message, reach, within);
        }
    }

    /// Sends another node's message to this node's subscribers. Returns how many there are.
    fn deliver_received(&self, scope: Scope, channel: &[u8], message: &[u8]) -> usize {
        match scope {
            Scope::Cluster => self.publish_local(channel, message),
            Scope::Shard => self.publish_to_shard_local(channel, message),
        }
    }

    /// Delivers the messages of other nodes that have had to wait for earlier writes. Never returns.
    pub async fn deliver_waiting(self: Arc<Self>) {
        let pubsub = &*self;
        let [cluster, shard] = [Scope::Cluster, Scope::Shard].map(|scope| {
            let deliver =
                move |channel: &[u8], message: &[u8]| pubsub.deliver_received(scope, channel, message);
            pubsub.incoming[scope as usize].waiting.run(&pubsub.core, &pubsub.gate, deliver)
        });
        tokio::join!(cluster, shard);
    }

    /// Waits until the current subscriptions are known to all publishing nodes, so that every later message
    /// reaches these subscribers.
    pub async fn wait_until_announced(&self) {
        let [cluster, shard] =
            self.incoming.each_ref().map(|links| links.wait_until_announced(&*self.core.engine.env.clock));
        tokio::join!(cluster, shard);
    }

    /// Sends a message to this node's subscribers of the channel and of matching patterns. Returns how many
    /// there are.
    pub fn publish_local(&self, channel: &[u8], message: &[u8]) -> usize {
        self.publish_to(&ALL_CLIENTS, channel, message)
    }

    /// Like [`Self::publish_local`], for a keyspace event of this node.
    pub(crate) fn publish_event(&self, channel: &[u8], message: &[u8]) {
        self.publish_to(&OTHER_CLIENTS, channel, message);
    }

    fn publish_to(&self, ids: &Range<u64>, channel: &[u8], message: &[u8]) -> usize {
        let registry = self.registry.read();
        let direct = registry.audience(Kind::Channel, channel);
        let mut count =
            direct.map_or(0, |audience| self.deliver(audience, ids, &[b"message", channel, message]));
        for (pattern, audience) in registry.all(Kind::Pattern) {
            if glob::matches(pattern, channel, Case::Exact) {
                count += self.deliver(audience, ids, &[b"pmessage", pattern, channel, message]);
            }
        }
        count
    }

    /// Sends a message to this node's subscribers of a shard channel. Returns how many there are.
    pub(crate) fn publish_to_shard_local(&self, channel: &[u8], message: &[u8]) -> usize {
        let registry = self.registry.read();
        let audience = registry.audience(Kind::Shard, channel);
        audience
            .map_or(0, |audience| self.deliver(audience, &OTHER_CLIENTS, &[b"smessage", channel, message]))
    }

    /// Sends an encoded `push` from the relay to the gateway clients that subscribe to `name`.
    pub(crate) fn deliver_relayed(&self, kind: Kind, name: &[u8], push: &[u8]) {
        if let Some(audience) = self.registry.read().audience(kind, name) {
            self.push_to(audience, &GATEWAY_CLIENTS, push);
        }
    }

    /// Encodes a message once, and pushes it to the subscribers with these `ids`.
    fn deliver(&self, audience: &Audience, ids: &Range<u64>, words: &[&[u8]]) -> usize {
        let mut out = Reply::over(output::borrow(), Resp::Three);
        out.push(words.len());
        words.iter().for_each(|word| out.bulk(word));
        let count = self.push_to(audience, ids, out.bytes());
        output::give_back(out.into_bytes());
        count
    }

    /// The subscriber list stays locked meanwhile, so that all subscribers receive its messages in the same order.
    fn push_to(&self, audience: &Audience, ids: &Range<u64>, push: &[u8]) -> usize {
        let mut count = 0;
        for (_, outbox) in audience.lock().range(ids.clone()) {
            outbox.push(&self.core.engine, push);
            count += 1;
        }
        count
    }

    /// Subscribes a client. `confirm` receives the subscription count, and runs before any message can be
    /// sent for this subscription.
    pub fn subscribe(&self, client: &Arc<Client>, kind: Kind, name: &[u8], confirm: impl FnOnce(usize)) {
        let mut registry = self.registry.write();
        let counts_before = registry.counts_of(client.id);
        if registry.add(client, kind, name) {
            self.incoming[kind.scope() as usize].add(kind.interest(name));
        }
        let counts = registry.counts_of(client.id);
        if client.kind == ClientKind::Gateway && counts != counts_before {
            self.relayed.add(kind, name);
        }
        confirm(kind.count(counts));
        client.note_subscriptions(counts, registry.size_of(client.id));
        self.update_has_subscribers(&registry);
    }

    /// Removes a subscription, if the client has it. `confirm` receives the subscription count, and runs
    /// after the subscription's last message.
    pub fn unsubscribe(&self, client: &Client, kind: Kind, name: &[u8], confirm: impl FnOnce(usize)) {
        let mut registry = self.registry.write();
        confirm(self.remove(&mut registry, client, kind, name));
    }

    /// Removes a subscription, and returns the subscription count to report.
    fn remove(&self, registry: &mut Registry, client: &Client, kind: Kind, name: &[u8]) -> usize {
        let counts_before = registry.counts_of(client.id);
        if registry.remove(client.id, kind, name) {
            self.incoming[kind.scope() as usize].remove(kind.interest(name));
        }
        let counts = registry.counts_of(client.id);
        if client.kind == ClientKind::Gateway && counts != counts_before {
            self.relayed.remove(kind, name);
        }
        client.note_subscriptions(counts, registry.size_of(client.id));
        self.update_has_subscribers(registry);
        kind.count(counts)
    }

    /// Removes all subscriptions of a client without sending confirmations.
    pub fn forget(&self, client: &Client) {
        if !client.is_subscriber() {
            return;
        }
        for kind in Kind::ALL {
            self.names_of(client, kind).iter().for_each(|name| self.unsubscribe(client, kind, name, |_| {}));
        }
    }

    fn update_has_subscribers(&self, registry: &Registry) {
        self.has_subscribers.store(registry.len(Kind::Channel) + registry.len(Kind::Pattern) > 0, Relaxed);
    }

    /// Returns the names of `kind` that a client subscribes to, in alphabetical order.
    #[must_use]
    pub fn names_of(&self, client: &Client, kind: Kind) -> Vec<Arc<[u8]>> {
        self.registry.read().names_of(client.id, kind)
    }

    /// Estimates the bytes that a client's subscriptions would occupy if `names` were added.
    #[must_use]
    pub fn size_with<'n>(&self, client: &Client, kind: Kind, names: impl Iterator<Item = &'n [u8]>) -> usize {
        self.registry.read().size_with(client.id, kind, names)
    }

    /// Returns the channels or patterns that have a subscriber.
    #[must_use]
    pub fn names(&self, kind: Kind) -> Vec<Arc<[u8]>> {
        self.registry.read().all(kind).map(|(name, _)| name.clone()).collect()
    }

    /// Returns the number of clients that subscribe to exactly `name`.
    #[must_use]
    pub fn subscribers(&self, kind: Kind, name: &[u8]) -> usize {
        self.registry.read().audience(kind, name).map_or(0, |audience| audience.lock().len())
    }

    /// Returns the numbers that INFO shows.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let registry = self.registry.read();
        let [channels, patterns, shard_channels] = Kind::ALL.map(|kind| registry.len(kind) as u64);
        let Traffic { sent, received, dropped } = &*self.traffic;
        let [sent, received, dropped] = [sent, received, dropped].map(|count| count.load(Relaxed));
        Counts {
            channels,
            patterns,
            shard_channels,
            clients: registry.clients() as u64,
            sent,
            received,
            dropped,
        }
    }
}
