//! The replication state that INFO and ROLE report. Offsets are batch numbers, and the replication id is the
//! shard's id.

use super::status::{CopyProgress, SessionPhase};
use crate::config::Key;
use crate::replication::Replication;
use crate::view::role::Role;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// A replica that is connected to this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FollowerFacts {
    pub ip: String,
    /// The replica's client port.
    pub port: u16,
    /// A full sync of the replica is running.
    pub copying: bool,
    /// The newest batch that the replica has acknowledged.
    pub offset: u64,
    /// Time since the replica's last acknowledgement.
    pub since_ack: Duration,
}

/// A snapshot of this node's replication state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicationFacts {
    /// The role that clients are told (`Engine::reported_role`).
    pub role: Role,
    /// This node is a replica in the cluster state.
    pub is_replica: bool,
    /// The replication id, which is the same for all nodes of a shard.
    pub id: String,
    /// The newest batch of this node's own log.
    pub offset: u64,
    /// The shard is in strict mode.
    pub is_strict: bool,
    /// On a strict primary: the size of the in-sync set, and the newest batch that all its members have
    /// acknowledged.
    pub in_sync: Option<(usize, u64)>,
    /// The oldest batch in the backlog, and the backlog's size in bytes.
    pub backlog: (u64, u64),
    /// The backlog's limit in bytes (`repl-backlog-size`).
    pub backlog_size: u64,
    /// The connected replicas, ordered by node id.
    pub followers: Vec<FollowerFacts>,
    /// The id that PSYNC replies with, and the clients that it feeds.
    pub feed_id: String,
    pub feeds: Vec<super::feed::FeedFacts>,
    /// On a replica: the link is up and the replica serves reads. It requires both, because clients that wait
    /// for the link to be up expect reads to work then.
    pub link_up: bool,
    /// On a replica: the progress of a running full sync.
    pub copying: Option<CopyProgress>,
    /// On a replica: time since data last arrived from the primary.
    pub since_last_io: Option<Duration>,
    /// On a replica: time since the link went down.
    pub down: Option<Duration>,
    /// On a replica: an upper bound for its lag. The replica has every write that was acknowledged longer ago
    /// than this.
    pub lag: Option<Duration>,
    /// On a replica: reads are refused because of `replica-max-lag`.
    pub is_too_stale: bool,
    /// The numbers of full syncs, accepted partial syncs (including rewinds), and refused partial syncs.
    pub sync_counts: (u64, u64, u64),
}

impl ReplicationFacts {
    #[must_use]
    pub fn collect(core: &Replication) -> Self {
        let now = core.engine.now();
        let view = core.engine.view();
        let (link, repl) = (core.link(), core);
        let role = core.engine.reported_role();
        let (first, bytes) = core.engine.log.backlog();
        let in_sync = core.engine.log.in_sync();
        let is_replica = matches!(core.engine.role(), Role::Replica { .. });
        Self {
            id: match view.shard() {
                Some(shard) if core.engine.mode == crate::config::Mode::Cluster => shard.id.to_string(),
                Some(_) | None => core.engine.run_id().to_owned(),
            },
            offset: core.engine.log.last().batch.0,
            feed_id: super::feed::id(&core.engine),
            feeds: core.feeds.facts(),
            is_strict: in_sync.is_of_strict_shard(),
            in_sync: in_sync.is_strict().then(|| {
                let members = view.shard().map_or(0, |shard| shard.safety.in_sync.members.len());
                (members, in_sync.gate().min(core.engine.log.sent()))
            }),
            backlog: (first, bytes as u64),
            backlog_size: core.engine.config.size(Key::ReplBacklogSize),
            followers: followers(core),
            link_up: is_replica && core.is_link_up(),
            copying: link.copying,
            since_last_io: link.last_io.map(|at| now.since(at)),
            down: link.down_since.filter(|_| is_replica && !link.up).map(|at| now.since(at)),
            lag: core.lag(now),
            is_too_stale: core.is_too_stale(now),
            sync_counts: (
                repl.full_syncs.load(Relaxed),
                repl.partial_syncs.load(Relaxed),
                repl.partial_syncs_refused.load(Relaxed),
            ),
            role,
            is_replica,
        }
    }

    /// Returns the state of a replica's link as ROLE names it.
    #[must_use]
    pub const fn link_state(&self) -> &'static str {
        match (self.copying, self.link_up) {
            (Some(_), _) => "sync",
            (None, true) => "connected",
            (None, false) => "connect",
        }
    }
}

fn followers(core: &Replication) -> Vec<FollowerFacts> {
    let (now, view, served) = (core.engine.now(), core.engine.view(), core.served());
    let mut standings = core.engine.log.followers();
    standings.sort_by_key(|standing| standing.node);
    let facts = standings.into_iter().filter_map(|standing| {
        let at = &view.topology().nodes.get(&standing.node)?.addresses;
        Some(FollowerFacts {
            ip: at.ip.clone(),
            port: at.port,
            copying: served.get(&standing.node) == Some(&SessionPhase::Copying),
            offset: standing.acked,
            since_ack: standing.last_ack.map(|heard| now.since(heard)).unwrap_or_default(),
        })
    });
    facts.collect()
}
