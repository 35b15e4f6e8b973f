//! Failover rules for members that keep a WAL: what each recovered after a restart, and which members a
//! promotion waits for (rule `wait-for-holders`).
//!
//! A promotion discards any data that other members have beyond the new primary's position. A replica that
//! kept running and stayed connected to its primary may take over at once if it lags by at most
//! `failover-max-loss`, and otherwise after a limited wait. The wait is also limited if the last primary is
//! back with an intact WAL, or if the candidate is in sync and `cluster-replica-validity-factor` is 0.
//!
//! In other cases the age of the candidate's copy is unknown, so every holder must report its position first,
//! however long that takes. Only an operator can end that wait, with `capstan lost` or a forced failover. No
//! timeout is safe: after a power failure hosts boot minutes apart, and the first may have been down for a
//! week.
//!
//! A restarted primary never simply resumes, because it may be empty and would empty its replicas. But an
//! intact one need not wait for all holders, or a crash would take the shard down whenever a replica is away.
//! An older copy of a directory looks intact to its node. So a member that restarts with a different lock file
//! is marked as replaced, and a WAL is not intact if it ends before a position that its primary has reported.
//!
//! The members' positions come from heartbeats, because committing them would take one commit for each. A node can thus
//! register before it has loaded its WAL, and a failover is as fast as without one.
//!
//! Revisit the unlimited wait if caches with a WAL prefer any copy to waiting. A setting could then bound it.

use super::candidates::{self, CandidatePosition};
use super::loss::Shortfall;
use super::{LastHeartbeat, View, lag, replica_validity};
pub use crate::state::holders::{has_no_copy, holders, may_hold_copy};
use crate::state::{Consent, EPOCH_JUMP, Fence};
use capstan_proto::holding::DiskLog;
use capstan_proto::ids::{Position, ShardId};
use capstan_proto::level::Level;
use capstan_proto::rules::Rule;
use capstan_proto::settings::RESTART_WAIT;
use capstan_proto::topology::{NodeRow, ShardRow};
use std::time::Duration;

/// The state of a node's WAL, as reported in its heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Disk {
    /// The node is still recovering its data, so its position is not meaningful yet.
    pub loading: bool,
    /// The shard whose log the node's position refers to.
    pub of: Option<ShardId>,
    /// The node has recovered everything that its previous incarnation acknowledged.
    pub intact: bool,
    /// The node may lack more acknowledged writes than a power failure could lose.
    pub stale: bool,
    /// The node acknowledges nothing until its first checkpoint is written.
    pub needs_checkpoint: bool,
    /// The node is a replica whose link has been down for longer than a failover takes.
    pub long_disconnected: bool,
    /// The disk currently rejects writes or, while `loading`, cannot be read.
    pub failed: bool,
    /// Writes recently had to wait for this node's disk, although a replica had already fsynced them.
    pub was_outrun: bool,
}

/// The log progress that a primary with a WAL last reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct PrimaryProgress {
    /// The position of the primary's newest batch.
    pub last: Position,
    /// A replica at or above this position lags by no more than `failover-max-loss` bytes.
    pub near: Position,
    /// The primary may have acknowledged the writes up to this position. An earlier release does not report it.
    pub acknowledged: Option<Position>,
}

/// The members that may have more data than the best candidate, and how long to wait for them.
#[derive(Debug)]
pub(super) struct Wait<'a> {
    pub(super) members: Vec<&'a NodeRow>,
    pub(super) limit: Duration,
}

/// Returns the shard's primary and replicas.
pub(super) fn members<'a>(view: &View<'a>, shard: &ShardRow) -> Vec<&'a NodeRow> {
    [&shard.primary].into_iter().chain(&shard.replicas).filter_map(|id| view.topology.nodes.get(id)).collect()
}

/// Returns the position of the copy that a member recovered from disk, if the cluster state does not record
/// its current incarnation as in sync.
pub(super) fn recovered(view: &View<'_>, shard: &ShardRow, row: &NodeRow) -> Option<Position> {
    let heartbeat = loaded_heartbeat(view, row).filter(|_| !row.whole)?;
    heartbeat.position.filter(|_| heartbeat.disk.is_some_and(|disk| disk.of == Some(shard.id)))
}

/// Returns the `Consent` that allows promoting a member whose copy was recovered from disk, or `None` if that
/// is not allowed. Below feature level 5 only `Consent::NoCopyLeft` is available, which requires that no
/// in-sync member is running.
pub(super) fn consent(view: &View<'_>, shard: &ShardRow) -> Option<Consent> {
    if view.topology.level >= Level::PERSISTENCE {
        return Some(Consent::Recovered);
    }
    members(view, shard).iter().all(|row| row.dead || !row.whole).then_some(Consent::NoCopyLeft)
}

