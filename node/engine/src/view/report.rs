//! The status that this node reports to the meta group in its heartbeats: handovers, sync state, migration
//! progress and requests.
//!
//! The log, replication, role changes and the supervisor write it, and the heartbeat reads it. The only
//! decision made here is which changes trigger an immediate heartbeat. No lock is held across an await.

use super::lease::PrimaryRole;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{AttemptId, Position, ShardEpoch, ShardId};
use capstan_proto::migration::MigrationId;
use capstan_proto::rpc::v1;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// The report that this primary has stopped serving for a planned failover, and that the chosen replica has
/// its log up to `position` (rule `commit-ends-attempt`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HandedOver {
    pub attempt: AttemptId,
    /// The last batch of this primary.
    pub position: Position,
}

/// This node has a complete copy of `shard`, taken from the primary of `epoch` (rule `validate-promotion`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SyncedWith {
    pub shard: ShardId,
    pub epoch: ShardEpoch,
}

/// How long a planned failover paused this node's clients. It is reported to the meta leader when the pause
/// has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailoverPause {
    pub shard: ShardId,
    pub attempt: AttemptId,
    /// The time from the first paused command to the end of the pause.
    pub duration: Duration,
}

/// This primary's shard and epoch, and the migrations whose slots it has stopped serving, each with the
/// number of keys that it still holds in them (rule `owner-stops-first`).
pub type StoppedServing = (PrimaryRole, Vec<(MigrationId, u64)>);

/// The progress of a migration on the target's primary (rule `target-has-all-data`).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ImportProgress {
    /// The epoch of the source shard that the data comes from.
    pub source: ShardEpoch,
    /// Keys received so far.
    pub keys: u64,
    /// The approximate total number of keys.
    pub keys_expected: u64,
    /// Bytes received so far.
    pub bytes: u64,
    /// The approximate total number of bytes.
    pub bytes_expected: u64,
    /// The number of slots whose copy has begun.
    pub slots: u32,
    /// The time spent so far.
    pub took: Duration,
    /// The copy is queued, because one of the two nodes is at its limit of concurrent migrations.
    pub is_queued: bool,
    /// The position from which this node, and every replica that may be promoted, has all the data.
    pub complete_at: Option<Position>,
    /// Why the copy makes no progress, or empty if it does.
    pub trouble: String,
}

/// The part of the report that every heartbeat copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reported {
    /// Set from the handover of a planned failover until the node sees that attempt end.
    pub handed_over: Option<HandedOver>,
    /// The shard and epoch of the primary that this replica is in sync with, or `None` if it is not in sync.
    pub synced_with: Option<SyncedWith>,
    /// The most recent pause for a planned failover.
    pub last_pause: Option<FailoverPause>,
    /// The current epoch, and when this primary executed its first command in it.
    pub first_served: Option<(ShardEpoch, BootInstant)>,
}

/// The node's status for heartbeats. There is one per node, and it outlasts role changes.
#[derive(Debug, Default)]
pub struct Report {
    reported: Mutex<Reported>,
    stopped_serving: Mutex<Option<StoppedServing>>,
    /// The migration whose connection to the target broke after this primary stopped serving its slots. One
    /// entry is enough, because a source stops serving for only one copied migration at a time.
    broken: Mutex<Option<(MigrationId, PrimaryRole)>>,
    imports: Mutex<BTreeMap<MigrationId, (PrimaryRole, ImportProgress)>>,
    unexplained: Mutex<Option<(PrimaryRole, v1::Unexplained)>>,
    wants_handover: AtomicBool,
    /// Whether this primary, which wants to hand over, has the time to wait for a replica that is ready.
    pub handover_can_wait: AtomicBool,
    /// Whether the meta leader's last reply said that such a replica is on its way.
    pub is_successor_preparing: AtomicBool,
    /// The epoch in which this node has become the primary, until its first command has run. 0 otherwise.
    unserved: AtomicU64,
    /// The number of full syncs that this node has completed.
    full_syncs: AtomicU64,
    /// The value of `full_syncs` when this node's cluster state was last confirmed as current. While the two
    /// differ, the data may be newer than the cluster state.
    confirmed_full_syncs: AtomicU64,
    urgent: Notify,
}

