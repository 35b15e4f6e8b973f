//! What another shard is sent of this one's log: the effects of some slots, and each piece of their copy at the place of its
//! marker (rule `marker-begins-copy`). Pure: frames in, bytes out.
//!
//! Whoever applies the bytes in their order has, behind each of them, what the slots held at that point of the log. A slot
//! begins by being emptied; what the log says of it before is in its pieces already, and is left out. So are the versions
//! of slots: each shard has its own.

use crate::log::FrameError;
use crate::store::effect::{KeyChange, NodeWide};
use crate::store::frame::{Frame, Kind};
use crate::store::slot_set::SlotSet;
use crate::store::slot_stream::Taken;
use crate::store::{Change, Effect, codec};
use capstan_proto::slot::Slot;
use std::sync::Arc;

/// The number of a marker that stands for no piece: the lane executes nothing more on these slots.
pub(super) const LAST: u64 = u64::MAX;

/// A copy on its way.
#[derive(Debug)]
pub(crate) struct Relay {
    copy: u64,
    slots: Arc<SlotSet>,
    begun: SlotSet,
    /// A piece that was taken, and whose marker is still to come by.
    waiting: Option<Taken>,
    /// Keys that pieces have brought.
    keys: u64,
    /// Lanes that have ended.
    ended: usize,
}

impl Relay {
    /// Nothing was taken yet.
    pub(crate) fn new(copy: u64, slots: Arc<SlotSet>) -> Self {
        Self { copy, slots, begun: SlotSet::default(), waiting: None, keys: 0, ended: 0 }
    }

    /// A piece was taken, and marked.
    pub(crate) fn wait_for(&mut self, taken: Taken) {
        self.waiting = Some(taken);
    }

    /// Whether the marker of the last piece is still to come by.
    pub(crate) const fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Keys that pieces have brought, those of slots that began again included.
    pub(crate) const fn keys(&self) -> u64 {
        self.keys
    }

    /// How many lanes have come to their last marker.
    pub(crate) const fn ended(&self) -> usize {
        self.ended
    }

    /// Adds what the next frame of the log means to the target.
    pub(crate) fn frame(&mut self, frame: &Frame, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match frame.kind() {
            Kind::EpochOpened => {}
            Kind::NodeWide => match frame.whole_node_change()? {
                NodeWide::FlushAll | NodeWide::FlushDb(_) => {
                    self.begun.slots().for_each(|slot| clear(slot, out));
                }
                // A cluster has one database.
                NodeWide::SwapDb(..) => {}
            },
            Kind::Effects => {
                let mut rest = frame.body();
                while !rest.is_empty() {
                    let (effect, after) = codec::decode(rest)?;
                    let bytes = rest.get(..rest.len() - after.len()).unwrap_or_default();
                    rest = after;
                    if let Change::Key(KeyChange::Marker { copy, piece }) = effect.change {
                        self.marker(copy, piece, out);
                    } else if self.begun.has(effect.slot)
                        && !matches!(effect.change, Change::Key(KeyChange::Version(_)))
                    {
                        out.extend_from_slice(bytes);
                    }
                }
            }
        }
        Ok(())
    }

    fn marker(&mut self, copy: u64, piece: u64, out: &mut Vec<u8>) {
        if copy != self.copy {
            return;
        }
        if piece == LAST {
            self.ended += 1;
            return;
        }
        let Some(taken) = self.waiting.take() else { return };
        for slot in taken.begins.into_iter().filter(|slot| self.slots.has(*slot)) {
            self.begun.add(slot);
            clear(slot, out);
        }
        self.keys += taken.keys;
        if out.is_empty() {
            *out = taken.effects;
        } else {
            out.extend_from_slice(&taken.effects);
        }
    }
}

/// The slot is empty from here on.
fn clear(slot: Slot, out: &mut Vec<u8>) {
    codec::encode(&Effect { slot, db: 0, key: b"", change: Change::Key(KeyChange::Clear) }, out);
}
