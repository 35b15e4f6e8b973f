//! The default, format and description of each cluster-wide setting.

use super::{
    AUTOPILOT_EXCHANGE, ClusterSetting, EXCHANGE_CONSENT, FAILOVER_MAX_LOSS, FULL_COVERAGE, Form,
    GATEWAY_CROSS_SLOT, GATEWAY_TIMEOUT, HISTORY_LENGTH, HOLD_LIMIT, LOG_RETENTION, LOG_RETENTION_SIZE,
    MIGRATION_BARRIER, MIGRATION_RATE, MIGRATIONS_PER_NODE, MIN_IN_SYNC, MIN_REPLICAS_MAX_LAG,
    MIN_REPLICAS_TO_WRITE, NODE_TIMEOUT, REPLICA_MIGRATION, RESTART_WAIT, SEARCH_DEFAULT_DIALECT,
    SEARCH_DEFAULT_SCORER, SEARCH_MAX_RESULTS, SEARCH_TIMEOUT, SENTINEL_PRIMARY_NAME, SERVE_WITHOUT_META,
    STALLED_MEMBER_TIMEOUT, UNFINISHED_CREATE, UNFINISHED_RESTORE, VALIDITY_FACTOR, WRITE_SAFETY,
};
use crate::backups::{BACKUP_INTERVAL, BACKUP_SCHEDULE_START, LAST_BACKUP};
use crate::timing::{LEASE_TTL_CEILING_MS, LEASE_TTL_FLOOR_MS};

const DAY_MS: u64 = 86_400_000;

