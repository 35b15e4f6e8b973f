//! The state that all clients of this node's gateway port share, and the links to the nodes that run their commands.
//!
//! [`wire`] is the protocol of a link, [`link`] carries requests, and [`pool`] lends links. [`relay`] fetches keyspace
//! events, shard messages and invalidations from all nodes. `forwarding` decides what to send, and `dispatch/link.rs`
//! is the other end. `docs/internals/gateway.md` explains the design.

pub(crate) mod frames;
pub(crate) mod link;
pub(crate) mod origin;
pub(crate) mod pool;
pub(crate) mod relay;
pub(crate) mod tracked;
pub(crate) mod wire;

use crate::clients::tracking::Trackers;
use crate::clients::{Client, ClientKind, Clients, GATEWAY_ID_MIN};
use capstan_node_engine::services::Services;
use capstan_node_engine::view::{View, ViewSource};
use capstan_node_store::Lanes;
use capstan_proto::env::BootInstant;
use pool::Pool;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Semaphore;
use tracked::TrackedKeys;

/// A client may have given up on a command that has waited this long, so the gateway looks whether the client is
/// still connected (rule `retry-needs-client`).
pub(crate) const CLIENT_CHECK_AFTER: Duration = Duration::from_millis(500);
/// For this long after the node's start, commands wait for its registration instead of failing.
const REGISTRATION_WAIT_MAX: Duration = Duration::from_secs(3);
/// Maximum bytes of values that the commands of all clients together may have copied from their shards.
const COPIED_BYTES_MAX: usize = 64 << 20;

/// Why a gateway serves no clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OffReason {
    /// The node has only its saved cluster state. It may have been removed, and its passwords retired, since.
    Unregistered,
    /// The node is a spare, or has been removed. It gets no messages from the other nodes.
    OutsideCluster,
}

impl OffReason {
    pub(crate) fn of(view: &View) -> Option<Self> {
        match view.source() {
            ViewSource::Saved => Some(Self::Unregistered),
            ViewSource::Live if view.shard().is_none() => Some(Self::OutsideCluster),
            ViewSource::Live | ViewSource::Alone => None,
        }
    }

    /// Returns the error reply for a client.
    pub(crate) const fn reply(self) -> &'static [u8] {
        match self {
            Self::Unregistered => {
                b"-CLUSTERDOWN This node has not reached the meta group, so its gateway is off: connect to the gateway of another node\r\n"
            }
            Self::OutsideCluster => {
                b"-CLUSTERDOWN This node is in no shard, so its gateway is off: connect to the gateway of another node\r\n"
            }
        }
    }
}

/// The gateway of a node.
pub(crate) struct Gateway {
    pub(crate) links: Arc<Pool>,
    pub(crate) counters: Counters,
    /// The clients of the gateway port that use client-side caching.
    pub(crate) trackers: Arc<Trackers>,
    pub(crate) tracked: TrackedKeys,
    staleness: parking_lot::Mutex<relay::Staleness>,
    /// One permit for each byte that commands on several slots may copy.
    pub(crate) copy_budget: Semaphore,
    /// The keyspace in which those commands run on their copies.
    pub(crate) copies: OnceLock<Lanes>,
    /// Added to the ids of gateway clients. It is random, so that the ids of different nodes differ.
    pub(crate) id_base: u64,
    started_at: BootInstant,
    last_tick: AtomicU64,
    /// When this process last resumed after a suspension.
    resumed_at: AtomicU64,
}

/// Totals since the node started.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) commands: AtomicU64,
    pub(crate) retries: AtomicU64,
    pub(crate) timeouts: AtomicU64,
    pub(crate) unknown_outcomes: AtomicU64,
    pub(crate) partial_writes: AtomicU64,
    pub(crate) refusals: AtomicU64,
}

/// What INFO and the metrics show of the gateway.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct GatewayFacts {
    /// The connections to the gateway port.
    pub(crate) clients: u64,
    /// The links from this gateway to other nodes, and to its own.
    pub(crate) links: u64,
    /// The links from gateways to this node.
    pub(crate) incoming_links: u64,
    /// The commands of gateway clients that were not run locally.
    pub(crate) commands: u64,
    /// The requests that were sent again, because their node could not run them.
    pub(crate) retries: u64,
    /// The commands that got TRYAGAIN after `gateway-timeout`.
    pub(crate) timeouts: u64,
    /// The clients that were disconnected, because the outcome of a write was unknown.
    pub(crate) unknown_outcomes: u64,
    /// The writes on several slots that got PARTIAL.
    pub(crate) partial_writes: u64,
    /// The commands that the gateway cannot offer, as with CROSSSLOT.
    pub(crate) refusals: u64,
}

impl Gateway {
    pub(crate) fn new(services: Arc<Services>) -> Arc<Self> {
        // With 19 random bits above the counter's 32, an id stays below 2^53, which clients can keep in a double.
        let id_base = GATEWAY_ID_MIN + (services.engine.env.random.u64() >> 45 << 32);
        Arc::new(Self {
            started_at: services.engine.now(),
            last_tick: AtomicU64::new(services.engine.now().0),
            links: Pool::new(services),
            counters: Counters::default(),
            trackers: Arc::new(Trackers::of_gateway()),
            tracked: TrackedKeys::default(),
            copy_budget: Semaphore::new(COPIED_BYTES_MAX),
            copies: OnceLock::new(),
            staleness: parking_lot::Mutex::default(),
            id_base,
            resumed_at: AtomicU64::new(0),
        })
    }

    /// Must be called every [`pool::TICK`].
    pub(crate) fn tick(&self, clients: &Clients, now: BootInstant) {
        if clients.count_of(ClientKind::Gateway) > 0
            && OffReason::of(&self.links.services.engine.view()) == Some(OffReason::OutsideCluster)
        {
            // A new client gets time to send a command, whose error tells it the reason.
            let is_old = |client: &&Arc<Client>| now.since(client.since) > CLIENT_CHECK_AFTER;
            let all = clients.list();
            all.iter().filter(|it| it.kind == ClientKind::Gateway).filter(is_old).for_each(|it| it.finish());
        }
        if now.since(BootInstant(self.last_tick.load(Relaxed))) > CLIENT_CHECK_AFTER {
            self.resumed_at.store(now.0, Relaxed);
        }
        self.last_tick.store(now.0, Relaxed);
        self.links.tick();
    }

    /// Returns whether the node has started so recently that commands wait for its registration.
    pub(crate) fn is_starting(&self, now: BootInstant) -> bool {
        now.since(self.started_at) < REGISTRATION_WAIT_MAX
    }

    /// Returns whether input that is read now may have waited while this process was suspended.
    pub(crate) fn has_just_resumed(&self, now: BootInstant) -> bool {
        let since = |instant: &AtomicU64| now.since(BootInstant(instant.load(Relaxed)));
        since(&self.last_tick) > CLIENT_CHECK_AFTER || since(&self.resumed_at) < CLIENT_CHECK_AFTER
    }

    pub(crate) fn facts(&self, clients: &Clients) -> GatewayFacts {
        let counters = &self.counters;
        GatewayFacts {
            clients: clients.count_of(ClientKind::Gateway).into(),
            links: self.links.count() as u64,
            incoming_links: clients.count_of(ClientKind::Link).into(),
            commands: counters.commands.load(Relaxed),
            retries: counters.retries.load(Relaxed),
            timeouts: counters.timeouts.load(Relaxed),
            unknown_outcomes: counters.unknown_outcomes.load(Relaxed),
            partial_writes: counters.partial_writes.load(Relaxed),
            refusals: counters.refusals.load(Relaxed),
        }
    }
}
