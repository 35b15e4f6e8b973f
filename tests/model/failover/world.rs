//! The model's state: the committed state, the leaders, the processes and the time.
//!
//! It defines which processes *could* execute a command right now, and the properties to check. State changes
//! are in `step.rs` and `transitions.rs`.

use super::committed::{Committed, Id, nth_incarnation};
use capstan_meta::lease::{LeaseHolder, LeaseTable};
use capstan_meta::planner::{LastHeartbeat, PositionQuery};
use capstan_meta::state::Fence;
use capstan_node::view::lease::{NodeLease, PrimaryRole};
use capstan_node::view::role::{Attempt, ShardRole};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{AttemptId, Incarnation, LeaderId, MetaId, NodeId, ShardEpoch, ShardId};
use capstan_proto::rules::Rules;
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const A: NodeId = NodeId([0xa; 20]);
pub(super) const B: NodeId = NodeId([0xb; 20]);
pub(super) const SHARD: ShardId = ShardId([1; 20]);
pub(super) const LEADER: LeaderId = LeaderId { term: 1, node: MetaId(1) };
/// One step of time. A lease is fresh within one step. After one step, reports are stale and requests time
/// out. After two, a lease has expired by the leader's count, including the 20% margin.
pub(super) const STEP: Duration = Duration::from_millis(1900);
pub(super) const TTL: Duration = Duration::from_millis(3000);

/// The events of an exploration, besides heartbeats, rounds and elections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scenario {
    /// Processes exit and restart, and directories are copied.
    Deaths,
    /// A planned failover under writes.
    Attempts,
}

/// The bounds of one exploration, and the rules in force on each side.
#[derive(Debug, Clone)]
pub(super) struct Bounds {
    pub(super) scenario: Scenario,
    pub(super) time: u64,
    /// Maximum number of heartbeats per process.
    pub(super) beats: u8,
    pub(super) leaders: usize,
    /// Maximum number of process exits.
    pub(super) deaths: u8,
    /// Maximum number of incarnations after the first two.
    pub(super) incarnations: usize,
    pub(super) writes: u8,
    /// Maximum number of planned failovers that an operator starts.
    pub(super) attempts: u8,
    pub(super) meta: Rules,
    pub(super) node: Rules,
}

/// A proposed promotion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Proposed {
    pub(super) by: LeaderId,
    pub(super) old: LeaseHolder,
    pub(super) candidate: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) fence: Proof,
    pub(super) attempt: Option<AttemptId>,
    /// Whether no complete copy is left, so that the candidate is promoted without data.
    pub(super) empty: bool,
}

/// [`Fence`], hashable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Proof {
    Dead,
    LeaseOver,
    HandedOver,
}

impl From<Fence> for Proof {
    fn from(fence: Fence) -> Self {
        match fence {
            Fence::ProvenDead => Self::Dead,
            Fence::LeaseOver => Self::LeaseOver,
            Fence::HandedOver => Self::HandedOver,
        }
    }
}

impl From<Proof> for Fence {
    fn from(proof: Proof) -> Self {
        match proof {
            Proof::Dead => Self::ProvenDead,
            Proof::LeaseOver => Self::LeaseOver,
            Proof::HandedOver => Self::HandedOver,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    pub(super) id: LeaderId,
    pub(super) table: LeaseTable,
    pub(super) reports: BTreeMap<NodeId, LastHeartbeat>,
    pub(super) heard: u64,
    pub(super) asked: BTreeMap<ShardId, PositionQuery>,
    pub(super) attempts: BTreeMap<ShardId, (AttemptId, BootInstant)>,
    /// A proposal whose outcome is not known yet.
    pub(super) pending: Option<Proposed>,
}

/// A primary's pause of its clients for a planned failover (rule `commit-ends-attempt`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Hold {
    pub(super) attempt: Attempt,
    /// The primary's leadership of the shard when the pause began.
    pub(super) primary_role: Option<PrimaryRole>,
    pub(super) since: u64,
    /// Whether the primary has released its lease and reported that the candidate has all writes.
    pub(super) handed_over: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Process {
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) copied: bool,
    pub(super) runs: bool,
    pub(super) lease: NodeLease,
    /// The newest committed state that the process has received.
    pub(super) knows: Id,
    /// The state in effect for its lanes and clients: `knows`, or the state before it.
    pub(super) in_force: Id,
    pub(super) beats: u8,
    /// Whether the process actually has a complete copy.
    pub(super) has_copy: bool,
    /// Number of writes in the process's data.
    pub(super) writes: u8,
    pub(super) hold: Option<Hold>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) time: u64,
    pub(super) state: Id,
    pub(super) leaders: Vec<Leader>,
    /// Promotions whose leader was replaced before it learned the outcome. They may still commit.
    pub(super) late: Vec<Proposed>,
    pub(super) processes: Vec<Process>,
    /// Number of writes that a primary has acknowledged.
    pub(super) acknowledged: u8,
    pub(super) begun: u8,
    pub(super) deaths: u8,
    /// Whether a promotion has reported data loss.
    pub(super) loss_reported: bool,
    /// Whether the most recent promotion was a planned one.
    pub(super) planned: bool,
}

