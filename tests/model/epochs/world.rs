//! The model's state and properties: the true contents of the logs, and the roles. State changes are in
//! `step.rs`.

use bytes::BytesMut;
use capstan_node::log::ring::{EpochStart, Ring};
use capstan_node::log::{Frame, Kind};
use capstan_node::store::frame::FRAME_HEADER_BYTES;
use capstan_proto::ids::{BatchNumber, NodeId, Position, ShardEpoch};
use capstan_proto::rules::Rules;

/// Number of nodes in the shard. The first is the initial primary.
pub(super) const NODES: usize = 3;

/// The bounds of one exploration, and the rules in force.
#[derive(Debug, Clone)]
pub(super) struct Bounds {
    /// Maximum number of batches that writes create.
    pub(super) writes: u8,
    /// Maximum number of promotions.
    pub(super) promotions: u64,
    /// Maximum number of replicas that become unreachable. Primaries do not count.
    pub(super) losses: u8,
    pub(super) rules: Rules,
}

/// A batch and the node that created it. Two batches with the same position and different makers would be
/// diverging histories.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Batch {
    pub(super) position: Position,
    pub(super) maker: usize,
}

/// A node's role in the shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Role {
    /// Chosen for promotion, but has not opened its epoch yet.
    Chosen,
    /// The serving primary.
    Primary,
    /// A replica that is not attached to a primary yet.
    Replica,
    /// A replica that receives batches from the current epoch's primary.
    Follows,
    /// Unreachable. The node keeps its log.
    Away,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub(super) role: Role,
    /// All batches that the node's data reflects, oldest first.
    pub(super) log: Vec<Batch>,
    /// Number of those batches that arrived by full sync.
    pub(super) copied: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct World {
    pub(super) epoch: ShardEpoch,
    pub(super) nodes: Vec<Node>,
    pub(super) writes: u8,
    pub(super) losses: u8,
    /// The log of the newest primary that has served, as of the last time it served.
    pub(super) served: Vec<Batch>,
    /// A node that lacks part of `served` was promoted while another candidate had all of it.
    pub(super) undone: bool,
    /// The ring decided wrongly: it continued a log that is not a prefix, required a full sync for a prefix,
    /// or rejected the next frame.
    pub(super) misjudged: bool,
    pub(super) diverged: bool,
}

/// The id of a node, for the planner.
pub(super) fn id(number: usize) -> NodeId {
    NodeId([number as u8 + 1; 20])
}

pub(super) fn frame(position: Position) -> Frame {
    Frame::seal(BytesMut::zeroed(FRAME_HEADER_BYTES), position, Kind::Effects, 0)
}

impl Node {
    pub(super) fn last(&self) -> Position {
        self.log.last().map_or_else(Position::default, |batch| batch.position)
    }

    /// The number of the batch that it would make next.
    pub(super) fn next(&self) -> BatchNumber {
        BatchNumber(self.last().batch.0 + 1)
    }

    /// The product's log with this content; nothing if it would not take a frame.
    pub(super) fn ring(&self) -> Option<Ring> {
        let mut ring = Ring::new(1 << 20);
        if let Some(last) = self.log[..self.copied].last() {
            let mut starts: Vec<EpochStart> = Vec::new();
            for Batch { position, .. } in &self.log[..self.copied] {
                if starts.last().is_none_or(|start| start.epoch != position.epoch) {
                    starts.push(EpochStart { epoch: position.epoch, first: position.batch });
                }
            }
            ring.start_over(last.position, starts);
        }
        self.log[self.copied..].iter().try_for_each(|batch| ring.append(frame(batch.position))).ok()?;
        Some(ring)
    }
}

impl World {
    /// The first node leads, the others follow it; nothing was written but the batch that opened the first
    /// epoch.
    pub(super) fn start() -> Self {
        let epoch = ShardEpoch(1);
        let opened = Batch { position: Position { epoch, batch: BatchNumber(1) }, maker: 0 };
        let node = |number| {
            let role = if number == 0 { Role::Primary } else { Role::Follows };
            Node { role, log: vec![opened], copied: 0 }
        };
        Self {
            epoch,
            nodes: (0..NODES).map(node).collect(),
            writes: 0,
            losses: 0,
            served: vec![opened],
            undone: false,
            misjudged: false,
            diverged: false,
        }
    }

    pub(super) fn primary(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.role == Role::Primary)
    }

    /// Whether nobody leads: the last primary is away, and its lease is over.
    pub(super) fn is_vacant(&self) -> bool {
        !self.nodes.iter().any(|node| matches!(node.role, Role::Primary | Role::Chosen))
    }

    /// I6.
    pub(super) fn logs_agree(&self) -> bool {
        let shared = |one: &Node, other: &Node| {
            let common = one.log.iter().rev().find_map(|batch| {
                let at = other.log.iter().position(|theirs| theirs.position == batch.position)?;
                Some((one.log.iter().position(|ours| ours == batch)?, at))
            });
            common.is_none_or(|(ours, theirs)| one.log[..=ours] == other.log[..=theirs])
        };
        self.nodes.iter().all(|one| self.nodes.iter().all(|other| shared(one, other)))
    }

    /// rule `batch-opens-epoch`: who serves stands above every log that lacks something of what it has.
    pub(super) fn the_primary_is_highest(&self) -> bool {
        let Some(primary) = self.primary().map(|at| &self.nodes[at]) else { return true };
        self.nodes.iter().all(|node| node.log.starts_with(&primary.log) || node.last() < primary.last())
    }
}
