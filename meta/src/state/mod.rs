//! The cluster state: a plain value, changed by one pure, total function.
//!
//! `apply(state, entry, command) -> (state, outcome, changed rows)`. No clock, no chance, no I/O (I1): time and random
//! ids travel inside commands. Every command is judged before anything is touched, so a rejection changes nothing but
//! the table of finished requests. A command is judged in one file of its own kind: [`members`], [`slots`],
//! [`failover`], [`holders`], [`in_sync`], [`planned`], [`migrations`], [`replicas`], [`asked`], [`layout`], [`notes`], [`settings`], [`libraries`], [`users`], [`access`], [`levels`], [`restore`]; [`apply`] orders the steps; [`invariants`] says what must hold
//! after each. What two releases that read one log must agree on is in [`levels`].

mod access;
mod apply;
mod asked;
mod change;
mod codes;
mod command;
mod failover;
mod history;
pub mod holders;
pub mod in_sync;
pub mod invariants;
pub(crate) mod layout;
mod levels;
mod libraries;
mod members;
mod message;
mod migrations;
mod notes;
mod outcome;
mod past;
mod planned;
mod planted;
mod rejection;
pub(crate) mod replicas;
mod requests;
mod restore;
mod settings;
mod slots;
mod snapshot;
mod stored;
mod touched;
mod users;

#[cfg(test)]
mod tests;

pub use access::Credentials;
pub use apply::BATCH_MAX;
pub(crate) use asked::read as read_asked;
pub use asked::{Ask, Side};
pub use change::LoweredTtl;
pub use command::{
    Body, Command, Consent, Draining, Fence, JoinRole, LeaseOver, NodeUpdate, Noted, Promote, Register,
};
pub use history::{Event, History, Subject};
pub use layout::LayoutChange;
pub use message::Message;
pub use migrations::{End, MIGRATIONS_MAX, Request};
pub use outcome::{Applied, Done, Outcome};
pub use past::NotKept;
pub use planted::{Bug, Planted, Switches};
pub use rejection::Rejection;
pub use replicas::ReplicaMove;
pub use requests::REQUESTS_KEPT;
pub(crate) use restore::LEAP;
pub use restore::Restore;
pub use snapshot::{BadSnapshot, SNAPSHOT_FORMAT};

use capstan_proto::env::UnixMs;
use capstan_proto::ids::{GroupId, LeaderId, NodeId, RequestId, ShardId, Version};
use capstan_proto::topology::Topology;
use notes::Notes;
use past::Past;
use requests::Requests;
use touched::Touched;

/// The most data nodes that one group knows.
pub const NODES_MAX: usize = 2000;
/// The folder of a life that was declared lost, from the fifth level on: nobody waits for what was in it.
pub(crate) const FOLDER_LOST: (u64, u64) = (0, u64::MAX);
/// The most shards of a cluster.
pub const SHARDS_MAX: usize = 1000;
/// The most replicas of a shard.
pub const REPLICAS_MAX: usize = 32;

/// The one authoritative record of a cluster.
///
/// *Invariants:* those of [`invariants::well_formed`]. Its size is bounded: nodes, shards, replicas, settings, texts,
/// finished requests and events all have limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct State {
    topology: Topology,
    requests: Requests,
    history: History,
    past: Past,
    credentials: Credentials,
    lowered: Option<LoweredTtl>,
    /// The latest time that a command carried: the wall clocks of leaders differ, and this one never runs back.
    latest: UnixMs,
    /// How many shards were ever founded: the number of the newest.
    shards_founded: u32,
    notes: Notes,
    touched: Touched,
}

impl Default for State {
    fn default() -> Self {
        Self::remembering(REQUESTS_KEPT)
    }
}

impl State {
    /// An empty state that remembers this many finished requests. All servers of a group use the same number.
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
            touched: Touched::default(),
        }
    }

    /// Judges a command of the log entry with this index and leader id, and does it if it is accepted. Total: it
    /// never panics, whatever the command says (I1, I12).
    pub fn apply(&mut self, index: u64, leader: LeaderId, command: &Command) -> Applied {
        self.apply_with(Switches::default(), index, leader, command)
    }

    /// What data nodes, clients and tools see.
    #[must_use]
    pub const fn topology(&self) -> &Topology {
        &self.topology
    }

    /// The version of the last change of the topology.
    #[must_use]
    pub const fn version(&self) -> Version {
        self.topology.version
    }

    /// The version of the last change in what the primary of a shard may serve: a copy of the state that has reached it
    /// knows all that a grant rests on (rule `grant-waits-for-version`).
    #[must_use]
    pub fn touched(&self, shard: ShardId) -> Version {
        self.touched.at(shard)
    }

    /// The group's identity, once it is founded.
    #[must_use]
    pub const fn group(&self) -> Option<GroupId> {
        self.topology.group
    }

    /// What was changed, when, by whom, why.
    #[must_use]
    pub const fn history(&self) -> &History {
        &self.history
    }

    /// Whether this note of a node was written into the history already.
    #[must_use]
    pub fn is_noted(&self, shard: ShardId, node: NodeId, what: Noted) -> bool {
        notes::is_noted(self, shard, node, what)
    }

    /// What became of a request, as long as it is remembered. A batch has no outcome of its own: ask for its members.
    #[must_use]
    pub fn outcome_of(&self, request: &RequestId) -> Option<&Outcome> {
        self.requests.find(request).map(|finished| &finished.outcome)
    }

    /// The TTL that was lowered last, and the version at which the TTL was last set (rule `delay-shorter-lease`).
    #[must_use]
    pub fn lowered_ttl(&self) -> Option<(LoweredTtl, Version)> {
        Some((self.lowered?, self.touched.ttl()))
    }

    /// The longest lease that any node may still hold, milliseconds (rule `delay-shorter-lease`). `now` is the asker's wall clock.
    #[must_use]
    pub fn lease_ttl_max_ms(&self, now: UnixMs) -> u64 {
        let set = self.topology.lease_ttl_ms();
        match self.lowered {
            Some(lowered) if now < lowered.until => set.max(lowered.ttl_ms),
            Some(_) | None => set,
        }
    }
}
