//! The directives of Redis and Valkey that are not Capstan settings, and how a node handles them.
//!
//! The settings table takes precedence over these lists, so a directive that becomes a setting needs no
//! change here.

use super::{modules, rows};

pub(super) const LOG: &str = "the log goes to standard error, or to logfile";
pub(super) const PEER_PORT: &str = "the peer port is always the client port + 10000";
pub(super) const CLUSTER_STATE: &str = "the meta group keeps the cluster state";
const CLUSTER_SECRET: &str = "nodes authenticate each other with the cluster secret (secret-file)";
pub(super) const PROMOTION: &str = "any replica may be promoted, unless `capstan drain` has excluded it";

/// The consequence of ignoring a Redis or Valkey directive that is not a Capstan setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Omission {
    /// The node starts and logs a warning. Contains the reason why the directive has no effect, which is
    /// empty if it only tunes Redis' internals.
    Harmless(&'static str),
    /// Ignoring the directive would drop a protection or change which data is served, so the node does not
    /// start.
    Unsafe(&'static str),
}

use Omission::{Harmless, Unsafe};

/// The Redis and Valkey directives that are not Capstan settings, grouped by the consequence of ignoring
/// them. An item is `name=value` if CONFIG GET shows it, and `name` otherwise. The value is Redis 7.2's
/// default, unless that would promise a protection that Capstan does not provide.
const GROUPS: &[(Omission, &str)] = &[
    (modules::NOT_BUILT_IN, "loadmodule"),
    (
        Unsafe(
            "the node would start as an empty primary. Remove the line. To replicate, start each node with --plain \
             and --meta, and run `capstan create --plain`. `capstan import` copies from Redis",
        ),
        "replicaof=, slaveof=",
    ),
    (Unsafe("only a redis.conf can include files"), "include"),
    (
        Unsafe(
            "this is the file of a Sentinel, which Capstan does not need: give the nodes of a plain group a sentinel-port",
        ),
        "sentinel",
    ),
    (
        Unsafe(
            "this version lacks the TLS setting, and connections would be less protected than it asks for",
        ),
        "tls-port=0, tls-auth-clients=yes, tls-ca-cert-dir=, \
         tls-ca-cert-file=, tls-cert-file=, tls-ciphers=, tls-ciphersuites=, tls-client-cert-file=, \
         tls-client-key-file=, tls-client-key-file-pass=, tls-cluster=no, tls-dh-params-file=, tls-key-file=, \
         tls-key-file-pass=, tls-prefer-server-ciphers=no, tls-protocols=, tls-replication=no, \
         tls-session-cache-size=20480, tls-session-cache-timeout=300, tls-session-caching=yes",
    ),
    (Harmless("the node reloads its certificates within a second of a change"), "tls-auto-reload-interval"),
    (Harmless(LOG), "syslog-enabled=no"),
    (Harmless("systemd is notified whenever it sets NOTIFY_SOCKET"), "supervised=no"),
    (Harmless("the node has no RDMA listener"), "rdma-port"),
    (Harmless("the Unix socket belongs to the group of the process"), "unixsocketgroup"),
    (Harmless(PEER_PORT), "cluster-port=0"),
    (Harmless(CLUSTER_STATE), "cluster-config-file=nodes.conf"),
    (Harmless(CLUSTER_SECRET), "masterauth=, masteruser=, primaryauth, primaryuser"),
    (
        Harmless(PROMOTION),
        "cluster-replica-no-failover=no, cluster-slave-no-failover=no, replica-priority=100, slave-priority=100",
    ),
    (
        Harmless("a node announces cluster-announce-ip and cluster-announce-port"),
        "replica-announce-ip=, replica-announce-port=0, slave-announce-ip=, slave-announce-port=0, \
         replica-announced=yes, cluster-announce-tls-port=0, cluster-announce-client-ipv4, \
         cluster-announce-client-ipv6, cluster-announce-client-port, cluster-announce-client-tls-port",
    ),
    (Harmless("worker-threads sets the number of threads"), "io-threads=1"),
    (
        Harmless("the WAL is in data/ in the data directory"),
        "appenddirname=appendonlydir, appendfilename=appendonly.aof",
    ),
    (Harmless("`recover` decides what happens to a damaged WAL"), "aof-load-truncated=yes"),
    (
        Harmless("a dump is written at shutdown if `save` is not empty"),
        "shutdown-on-sigint=default, shutdown-on-sigterm=default",
    ),
    (
        Harmless("writes go on after a failed dump: watch rdb_last_bgsave_status, or set appendonly yes"),
        "stop-writes-on-bgsave-error=no",
    ),
    (Harmless(""), INTERNALS),
    (Harmless(""), OTHER_VERSIONS),
];

const INTERNALS: &str = "\
    active-defrag-cycle-min=1, active-defrag-max-scan-fields=1000, active-defrag-threshold-upper=100, \
    active-expire-effort=1, activerehashing=yes, always-show-logo=no, aof-disable-auto-gc=no, \
    aof-rewrite-incremental-fsync=yes, aof-timestamp-enabled=no, aof-use-rdb-preamble=yes, aof_rewrite_cpulist=, \
    bgsave_cpulist=, bind-source-addr=, bio_cpulist=, cluster-allow-pubsubshard-when-down=yes, \
    cluster-announce-human-nodename=, cluster-link-sendbuf-limit=0, crash-log-enabled=yes, crash-memcheck-enabled=yes, \
    disable-thp=yes, dynamic-hz=yes, enable-module-command=no, enable-protected-configs=no, hz=10, ignore-warnings=, \
    io-threads-do-reads=no, jemalloc-bg-thread=yes, lazyfree-lazy-expire=no, lazyfree-lazy-server-del=no, \
    lazyfree-lazy-user-del=no, lazyfree-lazy-user-flush=no, locale-collate=, no-appendfsync-on-rewrite=no, \
    oom-score-adj=no, oom-score-adj-values=0 200 800, proc-title-template={title} {listen-addr} {server-mode}, \
    propagation-error-behavior=ignore, rdb-del-sync-files=no, rdb-save-incremental-fsync=yes, rdbchecksum=yes, \
    rdbcompression=yes, repl-backlog-ttl=3600, repl-disable-tcp-nodelay=no, repl-diskless-load=disabled, \
    repl-diskless-sync=yes, repl-diskless-sync-delay=5, repl-diskless-sync-max-replicas=0, repl-ping-replica-period=10, \
    repl-ping-slave-period=10, repl-timeout=60, replica-ignore-disk-write-errors=no, replica-ignore-maxmemory=yes, \
    replica-lazy-flush=no, sanitize-dump-payload=no, server_cpulist=, set-proc-title=yes, \
    shutdown-timeout=10, slave-ignore-maxmemory=yes, \
    slave-lazy-flush=no, socket-mark-id=0, \
    stream-node-max-bytes=4096, stream-node-max-entries=100, syslog-facility=local0, syslog-ident=redis";

/// Ignored directives that `CONFIG GET *` does not list in Redis 7.2: its hidden ones, and those of older
/// Redis releases, of Redis up to 8.8 and of Valkey up to 9.1.
const OTHER_VERSIONS: &str = "\
    active-defrag-cycle-us, aof-load-corrupt-tail-max-size, aof-rewrite-cpulist, array-slice-size, array-sparse-kmax, \
    array-sparse-kmin, bgsave-cpulist, bio-cpulist, cluster-blacklist-ttl, \
    cluster-compatibility-sample-ratio, cluster-config-save-behavior, cluster-manual-failover-timeout, \
    cluster-ping-interval, cluster-slot-migration-handoff-max-lag-bytes, cluster-slot-migration-log-max-len, \
    cluster-slot-migration-write-pause-timeout, dual-channel-replication-enabled, \
    events-per-io-thread, extended-redis-compatibility, gopher-enabled, hash-seed, hide-user-data-from-log, import-mode, \
    key-load-delay, key-memory-histograms, list-max-ziplist-entries, list-max-ziplist-value, \
    loading-process-events-interval-bytes, log-timestamp-format, lookahead, lua-replicate-commands, \
    max-new-connections-per-cycle, max-new-tls-connections-per-cycle, mptcp, prefetch-batch-max-size, rdb-key-save-delay, \
    rdb-version-check, rdma-bind, rdma-completion-vector, rdma-rx-size, repl-mptcp, repl-rdb-channel, \
    replica-full-sync-buffer-limit, server-cpulist, slot-migration-max-failover-repl-bytes, slowlog-entry-max-argc, \
    slowlog-entry-max-string-len, stream-idmp-duration, stream-idmp-maxsize, use-exit-on-panic, \
    vset-force-single-threaded-execution, watchdog-period";

/// A Redis or Valkey directive that is not a Capstan setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Directive {
    pub name: &'static str,
    /// The default value that CONFIG GET shows, or `None` if CONFIG GET omits the directive.
    pub shown: Option<&'static str>,
    omission: Omission,
}

