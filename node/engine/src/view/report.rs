//! The status that this node reports to the meta group in its heartbeats: hand-overs, sync state, migration
//! progress and requests.
//!
//! The log, replication, role changes and the supervisor write it, and the heartbeat reads it. The only
//! decision made here is which changes trigger an immediate heartbeat. No lock is held across an await.

use super::lease::Lead;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{AttemptId, Position, ShardEpoch, ShardId};
use capstan_proto::migration::MigrationId;
use capstan_proto::rpc::v1;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// A primary has stopped serving for a planned failover, and the candidate has everything up to `position`
/// (rule `commit-ends-attempt`).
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

/// How long a planned failover paused this node's clients. It is reported once they are released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailoverPause {
    pub shard: ShardId,
    pub attempt: AttemptId,
    /// The time from the first paused command to the release.
    pub duration: Duration,
}

/// The migrations whose slots this primary has stopped serving, each with its number of remaining keys (rule
/// `owner-stops-first`).
pub type StoppedServing = (Lead, Vec<(MigrationId, u64)>);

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
    /// Set from the hand-over until the node sees the attempt end.
    pub handed_over: Option<HandedOver>,
    /// Set while this node has a complete copy.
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
    /// The migration whose link has broken. One is enough, because a source stops serving copied slots for
    /// one migration at a time.
    broken: Mutex<Option<(MigrationId, Lead)>>,
    imports: Mutex<BTreeMap<MigrationId, (Lead, ImportProgress)>>,
    unexplained: Mutex<Option<(Lead, v1::Unexplained)>>,
    wants_handover: AtomicBool,
    /// The epoch whose first command has not run yet, or 0.
    unserved: AtomicU64,
    /// The number of completed full syncs, and the number of those after which this node's cluster state was
    /// confirmed as current.
    copies: [AtomicU64; 2],
    urgent: Notify,
}

impl Report {
    /// Records that the data of a full sync is about to be swapped in. It lacks any slots that have left the
    /// shard, even if this node's cluster state does not show that yet.
    pub fn record_full_sync(&self) {
        self.copies[0].fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the number of full syncs recorded.
    pub fn full_syncs(&self) -> u64 {
        self.copies[0].load(Ordering::SeqCst)
    }

    /// Records that a heartbeat sent after `copies` full syncs was answered with a version that is in force
    /// here.
    pub fn set_current_after(&self, copies: u64) {
        self.copies[1].fetch_max(copies, Ordering::SeqCst);
    }

    /// Returns whether the data may be newer than this node's cluster state.
    pub fn copy_may_be_ahead(&self) -> bool {
        self.copies[1].load(Ordering::SeqCst) < self.full_syncs()
    }

    /// Records a hand-over, or `None` once the attempt has ended. Reported immediately.
    pub fn set_handed_over(&self, handed_over: Option<HandedOver>) {
        self.reported.lock().handed_over = handed_over;
        self.urgent.notify_one();
    }

    /// Records that this node has a complete copy, or with `None` that it no longer has one. Reported
    /// immediately.
    pub fn set_synced_with(&self, synced_with: Option<SyncedWith>) {
        self.reported.lock().synced_with = synced_with;
        self.urgent.notify_one();
    }

    /// Records a pause that has ended. Reported immediately, because the requester of the failover waits for
    /// it.
    pub fn set_last_pause(&self, held: FailoverPause) {
        self.reported.lock().last_pause = Some(held);
        self.urgent.notify_one();
    }

    /// Replaces the list of migrations whose slots this primary has stopped serving. A change is reported
    /// immediately.
    pub fn set_stopped_serving(&self, let_go: Option<StoppedServing>) {
        let before = std::mem::replace(&mut *self.stopped_serving.lock(), let_go.clone());
        if before != let_go {
            self.urgent.notify_one();
        }
    }

    /// Returns the migrations whose slots this node has stopped serving under the leadership `claim`.
    #[must_use]
    pub fn stopped_serving(&self, claim: Option<Lead>) -> Vec<(MigrationId, u64)> {
        let let_go = self.stopped_serving.lock();
        let ours = let_go.as_ref().filter(|(lead, _)| Some(*lead) == claim);
        ours.map(|(_, let_go)| let_go.clone()).unwrap_or_default()
    }

    /// Records that the link to the target broke after this node stopped serving the slots. Reported
    /// immediately, because clients are paused.
    pub fn set_broken(&self, id: MigrationId, lead: Lead) {
        *self.broken.lock() = Some((id, lead));
        self.urgent.notify_one();
    }

    /// Returns whether the connection of migration `id` broke while this node was the primary of the shard
    /// and epoch in `claim`.
    #[must_use]
    pub fn is_broken(&self, id: MigrationId, claim: Option<Lead>) -> bool {
        claim.is_some_and(|lead| *self.broken.lock() == Some((id, lead)))
    }

    /// Records the progress of an incoming migration. Completion is reported immediately.
    pub fn set_import_progress(&self, lead: Lead, id: MigrationId, taken: ImportProgress) {
        let is_complete = taken.complete_at.is_some();
        self.imports.lock().insert(id, (lead, taken));
        if is_complete {
            self.urgent.notify_one();
        }
    }

    /// Removes the progress of all migrations for which `kept` returns `false`.
    pub fn retain_imports(&self, kept: impl Fn(&MigrationId) -> bool) {
        self.imports.lock().retain(|id, _| kept(id));
    }

    /// Returns the progress of the incoming migrations under the leadership `claim`.
    #[must_use]
    pub fn imports(&self, claim: Option<Lead>) -> Vec<(MigrationId, ImportProgress)> {
        let taken_in = self.imports.lock();
        let ours = taken_in.iter().filter(|(_, (lead, _))| Some(*lead) == claim);
        ours.map(|(id, (_, taken))| (*id, taken.clone())).collect()
    }

    /// Records this primary's count of keys in foreign slots that no migration or release explains. A changed
    /// count is reported immediately.
    pub fn set_unexplained(&self, lead: Lead, counted: v1::Unexplained) {
        let keys = counted.keys;
        let before = self.unexplained.lock().replace((lead, counted));
        if before.map_or(0, |(_, before)| before.keys) != keys {
            self.urgent.notify_one();
        }
    }

    /// Returns the unexplained keys counted under the leadership `claim`.
    pub fn unexplained(&self, claim: Option<Lead>) -> Option<v1::Unexplained> {
        self.unexplained.lock().clone().filter(|(lead, _)| Some(*lead) == claim).map(|(_, counted)| counted)
    }

    /// Requests a planned failover because this primary is about to stop, or withdraws the request. Reported
    /// immediately.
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

    /// Records that a command was executed under a lease. Costs one load of a value that rarely changes.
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

    /// Waits until something must be reported immediately.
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
