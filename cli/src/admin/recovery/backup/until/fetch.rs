//! A shard's log, a segment at a time, from whichever node has the next batch on its disk.
//!
//! The present primary says where each epoch began. That gives every batch its position, and a frame with that position is the
//! right one wherever it is found (I6): a tail that a failover has given up is never asked for.

use crate::admin::peer::{Frame, Peer, Reply, Request, wire};
use crate::admin::view::View;
use crate::args::options::Ask;
use crate::output::Ended;
use capstan_proto::ids::{BatchNumber, NodeId, Position, ShardId};
use capstan_proto::topology::ShardRow;

/// The first batch of each epoch.
pub(super) struct Lineage(pub(super) Vec<Position>);

impl Lineage {
    pub(super) fn position(&self, batch: u64) -> Option<Position> {
        let start = self.0.iter().rfind(|start| start.batch.0 <= batch)?;
        Some(Position { epoch: start.epoch, batch: BatchNumber(batch) })
    }

    /// Those that follow a batch and each other in this log.
    fn behind(&self, mut batch: u64, frames: impl Iterator<Item = Frame>) -> Vec<Frame> {
        let follows = |frame: &Frame| {
            batch = batch.saturating_add(1);
            self.position(batch) == Some(frame.position())
        };
        frames.take_while(follows).collect()
    }
}

pub(super) struct Fetch<'a> {
    ask: &'a Ask,
    view: &'a View,
    shard: ShardId,
    lineage: &'a Lineage,
    /// Whoever gave last, the members, and then all others: they may have been members.
    nodes: Vec<NodeId>,
    /// What has become of those that are not asked again.
    pub(super) failures: Vec<String>,
}

impl<'a> Fetch<'a> {
    pub(super) fn new(ask: &'a Ask, view: &'a View, shard: &ShardRow, lineage: &'a Lineage) -> Self {
        let mut nodes =
            Vec::from_iter(view.topology.nodes.values().filter(|row| !row.dead).map(|row| row.id));
        nodes.sort_by_key(|node| (*node != shard.primary, !shard.replicas.contains(node)));
        Self { ask, view, shard: shard.id, lineage, nodes, failures: Vec::new() }
    }

    /// Some frames behind a batch; or the batch behind which somebody has more, if there is one.
    pub(super) async fn behind(&mut self, batch: u64) -> Result<Vec<Frame>, Option<u64>> {
        let first = self.lineage.0.first().and_then(|start| start.batch.0.checked_sub(1));
        let next = self.lineage.position(batch.saturating_add(1)).ok_or(first)?;
        let mut later = Vec::new();
        for node in self.nodes.clone() {
            match self.of(node, next).await {
                Ok(reply) => {
                    let frames = self.lineage.behind(batch, wire::frames(reply.load));
                    if !frames.is_empty() {
                        self.nodes.sort_by_key(|other| *other != node);
                        return Ok(frames);
                    }
                    later.extend(reply.position.batch.0.checked_sub(1).filter(|later| *later > batch));
                }
                Err(ended) => {
                    self.nodes.retain(|other| *other != node);
                    self.failures.push(ended.why().to_owned());
                }
            }
        }
        Err(later.into_iter().min())
    }

    async fn of(&self, node: NodeId, next: Position) -> Result<Reply, Ended> {
        Peer::of(self.ask, self.view, node).await?.call(&Request::Log(self.shard, next)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::ShardEpoch;

    #[test]
    fn neither_a_tail_that_was_given_up_is_taken_nor_what_lies_behind_a_hole() {
        let at = |(epoch, batch)| Position { epoch: ShardEpoch(epoch), batch: BatchNumber(batch) };
        let lineage = Lineage(vec![at((1, 1)), at((3, 6))]);
        let taken =
            |frames: [_; 3]| lineage.behind(3, frames.map(at).map(Frame::epoch_opened).into_iter()).len();
        assert_eq!(taken([(1, 4), (1, 5), (3, 6)]), 3);
        assert_eq!(taken([(1, 4), (1, 5), (1, 6)]), 2);
        assert_eq!(taken([(1, 4), (2, 5), (3, 6)]), 1);
        assert_eq!(taken([(1, 4), (3, 6), (3, 7)]), 1);
    }
}
