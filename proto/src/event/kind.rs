//! The table of all kinds of history events.

/// Defines `Kind`. Each row has a variant, its name and its meaning.
macro_rules! kinds {
    ($($variant:ident = $name:literal, $meaning:literal;)+) => {
        /// What a history event records.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
        pub enum Kind {
            /// A kind that this release does not know.
            #[default]
            Other,
            $(#[doc = $meaning] $variant,)+
        }

        impl Kind {
            /// Every kind except [`Kind::Other`].
            pub const ALL: &[Self] = &[$(Self::$variant,)+];

            /// Returns the identifier in snapshots, messages and JSON. It never changes.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    Self::Other => "other",
                    $(Self::$variant => $name,)+
                }
            }

            pub(super) fn from_name(name: &str) -> Self {
                match name {
                    $($name => Self::$variant,)+
                    _ => Self::Other,
                }
            }
        }
    };
}

kinds! {
    GroupFounded = "group-founded", "The meta group got its identity.";
    LevelRaised = "level-raised", "The feature level was raised.";
    ClusterRestored = "cluster-restored", "The group adopted the cluster of a lost meta group.";
    MetaOutage = "meta-outage", "The meta group had no leader for some time.";
    MetaChangeBegun = "meta-change-begun", "Autopilot began to change the members of the meta group.";
    SettingChanged = "setting-changed", "A cluster-wide setting was set.";
    ShardSettingChanged = "shard-setting-changed", "The `write-safety` of one shard was set.";
    NodeSettingChanged = "node-setting-changed", "A wanted setting of the data nodes was set or removed.";
    AccessChanged = "access-changed", "An admin role was granted or revoked.";
    UsersChanged = "users-changed", "ACL users were created, changed or deleted.";
    LibrariesChanged = "libraries-changed", "Function libraries were loaded, replaced or deleted.";
    SearchIndexChanged = "search-index-changed", "A search index or an alias was created, changed or dropped.";
    BackupRecorded = "backup-recorded", "A backup was made.";
    BackupScheduleChanged = "backup-schedule-changed", "The expected interval of backups changed.";
    AutopilotChanged = "autopilot-changed", "Autopilot's mode or aim changed.";
    LayoutChanged = "layout-changed", "A layout from DFLYCLUSTER CONFIG was accepted, or its progress changed.";

    NodeRegistered = "node-registered", "A node started. This aborts a failover whose candidate it was.";
    NodeStopped = "node-stopped", "A node exited cleanly.";
    NodeDied = "node-died", "A node exited in any other way.";
    NodeLost = "node-lost", "A node was declared lost.";
    NodePoweredOff = "node-powered-off", "An operator stated that a node's host is powered off.";
    NodeForgotten = "node-forgotten", "A node without a shard was removed from the cluster state.";
    NodeAddressChanged = "node-address-changed", "A node's addresses, zone or host changed.";
    NodeUnreachable = "node-unreachable", "A node sent no heartbeat for the failure timeout.";
    NodeReachable = "node-reachable", "An unreachable node sent a heartbeat.";
    NodeDrained = "node-drained", "A node's drain began.";
    NodeUndrained = "node-undrained", "A node's drain ended.";
    NodeStaged = "node-staged", "A node without a shard got the slots or config epoch that it will join with.";
    NodeLeft = "node-left", "A node left its shard.";
    ShardCreated = "shard-created", "A node became the primary of a new shard, or two nodes of one each.";
    ConfigEpochRaised = "config-epoch-raised", "CLUSTER BUMPEPOCH raised a shard's config epoch.";
    ReplicaAdded = "replica-added", "A node became a replica of a shard.";
    ReplicaMigrated = "replica-migrated", "A replica moved to a shard that had no living replica.";
    ReplicaSynced = "replica-synced", "A replica got a complete copy.";
    ReplicaDisconnected = "replica-disconnected", "A replica lost its link to the primary, and misses writes.";
    ReplicaReconnected = "replica-reconnected", "A disconnected replica has its link again.";
    InSyncChanged = "in-sync-changed", "Replicas joined or left the in-sync set of a strict shard.";

    PlannedFailoverBegun = "planned-failover-begun", "A planned failover began.";
    ForcedFailoverBegun = "forced-failover-begun", "A forced failover began.";
    FailoverAborted = "failover-aborted", "A planned or forced failover ended without a promotion.";
    FenceBegun = "fence-begun", "The witnesses of a shard were told to stop its primary.";
    FenceConfirmed = "fence-confirmed", "A fenced primary is known to have stopped.";
    FenceLifted = "fence-lifted", "A fenced primary may serve again.";
    Promoted = "promoted", "A node was promoted. The subject's nodes are the new primary and the old one.";
    FirstCommand = "first-command", "A new primary served its first command.";
    ClientsPaused = "clients-paused", "A primary paused its clients for a failover or a migration.";

    SlotsAssigned = "slots-assigned", "Slots without an owner were given to a shard.";
    SlotsDivided = "slots-divided", "Autopilot divided all slots among the first shards.";
    RebalanceEnded = "rebalance-ended", "Autopilot finished moving slots.";
    SlotsOpened = "slots-opened", "Slots were marked as MIGRATING or IMPORTING.";
    SlotClosed = "slot-closed", "A slot's MIGRATING or IMPORTING mark was removed.";
    MigrationBegun = "migration-begun", "A slot migration began. The subject's shard is the source.";
    MigrationCompleted = "migration-completed", "A slot migration, or a run of key-by-key moves, completed.";
    MigrationAborted = "migration-aborted", "A slot migration was cancelled or failed.";

    StandbyAccepted = "standby-accepted", "The cluster became the source of a new pair.";
    FollowingBegun = "following-begun", "The cluster became a standby, and began its first copy.";
    StandbyCopied = "standby-copied", "The standby got a copy of the last slots that it lacked.";
    DefinitionsMirrored = "definitions-mirrored", "The standby took over function libraries, search indexes or ACL users.";
    PairingLossRecorded = "pairing-loss-recorded", "A paired cluster went on to serve slots without their data, or its source was rolled back.";
    SourceLossAccepted = "source-loss-accepted", "An operator let the standby follow a source that had lost data.";
    SwitchoverBegun = "switchover-begun", "The standby began a switchover, or the source paused its writes for one.";
    SwitchoverAborted = "switchover-aborted", "This cluster gave up a switchover.";
    SwitchoverDecided = "switchover-decided", "The source became the standby.";
    SwitchoverCompleted = "switchover-completed", "The standby became the source in a switchover.";
    StandbyPromoted = "standby-promoted", "An operator made the cluster the source by force.";
    ClusterFenced = "cluster-fenced", "The cluster learnt that the other cluster of its pair was promoted.";
    PairingEnded = "pairing-ended", "The cluster was detached from its source or its standby.";
}
