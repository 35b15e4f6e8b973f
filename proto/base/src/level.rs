//! The feature level: what everybody who takes part can read.
//!
//! A cluster is upgraded one process at a time, so for a while two releases read the same log, snapshots and streams.
//! Whatever an older release cannot read is written only once the cluster state says a level that allows it, and the
//! state says so only after every process has announced it. Until then the old form is written, and one may go back.

use serde::{Deserialize, Serialize};

/// A set of formats that a process can read; each level contains those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Level(pub u32);

impl Default for Level {
    /// Whoever says nothing of levels.
    fn default() -> Self {
        Self::FIRST
    }
}

impl std::fmt::Display for Level {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl Level {
    /// What the first release reads, which knew of no levels.
    pub const FIRST: Self = Self(1);
    /// The second release: state as rows that can grow, effects `Put` and `Rename`.
    pub const SECOND: Self = Self(2);
    /// Slots that move: migrations, marks of open slots, nodes that bring slots along, effect `Clear`.
    pub const THIRD: Self = Self(3);
    /// Clusters that are run: migrations with a pace, replicas that go where they are missed, owners as runs.
    pub const FOURTH: Self = Self(4);
    /// Data on disk: a restarted member is promoted with what it has recovered, a replica is rewound by keys.
    pub const FIFTH: Self = Self(5);
    /// Whose data is kept: the state says which members hold a copy on disk, and which slots a shard has released.
    /// Also libraries of functions and ACL users in the state, and the script cache on the peer port.
    pub const SIXTH: Self = Self(6);
    /// What this program reads.
    pub const NEWEST: Self = Self::SIXTH;

    /// What a process announces in a message; the first release announces nothing.
    #[must_use]
    pub const fn announced(number: u32) -> Self {
        if number == 0 { Self::FIRST } else { Self(number) }
    }

    /// Why a process that reads no more than `theirs` cannot take part where this level is in force; nothing if it can.
    #[must_use]
    pub fn refuses(self, theirs: Self) -> Option<String> {
        (theirs < self).then(|| {
            format!("the cluster is at feature level {self}, but this process supports only level {theirs}: start a newer capstan")
        })
    }
}
