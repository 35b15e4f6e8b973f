//! The settings table, with one row per setting. Flags, environment variables, the configuration file, CONFIG
//! and the documentation all derive from these rows. Cluster-wide settings are defined in
//! `capstan_proto::settings`, which the meta group also uses, and are only listed here.
//!
//! A Redis setting has a row only if its value is true of Capstan: `daemonize` is `no` and cannot be enabled,
//! because the process stays in the foreground. Redis' other settings are in [`super::foreign`].

use super::dumps;
use super::dumps::dump_name;
use super::kind::{Kind, hostname, version};
use super::memory::{POLICY_NAMES, bytes_or_percent};
use capstan_node_store::lanes::LANES_MAX;
use capstan_proto::settings::{CLUSTER_SETTINGS, ClusterSetting};
use capstan_proto::topology::Location;

/// Whether a setting is per node or cluster-wide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Each node has its own value.
    Node,
    /// In a cluster, a change is proposed to the meta group and applies to every node.
    Cluster,
}

/// When a setting can change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutability {
    /// At any time, by CONFIG SET.
    Running,
    /// Only when the node starts.
    Start,
}

/// The definition of a setting.
#[derive(Debug)]
pub struct Row {
    pub key: Key,
    /// The name used by flags, the configuration file and CONFIG.
    pub name: &'static str,
    /// An alternative name, or empty.
    pub alias: &'static str,
    pub kind: Kind,
    pub default: &'static str,
    /// The unit of a numeric value: `us`, `ms`, `s`, `min`, `bytes`, `percent`, or empty. `Kind::Memory`
    /// implies bytes.
    pub unit: &'static str,
    pub scope: Scope,
    pub when: Mutability,
    /// The description for `--help` and the documentation.
    pub about: &'static str,
}

macro_rules! rows {
    (
        of the node { $($key:ident $name:literal $(| $alias:literal)? : $kind:expr, $default:literal $(in $unit:literal)?, $scope:ident, $when:ident, $about:literal;)* }
        of the cluster { $($shared:ident $shared_name:literal $(| $shared_alias:literal)?;)* }
    ) => {
        /// Identifies a setting. The discriminant is its index in the table.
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
                unit: concat!($($unit)?),
                scope: Scope::$scope,
                when: Mutability::$when,
                about: $about,
            },)*
            $(of_cluster(Key::$shared, setting(CLUSTER_SETTINGS, $shared_name), concat!($($shared_alias)?)),)*
        ];
    };
}

/// Builds the row of a cluster-wide setting.
const fn of_cluster(key: Key, setting: ClusterSetting, alias: &'static str) -> Row {
    Row {
        key,
        name: setting.name,
        alias,
        kind: Kind::of(setting.form),
        default: setting.default,
        unit: setting.unit,
        scope: Scope::Cluster,
        when: Mutability::Running,
        about: setting.about,
    }
}

