//! The settings: one row each. Flags, environment variables, the TOML file, CONFIG and the documentation derive from
//! these rows; nothing about a setting stands anywhere else. What the cluster decides has its row in
//! `capstan_proto::settings`, where the meta group reads it too, and is only named here.
//!
//! A name that Redis has is here only if its value is true of Capstan: `daemonize` says `no` and cannot be switched
//! on, because the process stays in the foreground.

use super::kind::{Kind, hostname};
use crate::files::{dump_name, points};
use crate::store::lanes::LANES_MAX;
use capstan_proto::settings::{CLUSTER_SETTINGS, ClusterSetting};

/// Who decides a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Each node for itself.
    Node,
    /// The cluster: in a cluster a change is a proposal to the meta group, and holds on every node.
    Cluster,
}

/// When a setting can change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// At any time, by CONFIG SET.
    Running,
    /// Only when the node starts.
    Start,
}

/// A setting.
#[derive(Debug)]
pub struct Row {
    /// Which one.
    pub key: Key,
    /// Its name, everywhere.
    pub name: &'static str,
    /// A name that Redis had for it before, or nothing.
    pub alias: &'static str,
    /// What values it takes.
    pub kind: Kind,
    /// Its value if nobody sets it.
    pub default: &'static str,
    /// Who decides it.
    pub scope: Scope,
    /// When it can change.
    pub when: When,
    /// What it is, for `--help` and the documentation.
    pub about: &'static str,
}

macro_rules! rows {
    (
        of the node { $($key:ident $name:literal $(| $alias:literal)? : $kind:expr, $default:literal, $scope:ident, $when:ident, $about:literal;)* }
        of the cluster { $($shared:ident $shared_name:literal $(| $shared_alias:literal)?;)* }
    ) => {
        /// A setting's place in the table.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Key {
            $(#[doc = $about] $key,)*
            $(#[doc = concat!("`", $shared_name, "`, which the cluster decides")] $shared,)*
        }

        /// All settings, in the order of [`Key`].
        pub static ROWS: &[Row] = &[
            $(Row {
                key: Key::$key,
                name: $name,
                alias: concat!($($alias)?),
                kind: $kind,
                default: $default,
                scope: Scope::$scope,
                when: When::$when,
                about: $about,
            },)*
            $(of_cluster(Key::$shared, setting(CLUSTER_SETTINGS, $shared_name), concat!($($shared_alias)?)),)*
        ];
    };
}

/// The row of a setting that the cluster decides.
const fn of_cluster(key: Key, setting: ClusterSetting, alias: &'static str) -> Row {
    Row {
        key,
        name: setting.name,
        alias,
        kind: Kind::of(setting.form),
        default: setting.default,
        scope: Scope::Cluster,
        when: When::Running,
        about: setting.about,
    }
}

/// Looks a setting up while this is compiled: a name that the meta group does not know does not build.
const fn setting(all: &[ClusterSetting], name: &str) -> ClusterSetting {
    let mut at = 0;
    while !is_same(all[at].name.as_bytes(), name.as_bytes()) {
        at += 1;
    }
    all[at]
}

const fn is_same(a: &[u8], b: &[u8]) -> bool {
    let mut at = 0;
    while at < a.len() && at < b.len() && a[at] == b[at] {
        at += 1;
    }
    at == a.len() && at == b.len()
}

const INT_MAX: i64 = i32::MAX as i64;
const PORT: Kind = Kind::Int { min: 0, max: 65535 };
const SECONDS: Kind = Kind::Int { min: 0, max: INT_MAX };
const MIB: i64 = 1 << 20;
/// Elements or bytes up to which Redis packs a collection.
const SIZE: Kind = Kind::Int { min: 0, max: i64::MAX };
const POLICIES: Kind = Kind::Choice {
    all: &[
        "volatile-lru",
        "volatile-lfu",
        "volatile-random",
        "volatile-ttl",
        "allkeys-lru",
        "allkeys-lfu",
        "allkeys-random",
        "noeviction",
    ],
    taken: &["noeviction"],
    why: "keys are not evicted yet, only 'noeviction' is supported",
};
const ENDPOINTS: Kind = Kind::Choice {
    all: &["ip", "hostname", "unknown-endpoint"],
    taken: &["ip", "hostname", "unknown-endpoint"],
    why: "",
};
const DEBUG: Kind = Kind::Choice { all: &["no", "local", "yes"], taken: &["no", "local", "yes"], why: "" };

const fn one_of(words: &'static [&'static str]) -> Kind {
    Kind::Choice { all: words, taken: words, why: "" }
}

