//! The state of the model, and what must hold in each.

use super::committed::{Id, SHARD, Wish, index, member, node};
use capstan_node::log::in_sync::Tracker;
use capstan_proto::env::Boot;
use capstan_proto::ids::{AttemptId, BatchNumber, Position, ShardEpoch};
use capstan_proto::in_sync::Member;
use capstan_proto::rules::Rules;
use capstan_proto::topology::Topology;

/// What may go wrong, or be changed by an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// Time passes for as long as `stalled-member-timeout`.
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
    /// How many faults there are in all, in any order and mix of these kinds.
    pub(super) faults: (u8, &'static [Fault]),
    /// Acknowledgements take a step of their own, and may outlive their sender or their epoch.
    pub(super) late_acks: bool,
    pub(super) rules: Rules,
}

/// A batch is known by its place in a log and by this.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Batch {
    pub(super) epoch: u8,
    /// Else it opens its epoch.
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

/// What a node is by the last cluster state that it has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Role {
    Down,
    Idle,
    Leads(ShardEpoch),
    Follows(usize, ShardEpoch),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub(super) life: u64,
    pub(super) role: Role,
    /// In memory while it runs, and on its disk while it does not.
    pub(super) log: Vec<Batch>,
    /// Its disk has lost something, and nothing was written to it since.
    pub(super) is_in_doubt: bool,
    /// That was not so when this life began.
    pub(super) was_intact: bool,
    /// The epoch in which it has caught up.
    pub(super) whole_of: Option<ShardEpoch>,
    pub(super) tracker: Tracker,
    /// As a primary: the life of each replica that it has heard, and the newest batch that this has acknowledged.
    pub(super) followers: [Option<(u64, u64)>; 3],
    /// As a primary: the hand-over for which it holds its clients, and the candidate.
    pub(super) attempt: Option<(AttemptId, usize)>,
    /// An acknowledgement that is under way.
    pub(super) ack: Option<Ack>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Ack {
    pub(super) to: usize,
    pub(super) epoch: ShardEpoch,
    pub(super) life: u64,
    pub(super) batch: u64,
}

impl Node {
    pub(super) fn new(rules: Rules) -> Self {
        Self {
            life: 1,
            role: Role::Idle,
            log: Vec::new(),
            is_in_doubt: false,
            was_intact: false,
            whole_of: None,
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
    pub(super) late: Option<Wish>,
    pub(super) now: Boot,
    pub(super) writes: u8,
    pub(super) faults: u8,
    pub(super) was_async: bool,
    /// The log up to the last write that was acknowledged since the shard became strict, as far as any copy of it is left.
    pub(super) acknowledged: Vec<Batch>,
    /// The same for what reads have shown.
    pub(super) shown: Vec<Batch>,
}

impl World {
    pub(super) fn life(&self, at: usize) -> Member {
        member(at, self.nodes[at].life)
    }

    /// Whether the primary and every member of the in-sync set hold these batches. One whose life has ended, or whose disk has
    /// lost something, is asked again if it is promoted.
    pub(super) fn is_kept(&self, topology: &Topology, batches: &[Batch]) -> bool {
        let shard = &topology.shards[&SHARD];
        let primary = Member { node: shard.primary, incarnation: shard.incarnation };
        shard.safety.in_sync.members.iter().chain([&primary]).all(|life| {
            let (at, holder) = (index(life.node), &self.nodes[index(life.node)]);
            let has_ended = self.life(at) != *life || holder.role == Role::Down && holder.is_in_doubt;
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
