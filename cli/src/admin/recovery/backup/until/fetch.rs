//! Fetches a shard's log one segment at a time, from any node that has the next batch on disk.
//!
//! The current primary reports where each epoch began. That determines the position of every batch, and a
//! frame with that position is the right one on any node (I6). A tail that a failover discarded is therefore
//! never requested.

use crate::admin::peer::{Frame, Peer, Reply, Request, wire};
use crate::admin::view::View;
use crate::args::options::AdminOptions;
use crate::output::Ended;
use capstan_proto::ids::{BatchNumber, NodeId, Position, ShardId};
use capstan_proto::topology::ShardRow;

/// The position of the first batch of each epoch.
pub(super) struct EpochStarts(pub(super) Vec<Position>);

impl EpochStarts {
    pub(super) fn position(&self, batch: u64) -> Option<Position> {
        let start = self.0.iter().rfind(|start| start.batch.0 <= batch)?;
        Some(Position { epoch: start.epoch, batch: BatchNumber(batch) })
    }

    /// Returns the longest prefix of `frames` that belongs to this log, judged by epoch, and follows `batch`
    /// without a gap.
    fn frames_after(&self, mut batch: u64, frames: impl Iterator<Item = Frame>) -> Vec<Frame> {
        let follows = |frame: &Frame| {
            batch = batch.saturating_add(1);
            self.position(batch) == Some(frame.position())
        };
        frames.take_while(follows).collect()
    }
}

pub(super) struct Fetch<'a> {
    options: &'a AdminOptions,
    view: &'a View,
    shard: ShardId,
    epochs: &'a EpochStarts,
    /// The nodes to try, in order: the last one that had frames, the shard's members, and then all others,
    /// which may be former members.
    nodes: Vec<NodeId>,
    /// The errors of the nodes that failed and are no longer tried.
    pub(super) failures: Vec<String>,
}

impl<'a> Fetch<'a> {
    pub(super) fn new(
        options: &'a AdminOptions,
        view: &'a View,
        shard: &ShardRow,
        epochs: &'a EpochStarts,
    ) -> Self {
        let mut nodes =
            Vec::from_iter(view.topology.nodes.values().filter(|row| !row.dead).map(|row| row.id));
        nodes.sort_by_key(|node| (*node != shard.primary, !shard.replicas.contains(node)));
        Self { options, view, shard: shard.id, epochs, nodes, failures: Vec::new() }
    }

    /// Returns some frames that directly follow `batch`. If no node has them, the error holds the next batch
    /// after which the log is available again, if there is one.
    pub(super) async fn frames_after(&mut self, batch: u64) -> Result<Vec<Frame>, Option<u64>> {
        let first = self.epochs.0.first().and_then(|start| start.batch.0.checked_sub(1));
        let next = self.epochs.position(batch.saturating_add(1)).ok_or(first)?;
        let mut later = Vec::new();
        for node in self.nodes.clone() {
            match self.request_log(node, next).await {
                Ok(reply) => {
                    let frames = self.epochs.frames_after(batch, wire::frames(reply.payload));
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

    async fn request_log(&self, node: NodeId, next: Position) -> Result<Reply, Ended> {
        Peer::of(self.options, self.view, node).await?.call(&Request::Log(self.shard, next)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_proto::ids::ShardEpoch;

    #[test]
    fn discarded_tails_and_frames_after_a_gap_are_ignored() {
        let at = |(epoch, batch)| Position { epoch: ShardEpoch(epoch), batch: BatchNumber(batch) };
        let epochs = EpochStarts(vec![at((1, 1)), at((3, 6))]);
        let taken = |frames: [_; 3]| {
            epochs.frames_after(3, frames.map(at).map(Frame::epoch_opened).into_iter()).len()
        };
        assert_eq!(taken([(1, 4), (1, 5), (3, 6)]), 3);
        assert_eq!(taken([(1, 4), (1, 5), (1, 6)]), 2);
        assert_eq!(taken([(1, 4), (2, 5), (3, 6)]), 1);
        assert_eq!(taken([(1, 4), (3, 6), (3, 7)]), 1);
    }
}