/// Looks up a cluster-wide setting at compile time, so that a name unknown to the meta group fails the build.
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
/// A non-negative integer, such as a number of elements or bytes.
const SIZE: Kind = Kind::Int { min: 0, max: i64::MAX };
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
        Port "port": PORT, "6379", Node, Start, "Client port; 0 picks a free one, or with tls-port or unixsocket turns it off. In a cluster at most 55535, because the peer port is port + 10000";
        Bind "bind": Kind::Text, "127.0.0.1 -::1", Node, Start, "Addresses to listen on, separated by spaces; one with a leading '-' is skipped if the host does not have it";
        ProtectedMode "protected-mode": Kind::Fixed("without a password a node listens on loopback addresses only"), "yes", Node, Running, "Without requirepass the node listens on loopback only";
        GatewayPort "gateway-port": PORT, "0", Node, Start, "Port on which the cluster looks like one standalone Redis, for clients without cluster support; 0 means none";
        SentinelPort "sentinel-port": PORT, "0", Node, Start, "Port on which a node of a plain group answers Sentinel clients; 0 means none";
        SentinelAnnouncePort "sentinel-announce-port": PORT, "0", Node, Running, "Sentinel port announced to others; 0 means the real one";
        SentinelAnonymous "sentinel-anonymous": Kind::YesNo, "no", Node, Running, "Whether the Sentinel port answers look-ups without a password; SENTINEL FAILOVER always needs one";
        AdminPort "admin-port": PORT, "0", Node, Start, "Second RESP port, the only one that accepts DFLYCLUSTER and REPLICAOF; 0 means none";
        AdminBind "admin-bind": Kind::Text, "", Node, Start, "Addresses that the admin port listens on; empty means those of bind";
        Unixsocket "unixsocket": Kind::Text, "", Node, Start, "Unix socket for clients on this host; empty means none. With port 0, a standalone node listens only there";
        Unixsocketperm "unixsocketperm": Kind::Checked(super::unix_socket::check_mode), "0", Node, Start, "Permissions of the Unix socket, in octal; 0 leaves them to the umask";
        TcpBacklog "tcp-backlog": Kind::Int { min: 1, max: INT_MAX }, "511", Node, Start, "Length of the queue of connections waiting to be accepted";
        Dir "dir": Kind::Text, "", Node, Start, "Data directory; without one the node stores nothing, not even its id";
        Meta "meta": Kind::Text, "", Node, Start, "Meta servers as HOST:PORT,...; without them the node is standalone and owns all slots";
        Lanes "lanes": Kind::PowerOfTwo { max: LANES_MAX as i64 }, "64", Node, Start, "Number of separately locked partitions of the slots";
        WorkerThreads "worker-threads": Kind::Int { min: 0, max: 1024 }, "0", Node, Start, "Threads that serve clients; 0 means one less than the available cores, and at least one";
        Timeout "timeout": SECONDS, "0" in "s", Node, Running, "Idle time after which a client is disconnected; 0 disables it";
        TcpKeepalive "tcp-keepalive": SECONDS, "300" in "s", Node, Running, "Interval of TCP keepalive probes; 0 disables them";
        Maxclients "maxclients": Kind::Int { min: 1, max: u32::MAX as i64 }, "10000", Node, Running, "Maximum number of connected clients; lowered at startup to fit the limit on open files";
        Maxmemory "maxmemory": Kind::Maxmemory, "0", Node, Running, "Size of the data above which keys are evicted or writes are refused, in bytes or as a percentage of the cgroup's or machine's memory such as 75%; 0 means no limit";
        MaxmemoryPolicy "maxmemory-policy": one_of(POLICY_NAMES), "noeviction", Node, Running, "Which keys are evicted at maxmemory; noeviction refuses writes instead";
        MaxmemorySamples "maxmemory-samples": Kind::Int { min: 1, max: 64 }, "5", Node, Running, "Number of keys sampled for each eviction; higher values are more accurate and use more CPU";
        MaxmemoryEvictionTenacity "maxmemory-eviction-tenacity": Kind::Int { min: 0, max: 100 }, "10", Node, Running, "Time limit of one eviction pass: 10 means 0.5 ms, and 37 or more means the maximum of 20 ms";
        MaxmemoryClients "maxmemory-clients": Kind::Checked(bytes_or_percent), "0", Node, Running, "Size of all clients' buffers, in bytes or as a percentage of maxmemory such as 10%, above which the largest are disconnected; 0 means no limit";
        MaxmemorySearch "maxmemory-search": Kind::Memory { min: 0, max: i64::MAX }, "0", Node, Running, "Memory of running searches and cursors, beside maxmemory; 0 means half of maxmemory within 64 and 512 MiB, or 512 MiB without it";
        ValueCompression "value-compression": Kind::YesNo, "no", Node, Running, "Compress strings and small collections in memory, with dictionaries that the node trains on them";
        Activedefrag "activedefrag": Kind::YesNo, "yes", Node, Running, "Compact fragmented memory in the background";
        ActiveDefragIgnoreBytes "active-defrag-ignore-bytes": Kind::Memory { min: 0, max: i64::MAX }, "16777216", Node, Running, "Compaction starts only if resident memory exceeds the data by more than this many bytes";
        ActiveDefragThresholdLower "active-defrag-threshold-lower": Kind::Int { min: 0, max: INT_MAX }, "10" in "percent", Node, Running, "Compaction starts only if resident memory exceeds the data by more than this percentage";
        ActiveDefragCycleMax "active-defrag-cycle-max": Kind::Int { min: 0, max: INT_MAX }, "25" in "percent", Node, Running, "Share of one worker thread's time that a compaction may use; 0 counts as 1, and more than 99 as 99";
        LfuLogFactor "lfu-log-factor": Kind::Int { min: 0, max: INT_MAX }, "10", Node, Running, "How slowly a key's LFU counter rises; 0 counts every access";
        LfuDecayTime "lfu-decay-time": Kind::Int { min: 0, max: INT_MAX }, "1" in "min", Node, Running, "Time in which a key's LFU counter falls by one; 0 means never";
        LazyfreeLazyEviction "lazyfree-lazy-eviction": Kind::Fixed("large evicted values are always freed in the background"), "yes", Node, Running, "Large evicted values are always freed in the background";
        ClientOutputBufferLimit "client-output-buffer-limit": Kind::OutputLimits, "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60", Node, Running, "Size of a client's pending replies, or of the log in memory for a replica, at which it is disconnected or continues from the WAL: class, hard limit, soft limit, seconds over the soft limit";
        ClientQueryBufferLimit "client-query-buffer-limit": Kind::Memory { min: MIB, max: i64::MAX }, "1073741824", Node, Running, "Size of an incomplete request at which a client is disconnected";
        ProtoMaxBulkLen "proto-max-bulk-len": Kind::Memory { min: MIB, max: i64::MAX }, "536870912", Node, Running, "Maximum size of an argument and of a string value";
        ReplBacklogSize "repl-backlog-size": Kind::Memory { min: 16384, max: i64::MAX }, "67108864", Node, Running, "Size of the in-memory backlog of recent writes, used for partial syncs of replicas";
        ReplWalSize "repl-wal-size": Kind::Memory { min: 0, max: i64::MAX }, "17179869184", Node, Running, "Most WAL that is kept and sent for a replica to catch up; the size of the data limits it too, and 0 disables it";
        ReplWalTtl "repl-wal-ttl": SECONDS, "3600" in "s", Node, Running, "How long old WAL segments are kept for an absent member of the shard";
        StandbyUser "standby-user": Kind::Checked(super::standby::check_user), "", Node, Running, "ACL user as which this node logs in to the other cluster of a pair; empty means the default user";
        StandbyPasswordFile "standby-password-file": Kind::Text, "", Node, Running, "File with the password of standby-user, read for each connection. CONFIG SET accepts only a file with 'standby' in its name";
        StandbyTls "standby-tls": Kind::YesNo, "no", Node, Running, "Whether this node connects to the other cluster of a pair with TLS";
        StandbyTlsCaCertFile "standby-tls-ca-cert-file": Kind::Text, "", Node, Running, "The CAs of the other cluster of a pair, whose certificates must then be valid for tls-peer-name or else for the dialled host; empty means this node's CAs";
        StandbyTlsCertFile "standby-tls-cert-file": Kind::Text, "", Node, Running, "The client certificate for the other cluster of a pair; empty means this node's own, or none if that cluster rejects it";
        StandbyTlsKeyFile "standby-tls-key-file": Kind::Text, "", Node, Running, "The private key of standby-tls-cert-file";
        StandbyAddressMap "standby-address-map": Kind::Checked(super::standby::check_address_map), "", Node, Running, "Where to reach the addresses that the other cluster of a pair announces: FROM=TO, separated by spaces or commas, each side as HOST or HOST:PORT";
        Requirepass "requirepass": Kind::Secret, "", Node, Running, "Password of the default user on this node; empty means none";
        Aclfile "aclfile": Kind::Text, "", Node, Start, "File with ACL users, read at startup and by ACL LOAD; a relative path starts at the data directory";
        User "user": Kind::Secret, "", Node, Start, "Name and rules of an ACL user, one entry per user. A cluster applies these entries only if it has never had users";
        Role "role": Kind::Secret, "", Node, Start, "Name and rules of an ACL role of Valkey, one entry per role. Its rules are added to each `user` entry that names it with `role=`";
        RenameCommand "rename-command": Kind::Secret, "", Node, Start, "A command and the name that clients must use for it, one entry per command; an empty name removes the command";
        AclPubsubDefault "acl-pubsub-default": one_of(&["resetchannels", "allchannels"]), "resetchannels", Node, Running, "Default channel permissions of an ACL user or selector created through this node";
        AcllogMaxLen "acllog-max-len": SIZE, "128", Node, Running, "Maximum number of entries in ACL LOG";
        AuthTimeout "auth-timeout": SECONDS, "30" in "s", Node, Running, "Time limit for a client to authenticate, if a password is required; 0 disables it";
        Databases "databases" | "cluster-databases": Kind::Int { min: 1, max: 16 }, "16", Cluster, Start, "Number of databases of a standalone node; a cluster always has one, and a plain group 16";
        ClusterEnabled "cluster-enabled": Kind::YesNo, "yes", Node, Start, "Whether the node answers CLUSTER commands; with no, it presents itself as a plain Redis, alone or in a plain group. With a redis.conf or Ferrite's TOML and no meta group the default is no";
        ClusterMode "cluster-mode": one_of(&["auto", "emulated", "yes"]), "auto", Node, Start, "Dragonfly's flag: emulated is a standalone node that answers CLUSTER commands, yes expects a meta group, and auto follows meta";
        ClusterAnnounceIp "cluster-announce-ip": Kind::Text, "", Node, Running, "Address announced to clients and peers, if it differs from the node's own";
        ClusterAnnouncePort "cluster-announce-port": PORT, "0", Node, Running, "Client port announced to others; 0 means the real one";
        ClusterAnnounceTlsPort "cluster-announce-tls-port": PORT, "0", Node, Running, "TLS port announced to others; 0 means the real one";
        ClusterAnnounceBusPort "cluster-announce-bus-port": PORT, "0", Node, Running, "Peer port announced to others; 0 means the real one";
        ClusterAnnounceHostname "cluster-announce-hostname": Kind::Checked(hostname), "", Node, Running, "Host name announced to clients";
        Zone "zone" | "availability-zone": Kind::Checked(Location::check_label), "", Node, Running, "Zone of this node; the copies of a shard are spread over zones";
        PhysicalHost "physical-host": Kind::Checked(Location::check_label), "", Node, Running, "Host on which this node runs, if its address does not tell, as in a container";
        ClusterPreferredEndpointType "cluster-preferred-endpoint-type": ENDPOINTS, "ip", Node, Running, "Form of a node's address in redirects and CLUSTER SLOTS";
        ReplicaMaxLag "replica-max-lag": Kind::Int { min: 0, max: INT_MAX }, "0" in "ms", Node, Running, "Lag above which a replica redirects reads to its primary; 0 means no limit";
        ReplicaReadOnly "replica-read-only" | "slave-read-only": Kind::Fixed("replicas never take writes"), "yes", Node, Running, "Replicas never accept writes";
        ReplicaServeStaleData "replica-serve-stale-data" | "slave-serve-stale-data": Kind::YesNo, "yes", Node, Running, "Whether a replica serves reads while its link to the primary is down; with no, it answers MASTERDOWN";
        Save "save": Kind::Checked(dumps::read), "", Node, Running, "Pairs of seconds and changes after which an RDB dump is written; if set, also at shutdown. Empty means only on request. On a standalone node with a data directory and no WAL the default is 3600 1 300 100 60 10000";
        Dbfilename "dbfilename": Kind::Checked(dump_name), "dump.rdb", Node, Start, "RDB dump in the data directory: SAVE writes it, and a node without a WAL loads it at startup";
        LeaveOutUnknown "leave-out-unknown": Kind::YesNo, "no", Node, Start, "Load Redis files without their unsupported keys instead of refusing them";
        Appendonly "appendonly": Kind::YesNo, "no", Node, Running, "Persist the data as a write-ahead log (WAL) and checkpoints. In a cluster the default is yes";
        Appendfsync "appendfsync": one_of(&["everysec", "always", "no"]), "everysec", Node, Running, "When the WAL is synced: once a second, before each reply, or when the kernel decides";
        Appendwrite "appendwrite": one_of(&["inline", "thread"]), "inline", Node, Running, "Which thread writes the WAL: a worker while the disk is fast, or always a dedicated one (for file systems that can freeze)";
        AutoAofRewritePercentage "auto-aof-rewrite-percentage": Kind::Int { min: 0, max: INT_MAX }, "100" in "percent", Node, Running, "Size of the WAL, relative to the last checkpoint, at which a new checkpoint is written; 0 means only on request";
        AutoAofRewriteMinSize "auto-aof-rewrite-min-size": Kind::Memory { min: 0, max: i64::MAX }, "67108864", Node, Running, "Size of checkpoint and WAL below which no checkpoint is written automatically";
        DiskPatience "disk-failover-timeout" | "disk-patience": Kind::Int { min: 0, max: INT_MAX }, "500" in "ms", Node, Running, "How long writes wait for a primary's stalled disk before a replica with a healthy disk takes over; 0 waits until disk-timeout";
        DiskTimeout "disk-timeout": Kind::Int { min: 100, max: INT_MAX }, "5000" in "ms", Node, Running, "Time after which a stalled disk counts as failed";
        Recover "recover": one_of(&["strict", "truncate-tail"]), "strict", Node, Start, "How to handle a corrupt WAL at startup: refuse to start, or truncate the WAL at the corruption";
        SetAside "set-aside": Kind::YesNo, "yes", Node, Running, "Save keys that may exist nowhere else to aside/ in the data directory before they are replaced or dropped";
        SetAsideLimit "set-aside-limit": Kind::Memory { min: 0, max: i64::MAX }, "17179869184", Node, Running, "Maximum size of set-aside data; a node that needs more waits for an operator";
        SetAsideTailAge "set-aside-tail-age": Kind::Int { min: 0, max: INT_MAX }, "604800" in "s", Node, Running, "Age at which writes lost in a failover are deleted from aside/; 0 keeps them";
        Loglevel "loglevel": one_of(&["debug", "verbose", "notice", "warning", "nothing"]), "notice", Node, Running, "Verbosity of the server log";
        LogFormat "log-format": one_of(&["text", "json"]), "text", Node, Start, "Format of the server log";
        Logfile "logfile": Kind::Text, "", Node, Start, "File that the server log is appended to; empty means standard error";
        Pidfile "pidfile": Kind::Text, "", Node, Start, "File that holds the id of the node's process, or of its supervisor, while it runs; empty means none";
        SecretFile "secret-file": Kind::Text, "", Node, Start, "File with the cluster secret";
        TlsPort "tls-port": PORT, "0", Node, Start, "Client port for TLS; 0 means none";
        TlsCluster "tls-cluster": one_of(capstan_io::tls::ClusterMode::WORDS), "no", Node, Start, "Mutual TLS on the peer port, to the meta group and for MIGRATE; optional also allows plain text, for a rolling switch";
        TlsReplication "tls-replication": Kind::YesNo, "no", Node, Start, "Replication must be encrypted; in a cluster this needs tls-cluster, which encrypts it anyway";
        TlsCertFile "tls-cert-file": Kind::Text, "", Node, Running, "Certificate chain of this node, in PEM format";
        TlsKeyFile "tls-key-file": Kind::Text, "", Node, Running, "Private key of tls-cert-file, in PEM format and not encrypted";
        TlsKeyFilePass "tls-key-file-pass": Kind::Secret, "", Node, Running, "Has no effect, since encrypted keys are not supported";
        TlsClientCertFile "tls-client-cert-file": Kind::Text, "", Node, Running, "Certificate chain for connections to other servers; empty means tls-cert-file";
        TlsClientKeyFile "tls-client-key-file": Kind::Text, "", Node, Running, "Private key of tls-client-cert-file";
        TlsClientKeyFilePass "tls-client-key-file-pass": Kind::Secret, "", Node, Running, "Has no effect, since encrypted keys are not supported";
        TlsCaCertFile "tls-ca-cert-file": Kind::Text, "", Node, Running, "The CAs that are trusted to sign certificates of clients and servers, in PEM format";
        TlsCaCertDir "tls-ca-cert-dir": Kind::Text, "", Node, Running, "Directory with further trusted CAs";
        TlsAuthClients "tls-auth-clients": one_of(&["no", "yes", "optional"]), "yes", Node, Running, "Whether clients of the TLS port must present a certificate";
        TlsAuthClientsUser "tls-auth-clients-user": one_of(&["off", "CN"]), "off", Node, Running, "With CN, a TLS client is logged in as the user whose name is its certificate's common name";
        TlsPeerName "tls-peer-name": Kind::Text, "", Node, Running, "Name that the certificates of other servers and of admin subcommands must be valid for; empty accepts any";
        TlsProtocols "tls-protocols": Kind::Text, "", Node, Running, "Allowed versions out of TLSv1.2 and TLSv1.3; empty means both";
        TlsCiphers "tls-ciphers": Kind::Text, "", Node, Running, "Allowed cipher suites of TLS 1.2, by OpenSSL's names; empty means all with ECDHE and AES-GCM or ChaCha20";
        TlsCiphersuites "tls-ciphersuites": Kind::Text, "", Node, Running, "Allowed cipher suites of TLS 1.3; empty means all three";
        TlsPreferServerCiphers "tls-prefer-server-ciphers": Kind::YesNo, "no", Node, Running, "Prefer the node's order of cipher suites to the client's";
        TlsDhParamsFile "tls-dh-params-file": Kind::Text, "", Node, Running, "Has no effect, since key exchange always uses elliptic curves";
        TlsSessionCaching "tls-session-caching": Kind::YesNo, "yes", Node, Running, "Clients may resume TLS sessions";
        TlsSessionCacheSize "tls-session-cache-size": Kind::Int { min: 0, max: INT_MAX }, "20480", Node, Running, "Number of cached TLS sessions, 262144 at most; 0 means that maximum";
        TlsSessionCacheTimeout "tls-session-cache-timeout": SECONDS, "300" in "s", Node, Running, "How long a TLS session can be resumed";
        Daemonize "daemonize": Kind::Fixed("the process stays in the foreground"), "no", Node, Start, "The process stays in the foreground";
        AnnouncedRedisVersion "announced-redis-version": Kind::Checked(version), "7.2.4", Node, Running, "Redis version that HELLO and INFO report, as X.Y.Z; it changes only the error of FT.DROPINDEX for a missing index, and from 8.12.0 adds `cell_size` to every CMS.INFO. Client-side caching in redis-py needs 7.4.0";
        FollowerModules "follower-modules": Kind::YesNo, "no", Node, Running, "Whether the Redis or Valkey servers that follow this shard by PSYNC have the modules for JSON, suggestions, time series, vector sets and the probabilistic types";
        EnableDebugCommand "enable-debug-command": DEBUG, "no", Node, Start, "Which clients may run DEBUG: none, local ones, or all";
        BusyReplyThreshold "busy-reply-threshold" | "lua-time-limit": SIZE, "5000" in "ms", Node, Running, "Run time of a script after which commands that wait for it get the error BUSY; 0 lets them wait";
        NotifyKeyspaceEvents "notify-keyspace-events": Kind::Checked(super::kind::event_classes), "", Node, Running, "Classes of keyspace events that this node publishes, as letters; empty for none";
        TrackingTableMaxKeys "tracking-table-max-keys": SIZE, "1000000", Node, Running, "Maximum number of keys tracked for client-side caches, beyond which some are invalidated; 0 means no limit";
        SlowlogLogSlowerThan "slowlog-log-slower-than" | "commandlog-execution-slower-than": Kind::Int { min: -1, max: i64::MAX }, "10000" in "us", Node, Running, "Minimum execution time for a command to enter the slow log; -1 disables it";
        SlowlogMaxLen "slowlog-max-len" | "commandlog-slow-execution-max-len": SIZE, "128", Node, Running, "Number of entries in the slow log";
        CommandlogRequestLargerThan "commandlog-request-larger-than": Kind::Int { min: -1, max: i64::MAX }, "1048576" in "bytes", Node, Running, "Minimum size of a command's arguments for it to enter the log of large requests; -1 disables it";
        CommandlogLargeRequestMaxLen "commandlog-large-request-max-len": SIZE, "128", Node, Running, "Number of entries in the log of large requests";
        CommandlogReplyLargerThan "commandlog-reply-larger-than": Kind::Int { min: -1, max: i64::MAX }, "1048576" in "bytes", Node, Running, "Minimum size of a command's reply for it to enter the log of large replies; -1 disables it";
        CommandlogLargeReplyMaxLen "commandlog-large-reply-max-len": SIZE, "128", Node, Running, "Number of entries in the log of large replies";
        LatencyMonitorThreshold "latency-monitor-threshold": SIZE, "0" in "ms", Node, Running, "Minimum duration of an event that LATENCY records; 0 disables it";
        MetricsPort "metrics-port": PORT, "0", Node, Start, "HTTP port of /metrics, /healthz, /readyz, /primary and /active; 0 disables them";
        MetricsTls "metrics-tls": one_of(&["no", "yes", "mutual"]), "no", Node, Start, "TLS on the metrics port; mutual also requires a client certificate";
        MetricsBind "metrics-bind": Kind::Text, "", Node, Start, "Addresses of the metrics port, which requires no password; empty means those of bind";
        LatencyTracking "latency-tracking": Kind::YesNo, "no", Node, Running, "Whether every command is timed for `INFO latencystats` and LATENCY HISTOGRAM";
        LatencyTrackingInfoPercentiles "latency-tracking-info-percentiles": Kind::Checked(super::percentiles::check), "50 99 99.9", Node, Running, "Percentiles that `INFO latencystats` shows";
        ClusterSlotStatsEnabled "cluster-slot-stats-enabled": Kind::Checked(super::slot_stats::check), "no", Node, Running, "With yes, cpu or net, every reply of CLUSTER SLOT-STATS has CPU time and traffic, and a standalone node measures them too";
        HashMaxListpackEntries "hash-max-listpack-entries" | "hash-max-ziplist-entries": SIZE, "512", Node, Running, "Maximum number of fields for which OBJECT ENCODING reports a hash as a listpack; storage is not affected";
        HashMaxListpackValue "hash-max-listpack-value" | "hash-max-ziplist-value": Kind::Memory { min: 0, max: i64::MAX }, "64", Node, Running, "Maximum field or value size for which OBJECT ENCODING reports a hash as a listpack; storage is not affected";
        SetMaxIntsetEntries "set-max-intset-entries": SIZE, "512", Node, Running, "Maximum number of members for which OBJECT ENCODING reports a set of integers as an intset; storage is not affected";
        SetMaxListpackEntries "set-max-listpack-entries": SIZE, "128", Node, Running, "Maximum number of members for which OBJECT ENCODING reports a set as a listpack; storage is not affected";
        SetMaxListpackValue "set-max-listpack-value": SIZE, "64" in "bytes", Node, Running, "Maximum member size for which OBJECT ENCODING reports a set as a listpack; storage is not affected";
        ZsetMaxListpackEntries "zset-max-listpack-entries" | "zset-max-ziplist-entries": SIZE, "128", Node, Running, "Maximum number of members for which OBJECT ENCODING reports a sorted set as a listpack; storage is not affected";
        ZsetMaxListpackValue "zset-max-listpack-value" | "zset-max-ziplist-value": Kind::Memory { min: 0, max: i64::MAX }, "64", Node, Running, "Maximum member size for which OBJECT ENCODING reports a sorted set as a listpack; storage is not affected";
        HllSparseMaxBytes "hll-sparse-max-bytes": Kind::Memory { min: 0, max: i64::MAX }, "3000", Node, Running, "Maximum size of a HyperLogLog in the sparse encoding";
        ListMaxListpackSize "list-max-listpack-size" | "list-max-ziplist-size": Kind::Int { min: i32::MIN as i64, max: INT_MAX }, "-2", Node, Running, "Maximum number of elements (or with -1 to -5, a size of 4 to 64 KiB) for which OBJECT ENCODING reports a list as a listpack; storage is not affected";
        ListCompressDepth "list-compress-depth": Kind::Fixed("lists are not compressed"), "0", Node, Running, "Lists are not compressed";
    }
    of the cluster {
        ClusterNodeTimeout "cluster-node-timeout";
        ClusterRequireFullCoverage "cluster-require-full-coverage";
        ClusterServeWithoutMeta "cluster-serve-without-meta";
        ClusterAllowReadsWhenDown "cluster-allow-reads-when-down";
        ClusterAllowReplicaMigration "cluster-allow-replica-migration";
        ClusterMigrationBarrier "cluster-migration-barrier";
        ClusterReplicaValidityFactor "cluster-replica-validity-factor" | "cluster-slave-validity-factor";
        MinReplicasToWrite "min-replicas-to-write" | "min-slaves-to-write";
        MinReplicasMaxLag "min-replicas-max-lag" | "min-slaves-max-lag";
        AutopilotExchange "autopilot-exchange";
        FailoverMaxLoss "failover-max-loss";
        GatewayCrossSlot "gateway-cross-slot";
        GatewayTimeout "gateway-timeout";
        HistoryLength "history-length";
        HoldLimit "hold-limit";
        LogRetention "log-retention";
        LogRetentionSize "log-retention-size";
        MigrationRate "migration-rate";
        MigrationsPerNode "migrations-per-node";
        MinInSync "min-in-sync";
        RestartWait "restart-wait";
        SearchDefaultDialect "search-default-dialect";
        SearchDefaultScorer "search-default-scorer";
        SearchMaxSearchResults "search-max-search-results";
        SearchTimeout "search-timeout";
        SentinelPrimaryName "sentinel-primary-name";
        StalledMemberTimeout "stalled-member-timeout";
        StrictReads "strict-reads";
        WriteSafety "write-safety";
    }
}

