//! The model's bounds and state. State changes are in `step.rs`.

use super::committed::{List, Node, OperationId, StateId};
use capstan_meta::lease::LeaseTable;
use capstan_meta::planner::LastHeartbeat;
use capstan_meta::planner::witnesses::Fences;
use capstan_node::view::lease::NodeLease;
use capstan_node::view::witness::WitnessState;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::NodeId;
use capstan_proto::level::Level;
use capstan_proto::rules::Rules;
use capstan_proto::timing::PROMISE_MS;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

/// What happens to a witness. Each fault is recorded in the cluster state at once, which is the worst case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Fault {
    /// The process exits, and its supervisor reports that.
    Exit,
    /// The process exits, and the next incarnation registers from the same directory in the same boot.
    Restart,
    /// The process keeps running, and a copy of its directory registers on another host.
    Copied,
    /// Like `Copied`, but the whole machine is cloned, which looks like a reboot.
    Cloned,
    /// Like `Copied`. The copy's host is then powered off, and an operator states that.
    CopyPoweredOff,
    /// The process keeps running, and an operator declares the node lost.
    Lost,
}

/// A command that replaces the primary, and relies on its lease having expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Replacement {
    Promotion(Node),
    /// A copy of the primary's directory registers.
    Registration,
    /// An operator declares the primary lost.
    Lost,
}

/// How many more times each kind of step may happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct Budget {
    pub(super) ticks: u8,
    pub(super) grants: u8,
    pub(super) proposals: u8,
    pub(super) fences: u8,
    pub(super) lifts: u8,
    /// Commands that commit at any later time, or never.
    pub(super) delays: u8,
    pub(super) elections: u8,
    pub(super) faults: u8,
}

/// The bounds of one exploration, and the rules in force in each part.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    pub(super) level: Level,
    /// The witnesses at the start.
    pub(super) listed: List,
    /// The nodes that take steps as witnesses.
    pub(super) witnesses: &'static [Node],
    /// The lists that the primary may propose.
    pub(super) lists: &'static [List],
    pub(super) faults: &'static [Fault],
    pub(super) replacements: &'static [Replacement],
    pub(super) budget: Budget,
    /// The length of a tick on the primary's clock.
    pub(super) tick_ms: u64,
    /// Whether a node's copy skips to the newest version. Otherwise it passes through every version.
    pub(super) skips_versions: bool,
    pub(super) node: Rules,
    pub(super) planner: Rules,
    pub(super) apply: Rules,
}

impl Default for Bounds {
    /// Returns bounds in which A and B are the witnesses, and nothing happens.
    fn default() -> Self {
        Self {
            level: Level::SEVENTH,
            listed: Some(&[Node::A, Node::B]),
            witnesses: &[Node::A, Node::B],
            lists: &[],
            faults: &[],
            replacements: &[Replacement::Promotion(Node::B)],
            budget: Budget::default(),
            tick_ms: PROMISE_MS,
            skips_versions: false,
            node: Rules::ALL,
            planner: Rules::ALL,
            apply: Rules::ALL,
        }
    }
}

/// A part of the world that is shared between worlds, with its hash. Most steps change only one part, so this
/// saves copying and hashing the others.
#[derive(Debug, Clone)]
pub(super) struct Part<T>(u64, Arc<T>);

impl<T: Clone + Hash> Part<T> {
    pub(super) fn new(value: T) -> Self {
        let mut hasher = DefaultHasher::new();
        value.hash(&mut hasher);
        Self(hasher.finish(), Arc::new(value))
    }

    /// Replaces the value with a changed copy, and returns the result of `change`.
    pub(super) fn update<R>(&mut self, change: impl FnOnce(&mut T) -> R) -> R {
        let mut value = T::clone(&self.1);
        let result = change(&mut value);
        *self = Self::new(value);
        result
    }
}

impl<T> Deref for Part<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.1
    }
}

/// Parts are compared by their hashes, as the checker compares worlds.
impl<T> PartialEq for Part<T> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl<T> Hash for Part<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.0.hash(hasher);
    }
}

/// A witness's process.
#[derive(Debug, Clone, Hash)]
pub(super) struct Witness {
    pub(super) state: WitnessState,
    /// The witness's copy of the cluster state.
    pub(super) copy: StateId,
}

/// The current meta leader.
#[derive(Debug, Clone, Hash)]
pub(super) struct Leader {
    pub(super) table: LeaseTable,
    pub(super) fences: Fences,
    /// The last heartbeat of each witness.
    pub(super) heartbeats: BTreeMap<NodeId, LastHeartbeat>,
    /// The confirmation of the fence, if the planner has decided on it.
    pub(super) confirmation: Option<OperationId>,
    /// Whether the planner holds that the primary has stopped.
    pub(super) may_replace: bool,
}

/// A command that the leader has proposed, and whose outcome is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Pending {
    pub(super) operation: OperationId,
    /// Set if the command replaces the primary, which gets no grant until the outcome is known.
    pub(super) replacement: Option<Replacement>,
}

#[derive(Debug, Clone, PartialEq, Hash)]
pub(super) struct World {
    /// The time on the primary's clock.
    pub(super) now_ms: u64,
    pub(super) budget: Budget,
    /// The committed states, from the oldest one that some node has not seen. The last is the newest.
    pub(super) history: Vec<StateId>,
    /// For each node, the number of states at the end of `history` that it has not seen.
    pub(super) behind: [u8; 3],
    pub(super) primary: Part<NodeLease>,
    /// The processes of A and B, unless they have exited.
    pub(super) witnesses: [Option<Part<Witness>>; 2],
    pub(super) leader: Part<Leader>,
    pub(super) late: Option<Pending>,
    /// Whether a committed command has replaced the primary.
    pub(super) is_replaced: bool,
}

impl World {
    /// Returns the newest committed state.
    pub(super) fn newest(&self) -> StateId {
        self.history[self.history.len() - 1]
    }

    pub(super) const fn primary_clock(&self) -> BootInstant {
        BootInstant(self.now_ms * 1_000_000)
    }

    /// Returns the time of the witnesses and the leader. Their clocks run 20% faster than the primary's, and
    /// started an hour earlier.
    pub(super) const fn other_clocks(&self) -> BootInstant {
        BootInstant(3_600_000_000_000 + self.now_ms * 1_200_000)
    }

    /// Returns whether the primary could execute a command now.
    pub(super) fn serves(&self) -> bool {
        self.primary.holds(self.primary_clock())
    }

    /// I4. Once the primary is replaced, its successor can get a grant without any delay.
    pub(super) fn has_one_server(&self) -> bool {
        !(self.is_replaced && self.serves())
    }
}
