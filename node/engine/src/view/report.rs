//! What this node has to tell the meta group beside its lease: how far its log has come, what it holds, what it wants.
//!
//! Filled by those who know (log, replication, roles, supervisor), read by the heartbeats. It decides one thing: what
//! the group should hear of at once, and what may wait for the next heartbeat. Plain cells, never held across an await.

use super::lease::Lead;
use capstan_proto::env::Boot;
use capstan_proto::ids::{AttemptId, Position, ShardEpoch, ShardId};
use capstan_proto::migration::MigrationId;
use capstan_proto::rpc::v1;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// A primary has stopped serving under an attempt; the candidate has everything up to the position (rule `commit-ends-attempt`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HandedOver {
    /// The attempt.
    pub attempt: AttemptId,
    /// The last batch of this primary.
    pub position: Position,
}

/// A complete copy of a shard is held, taken from the primary of this epoch (rule `validate-promotion`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WholeOf {
    /// The shard.
    pub shard: ShardId,
    /// The epoch of the primary that it was copied from.
    pub epoch: ShardEpoch,
}

/// How long a planned failover has held this node's clients, told once they are released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Held {
    /// The shard.
    pub shard: ShardId,
    /// The attempt.
    pub attempt: AttemptId,
    /// From the first command that was held to the release.
    pub hold: Duration,
}

/// Migrations whose slots this primary serves no more, and how many keys are left in each (rule `owner-stops-first`).
pub type LetGo = (Lead, Vec<(MigrationId, u64)>);

/// How far this primary is with slots that it copies to own them (rule `target-has-all-data`).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TakenIn {
    /// Which epoch of the source they come from.
    pub source: ShardEpoch,
    /// Keys so far.
    pub keys: u64,
    /// About how many there are.
    pub keys_expected: u64,
    /// Bytes so far.
    pub bytes: u64,
    /// About how many there are.
    pub bytes_expected: u64,
    /// Slots whose copy has begun.
    pub slots: u32,
    /// How long that has taken.
    pub took: Duration,
    /// It has not begun: one of the two nodes has as many migrations as it may.
    pub waits: bool,
    /// From here on everything is in, here and at every replica that may be promoted.
    pub whole_at: Option<Position>,
    /// Why it does not get on; empty if it does.
    pub trouble: String,
}

/// What a heartbeat carries of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reported {
    /// Set from the hand-over until the attempt's end is seen.
    pub handed_over: Option<HandedOver>,
    /// Set while a complete copy is held.
    pub whole_of: Option<WholeOf>,
    /// The last hold.
    pub held: Option<Held>,
    /// The first command of the present epoch was executed then.
    pub first_served: Option<(ShardEpoch, Boot)>,
}

/// The cells. One for a node, kept over the roles that it takes.
#[derive(Debug, Default)]
pub struct Report {
    told: Mutex<Reported>,
    let_go: Mutex<Option<LetGo>>,
    /// One is enough: copied slots are let go for one migration at a time.
    broken: Mutex<Option<(MigrationId, Lead)>>,
    taken_in: Mutex<BTreeMap<MigrationId, (Lead, TakenIn)>>,
    unexplained: Mutex<Option<(Lead, v1::Unexplained)>>,
    wants_handover: AtomicBool,
    /// The epoch whose first command is waited for; 0: none.
    unserved: AtomicU64,
    /// How many whole copies have come, and after how many this node was found to have the meta leader's state.
    copies: [AtomicU64; 2],
    urge: Notify,
}

impl Report {
    /// A whole copy is about to be in force. It lacks the slots that have left the shard, whether this node knows of that or not.
    pub fn copy_has_come(&self) {
        self.copies[0].fetch_add(1, Ordering::SeqCst);
    }

    /// How many have.
    pub fn copies(&self) -> u64 {
        self.copies[0].load(Ordering::SeqCst)
    }

    /// A heartbeat that was sent after so many was answered with a version that is in force here.
    pub fn set_current_after(&self, copies: u64) {
        self.copies[1].fetch_max(copies, Ordering::SeqCst);
    }

    /// Whether the data may be newer than the cluster state.
    pub fn copy_may_be_ahead(&self) -> bool {
        self.copies[1].load(Ordering::SeqCst) < self.copies()
    }

    /// This primary has stopped serving under the attempt; `None` once the attempt's end was seen. Reported at once.
    pub fn set_handed_over(&self, handed_over: Option<HandedOver>) {
        self.told.lock().handed_over = handed_over;
        self.urge.notify_one();
    }

    /// A complete copy is held, or none any more. Reported at once.
    pub fn set_whole_of(&self, whole_of: Option<WholeOf>) {
        self.told.lock().whole_of = whole_of;
        self.urge.notify_one();
    }

    /// The clients were released. Reported at once: whoever asked for the failover waits for it.
    pub fn set_held(&self, held: Held) {
        self.told.lock().held = Some(held);
        self.urge.notify_one();
    }

