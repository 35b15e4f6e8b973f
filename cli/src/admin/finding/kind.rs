//! The table of all kinds of findings, from which docs/reference/findings.md is generated.
//!
//! Kinds that have the same remedy share one entry of the troubleshooting guide.

use serde::{Serialize, Serializer};

/// How a kind of finding is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::admin) enum Severity {
    /// `capstan check` exits with 1.
    Error,
    /// `capstan check` exits with 0, unless it runs with `--strict`.
    Warning,
    /// An error that only the console and `capstan top` show.
    LiveError,
    /// A warning that only the console and `capstan top` show.
    LiveWarning,
}

/// Defines `Kind`. Each group starts with the anchor of its entry, and each row has a variant, its name, its
/// severity and its meaning.
macro_rules! kinds {
    ($($anchor:literal { $($variant:ident = $name:literal, $severity:ident, $meaning:literal;)+ })+) => {
        /// What a finding is about. It is serialized as its name.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(in crate::admin) enum Kind {
            $($(#[doc = $meaning] $variant,)+)+
        }

        impl Kind {
            /// Every kind, with its meaning.
            #[cfg(test)]
            pub(super) const MEANINGS: &[(Self, &str)] = &[$($((Self::$variant, $meaning),)+)+];

            /// Returns the identifier for programs, such as `no-quorum`. It never changes.
            pub(in crate::admin) const fn name(self) -> &'static str {
                match self {
                    $($(Self::$variant => $name,)+)+
                }
            }

            pub(in crate::admin) const fn severity(self) -> Severity {
                match self {
                    $($(Self::$variant => Severity::$severity,)+)+
                }
            }

            /// Returns the page and the anchor of the manual's entry for this kind.
            pub(super) const fn entry(self) -> &'static str {
                match self {
                    $($(Self::$variant)|+ => concat!("docs/troubleshoot/findings.md#", $anchor),)+
                }
            }
        }
    };
}

