//! Reads a primary's log for one link, in whole transactions.
//!
//! FLUSHALL, FLUSHDB and SWAPDB have frames of their own, so a transaction with one of them spans several frames. The
//! reader returns such frames only together, and the link therefore never commits between them.

use crate::engine::Engine;
use crate::engine::offload::Offload;
use crate::export::{LogReadError, LogReader};
use crate::log::{Frame, Kind};
use capstan_proto::ids::Position;
use std::sync::Arc;
use std::time::Duration;

/// The most bytes of frames that may wait for the end of a transaction with a flush.
const UNFINISHED_BYTES_MAX: usize = 64 << 20;
/// How long a read waits for a batch that is still open.
const BATCH_WAIT: Duration = Duration::from_millis(50);

pub(super) struct TransactionReader<'a> {
    engine: &'a Arc<Engine>,
    log: LogReader,
    /// The frames have been returned up to this position.
    position: Position,
    /// The frames after `position` that may belong to a transaction whose end has not been fetched.
    unfinished: Vec<Frame>,
}

impl<'a> TransactionReader<'a> {
    pub(super) const fn new(engine: &'a Arc<Engine>, log: LogReader) -> Self {
        Self { engine, position: log.position(), log, unfinished: Vec::new() }
    }

    /// Goes back to `position`, before the first read. Fails and stays where it is if the log has diverged from that
    /// position, or no longer reaches back to it.
    pub(super) async fn resume(&mut self, position: Position) -> Result<(), LogReadError> {
        self.log.resume(position).await?;
        self.position = position;
        Ok(())
    }

    pub(super) const fn position(&self) -> Position {
        self.position
    }

    /// Returns the next frames, which end with a whole transaction, or none after a short wait.
    pub(super) async fn read(&mut self) -> Result<Vec<Frame>, LogReadError> {
        // A timeout needs no handling: the read then returns no frames.
        let _ = tokio::time::timeout(BATCH_WAIT, self.log.until_more()).await;
        self.unfinished.extend(self.log.read().await?);
        let count = match self.has_fetched_whole_log().await {
            true => self.unfinished.len(),
            false => count_committable_frames(self.unfinished.iter().map(Frame::kind)),
        };
        let frames = Vec::from_iter(self.unfinished.drain(..count));
        self.position = frames.last().map_or(self.position, Frame::position);
        Ok(frames)
    }

    /// Returns whether too many frames have been fetched without a point at which no transaction can continue.
    pub(super) fn is_stuck(&self) -> bool {
        self.unfinished.len() > 1
            && self.unfinished.iter().map(|frame| frame.bytes().len()).sum::<usize>() > UNFINISHED_BYTES_MAX
    }

    /// Returns whether the fetched frames reach the end of the log, and no transaction continues after them.
    fn has_fetched_whole_log(&self) -> impl Future<Output = bool> + use<> {
        let (engine, position) = (Arc::clone(self.engine), self.log.position());
        let is_node_wide = self.unfinished.last().is_some_and(|frame| frame.kind() == Kind::NodeWide);
        async move {
            if engine.log.last() != position {
                false
            } else if is_node_wide {
                // Sealing waits for the transaction, which holds all lanes.
                Offload::of(&engine.env).run(move || engine.log.seal()).await == Some(position)
            } else {
                !engine.lanes.open_batch().has_node_wide_change_after(position.batch.0)
            }
        }
    }
}

/// Returns how many of the frames with these `kinds` consist of whole transactions, whichever frame follows them.
fn count_committable_frames(kinds: impl Iterator<Item = Kind>) -> usize {
    let (mut count, mut may_end) = (0, false);
    for (index, kind) in kinds.enumerate() {
        if may_end && kind != Kind::NodeWide {
            count = index;
        }
        may_end = kind != Kind::NodeWide;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_next_to_a_node_wide_change_stay_together() {
        use Kind::{Effects, NodeWide};
        let count = |kinds: &[Kind]| count_committable_frames(kinds.iter().copied());
        assert_eq!([count(&[]), count(&[Effects]), count(&[Effects, Effects])], [0, 0, 1]);
        assert_eq!(count(&[Effects, Effects, NodeWide, Effects]), 1);
        assert_eq!(count(&[Effects, NodeWide, Effects, NodeWide, NodeWide, Effects]), 0);
        assert_eq!(count(&[NodeWide, Effects, Effects, NodeWide]), 2);
    }
}