rows! {
    of the node {
        Port "port": PORT, "6379", Node, Start, "The port that clients connect to; in a cluster 55535 at most, since peers connect to it + 10000. 0: any free port";
        Bind "bind": Kind::Text, "127.0.0.1 -::1", Node, Start, "The addresses to listen on; a '-' before one: go on without it if it is not there";
        ProtectedMode "protected-mode": Kind::Fixed("without a password a node listens on loopback addresses only"), "yes", Node, Running, "Without requirepass the node refuses to listen beyond loopback";
        TcpBacklog "tcp-backlog": Kind::Int { min: 1, max: INT_MAX }, "511", Node, Start, "How many connections may wait to be accepted";
        Dir "dir": Kind::Text, "", Node, Start, "The data folder; without one the node keeps nothing on disk and forgets who it was";
        Meta "meta": Kind::Text, "", Node, Start, "The meta servers, HOST:PORT,...; without one the node is alone and owns every slot";
        Lanes "lanes": Kind::PowerOfTwo { max: LANES_MAX as i64 }, "64", Node, Start, "Into how many parts, each with its lock, the slots are divided";
        WorkerThreads "worker-threads": Kind::Int { min: 0, max: 1024 }, "0", Node, Start, "Threads that serve clients; 0: one less than there are cores, at least one";
        Timeout "timeout": SECONDS, "0", Node, Running, "Seconds after which an idle client is cut off; 0: never";
        TcpKeepalive "tcp-keepalive": SECONDS, "300", Node, Running, "Seconds between probes of silent clients; 0: none";
        Maxclients "maxclients": Kind::Int { min: 1, max: u32::MAX as i64 }, "10000", Node, Running, "How many clients may be connected";
        Maxmemory "maxmemory": Kind::Memory { min: 0, max: i64::MAX }, "0", Node, Running, "Bytes of data above which writes are refused; 0: no limit";
        MaxmemoryPolicy "maxmemory-policy": POLICIES, "noeviction", Node, Running, "What happens when maxmemory is reached";
        ClientOutputBufferLimit "client-output-buffer-limit": Kind::OutputLimits, "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60", Node, Running, "Bytes of replies that may wait for a client before it is cut off: class, hard, soft, seconds";
        ClientQueryBufferLimit "client-query-buffer-limit": Kind::Memory { min: MIB, max: i64::MAX }, "1073741824", Node, Running, "Bytes of an unfinished request after which a client is cut off";
        ProtoMaxBulkLen "proto-max-bulk-len": Kind::Memory { min: MIB, max: i64::MAX }, "536870912", Node, Running, "The longest argument and the longest string";
        ReplBacklogSize "repl-backlog-size": Kind::Memory { min: 16384, max: i64::MAX }, "67108864", Node, Running, "Bytes of the newest changes kept in memory for replicas that come back";
        Requirepass "requirepass": Kind::Secret, "", Node, Running, "The password of the user default; empty: none";
        Databases "databases" | "cluster-databases": Kind::Int { min: 1, max: 16 }, "16", Cluster, Start, "Databases that SELECT reaches when the node is alone; a cluster has one";
        ClusterEnabled "cluster-enabled": Kind::Fixed("Capstan always speaks to cluster clients"), "yes", Node, Start, "Capstan always answers cluster clients";
        ClusterAnnounceIp "cluster-announce-ip": Kind::Text, "", Node, Running, "The address that clients and peers are told, if not the one that is bound";
        ClusterAnnouncePort "cluster-announce-port": PORT, "0", Node, Running, "The client port that others are told; 0: the real one";
        ClusterAnnounceBusPort "cluster-announce-bus-port": PORT, "0", Node, Running, "The peer port that others are told; 0: the real one";
        ClusterAnnounceHostname "cluster-announce-hostname": Kind::Checked(hostname), "", Node, Running, "The host name that clients are told";
        ClusterPreferredEndpointType "cluster-preferred-endpoint-type": ENDPOINTS, "ip", Node, Running, "Which form of its address clients are told first";
        ReplicaReadOnly "replica-read-only" | "slave-read-only": Kind::Fixed("replicas never take writes"), "yes", Node, Running, "Replicas never take writes";
        Save "save": Kind::Checked(points::read), "", Node, Running, "Pairs of seconds and changes after which a dump is written, as it is at the node's end then; empty: only on request";
        Dbfilename "dbfilename": Kind::Checked(dump_name), "dump.rdb", Node, Start, "The dump in the data folder: what SAVE writes, and what a node without a log reads at its start";
        LeaveOutUnknown "leave-out-unknown": Kind::YesNo, "no", Node, Start, "Whether files of Redis are read without the keys that cannot be kept here, instead of being refused";
        Appendonly "appendonly": Kind::YesNo, "no", Node, Running, "Whether the data is kept in the data folder, as a log and checkpoints; in a cluster it is, unless this is set";
        Appendfsync "appendfsync": one_of(&["everysec", "always", "no"]), "everysec", Node, Running, "When the log is synced: within a second, before each reply, or when the system likes";
        Appendwrite "appendwrite": one_of(&["inline", "thread"]), "inline", Node, Running, "Who writes the log: workers while the disk is quick, or always a thread, for file systems that can freeze";
        AutoAofRewritePercentage "auto-aof-rewrite-percentage": Kind::Int { min: 0, max: INT_MAX }, "100", Node, Running, "A checkpoint is written when the log has so many percent of the last one's size; 0: only when asked for";
        AutoAofRewriteMinSize "auto-aof-rewrite-min-size": Kind::Memory { min: 0, max: i64::MAX }, "67108864", Node, Running, "Bytes of checkpoint and log below which their size causes no checkpoint";
        DiskPatience "disk-patience": Kind::Int { min: 0, max: INT_MAX }, "500", Node, Running, "Milliseconds that writers wait for a primary's disk before a replica takes over whose disk answers; 0: until disk-timeout";
        DiskTimeout "disk-timeout": Kind::Int { min: 100, max: INT_MAX }, "5000", Node, Running, "Milliseconds after which a disk that has not answered counts as failed";
        Recover "recover": one_of(&["strict", "truncate-tail"]), "strict", Node, Start, "What a start does with a damaged log: refuse, or give up everything from the damage on";
        SetAside "set-aside": Kind::YesNo, "yes", Node, Running, "Whether keys that may exist nowhere else are written to aside/ in the data folder before they are replaced or dropped";
        SetAsideLimit "set-aside-limit": Kind::Memory { min: 0, max: i64::MAX }, "17179869184", Node, Running, "Bytes that may be set aside; a node that needs more waits for an operator";
        SetAsideTailAge "set-aside-tail-age": Kind::Int { min: 0, max: INT_MAX }, "604800", Node, Running, "Seconds after which the writes that an asynchronous failover has lost are deleted from aside/; 0: never";
        Daemonize "daemonize": Kind::Fixed("the process stays in the foreground"), "no", Node, Start, "The process stays in the foreground";
        EnableDebugCommand "enable-debug-command": DEBUG, "no", Node, Start, "Who may say DEBUG: nobody, clients of the same machine, or all";
        SlowlogLogSlowerThan "slowlog-log-slower-than": Kind::Int { min: -1, max: i64::MAX }, "10000", Node, Running, "Microseconds after which a command is entered in the slow log; -1: none is";
        SlowlogMaxLen "slowlog-max-len": SIZE, "128", Node, Running, "How many entries the slow log keeps";
        LatencyMonitorThreshold "latency-monitor-threshold": SIZE, "0", Node, Running, "Milliseconds after which LATENCY remembers a command; 0: none";
        LatencyTracking "latency-tracking": Kind::Fixed("no distribution of times is kept"), "no", Node, Running, "No distribution of times is kept";
        LatencyTrackingInfoPercentiles "latency-tracking-info-percentiles": Kind::Fixed("no distribution of times is kept"), "50 99 99.9", Node, Running, "No distribution of times is kept";
        HashMaxListpackEntries "hash-max-listpack-entries" | "hash-max-ziplist-entries": SIZE, "512", Node, Running, "Fields up to which OBJECT ENCODING calls a hash a listpack";
        HashMaxListpackValue "hash-max-listpack-value" | "hash-max-ziplist-value": Kind::Memory { min: 0, max: i64::MAX }, "64", Node, Running, "Bytes of a field or value up to which OBJECT ENCODING calls a hash a listpack";
        SetMaxIntsetEntries "set-max-intset-entries": SIZE, "512", Node, Running, "Members up to which OBJECT ENCODING calls a set of integers an intset";
        SetMaxListpackEntries "set-max-listpack-entries": SIZE, "128", Node, Running, "Members up to which OBJECT ENCODING calls a set a listpack";
        SetMaxListpackValue "set-max-listpack-value": SIZE, "64", Node, Running, "Bytes of a member up to which OBJECT ENCODING calls a set a listpack";
        ZsetMaxListpackEntries "zset-max-listpack-entries" | "zset-max-ziplist-entries": SIZE, "128", Node, Running, "Members up to which OBJECT ENCODING calls a sorted set a listpack";
        ZsetMaxListpackValue "zset-max-listpack-value" | "zset-max-ziplist-value": Kind::Memory { min: 0, max: i64::MAX }, "64", Node, Running, "Bytes of a member up to which OBJECT ENCODING calls a sorted set a listpack";
        ListMaxListpackSize "list-max-listpack-size" | "list-max-ziplist-size": Kind::Int { min: i32::MIN as i64, max: INT_MAX }, "-2", Node, Running, "Elements, or as -1 to -5 a size from 4 to 64 KiB, up to which OBJECT ENCODING calls a list a listpack";
        ListCompressDepth "list-compress-depth": Kind::Fixed("lists are not compressed"), "0", Node, Running, "Lists are not compressed";
    }
    of the cluster {
        ClusterNodeTimeout "cluster-node-timeout";
        ClusterRequireFullCoverage "cluster-require-full-coverage";
        ClusterAllowReadsWhenDown "cluster-allow-reads-when-down";
        ClusterAllowReplicaMigration "cluster-allow-replica-migration";
        ClusterMigrationBarrier "cluster-migration-barrier";
        MinReplicasToWrite "min-replicas-to-write" | "min-slaves-to-write";
        MinReplicasMaxLag "min-replicas-max-lag" | "min-slaves-max-lag";
        FailoverMaxLoss "failover-max-loss";
        HistoryLength "history-length";
        HoldLimit "hold-limit";
        LogRetention "log-retention";
        LogRetentionSize "log-retention-size";
        MigrationRate "migration-rate";
        MigrationsPerNode "migrations-per-node";
        MinInSync "min-in-sync";
        RestartWait "restart-wait";
        StalledMemberTimeout "stalled-member-timeout";
        StrictReads "strict-reads";
        WriteSafety "write-safety";
    }
}