/// All cluster-wide settings, sorted by name.
pub static CLUSTER_SETTINGS: &[ClusterSetting] = &[
    ClusterSetting {
        name: AUTOPILOT_EXCHANGE,
        default: "no",
        form: Form::YesNo,
        unit: "",
        about: "Autopilot repairs a placement by exchanging replicas even if a shard meanwhile has one copy or refuses writes",
    },
    ClusterSetting {
        name: "cluster-allow-reads-when-down",
        default: "no",
        form: Form::YesNo,
        unit: "",
        about: "Serve reads while the cluster is down",
    },
    ClusterSetting {
        name: REPLICA_MIGRATION,
        default: "yes",
        form: Form::YesNo,
        unit: "",
        about: "Move a replica from the shard that has the most to a primary that has none",
    },
    ClusterSetting {
        name: MIGRATION_BARRIER,
        default: "1",
        form: Form::Number { min: 0, max: 1000 },
        unit: "",
        about: "Replicas that a shard must keep when one of them migrates",
    },
    ClusterSetting {
        name: NODE_TIMEOUT,
        default: "1000",
        form: Form::Clamped { floor: LEASE_TTL_FLOOR_MS, max: LEASE_TTL_CEILING_MS },
        unit: "ms",
        about: "Length of a primary's lease: how long a silent primary is waited for before a failover",
    },
    ClusterSetting {
        name: VALIDITY_FACTOR,
        default: "10",
        form: Form::Number { min: 0, max: i32::MAX as u64 },
        unit: "",
        about: "A replica that was disconnected for longer than this many failure timeouts plus 10 s is not promoted automatically; with 0 any replica is",
    },
    ClusterSetting {
        name: FULL_COVERAGE,
        default: "yes",
        form: Form::YesNo,
        unit: "",
        about: "Refuse all keys while any slot is not served",
    },
    ClusterSetting {
        name: SERVE_WITHOUT_META,
        default: "yes",
        form: Form::YesNo,
        unit: "",
        about: "Primaries keep serving while the meta group is unreachable, as long as all their witnesses answer",
    },
    ClusterSetting {
        name: "databases",
        default: "1",
        form: Form::Number { min: 1, max: 1 },
        unit: "",
        about: "Number of databases; a cluster always has one, and a plain group 16",
    },
    ClusterSetting {
        name: FAILOVER_MAX_LOSS,
        default: "16777216",
        form: Form::Bytes { max: 1 << 40 },
        unit: "bytes",
        about: "Maximum replication lag at which a replica is promoted without waiting for the primary to restart",
    },
    ClusterSetting {
        name: GATEWAY_CROSS_SLOT,
        default: "split",
        form: Form::Word(&["split", "refuse"]),
        unit: "",
        about: "Whether the gateway splits commands such as MGET by slot, or answers CROSSSLOT and runs pipelines in order",
    },
    ClusterSetting {
        name: GATEWAY_TIMEOUT,
        default: "10000",
        form: Form::Number { min: 1, max: DAY_MS },
        unit: "ms",
        about: "Time for which the gateway retries a command that no node can run, before it answers TRYAGAIN",
    },
    ClusterSetting {
        name: HISTORY_LENGTH,
        default: "10000",
        form: Form::Number { min: 100, max: 100_000 },
        unit: "",
        about: "Number of events kept in the history (8 MiB at most)",
    },
    ClusterSetting {
        name: HOLD_LIMIT,
        default: "2000",
        form: Form::Number { min: 1, max: DAY_MS },
        unit: "ms",
        about: "Longest time that a planned failover or slot migration may pause clients",
    },
    ClusterSetting {
        name: LOG_RETENTION,
        default: "0",
        form: Form::Number { min: 0, max: 366 * DAY_MS / 1000 },
        unit: "s",
        about: "How long nodes keep old WAL for `backup restore --until`; 0 disables it",
    },
    ClusterSetting {
        name: LOG_RETENTION_SIZE,
        default: "17179869184",
        form: Form::Bytes { max: 1 << 44 },
        unit: "bytes",
        about: "Maximum size of old WAL that each node keeps for log-retention",
    },
    ClusterSetting {
        name: MIGRATION_RATE,
        default: "0",
        form: Form::Bytes { max: 1 << 40 },
        unit: "bytes",
        about: "Maximum bytes per second that a node sends in slot migrations; 0 means no limit",
    },
    ClusterSetting {
        name: MIGRATIONS_PER_NODE,
        default: "2",
        form: Form::Number { min: 1, max: 16 },
        unit: "",
        about: "Maximum number of concurrent slot migrations per node in each direction",
    },
    ClusterSetting {
        name: MIN_IN_SYNC,
        default: "1",
        form: Form::Number { min: 0, max: 32 },
        unit: "",
        about: "With write-safety strict, a primary refuses writes while fewer replicas are in sync",
    },
    ClusterSetting {
        name: MIN_REPLICAS_MAX_LAG,
        default: "10",
        form: Form::Number { min: 0, max: DAY_MS / 1000 },
        unit: "s",
        about: "A replica that has not answered for this long does not count for min-replicas-to-write",
    },
    ClusterSetting {
        name: MIN_REPLICAS_TO_WRITE,
        default: "0",
        form: Form::Number { min: 0, max: 32 },
        unit: "",
        about: "A primary refuses writes while fewer replicas are connected; 0 disables it",
    },
    ClusterSetting {
        name: RESTART_WAIT,
        default: "10000",
        form: Form::Number { min: 0, max: DAY_MS },
        unit: "ms",
        about: "How long a failover waits for the primary to restart when all replicas lag by more than failover-max-loss, or the best one would evict keys",
    },
    ClusterSetting {
        name: SEARCH_DEFAULT_DIALECT,
        default: "1",
        form: Form::Number { min: 1, max: 4 },
        unit: "",
        about: "Dialect of a search without DIALECT",
    },
    ClusterSetting {
        name: SEARCH_DEFAULT_SCORER,
        default: "TFIDF",
        form: Form::Word(&["TFIDF", "TFIDF.DOCNORM", "BM25STD", "BM25", "DOCSCORE"]),
        unit: "",
        about: "Scorer of an FT.SEARCH or FT.AGGREGATE without SCORER; that of Redis 8 is BM25STD",
    },
    ClusterSetting {
        name: SEARCH_MAX_RESULTS,
        default: "1000000",
        form: Form::Number { min: 10, max: i32::MAX as u64 },
        unit: "",
        about: "Maximum sum of the offset and the count in the LIMIT of FT.SEARCH",
    },
    ClusterSetting {
        name: SEARCH_TIMEOUT,
        default: "10000",
        form: Form::Number { min: 0, max: i32::MAX as u64 },
        unit: "ms",
        about: "Timeout of a search without TIMEOUT; 0 or more than 10 minutes means 10 minutes",
    },
    ClusterSetting {
        name: SENTINEL_PRIMARY_NAME,
        default: "mymaster",
        form: Form::Name,
        unit: "",
        about: "Name by which Sentinel clients ask for the primary of a plain group",
    },
    ClusterSetting {
        name: STALLED_MEMBER_TIMEOUT,
        default: "1000",
        form: Form::Number { min: 10, max: DAY_MS },
        unit: "ms",
        about: "With write-safety strict, a replica that does not acknowledge a write for this long leaves the in-sync set",
    },
    ClusterSetting {
        name: "strict-reads",
        default: "lease",
        form: Form::Word(&["lease"]),
        unit: "",
        about: "No effect in this version: reads on a primary always rely on its lease",
    },
    ClusterSetting {
        name: WRITE_SAFETY,
        default: "async",
        form: Form::Word(&["async", "strict"]),
        unit: "",
        about: "With strict, replies wait for the in-sync replicas and a failover loses no acknowledged write",
    },
];

/// Internal settings that record backups, a consent or an unfinished subcommand. They are committed like other
/// settings but are not configuration, so lists of settings, exported files and restores omit them.
pub(super) static PROGRESS_MARKERS: &[ClusterSetting] = &[
    ClusterSetting {
        name: UNFINISHED_CREATE,
        default: "no",
        form: Form::YesNo,
        unit: "",
        about: "the first shard has slots that `capstan create` is to move",
    },
    ClusterSetting {
        name: UNFINISHED_RESTORE,
        default: "0",
        form: Form::Number { min: 0, max: u64::MAX },
        unit: "ms",
        about: "the time of the backup that is restored in part",
    },
    ClusterSetting {
        name: EXCHANGE_CONSENT,
        default: "0",
        form: Form::Number { min: 0, max: u64::MAX },
        unit: "",
        about: "the revision of autopilot's row for which an operator has consented to exchanges",
    },
    milliseconds(LAST_BACKUP, "the time of the newest backup with keys"),
    milliseconds(BACKUP_INTERVAL, "the interval at which backups are expected"),
    milliseconds(BACKUP_SCHEDULE_START, "the time since which backups are expected"),
];

const fn milliseconds(name: &'static str, about: &'static str) -> ClusterSetting {
    ClusterSetting { name, default: "0", form: Form::Number { min: 0, max: u64::MAX }, unit: "ms", about }
}
