//! What INFO and ROLE say about replication: offsets are batch numbers, the replication id is that of the shard.

use super::status::{CopyProgress, Serving};
use crate::config::Key;
use crate::replication::Replication;
use crate::view::role::Role;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// A replica that follows this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FollowerFacts {
    /// Its address.
    pub ip: String,
    /// Its client port.
    pub port: u16,
    /// A whole copy is on its way to it.
    pub copying: bool,
    /// The newest batch that it has acknowledged.
    pub offset: u64,
    /// Since its last acknowledgement.
    pub silent: Duration,
}

/// Replication at one instant.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicationFacts {
    /// What this node is.
    pub role: Role,
    /// The same for all nodes of a shard.
    pub id: String,
    /// The newest batch of this node's own log.
    pub offset: u64,
    /// Its shard is strict.
    pub is_strict: bool,
    /// As a strict primary: the replicas in the in-sync set, and the newest batch that all of them have acknowledged.
    pub in_sync: Option<(usize, u64)>,
    /// The oldest batch that is held in memory, and what is held occupies.
    pub held: (u64, u64),
    /// What may be held.
    pub backlog_size: u64,
    /// Who follows, in the order of their ids.
    pub followers: Vec<FollowerFacts>,
    /// As a replica: the link works, and reads are served. Whoever waits for the one relies on the other.
    pub link_up: bool,
    /// As a replica: a whole copy is being taken in.
    pub copying: Option<CopyProgress>,
    /// As a replica: since something came last.
    pub silent: Option<Duration>,
    /// As a replica: since the link broke.
    pub down: Option<Duration>,
    /// As a replica: it has every write that was acknowledged longer ago than this.
    pub lag: Option<Duration>,
    /// As a replica: `replica-max-lag` forbids reads.
    pub is_too_stale: bool,
    /// Whole copies made, replicas that went on, and those that could not.
    pub resumptions: (u64, u64, u64),
}

impl ReplicationFacts {
    /// Collects them.
    #[must_use]
    pub fn collect(core: &Replication) -> Self {
        let now = core.engine.now();
        let view = core.engine.view();
        let (link, repl) = (core.link(), core);
        let role = core.engine.role();
        let (first, bytes) = core.engine.log.held();
        let in_sync = core.engine.log.in_sync();
        let is_replica = matches!(role, Role::Replica { .. });
        Self {
            id: match view.shard() {
                Some(shard) if core.engine.mode == crate::config::Mode::Cluster => shard.id.to_string(),
                Some(_) | None => core.engine.run_id().to_owned(),
            },
            offset: core.engine.log.last().batch.0,
            is_strict: in_sync.is_of_strict_shard(),
            in_sync: in_sync.is_strict().then(|| {
                let members = view.shard().map_or(0, |shard| shard.safety.in_sync.members.len());
                (members, in_sync.gate().min(core.engine.log.sent()))
            }),
            held: (first, bytes as u64),
            backlog_size: core.engine.config.size(Key::ReplBacklogSize),
            followers: followers(core),
            link_up: link.up && link.copying.is_none() && view.is_whole_replica(),
            copying: link.copying,
            silent: link.last_io.map(|at| now.since(at)),
            down: link.down_since.filter(|_| is_replica && !link.up).map(|at| now.since(at)),
            lag: core.lag(now),
            is_too_stale: core.is_too_stale(now),
            resumptions: (
                repl.copies.load(Relaxed),
                repl.continued.load(Relaxed),
                repl.refused_positions.load(Relaxed),
            ),
            role,
        }
    }

    /// What ROLE calls the state of a replica's link.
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
    standings.sort_by_key(|standing| standing.who);
    let facts = standings.into_iter().filter_map(|standing| {
        let at = &view.topology().nodes.get(&standing.who)?.addresses;
        Some(FollowerFacts {
            ip: at.ip.clone(),
            port: at.port,
            copying: served.get(&standing.who) == Some(&Serving::Copying),
            offset: standing.acked,
            silent: standing.heard.map(|heard| now.since(heard)).unwrap_or_default(),
        })
    });
    facts.collect()
}
