//! What the cluster state records of a member's copy of its shard (rule `wait-for-holders`), from feature level 6 on.

use crate::rpc::v1;

/// Whether a member keeps its shard on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum DiskLog {
    /// It has not said so since it joined the shard.
    #[default]
    Unknown,
    /// It does, or did at some time since it joined.
    Kept,
    /// It never has: its copy ends with its process.
    Absent,
}

impl DiskLog {
    /// What is recorded once the member has said whether it keeps a log now.
    #[must_use]
    pub const fn after(self, is_kept: bool) -> Self {
        match (self, is_kept) {
            (Self::Kept, _) | (_, true) => Self::Kept,
            (Self::Unknown | Self::Absent, false) => Self::Absent,
        }
    }
}

/// A member's copy. All of it is reset when the node leaves its shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Holding {
    /// Whether the copy outlives the process.
    pub log: DiskLog,
    /// The primary has not heard this replica for a node timeout, and has taken writes that it lacks.
    pub missed_writes: bool,
    /// The node has started in another directory than before, which may be an older copy. Cleared by a promotion or a sync.
    pub directory_replaced: bool,
    /// It was the primary, and its successor was not a connected replica: what only it has is more than the tail of a failover,
    /// and is never deleted by age (rule `set-aside-only-copy`). Cleared by a promotion or a sync.
    pub passed_over: bool,
}

impl Holding {
    /// The same for a member that is up to date from now on.
    #[must_use]
    pub const fn current(self) -> Self {
        Self { log: self.log, missed_writes: false, directory_replaced: false, passed_over: false }
    }

    /// Nothing for the default, so that a row below level 6 has the bytes that older releases write.
    pub(crate) fn to_wire(self) -> Option<v1::Holding> {
        let Self { log, missed_writes, directory_replaced, passed_over } = self;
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
        })
    }

    pub(crate) fn from_wire(wire: Option<v1::Holding>) -> Self {
        let v1::Holding { log, missed_writes, directory_replaced, passed_over } = wire.unwrap_or_default();
        let log = log.map_or(DiskLog::Unknown, |is_kept| DiskLog::Unknown.after(is_kept));
        Self { log, missed_writes, directory_replaced, passed_over }
    }
}
