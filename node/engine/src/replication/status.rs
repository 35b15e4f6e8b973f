//! The `Replication` handle, with the status that INFO, ROLE and heartbeats report. It makes no decisions.

use super::receiver::LinkError;
use crate::engine::Engine;
use crate::persistence::Persistence;
use capstan_proto::auth::{Secret, Service};
use capstan_proto::env::{BootInstant, Stream};
use capstan_proto::ids::{NodeId, Position, ShardEpoch};
use capstan_proto::rpc::transport;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use tokio::io::AsyncWriteExt;

/// The status of a replica's link to its primary.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LinkStatus {
    /// The primary has accepted the link.
    pub up: bool,
    /// The replica has been in sync since this link came up.
    pub has_caught_up: bool,
    /// The progress of a running full sync.
    pub copying: Option<CopyProgress>,
    /// When data last arrived.
    pub last_io: Option<BootInstant>,
    /// When the link went down.
    pub down_since: Option<BootInstant>,
}

/// The progress of an incoming full sync.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CopyProgress {
    /// Keys received so far.
    pub keys: u64,
    /// The approximate total number of keys.
    pub keys_expected: u64,
    /// Bytes of pieces applied so far.
    pub bytes: u64,
}

/// What a primary is sending to a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SessionPhase {
    /// A full sync.
    Copying,
    /// The log.
    Following,
}

/// The replication state that outlasts a single connection.
#[allow(missing_debug_implementations)]
pub struct Replication {
    /// The data, the log and the view.
    pub engine: Arc<Engine>,
    pub(crate) disk: Arc<Persistence>,
    secret: OnceLock<Secret>,
    link: Mutex<LinkStatus>,
    /// Whether `link` is up and has caught up. Commands read this instead of taking the lock.
    is_following: AtomicBool,
    /// Whether the replica was far behind when it last heard from its primary. It outlasts the link.
    pub(super) is_far_behind: AtomicBool,
    served: Mutex<BTreeMap<NodeId, SessionPhase>>,
    /// When each connected replica last reported that it is still applying a huge frame.
    pub(super) applying_replicas: Mutex<BTreeMap<NodeId, BootInstant>>,
    /// This node's log position when it last tried a rewind. A rewind is not tried twice from the same
    /// position.
    pub(super) tried_rewind: Mutex<Position>,
    /// This node's log position when it last gave up its shard in a planned failover, and the epoch of the
    /// new primary, which had the log up to that position.
    pub(super) handed_over: Mutex<Option<(Position, ShardEpoch)>>,
    /// When the receiver began to apply the current frame or message, on the boot clock. 0 while it is idle.
    pub(super) applying_since: AtomicU64,
    /// The newest value of this node's clock that a primary has echoed, in milliseconds. 0 if there is none
    /// (`lag.rs`).
    pub(super) echoed_ms: AtomicU64,
    /// The number of full syncs started as a primary.
    pub full_syncs: AtomicU64,
    /// The number of partial syncs and rewinds served as a primary.
    pub partial_syncs: AtomicU64,
    /// How often, as a primary, this node has refused a partial sync because of the replica's position.
    pub partial_syncs_refused: AtomicU64,
    /// Replicas that were disconnected for lagging beyond their `client-output-buffer-limit`, and that the
    /// node's statistics do not include yet.
    pub output_limit_disconnects: AtomicU64,
    /// How far this node, as a replica, has applied the log.
    pub applied: super::applied::Applied,
    /// The clients that get a feed.
    pub feeds: super::feed::Feeds,
}

impl Replication {
    pub(crate) fn new(disk: Arc<Persistence>) -> Self {
        Self {
            engine: Arc::clone(&disk.engine),
            disk,
            secret: Default::default(),
            link: Default::default(),
            is_following: Default::default(),
            is_far_behind: Default::default(),
            served: Default::default(),
            applying_replicas: Default::default(),
            tried_rewind: Default::default(),
            handed_over: Default::default(),
            applying_since: Default::default(),
            echoed_ms: Default::default(),
            full_syncs: Default::default(),
            partial_syncs: Default::default(),
            partial_syncs_refused: Default::default(),
            output_limit_disconnects: Default::default(),
            applied: Default::default(),
            feeds: Default::default(),
        }
    }