kinds! {
    "no-quorum" {
        NoQuorum = "no-quorum", Error, "The meta group has no quorum, so nothing can fail over or change.";
    }
    "meta-server-down-or-behind" {
        MetaSilent = "meta-silent", Error, "A meta server is unreachable.";
        MetaBehind = "meta-behind", Error, "A meta server lacks committed entries of the Raft log.";
        LastQuorum = "last-quorum", Warning, "The meta group loses its quorum if one more server fails.";
    }
    "meta-group-rolled-back" {
        MetaRolledBack = "meta-rolled-back", Error,
            "Data nodes have seen a cluster state that the meta group lacks, and accept no writes.";
    }
    "meta-leader-stalled" {
        MetaStalled = "meta-stalled", Error, "The meta leader answers no heartbeats.";
    }
    "commands-refused" {
        ClusterDown = "cluster-down", Error, "Healthy shards answer CLUSTERDOWN, because other slots are not served.";
        UsersUnconfirmed = "users-unconfirmed", Error,
            "A primary answers CLUSTERDOWN, because its ACL users may be outdated.";
        OutOfMemory = "out-of-memory", Error, "A primary is at `maxmemory`, and refuses writes with OOM.";
        TooFewReplicas = "too-few-replicas", Error,
            "A primary refuses writes with NOREPLICAS, because of `min-replicas-to-write`.";
        MaxClients = "max-clients", Error, "A node is at `maxclients`, and refuses new connections.";
    }
    "shard-not-served" {
        NotServed = "not-served", Error, "A shard has slots, but no serving primary.";
    }
    "primary-cut-off" {
        MayBeServing = "may-be-serving", Error, "A primary has no grant, but may be serving on promises.";
        Fenced = "fenced", Error,
            "A shard cannot fail over until a witness confirms that its primary has stopped.";
    }
    "node-down" {
        Dead = "dead", Error, "A replica's process has exited.";
        Silent = "silent", Error, "A replica is unreachable.";
        HostDown = "host-down", LiveError, "None of the nodes on a host answers.";
        LastCopy = "last-copy", LiveWarning, "A shard cannot fail over, because none of its replicas is up.";
    }
    "replica-behind" {
        NoCopy = "no-copy", Error, "A replica has not finished its sync, and cannot be promoted yet.";
        Behind = "behind", Error, "A replica has not caught up with its primary yet.";
        Disconnected = "disconnected", Error,
            "A replica has lost the link to its primary.";
        NotInSync = "not-in-sync", Error, "A replica of a strict shard is outside the in-sync set.";
        LaggingReplica = "lagging-replica", LiveWarning, "A replica lags seconds behind its primary.";
    }
    "too-few-replicas" {
        TooFewInSync = "too-few-in-sync", Error,
            "A strict shard has fewer replicas in sync than `min-in-sync`.";
        ReplicasLost = "replicas-lost", Error, "Every replica of a shard was declared lost.";
        NoReplica = "no-replica", Warning, "A shard has no replica.";
        SmallReplica = "small-replica", Warning, "A shard's keys exceed the `maxmemory` of a replica.";
    }
    "witnesses-missing" {
        NotAWitness = "not-a-witness", Error,
            "A replica is not its primary's witness, and is not promoted automatically.";
        NoWitnesses = "no-witnesses", Warning,
            "A shard has no witnesses, and would stop without the meta group.";
    }
    "slots-need-repair" {
        OwnerlessSlots = "ownerless-slots", Error, "Some slots belong to no shard.";
        OpenSlots = "open-slots", Error, "Some slots are in a key-by-key migration, or were left in one.";
        UnexplainedKeys = "unexplained-keys", Error, "A shard holds keys in slots of other shards.";
    }
    "data-not-loaded" {
        Loading = "loading", Error, "A node answers LOADING, because it does not have its data yet.";
        Unreadable = "unreadable", Error, "A node cannot start, because it cannot load its files.";
    }
    "index-not-built" {
        IndexRebuilding = "index-rebuilding", Error,
            "A primary is building its search indexes again, so searches that worked may time out.";
        IndexPaused = "index-paused", Error, "A search index does not fit within a node's `maxmemory`.";
        IndexBuilding = "index-building", Warning, "A replica is building a search index, or a primary a new one.";
    }
    "disk-trouble" {
        DiskSick = "disk-sick", Error, "A node's disk refuses writes.";
        DiskHangs = "disk-hangs", Error, "The disk of a node or of a meta server has stalled.";
        SlowDisk = "slow-disk", LiveWarning, "A node's disk has been slow in every recent sample.";
    }
    "data-set-aside" {
        SetAsideBlocked = "set-aside-blocked", Error,
            "A node cannot set its keys aside, and waits for an operator.";
        SetAside = "set-aside", Warning, "A node has set aside keys that may exist nowhere else.";
        SetAsideTail = "set-aside-tail", Warning,
            "A node has set aside writes that a failover lost; `--strict` ignores this.";
    }
    "unfinished-restore" {
        UnfinishedRestore = "unfinished-restore", Error,
            "A restore has begun to replace keys, and has not finished.";
    }
    "backup-overdue" {
        BackupOverdue = "backup-overdue", Warning, "A scheduled backup is half an interval late.";
    }
    "standby-behind" {
        StandbyLinkDown = "standby-link-down", Error, "A primary of a standby has no link to a shard of the source.";
        StandbyTrouble = "standby-trouble", Warning,
            "A primary cannot call the other cluster of its pair, or cannot follow it.";
        StandbyLag = "standby-lag", Warning, "A standby's lag is over 30 s, or is unknown.";
        StandbyAbsent = "standby-absent", Warning, "A shard of a source has no link from the standby.";
        StandbyCopying = "standby-copying", Warning, "A standby has no copy of some slots yet.";
    }
    "standby-stopped" {
        StandbyStopped = "standby-stopped", Error, "The standby has stopped following, because the source has lost data.";
    }
    "cluster-fenced" {
        ClusterFenced = "cluster-fenced", Error,
            "The cluster refuses writes, because the other cluster of its pair was promoted.";
    }
    "migration-stalled" {
        MigrationStalled = "migration-stalled", Warning, "A migration waits, for example for memory on its target.";
    }
    "certificate-expiry" {
        CertificateNotLoaded = "certificate-not-loaded", Warning,
            "A server cannot load its changed TLS files, or they no longer trust its certificate.";
        CertificateForOtherHost = "certificate-for-other-host", Warning,
            "A node's TLS certificate is not valid for the address that the node announces.";
        NoTlsPort = "no-tls-port", Warning, "A node has no TLS port, although other nodes accept only TLS.";
        CertificateExpired = "certificate-expired", Error,
            "A server's TLS certificate, or its CA, has expired.";
        CertificateExpires = "certificate-expires", Warning,
            "A server's TLS certificate, or its CA, expires within 30 days.";
    }
    "fragile-placement" {
        CopiesOnOneMachine = "copies-on-one-machine", Warning, "Every copy of a shard is on one host.";
        CopiesInOneZone = "copies-in-one-zone", Warning, "Every copy of a shard is in one zone.";
        OneMetaServer = "one-meta-server", Warning, "The meta group has only one server.";
        EvenMetaServers = "even-meta-servers", Warning,
            "The meta group would tolerate as many failures with one server fewer.";
        MetaOnOneMachine = "meta-on-one-machine", Warning,
            "The meta group would lose its quorum with one host.";
        MetaInOneZone = "meta-in-one-zone", Warning, "The meta group would lose its quorum with one zone.";
    }
    "unused-node-or-shard" {
        NoSlots = "no-slots", Warning, "A shard has no slots.";
        Free = "free", Warning, "A node belongs to no shard, and is not a spare of autopilot.";
        Drained = "drained", Warning, "A node is drained, and will not be promoted.";
    }
    "autopilot-stopped" {
        AutopilotBlocked = "autopilot-blocked", Warning, "Autopilot needs an operator to go on.";
        AutopilotWaiting = "autopilot-waiting", Warning, "Autopilot has work left, but has long taken no step.";
        AutopilotPaused = "autopilot-paused", Warning, "Autopilot is paused, and replaces no lost server.";
    }
    "settings-differ" {
        SettingConflict = "setting-conflict", Warning,
            "A node's own value of a cluster-wide setting is not the cluster's.";
        SettingDiffers = "setting-differs", Warning,
            "A replica differs from its primary in a setting that matters after a failover.";
        PasswordDiffers = "password-differs", Warning, "The nodes do not all have the same `requirepass`.";
        WantedSettingDiffers = "wanted-setting-differs", Warning,
            "A node's setting differs from the wanted value in the cluster state.";
    }
    "a-restart-would-change-a-node" {
        InvalidConfiguration = "invalid-configuration", Warning,
            "A node would not work after a restart with its configuration, secret file, ACL file or certificates.";
        RestartExceedsMaxmemory = "restart-exceeds-maxmemory", Warning,
            "After a restart, a node's keys would not fit into its `maxmemory`.";
        RestartUndoesPassword = "restart-undoes-password", Warning,
            "A restart would remove a node's password, or bring back an earlier one.";
        RestartChangesSetting = "restart-changes-setting", Warning,
            "A restart would give a node another value of a setting.";
    }
    "node-overloaded" {
        Busy = "busy", Warning, "A node has been executing one command for a second or more.";
        HotSlot = "hot-slot", LiveWarning, "One slot gets a large share of its node's commands.";
    }
    "gateway-errors" {
        GatewayTimeouts = "gateway-timeouts", Warning,
            "The gateway has recently answered TRYAGAIN, because no node could run a command in time.";
        GatewayUnknownOutcomes = "gateway-unknown-outcomes", Warning,
            "The gateway has recently disconnected clients whose writes may or may not have run.";
    }
    "pinned-database-at-risk" {
        PinnedEvictable = "pinned-evictable", Warning,
            "A full shard would evict keys without an expiry from a pinned database.";
        DominantHome = "dominant-home", Warning, "One pinned database has most of its shard's data.";
    }
    "unfinished-upgrade" {
        Versions = "versions", Warning, "The servers run different software versions.";
        Level = "level", Warning, "A server keeps the feature level from rising.";
    }
}

impl Serialize for Kind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}