impl Key {
    /// Returns whether a standalone node rejects this setting, which has an effect only in a cluster. It
    /// accepts the cluster-wide settings that are not listed here, mostly because Redis has them too and its
    /// tools set them on any node.
    #[must_use]
    pub const fn needs_cluster(self) -> bool {
        matches!(
            self,
            Self::AutopilotExchange
                | Self::FailoverMaxLoss
                | Self::HistoryLength
                | Self::HoldLimit
                | Self::MigrationRate
                | Self::MigrationsPerNode
                | Self::MinInSync
                | Self::RestartWait
                | Self::SentinelPrimaryName
                | Self::StalledMemberTimeout
                | Self::StrictReads
                | Self::WriteSafety
        )
    }

    #[must_use]
    pub fn row(self) -> &'static Row {
        &ROWS[self as usize]
    }
}

/// Finds a row by name or alias, ignoring case.
#[must_use]
pub fn find(name: &str) -> Option<&'static Row> {
    ROWS.iter().find(|row| row.names().any(|own| own.eq_ignore_ascii_case(name)))
}

impl Row {
    /// Returns the name, and the alias if there is one.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        [self.name, self.alias].into_iter().filter(|name| !name.is_empty())
    }

    /// Returns the name of the setting's environment variable.
    #[must_use]
    pub fn variable(&self) -> String {
        variable(self.name)
    }
}

