//! Replays frames into a `Shadow` on several threads. Each thread reads all frames, and applies the effects
//! for its own lanes.
//!
//! The threads never wait for each other, even at a node-wide record, because no effect involves two lanes.
//! Replay reads no clock, so no key expires during it (rule `primary-expires-keys`).

use super::databases::{Databases, Misplaced};
use super::entries::{PrefetchDepth, Step};
use super::frame::{Frame, FrameError, Kind};
use super::{Effect, Lane, NodeWide, codec};
use crate::compression::TrainingReason;

/// The number of effects whose keys are prefetched before the first of them is applied.
const PREFETCH_EFFECTS: usize = 32;

/// Why an intact frame cannot be applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    /// The frame contains a record that this version of Capstan does not know.
    #[error("{0}: start the version of capstan that wrote it, or a newer one")]
    Unknown(#[from] FrameError),
    /// The frame refers to a database that this node does not have, or has pinned while the writer had not.
    #[error(
        "it has keys in database {0}, which this node cannot load. A cluster takes only database 0 from a standalone node or a plain group: start the node without --meta, with --appendonly yes and enough `databases`, MOVE or flush those keys, and run BGREWRITEAOF"
    )]
    Database(u8),
    /// The frame has a key of a pinned database, and this node is not in a sharded cluster.
    #[error(
        "it has keys in database {0} of a sharded cluster, which a standalone node loads only with --databases 1: start it with that flag, save all databases with `redis-cli --rdb FILE`, and load that dump"
    )]
    Pinned(u8),
}

impl From<Misplaced> for ReplayError {
    fn from(misplaced: Misplaced) -> Self {
        match misplaced {
            Misplaced::ByName(db) => Self::Database(db),
            Misplaced::Pinned(db) => Self::Pinned(db),
        }
    }
}

/// Decodes all effects in the body of `frame`, ignoring the count in its header.
fn effects(frame: &Frame) -> impl Iterator<Item = Result<Effect<'_>, FrameError>> {
    let mut rest = frame.body();
    std::iter::from_fn(move || {
        let bytes = Some(std::mem::take(&mut rest)).filter(|bytes| !bytes.is_empty())?;
        let read = codec::decode(bytes).inspect(|(_, after)| rest = after);
        Some(read.map(|(effect, _)| effect).map_err(FrameError::from))
    })
}

/// Checks that this version of Capstan can decode every record in `frame`.
pub fn check(frame: &Frame) -> Result<(), ReplayError> {
    match frame.kind() {
        Kind::NodeWide => Ok(frame.node_wide_change().map(drop)?),
        Kind::Effects | Kind::EpochOpened => Ok(effects(frame).try_for_each(|effect| effect.map(drop))?),
    }
}

/// The lanes that one replay thread fills, indexed by lane number. Other threads' lanes are `None`.
pub struct LaneShare<'a> {
    lanes: Vec<Option<&'a mut Lane>>,
    databases: Databases,
}

/// An effect, its lane number, its key's hash, and the next prefetch step.
type Item<'f> = (Effect<'f>, usize, u64, Option<Step>);

impl<'a> LaneShare<'a> {
    /// Distributes `lanes` round-robin into one share per replay thread. Returns `count` shares, but at least
    /// one and at most one per lane.
    pub(super) fn split(lanes: &'a mut [Lane], count: usize) -> Vec<Self> {
        let (count, databases) = (count.clamp(1, lanes.len()), lanes[0].layout);
        let none = |_| Self { lanes: lanes.iter().map(|_| None).collect(), databases };
        let mut shares: Vec<Self> = (0..count).map(none).collect();
        for (number, lane) in lanes.iter_mut().enumerate() {
            shares[number % count].lanes[number] = Some(lane);
        }
        shares
    }

    /// Applies the effects in the consecutive `frames` that belong to this share's lanes.
    pub fn apply(&mut self, frames: &[Frame]) -> Result<(), ReplayError> {
        let mut group = Vec::with_capacity(PREFETCH_EFFECTS);
        for frame in frames {
            if frame.kind() == Kind::NodeWide {
                self.apply_group(&mut group);
                self.apply_node_wide(frame.node_wide_change()?)?;
                continue;
            }
            for effect in effects(frame) {
                let effect = effect?;
                let number = effect.slot.index() & (self.lanes.len() - 1);
                let Some(lane) = &self.lanes[number] else { continue };
                self.databases.check(&effect)?;
                let hash = lane.hasher().hash(effect.key);
                lane.slot(effect.slot).table().first_line(hash).fetch();
                // Consecutive effects for one slot, as in a checkpoint, find the table in the CPU cache and
                // need no more prefetching.
                let is_far = group.last().is_none_or(|last: &Item<'_>| last.0.slot != effect.slot);
                group.push((effect, number, hash, is_far.then_some(Step::Group)));
                if group.len() == PREFETCH_EFFECTS {
                    self.apply_group(&mut group);
                }
            }
        }
        self.apply_group(&mut group);
        Ok(())
    }

    fn apply_node_wide(&mut self, record: NodeWide) -> Result<(), ReplayError> {
        self.databases.check_node_wide(record)?;
        self.lanes.iter_mut().flatten().for_each(|lane| lane.apply_node_wide(record));
        Ok(())
    }

    /// Applies the effects in `group`. Prefetches all of their hash table groups first, then their entries,
    /// so that the cache misses overlap.
    fn apply_group(&mut self, group: &mut Vec<Item<'_>>) {
        for _ in 0..2 {
            for (effect, number, hash, step) in group.iter_mut() {
                if let (Some(now), Some(lane)) = (step.take(), &self.lanes[*number])
                    && let Some((lines, next)) =
                        lane.slot(effect.slot).table().step(now, PrefetchDepth::Entry, *hash)
                {
                    lines.fetch();
                    *step = next;
                }
            }
        }
        // Loading waits for a dictionary, so that it needs no more memory than the loaded data.
        if let Some(lane) = group.first().and_then(|(_, number, ..)| self.lanes[*number].as_ref()) {
            lane.compression.shared.train(TrainingReason::Routine);
        }
        for (effect, number, hash, _) in group.drain(..) {
            self.lanes[number].iter_mut().for_each(|lane| lane.apply_hashed(hash, &effect));
        }
    }
}