impl Directive {
    /// Returns the consequence of ignoring the directive with this value. Ignoring Redis' default is always
    /// harmless.
    #[must_use]
    pub fn omission(&self, value: &str) -> Omission {
        let is_off = match self.name {
            "loadmodule" => return modules::omission(value),
            "replicaof" | "slaveof" => value.eq_ignore_ascii_case("no one"),
            _ => false,
        };
        if is_off || self.is_default(value) { Harmless("") } else { self.omission }
    }

    fn is_default(&self, value: &str) -> bool {
        self.shown.is_some_and(|shown| shown.eq_ignore_ascii_case(value))
            || modules::is_default(self.name, value)
    }

    /// Returns why CONFIG SET rejects `value`, or `None` if it is accepted. CONFIG SET accepts the default.
    /// It also accepts any well-formed value if the directive only tunes Redis' internals or holds
    /// replication credentials.
    pub(super) fn refusal(&self, value: &str) -> Option<String> {
        match self.omission {
            _ if self.is_default(value) => None,
            Harmless("" | CLUSTER_SECRET) => super::ignored::check(self, value).err().map(str::to_owned),
            Harmless(why) => Some(format!("this setting of Redis has no effect in Capstan: {why}")),
            Unsafe(_) => Some("this setting of Redis is not supported".to_owned()),
        }
    }
}

fn listed() -> impl Iterator<Item = Directive> {
    let of_modules = modules::settings().map(|(name, omission)| Directive { name, shown: None, omission });
    let in_groups = GROUPS.iter().flat_map(|&(omission, names)| {
        names.split(", ").map(move |item| match item.split_once('=') {
            Some((name, value)) => Directive { name, shown: Some(value), omission },
            None => Directive { name: item, shown: None, omission },
        })
    });
    in_groups.chain(of_modules)
}

/// Returns the known Redis and Valkey directives that are not Capstan settings.
pub fn all() -> impl Iterator<Item = Directive> {
    static ALL: std::sync::LazyLock<Vec<Directive>> =
        std::sync::LazyLock::new(|| listed().filter(|it| rows::find(it.name).is_none()).collect());
    ALL.iter().copied()
}

/// Finds a directive by name, ignoring case.
#[must_use]
pub fn find(name: &str) -> Option<Directive> {
    all().find(|directive| directive.name.eq_ignore_ascii_case(name))
}