impl Key {
    /// Whether nothing obeys it on a node that is alone. Redis has the other settings of the cluster too, and its tools set
    /// them on any node.
    #[must_use]
    pub const fn needs_cluster(self) -> bool {
        matches!(
            self,
            Self::FailoverMaxLoss
                | Self::HistoryLength
                | Self::HoldLimit
                | Self::MigrationRate
                | Self::MigrationsPerNode
                | Self::MinInSync
                | Self::RestartWait
                | Self::StalledMemberTimeout
                | Self::StrictReads
                | Self::WriteSafety
        )
    }

    /// Its row.
    #[must_use]
    pub fn row(self) -> &'static Row {
        &ROWS[self as usize]
    }
}

/// The row with this name or alias, in any case of letters.
#[must_use]
pub fn find(name: &str) -> Option<&'static Row> {
    ROWS.iter().find(|row| row.names().any(|own| own.eq_ignore_ascii_case(name)))
}

impl Row {
    /// Its name, and its alias if it has one.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        [self.name, self.alias].into_iter().filter(|name| !name.is_empty())
    }

    /// The environment variable that sets it.
    #[must_use]
    pub fn variable(&self) -> String {
        format!("CAPSTAN_{}", self.name.to_ascii_uppercase().replace('-', "_"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use capstan_proto::settings::Form;
    use std::collections::HashSet;

    #[test]
    fn every_row_stands_at_its_key_with_a_name_of_its_own_and_a_valid_default() {
        let mut names = HashSet::new();
        for (at, row) in ROWS.iter().enumerate() {
            assert_eq!(row.key as usize, at, "{}", row.name);
            assert!(row.names().all(|name| names.insert(name)), "{} stands twice", row.name);
            assert!(!row.about.is_empty());
            let value = row.kind.read(row.default).unwrap_or_else(|error| panic!("{}: {error}", row.name));
            assert_eq!(row.kind.show(&value), row.default, "{}", row.name);
            assert_eq!(find(&row.name.to_uppercase()).map(|found| found.key), Some(row.key));
        }
        assert_eq!(Key::Maxmemory.row().variable(), "CAPSTAN_MAXMEMORY");
    }

    #[test]
    fn sizes_take_units_and_words_any_case_and_are_shown_as_ever() {
        let config = Config::default();
        for (name, text, shown) in [
            ("hash-max-listpack-value", "1k", "1000"),
            ("zset-max-ziplist-value", "1kb", "1024"),
            ("protected-mode", "YES", "yes"),
        ] {
            let changes = config.plan(&[(name.as_bytes(), text.as_bytes())]);
            config.apply(changes.unwrap_or_else(|error| panic!("{name}: {error}")));
            assert_eq!(find(name).map(|row| config.shown(row.key)), Some(shown.into()), "{name}");
        }
    }

    #[test]
    fn every_setting_of_the_cluster_can_be_read_on_a_node() {
        for shared in CLUSTER_SETTINGS {
            assert_eq!(find(shared.name).map(|row| row.scope), Some(Scope::Cluster), "{}", shared.name);
        }
    }

    /// Values at and beyond the bounds of a setting of the cluster, in the form in which it is kept, and others.
    fn values(form: Form) -> (Vec<String>, Vec<&'static str>) {
        let numbers = |all: &[i128]| all.iter().map(ToString::to_string).collect();
        match form {
            Form::Number { min, max } => {
                let (min, max) = (i128::from(min), i128::from(max));
                (numbers(&[-1, min - 1, min, max, max + 1]), vec!["x", "", "1.5", " 1", "+1", "007"])
            }
            Form::Clamped { floor, max } => {
                let (floor, max) = (i128::from(floor), i128::from(max));
                (numbers(&[-1, floor, floor + 1, max, max + 1]), vec!["0", "1", "x", "5s"])
            }
            Form::Bytes { max } => (
                numbers(&[-1, 0, i128::from(max), i128::from(max) + 1]),
                vec!["1k", "1kb", "16MB", "1tb", "x"],
            ),
            Form::YesNo => (vec!["yes".into(), "no".into(), "maybe".into()], vec!["YES", "1"]),
            Form::Word(words) => (words.iter().map(ToString::to_string).collect(), vec!["no such word", ""]),
        }
    }

    /// What a client sets here is checked here and again by the meta group, and comes back as text.
    #[test]
    fn a_setting_of_the_cluster_is_the_same_to_a_node_and_to_the_meta_group() {
        for row in ROWS {
            let Some(shared) = ClusterSetting::find(row.name) else {
                assert_eq!(row.scope, Scope::Node, "the meta group does not know {}", row.name);
                continue;
            };
            assert_eq!(row.scope, Scope::Cluster, "the meta group decides {}", row.name);
            if row.key == Key::Databases {
                // A node alone has more of them, and in a cluster the number cannot change.
                assert_eq!((row.when, shared.form), (When::Start, Form::Number { min: 1, max: 1 }));
                continue;
            }
            assert_eq!((row.when, row.default), (When::Running, shared.default), "{}", row.name);
            let here = |text: &str| row.kind.read(text).ok().map(|value| row.kind.show(&value));
            let there = |text: &str| shared.check(text).ok().map(|accepted| accepted.value);
            let (kept, others) = values(shared.form);
            for text in kept {
                assert_eq!(here(&text), there(&text), "{} '{text}'", row.name);
            }
            for text in others {
                if let Some(shown) = here(text) {
                    assert_eq!(Some(shown), there(text), "{} '{text}' would be refused there", row.name);
                }
                if let Some(kept) = there(text) {
                    assert_eq!(here(&kept), Some(kept.clone()), "{} '{text}' as it is kept", row.name);
                }
            }
        }
    }
}
