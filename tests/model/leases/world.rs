//! The model's state: the committed states, the leaders, the processes, the messages and the time.
//!
//! It defines which processes *could* execute a command right now. State changes are in `step.rs`.

use capstan_meta::lease::{LeaseHolder, LeaseTable, NodeStatus, RoundId, StreamId};
use capstan_node::view::lease::{Grant, NodeLease, PrimaryRole, StreamNumber};
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{Incarnation, LeaderId, MetaId, NodeId, ShardEpoch, ShardId, SpawnToken, Version};
use capstan_proto::rules::Rules;
use std::collections::BTreeSet;
use std::time::Duration;

/// One big step of time.
pub(super) const BIG: u64 = 1_000_000;
/// One tiny step of time, less than 1% of a lease.
pub(super) const TINY: u64 = BIG / 100;
/// A lease lasts two big steps and a tiny one, so that there is an instant just before its end.
pub(super) const TTL: Duration = Duration::from_nanos(2 * BIG + TINY);

pub(super) const A: NodeId = NodeId([0xa; 20]);
pub(super) const B: NodeId = NodeId([0xb; 20]);
/// The shard that initially owns the modelled slot.
pub(super) const SHARD: ShardId = ShardId([1; 20]);
/// B's shard in the *take* scenario.
pub(super) const OTHER: ShardId = ShardId([2; 20]);

pub(super) fn incarnation(counter: u64) -> Incarnation {
    Incarnation { counter, token: SpawnToken([counter as u8; 16]) }
}

/// Which commands the meta leaders want to commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scenario {
    /// The shard moves to another node or another incarnation.
    Promote,
    /// The slot goes to another shard.
    Take,
}

/// The bounds of one exploration, and the rules in force on each side.
#[derive(Debug, Clone)]
pub(super) struct Bounds {
    pub(super) scenario: Scenario,
    pub(super) big: u64,
    pub(super) tiny: u64,
    /// Maximum number of heartbeats per process.
    pub(super) heartbeats: usize,
    /// Maximum number of times that one heartbeat is delivered.
    pub(super) arrivals: u8,
    /// Maximum number of rounds per leader.
    pub(super) rounds: u8,
    pub(super) commits: usize,
    pub(super) leaders: usize,
    pub(super) second_incarnation: bool,
    /// Whether there is a delay between a version taking effect and every lane having been locked. Commands
    /// run meanwhile.
    pub(super) slow_lanes: bool,
    /// Whether a command that locks a lane first checks the lane's stale flag, and then uses the version in
    /// effect.
    pub(super) flag_honoured: bool,
    /// Whether the command checks that flag again after checking the lease.
    pub(super) rechecks_flag: bool,
    pub(super) meta: Rules,
    pub(super) node: Rules,
    /// Whether owner and lease are checked at the instant of execution (rule `check-under-lane-lock`).
    pub(super) checked_in_lane: bool,
}

/// The owner of the modelled slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Owner {
    Shard,
    Revoked,
    Other,
}

/// The part of the cluster state that the model needs.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Rows {
    /// The registered incarnation of A. B keeps its first incarnation.
    pub(super) incarnation_of_a: u64,
    pub(super) primary: NodeId,
    pub(super) promoted: Incarnation,
    pub(super) epoch: ShardEpoch,
    pub(super) owner: Owner,
}

impl Rows {
    pub(super) fn registered(&self, node: NodeId) -> Incarnation {
        incarnation(if node == A { self.incarnation_of_a } else { 1 })
    }

    pub(super) fn holder(&self) -> LeaseHolder {
        LeaseHolder { node: self.primary, incarnation: self.promoted, shard: SHARD, epoch: self.epoch }
    }

    pub(super) fn standing(&self, story: Scenario, node: NodeId) -> NodeStatus {
        let other = (story == Scenario::Take && node == B).then_some((OTHER, incarnation(1), ShardEpoch(1)));
        let leads = (self.primary == node).then_some((SHARD, self.promoted, self.epoch)).or(other);
        NodeStatus { incarnation: self.registered(node), dead: false, leads }
    }

    pub(super) fn primary_role(
        &self,
        story: Scenario,
        node: NodeId,
        incarnation: Incarnation,
    ) -> Option<PrimaryRole> {
        let standing = self.standing(story, node);
        let (shard, promoted, epoch) = standing.leads?;
        (standing.incarnation == incarnation && promoted == incarnation)
            .then_some(PrimaryRole { shard, epoch })
    }
}

/// A command that a leader proposes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Command {
    /// A's next incarnation registers and replaces this one, after a proof of death or the expiry of its
    /// lease.
    Register(u64),
    Promote {
        to: NodeId,
        incarnation: Incarnation,
        expected: ShardEpoch,
    },
    Revoke,
    Take,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    pub(super) table: LeaseTable,
    pub(super) rounds: u8,
    /// A round that the quorum has confirmed, with the version that was applied then.
    pub(super) read: Option<(RoundId, usize)>,
    /// A proposal whose outcome is not known yet.
    pub(super) proposed: Option<Command>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Process {
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) runs: bool,
    pub(super) lease: NodeLease,
    pub(super) sent: usize,
    /// The version since which every lane has been locked once, as an index into the history. `None` before
    /// the first.
    pub(super) lanes: Option<usize>,
    /// Whether an admitted command is still running under its lease and holding its lane.
    pub(super) running: bool,
    /// Whether a command locked its lane while this node owned the slot, and has not checked the lease yet.
    /// Used only if the lane is not rechecked.
    pub(super) taken: bool,
    /// Whether a command was admitted and has not executed yet. Used only if the check is not made under the
    /// lane lock.
    pub(super) admitted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Beat {
    pub(super) to: usize,
    pub(super) heartbeat: capstan_meta::lease::Heartbeat,
    pub(super) arrived: u8,
}

