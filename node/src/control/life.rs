//! What the tasks of one registered life share: its lease, its way to the meta group, its folder.
//!
//! It decides nothing; it keeps the node's lease and what the lanes read of it ([`Serving`](crate::view::serving::Serving))
//! equal: both change under one lock, which is never held across an await. It refuses to wait for a lane.

use super::client::MetaGroup;
use super::disconnected::Disconnected;
use super::on_disk::Marks;
use super::stall::Stall;
use super::topology_cache::Writing;
use crate::control::Control;
use crate::engine::addresses;
use crate::engine::offload::Offload;
use crate::migration::release::Unrecorded;
use crate::persistence::identity::Folder;
use crate::view::hold::Until;
use crate::view::lease::NodeLease;
use crate::view::report::Report;
use crate::view::role::Duty;
use arc_swap::ArcSwap;
use capstan_proto::env::Boot;
use capstan_proto::ids::{Incarnation, NodeId, Version};
use capstan_proto::timing::LEASE_TTL_DEFAULT_MS;
use capstan_proto::topology::Addresses;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// One registered life of this node.
pub struct Life {
    /// The node.
    pub core: Arc<Control>,
    /// Its id.
    pub node: NodeId,
    /// This life.
    pub incarnation: Incarnation,
    /// Since when the node runs this program: a worker that follows a crash is no newer than its supervisor.
    pub program_began: Boot,
    /// The way to the meta leader.
    pub group: Arc<MetaGroup>,
    /// The way to any meta server, for the watch.
    pub watch_group: Arc<MetaGroup>,
    /// The data folder.
    pub folder: Folder,
    /// Where blocking calls are made.
    pub offload: Offload,
    /// Something that the meta group should hear of at once.
    pub urge: Notify,
    /// The watch lags behind the meta leader: ask another server. Concerns the stream that is open, and none after it.
    pub rewatch: watch::Sender<()>,
    /// The version that whoever takes a lane goes by.
    pub in_force: watch::Sender<Version>,
    /// The last version that changed what commands go by.
    pub affected: Mutex<Version>,
    /// What this node is to its shard, as far as that is in force.
    pub duty: watch::Sender<Duty>,
    /// The last attempt whose hand-over has begun, by its number.
    pub handing_over: AtomicU64,
    /// What the meta group is told beside the lease: the same as `core.report`.
    pub report: Arc<Report>,
    /// Whether its disk moves.
    pub writing: Writing,
    /// How this node is reached.
    pub addresses: ArcSwap<Addresses>,
    /// How its log has grown.
    pub(super) marks: Mutex<Marks>,
    /// The replicas that it has gone on without, as a primary.
    pub(super) disconnected: Mutex<Disconnected>,
    /// The slots to free that the cluster state records no release for.
    pub(crate) unrecorded: Mutex<Unrecorded>,
    /// When it was registered.
    pub(super) registered: Boot,
    /// Why heartbeats fail or get no lease, for the log; empty while they succeed.
    pub(super) trouble: Mutex<String>,
    /// The ACL users of this version are in force, and on disk.
    pub(super) users_kept: Mutex<Version>,
    /// The cluster secret.
    pub(super) secret: capstan_proto::auth::Secret,
    lease: Mutex<NodeLease>,
    stall: Mutex<Stall>,
    heard: AtomicU64,
    ttl_ms: AtomicU64,
}

impl std::fmt::Debug for Life {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Life").field("node", &self.node).field("incarnation", &self.incarnation).finish()
    }
}

impl Life {
    /// A life that has just registered: without a lease.
    #[must_use]
    pub fn new(
        core: Arc<Control>,
        (node, incarnation): (NodeId, Incarnation),
        (group, watch_group): (Arc<MetaGroup>, Arc<MetaGroup>),
        folder: Folder,
    ) -> Self {
        let addresses = ArcSwap::from_pointee(addresses::announced(&core.engine));
        let life = Self {
            node,
            incarnation,
            program_began: core.engine.started(),
            group,
            watch_group,
            folder,
            offload: Offload::of(&core.engine.env),
            urge: Notify::new(),
            rewatch: watch::Sender::new(()),
            in_force: watch::Sender::new(Version::default()),
            affected: Mutex::default(),
            duty: watch::Sender::new(Duty::Nothing),
            handing_over: AtomicU64::new(0),
            report: Arc::clone(&core.engine.report),
            addresses,
            writing: Writing::default(),
            marks: Mutex::default(),
            disconnected: Mutex::default(),
            unrecorded: Mutex::default(),
            registered: core.engine.now(),
            trouble: Mutex::default(),
            users_kept: Mutex::default(),
            secret: Default::default(),
            stall: Mutex::default(),
            lease: Mutex::new(NodeLease::new(node, incarnation, core.engine.env.rules)),
            ttl_ms: AtomicU64::new(LEASE_TTL_DEFAULT_MS),
            heard: AtomicU64::new(0),
            core,
        };
        life.with_lease(|_, _| ());
        life
    }

    /// Changes the lease, and what the lanes see of it, as one.
    pub fn with_lease<T>(&self, change: impl FnOnce(&mut NodeLease, Boot) -> T) -> T {
        let mut lease = self.lease.lock();
        let now = self.core.engine.now();
        let done = change(&mut lease, now);
        let epoch = lease.lead().map(|lead| lead.epoch).unwrap_or_default();
        self.core.engine.serving.hold(epoch, lease.until().unwrap_or_default(), now);
        if lease.until().is_some() {
            self.core.engine.hold.end(Until::FirstLease);
        }
        done
    }

    /// Reads the lease.
    pub(super) fn read_lease<T>(&self, read: impl FnOnce(&NodeLease) -> T) -> T {
        read(&self.lease.lock())
    }

    /// The meta leader has answered.
    pub fn note_heard(&self) {
        self.heard.store(self.core.engine.now().0, Ordering::Relaxed);
    }

    /// When the meta leader answered last.
    #[must_use]
    pub fn heard(&self) -> Boot {
        Boot(self.heard.load(Ordering::Relaxed))
    }

    /// Gives the lease up if the batcher has work and has not moved for half a TTL.
    pub fn note_health(&self) {
        let ttl = self.ttl();
        self.with_lease(|lease, now| {
            let stuck_since = self.stall.lock().look(self.core.engine.log.work(), now);
            lease.note_health(stuck_since, ttl, now)
        });
    }

    /// The TTL in force, as the meta leader said last.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms.load(Ordering::Relaxed))
    }

    /// The TTL in force is this now.
    pub fn set_ttl(&self, ttl_ms: u64) {
        // Others may have been granted the one before until now.
        let longest = self.ttl_ms.swap(ttl_ms, Ordering::Relaxed).max(ttl_ms);
        self.core
            .engine
            .allegiance
            .leases_may_last(self.core.engine.now().after(Duration::from_millis(longest)));
    }
}
