//! The model's state, and the properties that must hold in every state.

use super::committed::{Id, Proposal, SHARD, index, member, node};
use capstan_node::log::in_sync::Tracker;
use capstan_proto::env::BootInstant;
use capstan_proto::ids::{AttemptId, BatchNumber, Position, ShardEpoch};
use capstan_proto::in_sync::Member;
use capstan_proto::rules::Rules;
use capstan_proto::topology::Topology;

/// A fault, or a change by an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// Time advances by `stalled-member-timeout`.
    Stall,
    Death,
    /// A proposal or a promotion is sent, and commits at any later time or never.
    Delay,
    HandOver,
    Leave,
    Switch,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    pub(super) nodes: usize,
    pub(super) min_in_sync: u8,
    pub(super) writes: u8,
    pub(super) promotions: u64,
    /// The total number of faults, and the kinds that they may be, in any order.
    pub(super) faults: (u8, &'static [Fault]),
    /// Whether acknowledgements are separate steps, so that they may outlive their sender or their epoch.
    pub(super) late_acks: bool,
    pub(super) rules: Rules,
}

/// A batch, identified by its index in a log and these fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Batch {
    pub(super) epoch: u8,
    /// `false` for the batch that opens an epoch.
    pub(super) is_write: bool,
}

/// How many batches two logs have in common.
pub(super) fn common(one: &[Batch], other: &[Batch]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

/// A log up to its last write.
pub(super) fn written(log: &[Batch]) -> &[Batch] {
    &log[..log.iter().rposition(|batch| batch.is_write).map_or(0, |at| at + 1)]
}

/// A node's role according to the last cluster state that it has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Role {
    Down,
    Idle,
    Leads(ShardEpoch),
    Follows(usize, ShardEpoch),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub(super) incarnation: u64,
    pub(super) role: Role,
    /// The node's log: in memory while it runs, and on disk while it is down.
    pub(super) log: Vec<Batch>,
    /// Whether the disk has lost data, and nothing has been written to it since.
    pub(super) is_in_doubt: bool,
    /// Whether `is_in_doubt` was false when this incarnation started.
    pub(super) was_intact: bool,
    /// The epoch in which the node has caught up, if any.
    pub(super) synced_epoch: Option<ShardEpoch>,
    pub(super) tracker: Tracker,
    /// On a primary, for each replica that has been in contact: its incarnation, and the newest batch that it
    /// has acknowledged.
    pub(super) followers: [Option<(u64, u64)>; 3],
    /// On a primary, the hand-over for which clients are paused, and its candidate.
    pub(super) attempt: Option<(AttemptId, usize)>,
    /// An acknowledgement in flight.
    pub(super) ack: Option<Ack>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Ack {
    pub(super) to: usize,
    pub(super) epoch: ShardEpoch,
    pub(super) incarnation: u64,
    pub(super) batch: u64,
}

impl Node {
    pub(super) fn new(rules: Rules) -> Self {
        Self {
            incarnation: 1,
            role: Role::Idle,
            log: Vec::new(),
            is_in_doubt: false,
            was_intact: false,
            synced_epoch: None,
            tracker: Tracker::new(rules),
            followers: [None; 3],
            attempt: None,
            ack: None,
        }
    }

    pub(super) fn position(&self) -> Option<Position> {
        let batch = BatchNumber(self.log.len() as u64);
        self.log.last().map(|last| Position { epoch: ShardEpoch(last.epoch.into()), batch })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) state: Id,
    pub(super) nodes: Vec<Node>,
    pub(super) late: Option<Proposal>,
    pub(super) now: BootInstant,
    pub(super) writes: u8,
    pub(super) faults: u8,
    pub(super) was_async: bool,
    /// The log up to the last write acknowledged since the shard became strict, limited to what some copy
    /// still has.
    pub(super) acknowledged: Vec<Batch>,
    /// Like `acknowledged`, for the writes that reads have returned.
    pub(super) shown: Vec<Batch>,
}

impl World {
    pub(super) fn incarnation(&self, at: usize) -> Member {
        member(at, self.nodes[at].incarnation)
    }

    /// Returns whether the primary and every member of the in-sync set hold `batches`. A node whose
    /// incarnation has ended, or whose disk has lost data, is exempt here and checked again if it is
    /// promoted.
    pub(super) fn is_kept(&self, topology: &Topology, batches: &[Batch]) -> bool {
        let shard = &topology.shards[&SHARD];
        let primary = Member { node: shard.primary, incarnation: shard.incarnation };
        shard.safety.in_sync.members.iter().chain([&primary]).all(|incarnation| {
            let (at, holder) = (index(incarnation.node), &self.nodes[index(incarnation.node)]);
            let has_ended =
                self.incarnation(at) != *incarnation || holder.role == Role::Down && holder.is_in_doubt;
            has_ended || holder.log.starts_with(batches)
        })
    }

    /// A copy is gone. What it alone had in the shard is lost by nobody's decision.
    pub(super) fn write_off(&mut self, topology: &Topology) {
        let is_in_shard = |at: &usize| topology.nodes[&node(*at)].shard.is_some();
        for told in [&mut self.acknowledged, &mut self.shown] {
            let left = (0..self.nodes.len()).filter(is_in_shard).map(|at| common(&self.nodes[at].log, told));
            let left = written(&told[..left.max().unwrap_or(0)]).len();
            told.truncate(left);
        }
    }
}