    /// This primary has let these slots go, and no others. Reported at once.
    pub fn set_let_go(&self, let_go: Option<LetGo>) {
        let before = std::mem::replace(&mut *self.let_go.lock(), let_go.clone());
        if before != let_go {
            self.urge.notify_one();
        }
    }

    /// What it has let go as the primary of this epoch.
    #[must_use]
    pub fn let_go(&self, claim: Option<Lead>) -> Vec<(MigrationId, u64)> {
        let let_go = self.let_go.lock();
        let ours = let_go.as_ref().filter(|(lead, _)| Some(*lead) == claim);
        ours.map(|(_, let_go)| let_go.clone()).unwrap_or_default()
    }

    /// The link to the target has ended after the slots were let go. Reported at once: their clients wait.
    pub fn set_broken(&self, id: MigrationId, lead: Lead) {
        *self.broken.lock() = Some((id, lead));
        self.urge.notify_one();
    }

    /// Whether that has happened to it as the primary of this epoch.
    #[must_use]
    pub fn is_broken(&self, id: MigrationId, claim: Option<Lead>) -> bool {
        claim.is_some_and(|lead| *self.broken.lock() == Some((id, lead)))
    }

    /// So far is this primary, as this lead, with what it copies. That it is whole is told at once.
    pub fn set_taken_in(&self, lead: Lead, id: MigrationId, taken: TakenIn) {
        let is_whole = taken.whole_at.is_some();
        self.taken_in.lock().insert(id, (lead, taken));
        if is_whole {
            self.urge.notify_one();
        }
    }

    /// Other migrations than these do not concern it any more.
    pub fn keep_taken_in(&self, kept: impl Fn(&MigrationId) -> bool) {
        self.taken_in.lock().retain(|id, _| kept(id));
    }

    /// What it copies as the primary of this epoch.
    #[must_use]
    pub fn taken_in(&self, claim: Option<Lead>) -> Vec<(MigrationId, TakenIn)> {
        let taken_in = self.taken_in.lock();
        let ours = taken_in.iter().filter(|(_, (lead, _))| Some(*lead) == claim);
        ours.map(|(id, (_, taken))| (*id, taken.clone())).collect()
    }

    /// This primary has counted the keys that nothing explains. A changed count is told at once.
    pub fn set_unexplained(&self, lead: Lead, counted: v1::Unexplained) {
        let keys = counted.keys;
        let before = self.unexplained.lock().replace((lead, counted));
        if before.map_or(0, |(_, before)| before.keys) != keys {
            self.urge.notify_one();
        }
    }

    /// What it has counted as the primary of this epoch.
    pub fn unexplained(&self, claim: Option<Lead>) -> Option<v1::Unexplained> {
        self.unexplained.lock().clone().filter(|(lead, _)| Some(*lead) == claim).map(|(_, counted)| counted)
    }

    /// This primary is about to stop and asks for a planned failover, or has changed its mind. Reported at once.
    pub fn set_wants_handover(&self, wants: bool) {
        self.wants_handover.store(wants, Ordering::Release);
        self.urge.notify_one();
    }

    /// Whether this primary asks for a planned failover.
    #[must_use]
    pub fn wants_handover(&self) -> bool {
        self.wants_handover.load(Ordering::Acquire)
    }

    /// A new epoch begins for this node as primary: its first command is waited for.
    pub fn epoch_begins(&self, epoch: ShardEpoch) {
        self.told.lock().first_served = None;
        self.unserved.store(epoch.0, Ordering::Release);
    }

    /// A command was executed under a lease. Costs one load of a cell that hardly ever changes.
    #[inline]
    pub fn served(&self, now: Boot) {
        if self.unserved.load(Ordering::Relaxed) != 0 {
            self.first_served(now);
        }
    }

    #[cold]
    fn first_served(&self, now: Boot) {
        let epoch = self.unserved.swap(0, Ordering::AcqRel);
        if epoch != 0 {
            self.told.lock().first_served = Some((ShardEpoch(epoch), now));
            self.urge.notify_one();
        }
    }

    /// What there is to tell now.
    #[must_use]
    pub fn told(&self) -> Reported {
        *self.told.lock()
    }

    /// Returns when something should be told at once.
    pub async fn urged(&self) {
        self.urge.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_command_of_an_epoch_is_noted_and_only_once_it_has_begun() {
        let report = Report::default();
        report.served(Boot(1));
        assert_eq!(report.told().first_served, None);
        report.epoch_begins(ShardEpoch(4));
        report.served(Boot(2));
        report.served(Boot(3));
        assert_eq!(report.told().first_served, Some((ShardEpoch(4), Boot(2))));
        report.epoch_begins(ShardEpoch(5));
        assert_eq!(report.told().first_served, None);
    }

    #[tokio::test]
    async fn a_hand_over_is_told_at_once() {
        let report = Report::default();
        assert!(tokio::time::timeout(Duration::ZERO, report.urged()).await.is_err());
        report.set_handed_over(Some(HandedOver { attempt: AttemptId(1), position: Position::default() }));
        assert!(tokio::time::timeout(Duration::ZERO, report.urged()).await.is_ok());
    }
}
