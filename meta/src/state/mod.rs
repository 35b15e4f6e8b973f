//! The cluster state: a plain value that is changed by one pure, total function.
//!
//! `apply(state, entry, command) -> (state, outcome, changed rows)` uses no clock, randomness or I/O (I1).
//! Times and random ids are carried inside commands. Every command is validated before anything is modified,
//! so a rejection changes only the table of finished requests.
//!
//! Each kind of command is validated in its own module: [`members`], [`slots`], [`failover`], [`holders`],
//! [`in_sync`], [`witnesses`], [`planned`], [`migrations`], [`announcements`], [`replicas`],
//! [`cluster_commands`], [`layout`], [`notes`], [`settings`], [`libraries`], [`users`], [`access`],
//! [`autopilot`], [`pairing`], [`timelines`], [`acknowledged`], [`levels`] and [`restore`]. [`apply`] orders the steps, and [`invariants`] states
//! what must hold after each command. [`levels`] also defines what two releases that read the same log must
//! agree on.

mod access;
mod acknowledged;
mod announcements;
mod apply;
mod autopilot;
mod backups;
mod change;
mod cluster_commands;
mod codes;
mod command;
mod failover;
mod history;
pub mod holders;
pub mod in_sync;
mod injected_bugs;
pub mod invariants;
mod key_moves;
pub(crate) mod layout;
mod levels;
mod libraries;
mod members;
mod message;
mod migrations;
mod notes;
mod outage;
mod outcome;
mod pairing;
mod past;
mod plain;
mod planned;
mod promotion;
mod rejection;
pub(crate) mod replicas;
mod requests;
mod restore;
mod search_indexes;
mod settings;
mod shard_versions;
mod shared_queue;
mod slots;
mod snapshot;
mod stored;
mod timelines;
mod users;
mod wanted;
pub mod witnesses;

#[cfg(test)]
mod tests;

pub use access::Credentials;
pub use acknowledged::AcknowledgedPositions;
pub use announcements::AnnouncementEnd;
pub use apply::BATCH_MAX;
pub use autopilot::{Action, AutopilotChange, AutopilotStep};
pub use change::LoweredTtl;
pub(crate) use cluster_commands::read as read_asked;
pub use cluster_commands::{ClusterRequest, OpenDirection};
pub use command::{Command, Draining, JoinRole, LeaseOver, NodeEvent, NodeUpdate, Operation, Register};
pub use history::{Event, History};
pub use injected_bugs::{Bug, Planted, Switches};
pub use layout::LayoutChange;
pub use message::Message;
pub(crate) use migrations::EMPTIED_EVIDENCE;
pub use migrations::{MIGRATIONS_MAX, MigrationOutcome, MigrationRequest};
pub use outage::Outage;
pub use outcome::{Applied, Done, Outcome};
pub use pairing::{PairingRequest, PairingStep, Source};
pub use past::NotKept;
pub use promotion::{Consent, Fence, Observations, Promote};
pub use rejection::Rejection;
pub use replicas::ReplicaMove;
pub use requests::REQUESTS_KEPT;
pub(crate) use restore::EPOCH_JUMP;
pub use restore::Restore;
pub(crate) use settings::is_applied_by_nodes;
pub use snapshot::{BadSnapshot, SNAPSHOT_FORMAT};
pub use witnesses::{WitnessChange, WitnessStep};

use capstan_proto::env::UnixMs;
use capstan_proto::ids::{GroupId, LeaderId, NodeId, RequestId, ShardId, Version};
pub(crate) use capstan_proto::topology::DIR_LOST;
use capstan_proto::topology::Topology;
use notes::Notes;
use past::Past;
use requests::Requests;
use shard_versions::GrantVersions;

/// The maximum number of data nodes registered with one meta group.
pub const NODES_MAX: usize = 2000;
/// The maximum number of shards in a cluster.
pub const SHARDS_MAX: usize = 1000;
/// The maximum number of replicas in a shard.
pub const REPLICAS_MAX: usize = 32;