impl Report {
    /// Records that the data of a full sync is about to replace this node's. That data may be newer than this
    /// node's cluster state, and lack slots that have left the shard: see `copy_may_be_ahead`.
    pub fn record_full_sync(&self) {
        self.full_syncs.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the number of full syncs recorded.
    pub fn full_syncs(&self) -> u64 {
        self.full_syncs.load(Ordering::SeqCst)
    }

    /// Records that this node's cluster state is at least as new as the data from its first `full_syncs` full
    /// syncs. Call it when a heartbeat that was sent after those syncs is answered with a version that this
    /// node has applied.
    pub fn set_current_after(&self, full_syncs: u64) {
        self.confirmed_full_syncs.fetch_max(full_syncs, Ordering::SeqCst);
    }

    /// Returns whether the data from the last full sync may be newer than this node's cluster state. If so, a
    /// slot may be empty because it has left the shard.
    pub fn copy_may_be_ahead(&self) -> bool {
        self.confirmed_full_syncs.load(Ordering::SeqCst) < self.full_syncs()
    }

    /// Records the handover of a planned failover, or `None` once the attempt has ended. This triggers an
    /// immediate heartbeat.
    pub fn set_handed_over(&self, handed_over: Option<HandedOver>) {
        self.reported.lock().handed_over = handed_over;
        self.urgent.notify_one();
    }

    /// Records that this replica is in sync with a primary, or with `None` that it no longer is. This
    /// triggers an immediate heartbeat.
    pub fn set_synced_with(&self, synced_with: Option<SyncedWith>) {
        self.reported.lock().synced_with = synced_with;
        self.urgent.notify_one();
    }

    /// Records how long a planned failover paused clients. This triggers an immediate heartbeat, because the
    /// operator who requested the failover is waiting for the result.
    pub fn set_last_pause(&self, held: FailoverPause) {
        self.reported.lock().last_pause = Some(held);
        self.urgent.notify_one();
    }

    /// Replaces the list of migrations whose slots this primary has stopped serving. A change triggers an
    /// immediate heartbeat.
    pub fn set_stopped_serving(&self, let_go: Option<StoppedServing>) {
        let before = std::mem::replace(&mut *self.stopped_serving.lock(), let_go.clone());
        // Nothing waits for the news that no slots are stopped any more.
        if let_go.is_some() && before != let_go {
            self.urgent.notify_one();
        }
    }

    /// Returns the migrations whose slots this node has stopped serving as the primary of the shard and epoch
    /// in `claim`.
    #[must_use]
    pub fn stopped_serving(&self, claim: Option<PrimaryRole>) -> Vec<(MigrationId, u64)> {
        let let_go = self.stopped_serving.lock();
        let ours = let_go.as_ref().filter(|(primary_role, _)| Some(*primary_role) == claim);
        ours.map(|(_, let_go)| let_go.clone()).unwrap_or_default()
    }

    /// Records that the connection to a migration's target broke after this node stopped serving the slots.
    /// This triggers an immediate heartbeat, because clients stay paused until the migration ends.
    pub fn set_broken(&self, id: MigrationId, primary_role: PrimaryRole) {
        *self.broken.lock() = Some((id, primary_role));
        self.urgent.notify_one();
    }

    /// Returns whether the connection of migration `id` broke while this node was the primary of the shard
    /// and epoch in `claim`.
    #[must_use]
    pub fn is_broken(&self, id: MigrationId, claim: Option<PrimaryRole>) -> bool {
        claim.is_some_and(|primary_role| *self.broken.lock() == Some((id, primary_role)))
    }

    /// Records the progress of an incoming migration. A complete one triggers an immediate heartbeat.
    pub fn set_import_progress(&self, primary_role: PrimaryRole, id: MigrationId, taken: ImportProgress) {
        let is_complete = taken.complete_at.is_some();
        self.imports.lock().insert(id, (primary_role, taken));
        if is_complete {
            self.urgent.notify_one();
        }
    }

    /// Removes the progress of all migrations for which `kept` returns `false`.
    pub fn retain_imports(&self, kept: impl Fn(&MigrationId) -> bool) {
        self.imports.lock().retain(|id, _| kept(id));
    }

    /// Returns the progress of the migrations that this node is receiving as the primary of the shard and
    /// epoch in `claim`.
    #[must_use]
    pub fn imports(&self, claim: Option<PrimaryRole>) -> Vec<(MigrationId, ImportProgress)> {
        let taken_in = self.imports.lock();
        let ours = taken_in.iter().filter(|(_, (primary_role, _))| Some(*primary_role) == claim);
        ours.map(|(id, (_, taken))| (*id, taken.clone())).collect()
    }

    /// Records this primary's count of unexplained keys. A changed count triggers an immediate heartbeat.
    pub fn set_unexplained(&self, primary_role: PrimaryRole, counted: v1::Unexplained) {
        let keys = counted.keys;
        let before = self.unexplained.lock().replace((primary_role, counted));
        if before.map_or(0, |(_, before)| before.keys) != keys {
            self.urgent.notify_one();
        }
    }

    /// Returns the unexplained keys that this node counted as the primary of the shard and epoch in `claim`.
    pub fn unexplained(&self, claim: Option<PrimaryRole>) -> Option<v1::Unexplained> {
        self.unexplained
            .lock()
            .clone()
            .filter(|(primary_role, _)| Some(*primary_role) == claim)
            .map(|(_, counted)| counted)
    }

    /// Requests a planned failover because this primary is about to stop, or withdraws the request. This
    /// triggers an immediate heartbeat.
    pub fn set_wants_handover(&self, wants: bool) {
        self.wants_handover.store(wants, Ordering::Release);
        self.urgent.notify_one();
    }

    /// Returns whether this primary requests a planned failover.
    #[must_use]
    pub fn wants_handover(&self) -> bool {
        self.wants_handover.load(Ordering::Acquire)
    }

    /// Records that this node has become the primary of `epoch`, so that the time of its first command is
    /// reported.
    pub fn epoch_begins(&self, epoch: ShardEpoch) {
        self.reported.lock().first_served = None;
        self.unserved.store(epoch.0, Ordering::Release);
    }

    /// Records that a command was executed at `now`, so that the time of an epoch's first command can be
    /// reported. For later commands this costs one atomic load.
    #[inline]
    pub fn served(&self, now: BootInstant) {
        if self.unserved.load(Ordering::Relaxed) != 0 {
            self.first_served(now);
        }
    }

    #[cold]
    fn first_served(&self, now: BootInstant) {
        let epoch = self.unserved.swap(0, Ordering::AcqRel);
        if epoch != 0 {
            self.reported.lock().first_served = Some((ShardEpoch(epoch), now));
            self.urgent.notify_one();
        }
    }

    /// Returns the current values to report.
    #[must_use]
    pub fn snapshot(&self) -> Reported {
        *self.reported.lock()
    }

    /// Waits until a change calls for an immediate heartbeat.
    pub async fn until_urgent(&self) {
        self.urgent.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_command_of_an_epoch_is_noted_and_only_once_it_has_begun() {
        let report = Report::default();
        report.served(BootInstant(1));
        assert_eq!(report.snapshot().first_served, None);
        report.epoch_begins(ShardEpoch(4));
        report.served(BootInstant(2));
        report.served(BootInstant(3));
        assert_eq!(report.snapshot().first_served, Some((ShardEpoch(4), BootInstant(2))));
        report.epoch_begins(ShardEpoch(5));
        assert_eq!(report.snapshot().first_served, None);
    }

    #[tokio::test]
    async fn hand_over_is_reported_immediately() {
        let report = Report::default();
        assert!(tokio::time::timeout(Duration::ZERO, report.until_urgent()).await.is_err());
        report.set_handed_over(Some(HandedOver { attempt: AttemptId(1), position: Position::default() }));
        assert!(tokio::time::timeout(Duration::ZERO, report.until_urgent()).await.is_ok());
    }
}