    /// Sets the cluster secret for connecting to peers, and makes the current tokio runtime the one on which
    /// the engine spawns its tasks. Until this is called there is no secret, and tasks run on the caller's
    /// runtime.
    pub fn prepare(&self, secret: Secret) {
        // Only tests with two servers in one process call this twice. The first value stays.
        let _ = self.secret.set(secret);
        if let Ok(handle) = tokio::runtime::Handle::try_current() {
            self.engine.set_runtime(handle);
        }
    }

    /// Returns when the replica began to apply the current frame or message, or `None` if it is idle.
    /// Applying can take long if a slow command has locked a lane.
    #[must_use]
    pub fn applying_since(&self) -> Option<BootInstant> {
        Some(BootInstant(self.applying_since.load(Relaxed))).filter(|since| since.0 != 0)
    }

    /// Returns when `replica` was last known to be alive, given the time of its last acknowledgement.
    #[must_use]
    pub fn last_heard(&self, replica: NodeId, last_ack: BootInstant) -> BootInstant {
        self.applying_replicas.lock().get(&replica).map_or(last_ack, |applying| last_ack.max(*applying))
    }

    /// Returns the cluster secret.
    #[must_use]
    pub fn secret(&self) -> Secret {
        self.secret.get().cloned().unwrap_or_default()
    }

    /// Connects to the peer port of `node`, authenticates, and opens a link of this `kind`.
    pub(crate) async fn dial(&self, node: NodeId, kind: super::wire::LinkKind) -> io::Result<Stream> {
        let address = super::receiver::address(self, node)
            .ok_or_else(|| io::Error::other("the node is not in the cluster state"))?;
        let env = &self.engine.env;
        let is_gateway = kind == super::wire::LinkKind::Gateway;
        let connecting =
            if is_gateway { env.net.connect_watched(&address) } else { env.net.connect(&address) };
        let mut stream = transport::dial_with(env, Service::Peer, &self.secret(), connecting).await?;
        stream.write_all(&kind.opening()).await?;
        Ok(stream)
    }

    /// Returns the status of the link to the primary.
    #[must_use]
    pub fn link(&self) -> LinkStatus {
        self.link.lock().clone()
    }

    /// Runs `change` on the link status, under its lock.
    pub fn with_link<T>(&self, change: impl FnOnce(&mut LinkStatus) -> T) -> T {
        let mut link = self.link.lock();
        let result = change(&mut link);
        self.is_following.store(link.up && link.has_caught_up, Relaxed);
        result
    }

    /// Returns whether this replica follows its primary's log and has caught up, which INFO reports as
    /// `master_link_status:up`. A lag alone does not end that, unless the replica has fallen behind the backlog.
    #[must_use]
    pub fn is_link_up(&self) -> bool {
        let view = self.engine.view();
        self.is_following.load(Relaxed)
            && view.has_complete_copy()
            && (!self.is_far_behind() || view.node(view.me()).is_some_and(|row| row.is_recorded_in_sync()))
    }

    /// Returns whether this replica has not caught up since it last connected, or has lagged for a while by more than
    /// a planned failover could wait for.
    #[must_use]
    pub fn is_far_behind(&self) -> bool {
        self.is_far_behind.load(Relaxed)
    }

    pub(super) fn set_link_down(&self, now: BootInstant) {
        self.with_link(|link| {
            let since = if link.up { Some(now) } else { link.down_since.or(Some(now)) };
            *link = LinkStatus { down_since: since, last_io: link.last_io, ..LinkStatus::default() };
        });
    }

    /// Returns the phase of each replica's session.
    #[must_use]
    pub fn served(&self) -> BTreeMap<NodeId, SessionPhase> {
        self.served.lock().clone()
    }

    pub(super) fn set_session_phase(&self, who: NodeId, serving: SessionPhase) {
        match serving {
            SessionPhase::Copying => self.full_syncs.fetch_add(1, Relaxed),
            SessionPhase::Following => 0,
        };
        self.served.lock().insert(who, serving);
    }

    pub(super) fn remove_session(&self, who: NodeId) {
        self.served.lock().remove(&who);
    }
}

/// Returns this node's boot clock in milliseconds, as sent in acknowledgements.
#[must_use]
pub(crate) fn clock_ms(core: &Engine) -> u64 {
    core.env.clock.boot().0 / 1_000_000
}

/// Logs why the link is down, unless the reason equals `last_error`.
pub(super) fn log_link_error(last_error: &mut String, error: &LinkError, address: &str) {
    let reason = error.to_string();
    if *last_error != reason {
        tracing::warn!(primary = address, %reason, "no link to the primary");
        *last_error = reason;
    }
}