/// Returns the last heartbeat of a member that is not dead and has finished loading its data.
pub(super) fn loaded_heartbeat<'v>(view: &'v View<'_>, row: &NodeRow) -> Option<&'v LastHeartbeat> {
    view.current_heartbeat(row.id)
        .filter(|heartbeat| !row.dead && heartbeat.disk.is_none_or(|disk| !disk.loading))
}

/// Returns the members that may have more data than `best` and have not reported otherwise.
pub(super) fn missing<'a>(view: &View<'a>, shard: &ShardRow, best: CandidatePosition) -> Vec<&'a NodeRow> {
    let may_have_more = |row: &&NodeRow| match loaded_heartbeat(view, row) {
        _ if row.id == best.node || view.topology.is_declared_lost(row) => false,
        Some(_) if !row.whole => recovered(view, shard, row) > Some(best.position),
        // An in-sync member may have received more batches since its last heartbeat, unless it is a replica
        // that sent the heartbeat after the leader asked for the positions.
        Some(heartbeat) => {
            let answered = view.asked.get(&shard.id).is_some_and(|asked| heartbeat.number > asked.after);
            row.id == shard.primary || !answered
        }
        None => (row.whole && !row.dead) || keeps_log(view, shard, row),
    };
    members(view, shard).into_iter().filter(may_have_more).collect()
}

/// Returns whether a member keeps a WAL, according to the cluster state or to the member's last heartbeat, or
/// must be assumed to keep one because neither says. The heartbeat matters until the fact is committed, which
/// below feature level 6 never happens.
pub(super) fn keeps_log(view: &View<'_>, shard: &ShardRow, row: &NodeRow) -> bool {
    let has_said =
        |other: &NodeRow| view.heartbeats.get(&other.id).is_some_and(|heartbeat| heartbeat.disk.is_some());
    match (row.holding.log, view.heartbeats.get(&row.id)) {
        (_, Some(LastHeartbeat { disk: Some(_), .. })) | (DiskLog::Kept, _) => true,
        // Nothing is known about this member. From feature level 5, which added WALs, assume that it has one.
        // Below that, assume so only if another member reports one: a new cluster starts at a lower level
        // even if its nodes keep WALs.
        (DiskLog::Unknown, None) => {
            view.topology.level >= Level::PERSISTENCE || members(view, shard).into_iter().any(has_said)
        }
        (DiskLog::Unknown, Some(_)) | (DiskLog::Absent, _) => false,
    }
}

/// Returns the progress that the primary of the current epoch last reported to this leader.
pub(super) fn primary_progress(view: &View<'_>, shard: &ShardRow) -> Option<PrimaryProgress> {
    view.heartbeats.get(&shard.primary)?.reached.filter(|reached| reached.last.epoch == shard.epoch)
}

/// Returns whether a log that ends at `position` has the writes that the primary is known to have acknowledged. A WAL from
/// a disk snapshot lacks some, although its node takes it for intact.
pub(super) fn has_acknowledged_writes(view: &View<'_>, shard: &ShardRow, position: Position) -> bool {
    view.acknowledged.get(&shard.id).is_none_or(|known| position >= *known)
}

/// Returns the disk state of the shard's restarted primary, if its recovered log shows how much data the
/// shard had. That log must be of the current epoch and not stale, must include all slots migrated to the
/// shard (rule `target-has-all-data`), and must not be ahead of the candidate `best`.
pub(super) fn of_primary(view: &View<'_>, shard: &ShardRow, best: CandidatePosition) -> Option<Disk> {
    let row = view.topology.nodes.get(&shard.primary)?;
    let position = recovered(view, shard, row)?;
    let mut disk = view.current_heartbeat(shard.primary)?.disk.filter(|disk| !disk.stale)?;
    // The node itself cannot detect that its whole data directory was replaced with an older copy, so check
    // its `intact` against the cluster state and its earlier reports.
    disk.intact &= !row.holding.directory_replaced
        && has_acknowledged_writes(view, shard, position)
        && primary_progress(view, shard).is_none_or(|reached| position >= reached.last);
    (position.epoch == shard.epoch && Some(position) >= shard.floor && best.position >= position)
        .then_some(disk)
}

