//! The feature level: the set of formats that every process in the cluster can read.
//!
//! A cluster is upgraded one process at a time, so for a while two releases read the same log, snapshots and
//! streams. A format that an older release cannot read is written only after the level in the cluster state
//! allows it, and that level is raised only after every process has announced support for it. Until then the
//! old format is written, and a downgrade is possible.

use serde::{Deserialize, Serialize};

/// A set of formats that a process can read. Each level includes all lower levels.
///
/// Check for a feature by its name, as in `level >= Level::WITNESSES`. The ordinals from [`Level::SECOND`] on are
/// for the table of features and for tests.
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
    /// Level 2.
    pub const SECOND: Self = Self(2);
    /// Level 3.
    pub const THIRD: Self = Self(3);
    /// Level 4.
    pub const FOURTH: Self = Self(4);
    /// Level 5.
    pub const FIFTH: Self = Self(5);
    /// Level 6.
    pub const SIXTH: Self = Self(6);
    /// Level 7.
    pub const SEVENTH: Self = Self(7);
    /// Level 8.
    pub const EIGHTH: Self = Self(8);
    /// Level 9.
    pub const NINTH: Self = Self(9);
    /// Level 10.
    pub const TENTH: Self = Self(10);
    /// Level 11.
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

/// The table of features: each constant is the level that adds the feature.
///
/// A level may also change how the state machine applies commands. "Rule:" marks those changes. The level of a
/// released feature never changes, because two releases must agree on it during an upgrade.
impl Level {
    // Level 2

    /// An extensible, row-based encoding of the cluster state and of its commands.
    pub const PROTOBUF_STATE: Self = Self::SECOND;
    /// The effects `Put` and `Rename`.
    pub const PUT_AND_RENAME: Self = Self::SECOND;
    /// Rule: a node can be evicted from the cluster state, and can register again later.
    pub const NODE_EVICTION: Self = Self::SECOND;

    // Level 3

    /// Slot migrations, and the effect `Clear`.
    pub const SLOT_MIGRATION: Self = Self::THIRD;
    /// What CLUSTER commands ask for: open slots, nodes that join with slots, and the removal of a shard.
    pub const CLUSTER_COMMANDS: Self = Self::THIRD;
    /// Rule: a restart of a failover's candidate ends the attempt.
    pub const RESTART_ENDS_FAILOVER: Self = Self::THIRD;

    // Level 4

    /// Rate-limited migrations. Rule: `migration-rate` and `migrations-per-node` are known.
    pub const MIGRATION_LIMITS: Self = Self::FOURTH;
    /// A migration is rolled back if its connection closes while the slots are paused.
    pub const BROKEN_MIGRATIONS: Self = Self::FOURTH;
    /// Rule: a migration's pause is recorded even after that of a later one.
    pub const LATE_PAUSE_NOTES: Self = Self::FOURTH;
    /// Replica migration. Rule: the only in-sync replica of a stopped primary cannot leave its shard.
    pub const REPLICA_MIGRATION: Self = Self::FOURTH;
    /// Undo rows that lead to past cluster states, and slot owners stored as ranges of slots.
    pub const PAST_STATES: Self = Self::FOURTH;
    /// The effect that reserves space for a large value that is copied in parts.
    pub const RESERVED_SPACE: Self = Self::FOURTH;

    // Level 5

    /// The WAL and checkpoints. A restarted member is promoted with its recovered data.
    pub const PERSISTENCE: Self = Self::FIFTH;
    /// A replica is rewound key by key.
    pub const REWIND: Self = Self::FIFTH;
    /// A slot stream copies a small collection as one effect.
    pub const WHOLE_VALUE_COPIES: Self = Self::FIFTH;
    /// Sessions of the CLI on the peer port, which take and restore backups.
    pub const BACKUPS: Self = Self::FIFTH;
    /// A new meta group adopts running data nodes.
    pub const ADOPTION: Self = Self::FIFTH;
    /// A primary opens the slots in which it has unexplained keys.
    pub const UNEXPLAINED_KEYS: Self = Self::FIFTH;
    /// Rule: a node that is declared lost loses the directory in its row.
    pub const LOST_DIRECTORIES: Self = Self::FIFTH;

    // Level 6

