//! The feature level: the set of formats that every process in the cluster can read.
//!
//! A cluster is upgraded one process at a time, so for a while two releases read the same log, snapshots and
//! streams. A format that an older release cannot read is written only after the level in the cluster state
//! allows it, and that level is raised only after every process has announced support for it. Until then the
//! old format is written, and a downgrade is possible.

use serde::{Deserialize, Serialize};

/// A set of formats that a process can read. Each level includes all lower levels.
///
/// From the third on, a level may also change how the state machine applies commands. The second paragraph of
/// a level's comment lists those changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Level(pub u32);

impl Default for Level {
    /// Returns the level of a process that announces none.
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
    /// The formats of the first release, which had no feature levels.
    pub const FIRST: Self = Self(1);
    /// Adds an extensible, row-based encoding of the cluster state, and the effects `Put` and `Rename`.
    pub const SECOND: Self = Self(2);
    /// Adds slot migrations, open slots, nodes that join with slots, and the effect `Clear`.
    ///
    /// A restart of a failover's candidate ends the attempt.
    pub const THIRD: Self = Self(3);
    /// Adds rate-limited migrations, replica migration, and slot owners stored as ranges of slots.
    ///
    /// `migration-rate` and `migrations-per-node` are known. A migration's pause is recorded even after that
    /// of a later one.
    pub const FOURTH: Self = Self(4);
    /// Adds persistence: a restarted member is promoted with its recovered data, and a replica is rewound key
    /// by key.
    ///
    /// A node that is declared lost loses the directory in its row.
    pub const FIFTH: Self = Self(5);
    /// Adds to the cluster state which members have a copy on disk, which slots a shard has released,
    /// function libraries and ACL users. Also adds the script cache on the peer port.
    ///
    /// The end of a migration records slot versions, and keeps third shards' open-slot marks. A slot that is
    /// open anywhere is not migrated. A holder cannot leave a shard whose primary has stopped. A setting that
    /// is reset keeps a row with its default.
    pub const SIXTH: Self = Self(6);
    /// Adds witnesses, leases shorter than 3 s, and one history event for a run of slot moves.
    ///
    /// A promotion, a registration or a lost node that relies on an expired grant needs a confirmed fence if
    /// the shard has witnesses. A proved exit or a restart marks the node where it is a witness, and a
    /// witness is not evicted. `cluster-node-timeout` has a floor and a default of 1,000 ms; reaching the
    /// level records that as a lowered lease duration. The history events of key-by-key slot moves are
    /// merged.
    pub const SEVENTH: Self = Self(7);
    /// Adds the birth time of a data directory, registrations that carry the record of an orderly stop, one
    /// command that declares a node lost, and the record that a primary's replicas lag.
    /// Also adds the history's record of an outage of the meta group, announced migrations, tokens that
    /// expire, the zones of nodes, autopilot, the record of backups, and plain groups.
    ///
    /// One log entry may begin and complete an announced migration. A new token may replace an expired one.
    /// An operator's command that autopilot would undo also pauses it.
    pub const EIGHTH: Self = Self(8);
    /// Adds the stored forms of release 0.5.0, such as the kinds and facts of history events. Allows JSON
    /// documents, Bloom and cuckoo filters, count-min sketches, top-k sketches, t-digests and vector sets.
    /// Adds the definitions of search indexes, and searches on the peer port.
    ///
    /// A raise from below level 7 stores the settings that an operator had set to their default. The history
    /// calls no primary empty that has keys without a log position. Autopilot may move a replica from one
    /// shard to another.
    pub const NINTH: Self = Self(9);
    /// Adds questions of searches on the peer port: to delete the keys of an index that still exists, to read a
    /// batch of a cursor's rows, and those of FT.HYBRID and FT.TAGVALS. The source of a migration announces the size
    /// of its search indexes. An index may have synonyms and further options, and searches have settings.
    /// Allows suggestion dictionaries. Promotions, first commands and ends of migrations carry the meta leader's
    /// observations as fields. Autopilot's row has the balance that an operator has chosen.
    ///
    /// An operator's migration pauses autopilot if it empties a shard that autopilot would refill.
    pub const TENTH: Self = Self(10);
    /// Adds the lineage of the cluster state, the command that begins a timeline, and the record of the primaries' progress. Adds tickets on the keys
    /// that MIGRATE sends within the cluster, and the requests about those keys on the peer port. Adds the mark of a shard that
    /// is emptying a slot, the request that raises a floor, and the ends of epochs in a pairing.
    ///
    /// A migrating slot gets no other target while the first one has it open.
    pub const ELEVENTH: Self = Self(11);
    /// The highest level that this build supports.
    pub const NEWEST: Self = Self::ELEVENTH;

    /// Converts the level field of a message. The first release does not set the field, so 0 means the first
    /// level.
    #[must_use]
    pub const fn announced(number: u32) -> Self {
        if number == 0 { Self::FIRST } else { Self(number) }
    }

    /// Returns why a process that supports only `theirs` cannot join a cluster at this level, or `None` if it
    /// can.
    #[must_use]
    pub fn refuses(self, theirs: Self) -> Option<String> {
        (theirs < self).then(|| {
            format!("the cluster is at feature level {self}, but this process supports only level {theirs}: start a newer capstan")
        })
    }
}
