//! What the cluster state records about each member's copy of its shard's data (rule `wait-for-holders`),
//! from feature level 6 on.

use crate::rpc::v1;
use crate::topology::{NodeRow, ShardRow};

/// Whether a member keeps its shard on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum DiskLog {
    /// The member has not reported this since it joined the shard.
    #[default]
    Unknown,
    /// The member keeps a WAL, or has kept one at some time since it joined.
    Kept,
    /// The member has never kept a WAL, so its copy is lost when its process exits.
    Absent,
}

impl DiskLog {
    /// Returns the value to record after the member has reported whether it currently keeps a WAL.
    #[must_use]
    pub const fn after(self, is_kept: bool) -> Self {
        match (self, is_kept) {
            (Self::Kept, _) | (_, true) => Self::Kept,
            (Self::Unknown | Self::Absent, false) => Self::Absent,
        }
    }
}

/// Counts how often a primary's replicas have begun or ceased to lag (rule `record-lag-first`). The counter
/// only grows within an epoch, so a late report cannot undo a newer one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LagCounter(pub u64);

impl LagCounter {
    /// Returns whether the replicas lag, which is so while the counter is odd.
    #[must_use]
    pub const fn is_lagging(self) -> bool {
        self.0 % 2 == 1
    }

    /// Returns the counter after the replicas have begun or ceased to lag.
    #[must_use]
    pub const fn toggled(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// What the cluster state records about a shard member's copy of the data. All fields are reset when the node
/// leaves its shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Holding {
    /// Whether the member keeps a WAL, so that its copy outlives its process.
    pub log: DiskLog,
    /// The primary has had no contact with this replica for the failure timeout, and has accepted writes that
    /// the replica lacks.
    pub missed_writes: bool,
    /// The node has restarted with a different data directory, which may contain an older copy. Cleared by a
    /// promotion or a sync.
    pub directory_replaced: bool,
    /// The node was the primary, and was replaced by a node that may lack more than its last few writes. Data
    /// that only this node has is therefore never deleted by age once it is set aside (rule
    /// `set-aside-only-copy`). Cleared by a promotion or a sync.
    pub passed_over: bool,
    /// Whether the replicas of this primary lag, as it last reported. Reset by a promotion or a sync, and
    /// always 0 below feature level 8.
    pub lag_counter: LagCounter,
}

impl Holding {
    /// Returns the record for a member that is now up to date: `log` is kept, and all flags are cleared.
    #[must_use]
    pub const fn current(self) -> Self {
        Self {
            log: self.log,
            missed_writes: false,
            directory_replaced: false,
            passed_over: false,
            lag_counter: LagCounter(0),
        }
    }

    /// Converts to the protobuf message. Returns `None` for the default value, so that below feature level 6
    /// a row is encoded exactly as in older releases.
    pub(crate) fn to_wire(self) -> Option<v1::Holding> {
        let Self { log, missed_writes, directory_replaced, passed_over, lag_counter } = self;
        let log = match log {
            DiskLog::Unknown => None,
            DiskLog::Kept => Some(true),
            DiskLog::Absent => Some(false),
        };
        (self != Self::default()).then_some(v1::Holding {
            log,
            missed_writes,
            directory_replaced,
            passed_over,
            lag_counter: lag_counter.0,
        })
    }

    pub(crate) fn from_wire(wire: Option<v1::Holding>) -> Self {
        let v1::Holding { log, missed_writes, directory_replaced, passed_over, lag_counter } =
            wire.unwrap_or_default();
        let log = log.map_or(DiskLog::Unknown, |is_kept| DiskLog::Unknown.after(is_kept));
        Self { log, missed_writes, directory_replaced, passed_over, lag_counter: LagCounter(lag_counter) }
    }
}

impl ShardRow {
    /// Returns whether the primary has a witness list that lacks `replica`. The primary can then acknowledge
    /// writes without hearing from that replica or from the meta group, so nobody can tell how many writes
    /// the replica lacks (rule `dropped-replica-is-outdated`).
    #[must_use]
    pub fn has_dropped(&self, replica: &NodeRow) -> bool {
        self.witness_set.witnesses.is_some() && !self.witness_set.lists(replica.id, replica.incarnation)
    }
}