impl Process {
    pub(super) fn new(node: NodeId, counter: u64, copied: bool, knows: Id, rules: Rules) -> Self {
        let incarnation = nth_incarnation(node, counter);
        Self {
            node,
            incarnation,
            copied,
            runs: true,
            lease: NodeLease::new(node, incarnation, rules),
            knows,
            in_force: knows,
            beats: 0,
            has_copy: counter == 1,
            writes: 0,
            hold: None,
        }
    }

    /// Whether it may execute a command now: it leads by its own copy of the state, holds a lease, holds no
    /// clients.
    pub(super) fn serves(&self, now: BootInstant) -> bool {
        self.runs && self.lease.holds(now) && self.lease.primary_role().is_some() && self.hold.is_none()
    }
}

impl World {
    pub(super) fn start(bounds: &Bounds, committed: &Committed) -> Self {
        let state = committed.first();
        let process = |node| Process::new(node, 1, false, state, bounds.node);
        let mut world = Self {
            time: 0,
            state,
            leaders: Vec::new(),
            late: Vec::new(),
            processes: vec![process(A), process(B)],
            acknowledged: 0,
            begun: 0,
            deaths: 0,
            loss_reported: false,
            planned: false,
        };
        for number in 0..world.processes.len() {
            world.learn(number, committed);
            world.put_in_force(number, committed);
        }
        world.elect(bounds);
        world
    }

    pub(super) fn elect(&mut self, bounds: &Bounds) {
        let number = self.leaders.len() as u64 + 1;
        let id = LeaderId { term: number, node: MetaId(number) };
        let table = LeaseTable::new(id, self.now(), bounds.meta);
        self.leaders.push(Leader {
            id,
            table,
            reports: BTreeMap::new(),
            heard: 0,
            asked: BTreeMap::new(),
            attempts: BTreeMap::new(),
            pending: None,
        });
    }

    pub(super) fn now(&self) -> BootInstant {
        BootInstant(self.time * STEP.as_nanos() as u64 + 1)
    }

    pub(super) fn serving(&self) -> impl Iterator<Item = &Process> {
        let now = self.now();
        self.processes.iter().filter(move |process| process.serves(now))
    }

    /// I4.
    pub(super) fn one_server_at_a_time(&self) -> bool {
        self.serving().count() <= 1
    }

    /// rule `validate-promotion`: who serves has a complete copy, unless the loss was said.
    pub(super) fn copies_are_whole(&self) -> bool {
        self.loss_reported || self.serving().all(|process| process.has_copy)
    }

    /// rule `commit-ends-attempt`: a lease is given up for an attempt that stands, by what the process knows,
    /// and for no other.
    pub(super) fn nobody_gives_up_for_an_attempt_that_has_ended(&self, committed: &Committed) -> bool {
        self.processes.iter().all(|process| match process.lease.handed_over() {
            None => true,
            given_up => {
                let state = committed.state(process.knows);
                let duty = ShardRole::of(state.topology(), process.node, process.incarnation);
                duty.attempt().map(|attempt| attempt.id) == given_up
            }
        })
    }

    /// I10: after a planned failover the new primary has every acknowledged write.
    pub(super) fn nothing_is_lost(&self) -> bool {
        let first = ShardEpoch(1);
        let led = |process: &&Process| {
            process.lease.primary_role().is_some_and(|primary_role| primary_role.epoch > first)
        };
        !self.planned || self.serving().filter(led).all(|process| process.writes >= self.acknowledged)
    }
}
