//! Decides which migrations the leader announces before it proposes them, and how an announcement ends (rules
//! `owner-stops-first`, `commit-ends-attempt`).
//!
//! CLUSTER SETSLOT NODE needs the source's confirmation that it has stopped serving the slot. If the leader
//! asks for that first, one commit is enough. In every other case the command takes two commits.

use crate::state::{AnnouncementEnd, ClusterRequest};
use capstan_proto::ids::{NodeId, ShardEpoch, ShardId};
use capstan_proto::level::Level;
use capstan_proto::migration::{Mark, Migration, MigrationId, MigrationKind};
use capstan_proto::slot::SlotRange;
use capstan_proto::topology::{ShardPhase, Topology};

/// A primary's report that it has paused clients for an announced migration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnnouncementReport {
    pub migration: Migration,
    /// The shard that the sender leads, and its epoch.
    pub claim: (ShardId, ShardEpoch),
    /// The number of keys in the slot, once the source has stopped serving it.
    pub keys: Option<u64>,
}

/// Returns the migration to announce for `request`, which a client sent to `node`. That is the migration
/// which the request would begin, if it is the SETSLOT NODE that ends a key-by-key move.
#[must_use]
pub fn to_announce(topology: &Topology, node: NodeId, request: &ClusterRequest) -> Option<Migration> {
    let ClusterRequest::Own { slot, owner } = *request else { return None };
    let (source, target) = (topology.shards.get(&topology.owner(slot)?)?, topology.led_by(owner)?);
    let is_due = topology.level >= Level::ANNOUNCED_MIGRATIONS
        && topology.led_by(node).is_some()
        && source.phase == ShardPhase::Steady
        && topology.open.get(&(slot, source.id)) == Some(&Mark::Migrating { to: target.id })
        && topology.migration_of(slot).is_none();
    is_due.then(|| Migration {
        id: MigrationId { source: source.id, attempt: source.last_attempt.next() },
        target: Some(target.id),
        slots: vec![SlotRange { first: slot, last: slot }],
        way: MigrationKind::Emptied,
        forbids_eviction: false,
    })
}

/// Returns the command that completes the reported migration, if its source has stopped serving the slot in
/// its current epoch, and has no key left in it.
#[must_use]
pub fn completion(topology: &Topology, report: &AnnouncementReport) -> Option<AnnouncementEnd> {
    let source = topology.shards.get(&report.migration.id.source)?;
    let target = topology.shards.get(&report.migration.target?)?;
    (report.claim == (source.id, source.epoch) && report.keys == Some(0)).then(|| AnnouncementEnd::Complete {
        migration: report.migration.clone(),
        source: source.epoch,
        target: target.epoch,
    })
}

/// Returns the command that ends the reported pause, unless a commit has already done so. It is safe at any
/// time, and needed if the announcement's request or leader was lost.
#[must_use]
pub fn withdrawal(topology: &Topology, report: &AnnouncementReport) -> Option<AnnouncementEnd> {
    topology.is_next_attempt(report.migration.id).then_some(AnnouncementEnd::Withdraw(report.migration.id))
}