/// The authoritative record of a cluster.
///
/// *Invariants:* those of [`invariants::well_formed`]. The size is bounded: nodes, shards, replicas,
/// settings, texts, finished requests and events all have limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct State {
    topology: Topology,
    requests: Requests,
    history: History,
    past: Past,
    credentials: Credentials,
    lowered: Option<LoweredTtl>,
    /// The latest time carried by any accepted command. It never decreases, although the leaders' wall clocks
    /// differ.
    latest: UnixMs,
    /// The number of shards ever created, which is also the number of the newest shard.
    shards_founded: u32,
    notes: Notes,
    acknowledged: AcknowledgedPositions,
    /// The index of the last log entry that has named its timeline, or 0.
    timeline_entry: u64,
    touched: GrantVersions,
}

impl Default for State {
    fn default() -> Self {
        Self::remembering(REQUESTS_KEPT)
    }
}

impl State {
    /// Creates an empty state that remembers the last `requests` finished requests. All servers of a group
    /// must use the same number.
    #[must_use]
    pub fn remembering(requests: u32) -> Self {
        Self {
            topology: Topology::default(),
            requests: Requests::new(requests),
            history: History::default(),
            past: Past::default(),
            credentials: Credentials::default(),
            lowered: None,
            latest: UnixMs::default(),
            shards_founded: 0,
            notes: Notes::default(),
            acknowledged: AcknowledgedPositions::new(),
            timeline_entry: 0,
            touched: GrantVersions::default(),
        }
    }

    /// Validates `command`, from the log entry with this `index` and `leader`, and applies it if it is
    /// accepted. Never panics, whatever the command contains (I1, I12).
    pub fn apply(&mut self, index: u64, leader: LeaderId, command: &Command) -> Applied {
        self.apply_with(Switches::default(), index, leader, command)
    }

    /// Returns the part of the state that data nodes, clients and tools see.
    #[must_use]
    pub const fn topology(&self) -> &Topology {
        &self.topology
    }

    /// Returns the version of the last change to the topology.
    #[must_use]
    pub const fn version(&self) -> Version {
        self.topology.version
    }

    /// Returns the version of the last change to what the primary of `shard` may serve. A node that has
    /// reached this version knows everything that its grant depends on (rule `grant-waits-for-version`).
    #[must_use]
    pub fn grant_version(&self, shard: ShardId) -> Version {
        self.touched.at(shard)
    }

    /// Returns the version of the last change to the configuration of `shard`: the settings that nodes act
    /// on, the function libraries, its `write-safety` override, or the removal of one of its replicas.
    #[must_use]
    pub fn config_version(&self, shard: ShardId) -> Version {
        self.touched.config(shard)
    }

    /// Returns the group's identity, or `None` before the group is founded.
    #[must_use]
    pub const fn group(&self) -> Option<GroupId> {
        self.topology.group
    }

    /// Returns the history of changes.
    #[must_use]
    pub const fn history(&self) -> &History {
        &self.history
    }

    /// Returns up to which position each primary with a WAL is known to have acknowledged writes. A position may be of an earlier epoch.
    #[must_use]
    pub const fn acknowledged(&self) -> &AcknowledgedPositions {
        &self.acknowledged
    }

    /// Returns whether the event `what`, reported by `node`, is already recorded in the history.
    #[must_use]
    pub fn is_noted(&self, shard: ShardId, node: NodeId, what: NodeEvent) -> bool {
        notes::is_noted(self, shard, node, what)
    }

    /// Returns the outcome of a request, if it is still remembered. An `Operation::Batch` has no outcome of
    /// its own, so look up the commands in it.
    #[must_use]
    pub fn outcome_of(&self, request: &RequestId) -> Option<&Outcome> {
        self.requests.find(request).map(|finished| &finished.outcome)
    }

    /// If the lease duration was ever lowered, returns the previous, longer duration, and the version at
    /// which the duration was last set (rule `delay-shorter-lease`).
    #[must_use]
    pub fn lowered_ttl(&self) -> Option<(LoweredTtl, Version)> {
        Some((self.lowered?, self.touched.ttl()))
    }

    /// Returns the duration in milliseconds of the longest lease that any node may still hold (rule
    /// `delay-shorter-lease`). `now` is the caller's wall clock.
    #[must_use]
    pub fn lease_ttl_max_ms(&self, now: UnixMs) -> u64 {
        let set = self.topology.lease_ttl_ms();
        match self.lowered {
            Some(lowered) if now < lowered.until => set.max(lowered.ttl_ms),
            Some(_) | None => set,
        }
    }
}
