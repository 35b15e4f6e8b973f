//! Frames become the data of a shadow, by several threads at once: each reads all of them, and applies what is for its lanes.
//!
//! Nobody waits for anybody, not even at a node-wide record: no effect concerns two lanes. No clock is asked, so nothing expires
//! on the way (rule `primary-expires-keys`).

use super::entries::{Reach, Step};
use super::frame::{Frame, FrameError, Kind};
use super::{Effect, Lane, NodeWide, codec};

/// So many effects are looked up before the first is applied.
const GROUP: usize = 32;

/// Why a sound frame is not applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    /// It has a record that this program does not know.
    #[error("{0}: start the capstan that has written it, or a newer one")]
    Unknown(#[from] FrameError),
    /// It names a database that this node lacks.
    #[error(
        "it has keys in database {0}, which this node lacks. A cluster has only database 0: start the node without --meta, with --appendonly yes and enough `databases`, MOVE or flush those keys, and run BGREWRITEAOF"
    )]
    Database(u8),
}

/// The effects of a frame, however many its header names.
fn effects(frame: &Frame) -> impl Iterator<Item = Result<Effect<'_>, FrameError>> {
    let mut rest = frame.body();
    std::iter::from_fn(move || {
        let bytes = Some(std::mem::take(&mut rest)).filter(|bytes| !bytes.is_empty())?;
        let read = codec::decode(bytes).inspect(|(_, after)| rest = after);
        Some(read.map(|(effect, _)| effect).map_err(FrameError::from))
    })
}

/// Whether this program knows everything in a frame.
pub fn check(frame: &Frame) -> Result<(), Unfit> {
    match frame.kind() {
        Kind::NodeWide => Ok(frame.whole_node_change().map(drop)?),
        Kind::Effects | Kind::EpochOpened => Ok(effects(frame).try_for_each(|effect| effect.map(drop))?),
    }
}

/// One thread's lanes, each at the place of its number.
pub struct Share<'a> {
    lanes: Vec<Option<&'a mut Lane>>,
    databases: usize,
}

/// An effect, its lane, its key's hash, and how its lookup goes on.
type Item<'f> = (Effect<'f>, usize, u64, Option<Step>);

impl<'a> Share<'a> {
    /// Deals lanes out to so many, one at least.
    pub(super) fn deal(lanes: &'a mut [Lane], count: usize) -> Vec<Self> {
        let (count, databases) = (count.clamp(1, lanes.len()), lanes[0].databases().len());
        let none = |_| Self { lanes: lanes.iter().map(|_| None).collect(), databases };
        let mut shares: Vec<Self> = (0..count).map(none).collect();
        for (number, lane) in lanes.iter_mut().enumerate() {
            shares[number % count].lanes[number] = Some(lane);
        }
        shares
    }

    /// Applies its part of frames that follow each other.
    pub fn apply(&mut self, frames: &[Frame]) -> Result<(), Unfit> {
        let mut group = Vec::with_capacity(GROUP);
        for frame in frames {
            if frame.kind() == Kind::NodeWide {
                self.apply_group(&mut group);
                self.apply_node_wide(frame.whole_node_change()?)?;
                continue;
            }
            for effect in effects(frame) {
                let effect = effect?;
                let number = effect.slot.index() & (self.lanes.len() - 1);
                let Some(lane) = &self.lanes[number] else { continue };
                self.has(effect.db)?;
                let hash = lane.hasher().hash(effect.key);
                lane.slot(effect.slot).table().first_line(hash).fetch();
                // Within one slot, as a checkpoint goes, everything is in the cache.
                let is_far = group.last().is_none_or(|last: &Item<'_>| last.0.slot != effect.slot);
                group.push((effect, number, hash, is_far.then_some(Step::Group)));
                if group.len() == GROUP {
                    self.apply_group(&mut group);
                }
            }
        }
        self.apply_group(&mut group);
        Ok(())
    }

    fn has(&self, db: u8) -> Result<(), Unfit> {
        if usize::from(db) < self.databases { Ok(()) } else { Err(Unfit::Database(db)) }
    }

    fn apply_node_wide(&mut self, record: NodeWide) -> Result<(), Unfit> {
        if let NodeWide::SwapDb(a, b) = record {
            self.has(a.max(b))?;
        }
        self.lanes.iter_mut().flatten().for_each(|lane| lane.apply_node_wide(record));
        Ok(())
    }

    /// Their groups are asked for together, then their entries, so that the misses overlap.
    fn apply_group(&mut self, group: &mut Vec<Item<'_>>) {
        for _ in 0..2 {
            for (effect, number, hash, step) in group.iter_mut() {
                if let (Some(now), Some(lane)) = (step.take(), &self.lanes[*number])
                    && let Some((lines, next)) = lane.slot(effect.slot).table().step(now, Reach::Entry, *hash)
                {
                    lines.fetch();
                    *step = next;
                }
            }
        }
        for (effect, number, hash, _) in group.drain(..) {
            self.lanes[number].iter_mut().for_each(|lane| lane.apply_hashed(hash, &effect));
        }
    }
}