/// Returns the members to wait for before promoting `best`, or `None` if no wait is needed.
pub(super) fn wait<'a>(
    view: &View<'a>,
    shard: &ShardRow,
    fence: Fence,
    best: CandidatePosition,
) -> Option<Wait<'a>> {
    let row = view.topology.nodes.get(&best.node)?;
    let was_connected = row.is_recorded_in_sync()
        && !lag::has_unbounded_loss(view, shard, row)
        && candidates::follows(view, shard, row.id);
    // The replica's own report of a long disconnection is used only if this leader has had no progress report
    // from the primary.
    let astray = view.current_heartbeat(row.id)?.disk.is_some_and(|disk| disk.long_disconnected);
    let is_near = primary_progress(view, shard).map_or(!astray, |reached| best.position >= reached.near);
    // No wait is needed for a connected replica with little lag. Nor does an in-sync replica wait below
    // feature level 5, where a restarted member could not be promoted in its place anyway.
    if was_connected && is_near || row.whole && view.topology.level < Level::PERSISTENCE {
        return None;
    }
    let mut members = missing(view, shard, best);
    members.retain(|member| !row.whole || keeps_log(view, shard, member));
    let is_timed = was_connected
        || was_connected_before_adoption(view, shard, row)
        || replica_validity::limit(view.topology).is_none()
            && row.whole
            && candidates::follows(view, shard, row.id)
        || !view.rules.on(Rule::HoldersAreAwaited) && fence == Fence::ProvenDead && is_near;
    let limit = if of_primary(view, shard, best).is_some_and(|disk| disk.intact) {
        // The primary's WAL is intact, so no other disk has more acknowledged writes. Wait only for replicas
        // that kept running, and give them at most the failure timeout to find this leader.
        members.retain(|member| member.whole && !member.dead);
        restart_wait(view).min(view.failure_timeout())
    } else if is_timed && !members.iter().any(|member| is_loading(view, shard, member)) {
        restart_wait(view)
    } else {
        Duration::MAX
    };
    (!members.is_empty()).then_some(Wait { members, limit })
}

/// Returns whether the replica was synced with the primary in the epoch just before `capstan adopt` moved the
/// cluster to a new meta group. Adoption keeps the primary but raises the epoch (rule `one-meta-group`), and
/// the primary is then unreachable only if the operator did not adopt it.
fn was_connected_before_adoption(view: &View<'_>, shard: &ShardRow, row: &NodeRow) -> bool {
    let followed = view.current_heartbeat(row.id).and_then(|heartbeat| heartbeat.synced_with);
    row.is_recorded_in_sync()
        && followed
            .is_some_and(|(id, epoch)| id == shard.id && epoch.0.saturating_add(EPOCH_JUMP) == shard.epoch.0)
}

/// Returns whether a member is loading its data after a restart, in which case a failover waits for it to
/// finish. A primary counts as loading from its registration, which precedes its first heartbeat.
pub(super) fn is_loading(view: &View<'_>, shard: &ShardRow, row: &NodeRow) -> bool {
    let is_reading = |heartbeat: &LastHeartbeat| {
        view.now.since(heartbeat.received) <= restart_wait(view)
            && heartbeat.disk.is_some_and(|disk| disk.loading && !disk.failed)
    };
    let has_registered = row.id == shard.primary
        && row.incarnation != shard.incarnation
        && view.rules.on(Rule::HoldersAreAwaited);
    !row.dead && view.current_heartbeat(row.id).map_or(has_registered, is_reading)
}

pub(super) fn restart_wait(view: &View<'_>) -> Duration {
    Duration::from_millis(view.topology.setting_number(RESTART_WAIT))
}

/// Returns what `best` lacks, or `None` for an in-sync replica that had no member to wait for.
pub(super) fn shortfall(
    view: &View<'_>,
    shard: &ShardRow,
    best: CandidatePosition,
    wait: Option<&Wait<'_>>,
) -> Option<Shortfall> {
    let why = match (of_primary(view, shard, best), wait) {
        (Some(Disk { intact: true, .. }), _) => {
            return Some(Shortfall::NoneOnDisk);
        }
        (_, Some(wait)) => {
            let names: Vec<String> = wait.members.iter().map(|row| row.id.to_string()).collect();
            format!("{} may have more, and did not come back in time", names.join(", "))
        }
        _ if view.topology.nodes.get(&best.node)?.whole => return None,
        (Some(_), None) => "the primary's disk may lack the end of its WAL".to_owned(),
        (None, None) => "the primary restarted without a complete WAL".to_owned(),
    };
    Some(Shortfall::BeyondInFlight { after: Some(best.position), why })
}

#[cfg(test)]
mod tests;