    /// Which members have a copy on disk. Rule: a holder cannot leave a shard whose primary has stopped.
    pub const HOLDERS: Self = Self::SIXTH;
    /// Which in-sync replicas have missed writes, and `cluster-replica-validity-factor`.
    pub const MISSED_WRITES: Self = Self::SIXTH;
    /// Which members are unreachable.
    pub const REACHABILITY: Self = Self::SIXTH;
    /// The exit status in a supervisor's report that its worker has ended.
    pub const EXIT_STATUS: Self = Self::SIXTH;
    /// Strict mode and its in-sync sets.
    pub const STRICT_MODE: Self = Self::SIXTH;
    /// Which slots a shard has released. Rule: the end of a migration records slot versions.
    pub const SLOT_RELEASES: Self = Self::SIXTH;
    /// Rule: a slot that is open anywhere is not migrated, and a migration's end keeps third shards' marks.
    pub const OPEN_SLOT_PROTECTION: Self = Self::SIXTH;
    /// Nodes report how many keys they have, and how many of those are unexplained.
    pub const KEY_COUNTS: Self = Self::SIXTH;
    /// A node that joins the cluster keeps the keys that it brings.
    pub const JOINING_WITH_KEYS: Self = Self::SIXTH;
    /// Layouts in the cluster state.
    pub const LAYOUTS: Self = Self::SIXTH;
    /// The marks `unfinished-create` and `unfinished-restore`.
    pub const UNFINISHED_MARKS: Self = Self::SIXTH;
    /// Cluster settings from a node's configuration. Rule: a reset setting keeps a row with its default.
    pub const INITIAL_SETTINGS: Self = Self::SIXTH;
    /// Function libraries in the cluster state.
    pub const FUNCTIONS: Self = Self::SIXTH;
    /// The script cache on the peer port.
    pub const SCRIPT_CACHE: Self = Self::SIXTH;
    /// ACL users in the cluster state.
    pub const ACL_USERS: Self = Self::SIXTH;
    /// Admin credentials and their roles.
    pub const ADMIN_ROLES: Self = Self::SIXTH;
    /// A TLS port in a node's addresses.
    pub const TLS_PORT: Self = Self::SIXTH;
    /// Echoes that follow the earlier batches, at the interval that the replica asks for.
    pub const ORDERED_ECHOES: Self = Self::SIXTH;
    /// Pub/sub between nodes.
    pub const PUBSUB_LINKS: Self = Self::SIXTH;
    /// Streams.
    pub const STREAMS: Self = Self::SIXTH;
    /// Arrays.
    pub const ARRAYS: Self = Self::SIXTH;
    /// Hash fields that expire.
    pub const HASH_FIELD_EXPIRY: Self = Self::SIXTH;

    // Level 7

    /// Witnesses, and the statement that a node is powered off.
    ///
    /// Rule: a promotion, a registration or a lost node that relies on an expired grant needs a confirmed
    /// fence if the shard has witnesses. A proved exit or a restart marks the node where it is a witness, and
    /// a witness is not evicted.
    pub const WITNESSES: Self = Self::SEVENTH;
    /// Leases shorter than 3 s.
    ///
    /// Rule: `cluster-node-timeout` has a floor and a default of 1,000 ms. Reaching the level records that as
    /// a lowered lease duration.
    pub const SHORT_LEASES: Self = Self::SEVENTH;
    /// Rule: the history merges the events of a run of key-by-key slot moves into one.
    pub const MERGED_MOVE_EVENTS: Self = Self::SEVENTH;

    // Level 8

    /// The birth time of a data directory, and registrations that carry the record of an orderly stop.
    pub const RESTART_EVIDENCE: Self = Self::EIGHTH;
    /// One command that declares a node lost.
    pub const LOST_COMMAND: Self = Self::EIGHTH;
    /// The record that a primary's replicas lag.
    pub const REPLICA_LAG: Self = Self::EIGHTH;
    /// Rule: a replica that its primary has dropped from the witnesses counts as outdated.
    pub const DROPPED_REPLICAS: Self = Self::EIGHTH;
    /// A primary without slots does not extend its trust in its ACL users on promises.
    pub const SLOTLESS_PRIMARIES: Self = Self::EIGHTH;
    /// Rule: a lowered lease duration is counted with the leader's margin for clock rates, and not with 1%.
    pub const LEASE_MARGIN: Self = Self::EIGHTH;
    /// The history's record of an outage of the meta group.
    pub const OUTAGES: Self = Self::EIGHTH;
    /// Announced migrations. Rule: one log entry may begin and complete such a migration.
    pub const ANNOUNCED_MIGRATIONS: Self = Self::EIGHTH;
    /// Admin tokens that expire. Rule: a new token may replace an expired one.
    pub const EXPIRING_TOKENS: Self = Self::EIGHTH;
    /// The zones of nodes.
    pub const ZONES: Self = Self::EIGHTH;
    /// Autopilot. Rule: an operator's command that autopilot would undo also pauses it.
    pub const AUTOPILOT: Self = Self::EIGHTH;
    /// The record of backups.
    pub const BACKUP_RECORDS: Self = Self::EIGHTH;
    /// Plain groups, with their numbered databases and Sentinel ports.
    pub const PLAIN_GROUPS: Self = Self::EIGHTH;

    // Level 9

    /// The stored forms of release 0.5.0, such as the kinds and facts of history events.
    pub const EVENT_FACTS: Self = Self::NINTH;
    /// Rule: the history calls no primary empty that has keys without a log position.
    pub const DOUBTFUL_PROMOTIONS: Self = Self::NINTH;
    /// Rule: a raise from below level 7 stores the settings that an operator had set to their default.
    pub const KEPT_DEFAULTS: Self = Self::NINTH;
    /// Rule: autopilot may move a replica from one shard to another, in a relay or an exchange.
    pub const REPLICA_TRADES: Self = Self::NINTH;
    /// JSON documents.
    pub const JSON: Self = Self::NINTH;
    /// Bloom and cuckoo filters.
    pub const FILTERS: Self = Self::NINTH;
    /// Count-min sketches, top-k sketches and t-digests.
    pub const SKETCHES: Self = Self::NINTH;
    /// Vector sets.
    pub const VECTOR_SETS: Self = Self::NINTH;
    /// The definitions of search indexes, and searches on the peer port.
    pub const SEARCH_INDEXES: Self = Self::NINTH;