/// The environment variable for a setting's name or alias.
#[must_use]
pub fn variable(name: &str) -> String {
    format!("CAPSTAN_{}", name.to_ascii_uppercase().replace('-', "_"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use capstan_proto::settings::Form;
    use std::collections::HashSet;

    #[test]
    fn rows_are_in_key_order_with_unique_names_and_valid_defaults() {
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
    fn units_and_mixed_case_are_shown_in_canonical_form() {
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

    /// Returns test values for a cluster-wide setting: canonical values at and beyond its bounds, and other
    /// inputs.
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
            Form::Name => (vec!["cache-1".into(), "a b".into(), "x".repeat(65)], vec!["", "a,b"]),
            Form::Word(words) => (words.iter().map(ToString::to_string).collect(), vec!["no such word", ""]),
        }
    }

    /// A value from a client is validated by the node, validated again by the meta group, and returns as
    /// text.
    #[test]
    fn node_and_meta_group_agree_on_cluster_wide_settings() {
        for row in ROWS {
            let Some(shared) = ClusterSetting::find(row.name) else {
                assert_eq!(row.scope, Scope::Node, "the meta group does not know {}", row.name);
                continue;
            };
            assert_eq!(row.scope, Scope::Cluster, "the meta group decides {}", row.name);
            if row.key == Key::Databases {
                // A standalone node has more databases, and in a cluster the number is fixed.
                assert_eq!((row.when, shared.form), (Mutability::Start, Form::Number { min: 1, max: 1 }));
                continue;
            }
            assert_eq!((row.when, row.default), (Mutability::Running, shared.default), "{}", row.name);
            let here = |text: &str| row.kind.read(text).ok().map(|value| row.kind.show(&value));
            let there = |text: &str| shared.check(text).ok().map(|accepted| accepted.value);
            let (kept, others) = values(shared.form);
            for text in kept {
                assert_eq!(here(&text), there(&text), "{} '{text}'", row.name);
            }
            for text in others {
                // A node sends the plain number, never the text with its unit.
                if let Ok(sent) = row.read(text).map(|value| row.kind.show(&value)) {
                    assert_eq!(there(&sent), Some(sent), "{} '{text}' would be refused there", row.name);
                }
                if let Some(kept) = there(text) {
                    assert_eq!(here(&kept), Some(kept.clone()), "{} '{text}' as it is kept", row.name);
                }
            }
        }
    }
}
