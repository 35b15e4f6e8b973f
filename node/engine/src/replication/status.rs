//! How replication stands on this node: what INFO, ROLE and the heartbeat say of it. It decides nothing.

use super::receiver::LinkError;
use crate::engine::Engine;
use crate::persistence::Persistence;
use capstan_proto::auth::Secret;
use capstan_proto::env::Boot;
use capstan_proto::ids::{NodeId, Position, ShardEpoch};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

/// How the link of a replica to its primary stands.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Link {
    /// Frames come, or could.
    pub up: bool,
    /// A whole copy is being taken in.
    pub copying: Option<CopyProgress>,
    /// When something came last.
    pub last_io: Option<Boot>,
    /// Since when it has been down.
    pub down_since: Option<Boot>,
}

/// How far a copy has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CopyProgress {
    /// Keys so far.
    pub keys: u64,
    /// About how many there will be.
    pub keys_expected: u64,
    /// Bytes of pieces so far.
    pub bytes: u64,
}

/// What a primary does for a follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Serving {
    /// It copies everything.
    Copying,
    /// It sends the log.
    Following,
}

/// Everything about replication that outlives a connection.
#[allow(missing_debug_implementations)]
pub struct Replication {
    /// The data, the log and the view.
    pub engine: Arc<Engine>,
    pub(super) disk: Arc<Persistence>,
    secret: OnceLock<Secret>,
    link: Mutex<Link>,
    served: Mutex<BTreeMap<NodeId, Serving>>,
    /// Where this node's log ended when it last tried to be rewound.
    pub(super) tried_rewind: Mutex<Position>,
    /// Where its log ended when it last handed its shard over, and the epoch of the successor, who had all of it.
    pub(super) handed_over: Mutex<Option<(Position, ShardEpoch)>>,
    /// When the receiver began to apply what it is applying now, on the boot clock; 0 if it applies nothing.
    pub(super) applying_since: AtomicU64,
    /// The newest of this node's own clocks that a primary has echoed, in milliseconds; 0 if none has (`lag.rs`).
    pub(super) echoed_ms: AtomicU64,
    /// Whole copies begun as a primary.
    pub copies: AtomicU64,
    /// Replicas that went on from their position.
    pub continued: AtomicU64,
    /// Replicas that had a position from which they could not go on.
    pub refused_positions: AtomicU64,
}

impl Replication {
    pub(crate) fn new(disk: Arc<Persistence>) -> Self {
        Self {
            engine: Arc::clone(&disk.engine),
            disk,
            secret: Default::default(),
            link: Default::default(),
            served: Default::default(),
            tried_rewind: Default::default(),
            handed_over: Default::default(),
            applying_since: Default::default(),
            echoed_ms: Default::default(),
            copies: Default::default(),
            continued: Default::default(),
            refused_positions: Default::default(),
        }
    }

    /// What dialling a peer takes: the cluster's secret, and the workers on which data is applied. Set once; without it
    /// there is no secret, and the workers are those of the caller.
    pub fn prepare(&self, secret: Secret) {
        // A second call on one core comes from a second server in one process (tests): the first stays.
        let _ = self.secret.set(secret);
        if let Ok(handle) = tokio::runtime::Handle::try_current() {
            self.engine.set_runtime(handle);
        }
    }

    /// Since when a replica has been applying one frame or message of its primary. That takes long if a lane is held.
    #[must_use]
    pub fn applying_since(&self) -> Option<Boot> {
        Some(Boot(self.applying_since.load(Relaxed))).filter(|since| since.0 != 0)
    }

    /// The cluster's secret.
    #[must_use]
    pub fn secret(&self) -> Secret {
        self.secret.get().cloned().unwrap_or_default()
    }

    /// The link of a replica.
    #[must_use]
    pub fn link(&self) -> Link {
        self.link.lock().clone()
    }

    /// Changes the state of the link.
    pub fn with_link<T>(&self, change: impl FnOnce(&mut Link) -> T) -> T {
        change(&mut self.link.lock())
    }

    pub(super) fn link_is_down(&self, now: Boot) {
        let mut link = self.link.lock();
        let since = if link.up { Some(now) } else { link.down_since.or(Some(now)) };
        *link = Link { down_since: since, last_io: link.last_io, ..Link::default() };
    }

    /// The replicas that are served.
    #[must_use]
    pub fn served(&self) -> BTreeMap<NodeId, Serving> {
        self.served.lock().clone()
    }

    pub(super) fn serves(&self, who: NodeId, serving: Serving) {
        match serving {
            Serving::Copying => self.copies.fetch_add(1, Relaxed),
            Serving::Following => 0,
        };
        self.served.lock().insert(who, serving);
    }

    pub(super) fn serves_no_more(&self, who: NodeId) {
        self.served.lock().remove(&who);
    }
}

/// This node's own clock, as it travels in acknowledgements.
#[must_use]
pub(crate) fn clock_ms(core: &Engine) -> u64 {
    core.env.clock.boot().0 / 1_000_000
}

/// Why a link is down, said once per reason.
pub(super) fn say_once(said: &mut String, error: &LinkError, address: &str) {
    let reason = error.to_string();
    if *said != reason {
        tracing::warn!(primary = address, %reason, "no link to the primary");
        *said = reason;
    }
}
