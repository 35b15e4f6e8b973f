//! Filters the log for a migration or backup: outputs the effects on the selected slots, with each piece of
//! their copy inserted at its marker (rule `marker-begins-copy`). It does no I/O.
//!
//! A receiver that applies the output in order always has what the slots held at that point of the log. Each
//! slot starts with an effect that clears it. Earlier effects on the slot are omitted, because its pieces
//! already include them. Slot versions are omitted too, since each shard has its own.

use crate::log::FrameError;
use crate::store::effect::KeyChange;
use crate::store::frame::{Frame, Kind};
use crate::store::slot_set::SlotSet;
use crate::store::slot_stream::SlotPiece;
use crate::store::{Change, Effect, codec};
use capstan_proto::slot::Slot;
use std::sync::Arc;

/// The piece number in the last marker that a lane logs for a migration. That marker has no piece; it means
/// that the lane runs no more commands on the migrating slots.
pub(super) const FINAL_MARKER: u64 = u64::MAX;

/// Merges the pieces of a slot copy with the log's effects on those slots, in log order.
#[derive(Debug)]
pub(crate) struct Relay {
    copy: u64,
    slots: Arc<SlotSet>,
    /// The number of databases of this node.
    databases: usize,
    begun: SlotSet,
    /// A piece that was taken, and whose marker has not appeared in the log yet.
    waiting: Option<SlotPiece>,
    /// The number of keys in the pieces so far.
    keys: u64,
    /// The number of lanes whose final marker has appeared.
    ended: usize,
}

impl Relay {
    /// Creates a relay for the copy with id `copy`.
    pub(crate) fn new(copy: u64, slots: Arc<SlotSet>, databases: usize) -> Self {
        Self { copy, slots, databases, begun: SlotSet::default(), waiting: None, keys: 0, ended: 0 }
    }

    /// Holds copied keys back until the relay reaches the log entry that marks when they were copied.
    pub(crate) fn wait_for(&mut self, taken: SlotPiece) {
        self.waiting = Some(taken);
    }

    /// Returns whether a piece is still waiting for its marker.
    pub(crate) const fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Returns the number of keys in the pieces so far, counting again those of slots whose copy restarted.
    pub(crate) const fn keys(&self) -> u64 {
        self.keys
    }

    /// Returns the number of lanes whose final marker has appeared.
    pub(crate) const fn ended(&self) -> usize {
        self.ended
    }

    /// Processes the next frame of the log, and appends the effects for the receiver to `out`.
    pub(crate) fn frame(&mut self, frame: &Frame, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match frame.kind() {
            Kind::EpochOpened => {}
            Kind::NodeWide => {
                let change = frame.node_wide_change()?;
                self.begun.slots().for_each(|slot| codec::encode(&change.on_slot(slot, self.databases), out));
            }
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
        if piece == FINAL_MARKER {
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

/// Appends an effect that clears `slot`.
fn clear(slot: Slot, out: &mut Vec<u8>) {
    codec::encode(&Effect { slot, db: 0, key: b"", change: Change::Key(KeyChange::Clear) }, out);
}