/// A grant in flight to a process. It is never removed from the network, so it may arrive late, twice, or
/// never.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Reply {
    pub(super) to: usize,
    pub(super) stream: StreamNumber,
    pub(super) sequence: u64,
    pub(super) grant: Grant,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) big: u64,
    pub(super) tiny: u64,
    pub(super) history: Vec<Rows>,
    pub(super) leaders: Vec<Leader>,
    pub(super) processes: Vec<Process>,
    pub(super) beats: Vec<Beat>,
    pub(super) replies: BTreeSet<Reply>,
}

/// History index to version: the first state has version 1.
pub(super) fn version(index: usize) -> Version {
    Version { generation: 0, index: index as u64 + 1 }
}

/// A stream that process `from` keeps to leader `to`, as the server and as the node number it.
pub(super) fn stream(from: usize, to: usize) -> (StreamId, StreamNumber) {
    let number = (10 * from + to) as u64;
    (StreamId(number), StreamNumber(number))
}

impl Process {
    fn new(node: NodeId, counter: u64, rules: Rules) -> Self {
        let incarnation = incarnation(counter);
        Self {
            node,
            incarnation,
            runs: true,
            lease: NodeLease::new(node, incarnation, rules),
            sent: 0,
            lanes: None,
            running: false,
            taken: false,
            admitted: false,
        }
    }
}

impl World {
    pub(super) fn start(bounds: &Bounds) -> Self {
        let rows = Rows {
            incarnation_of_a: 1,
            primary: A,
            promoted: incarnation(1),
            epoch: ShardEpoch(1),
            owner: Owner::Shard,
        };
        let mut processes = vec![Process::new(A, 1, bounds.node), Process::new(B, 1, bounds.node)];
        for process in &mut processes {
            let primary_role = rows.primary_role(bounds.scenario, process.node, process.incarnation);
            process.lease.reach(version(0), primary_role);
            process.lease.in_force(version(0));
            process.lease.settled(version(0));
            process.lanes = Some(0);
        }
        let mut world = Self {
            big: 0,
            tiny: 0,
            history: vec![rows],
            leaders: Vec::new(),
            processes,
            beats: Vec::new(),
            replies: BTreeSet::new(),
        };
        world.elect(bounds);
        world
    }

    pub(super) fn elect(&mut self, bounds: &Bounds) {
        let number = self.leaders.len() as u64 + 1;
        let id = LeaderId { term: number, node: MetaId(number) };
        let table = LeaseTable::new(id, self.now_of_leaders(), bounds.meta);
        self.leaders.push(Leader { table, rounds: 0, read: None, proposed: None });
    }

    /// Starts A's next incarnation: in the same directory after the old process has exited, or in a copy
    /// elsewhere while the old process still runs.
    pub(super) fn spawn(&mut self, bounds: &Bounds) {
        self.processes.push(Process::new(A, 2, bounds.node));
    }

    pub(super) fn now(&self) -> BootInstant {
        BootInstant(self.big * BIG + self.tiny * TINY)
    }

    /// The leaders' clocks run 20% faster than the nodes' and count from another instant.
    pub(super) fn now_of_leaders(&self) -> BootInstant {
        BootInstant(7 * BIG + self.now().0 / 100 * 120)
    }

    pub(super) fn rows(&self) -> &Rows {
        self.history.last().expect("the history begins with a first state")
    }

    /// Whether a process may execute a command for the slot at this instant.
    pub(super) fn may_execute(&self, bounds: &Bounds, process: &Process) -> bool {
        if process.admitted && !bounds.checked_in_lane {
            return process.runs;
        }
        let goes_on = process.running || (process.taken && process.lease.holds(self.now()));
        goes_on || self.lets_in(bounds, process)
    }

    /// Owner, role and lease, as a lane checks them.
    pub(super) fn lets_in(&self, bounds: &Bounds, process: &Process) -> bool {
        // The worst case for I4: B always holds a lease for its own shard.
        let holds = |shard| shard == OTHER || process.lease.holds(self.now());
        process.runs && self.owned(bounds, process).is_some_and(holds)
    }

    /// The shard under which the slot is this process's own, as whoever takes the lane now finds it.
    pub(super) fn owned(&self, bounds: &Bounds, process: &Process) -> Option<ShardId> {
        let in_force = (process.lease.reached().index as usize).checked_sub(1);
        let index = if bounds.flag_honoured { in_force } else { process.lanes };
        let rows = &self.history[index?];
        let shard = match rows.owner {
            Owner::Shard => SHARD,
            Owner::Revoked => return None,
            Owner::Other => OTHER,
        };
        let primary_role = rows.primary_role(bounds.scenario, process.node, process.incarnation)?;
        (primary_role.shard == shard).then_some(shard)
    }

    /// A command that outlasts its lease is not answered (rule `reply-under-lease`), so it does not count as
    /// running any more.
    pub(super) fn forget_what_outlasts_its_lease(&mut self) {
        let now = self.now();
        for process in &mut self.processes {
            process.running &= process.lease.holds(now);
        }
    }

    /// I4.
    pub(super) fn one_server_at_a_time(&self, bounds: &Bounds) -> bool {
        self.processes.iter().filter(|process| self.may_execute(bounds, process)).count() <= 1
    }

    /// The instant at which a process may execute, for the runs that must exist.
    pub(super) fn serves(&self, bounds: &Bounds, process: usize) -> bool {
        self.processes.get(process).is_some_and(|process| self.may_execute(bounds, process))
    }
}