    // Level 10

    /// Synonyms and further options of an index, settings of searches, and more questions on the peer port.
    ///
    /// The questions are those of FT.HYBRID and FT.TAGVALS, one to delete the keys of an index that still
    /// exists, and one to read a batch of a cursor's rows.
    pub const EXTENDED_SEARCH: Self = Self::TENTH;
    /// The source of a migration announces the size of its search indexes.
    pub const MIGRATED_INDEX_SIZE: Self = Self::TENTH;
    /// Suggestion dictionaries.
    pub const SUGGESTIONS: Self = Self::TENTH;
    /// Promotions, first commands and ends of migrations carry the meta leader's observations as fields.
    pub const OBSERVATION_FIELDS: Self = Self::TENTH;
    /// Autopilot's row has the balance that an operator has chosen.
    ///
    /// Rule: an operator's migration pauses autopilot if it empties a shard that autopilot would refill.
    pub const AUTOPILOT_BALANCE: Self = Self::TENTH;
    /// Data nodes report their own settings to administrators.
    pub const SETTINGS_REPORTS: Self = Self::TENTH;
    /// Standby clusters: pairings and bookmarks.
    pub const STANDBY: Self = Self::TENTH;

    // Level 11

    /// The lineage of the cluster state, and log entries that name their timeline.
    pub const LINEAGE: Self = Self::ELEVENTH;
    /// The record of the positions that primaries have acknowledged.
    pub const ACKNOWLEDGED_POSITIONS: Self = Self::ELEVENTH;
    /// A strict shard may promote a node outside its in-sync set whose log continues that of a member.
    pub const CONTINUED_LOGS: Self = Self::ELEVENTH;
    /// A replica's Hello names the incarnation that the replica takes for the primary.
    pub const INCARNATION_IN_HELLO: Self = Self::ELEVENTH;
    /// Tickets on the keys that MIGRATE sends within the cluster, and requests about them on the peer port.
    pub const MIGRATE_TICKETS: Self = Self::ELEVENTH;
    /// The request that raises a floor.
    pub const RAISED_FLOORS: Self = Self::ELEVENTH;
    /// The mark of a shard that is emptying a slot.
    ///
    /// Rule: a migrating slot gets no other target while the first one has it open.
    pub const EMPTYING_SLOTS: Self = Self::ELEVENTH;
    /// Migrations that evict no keys.
    pub const MIGRATION_WITHOUT_EVICTION: Self = Self::ELEVENTH;
    /// A pairing has call tokens, the source's descent, the ends of epochs and a count of losses.
    pub const STANDBY_SAFEGUARDS: Self = Self::ELEVENTH;
    /// The wanted values of the data nodes' own settings.
    pub const WANTED_SETTINGS: Self = Self::ELEVENTH;
    /// Data nodes answer the question what a restart would change.
    pub const RESTART_FORECAST: Self = Self::ELEVENTH;
    /// The command of `capstan access set-password`.
    pub const PASSWORD_CHANGES: Self = Self::ELEVENTH;
    /// FT.PROFILE.
    pub const SEARCH_PROFILES: Self = Self::ELEVENTH;
    /// The setting `search-default-scorer`.
    pub const DEFAULT_SCORER: Self = Self::ELEVENTH;
    /// FT.SUGDEL deletes a dictionary that it has emptied.
    pub const EMPTY_DICTIONARY_DELETION: Self = Self::ELEVENTH;
    /// Count-min sketches whose counters have 1, 2 or 8 bytes.
    pub const SKETCH_CELL_SIZES: Self = Self::ELEVENTH;
    /// The links on which a gateway forwards commands to the owners of their slots.
    pub const GATEWAY: Self = Self::ELEVENTH;
    /// Keys in the databases 1 to 15 of a sharded cluster, each of which is pinned to one slot.
    pub const PINNED_DATABASES: Self = Self::ELEVENTH;
    /// Set members with a deadline.
    pub const SET_MEMBER_EXPIRY: Self = Self::ELEVENTH;
    /// Keys that BLESS protects from eviction.
    pub const PROTECTED_KEYS: Self = Self::ELEVENTH;
    /// Nodes compress values. No format depends on it, but an earlier release would lack the room for them.
    pub const VALUE_COMPRESSION: Self = Self::ELEVENTH;
    /// The source of a migration announces how much compression saves on its keys.
    pub const MIGRATED_SAVING: Self = Self::ELEVENTH;
    /// Time series, and the messages with which nodes select them by their labels.
    pub const TIME_SERIES: Self = Self::ELEVENTH;
}
