//! Filters the log for a migration, backup or standby: outputs the effects on the selected slots, with each piece of
//! their copy inserted at its marker (rule `marker-begins-copy`). It does no I/O.
//!
//! A receiver that applies the output in order always has what the slots held at that point of the log. Each
//! slot starts with an effect that clears it. Earlier effects on the slot are omitted, because its pieces
//! already include them. Slot versions and bookmarks are omitted too: each shard has its own.
//!
//! The output has only effects on slots, so FLUSHDB or SWAPDB could add one for every slot, and frequent ones
//! would outrun the receiver. A flush is therefore sent only for the slots that have got a key since the previous
//! one. A swap only renumbers the databases of later effects, until [`Relay::emit_pending_swaps`].
//!
//! In a sharded cluster, a flush of database 0 clears whole slots, except the homes that may have pinned keys.

use crate::log::FrameError;
use capstan_node_store::codec::DecodeError;
use capstan_node_store::effect::KeyChange;
use capstan_node_store::frame::{Frame, Kind};
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::slot_stream::SlotPiece;
use capstan_node_store::{Change, Databases, Effect, NodeWide, codec};
use capstan_proto::level::Level;
use capstan_proto::slot::Slot;
use std::sync::Arc;

/// The piece number in the last marker that a lane logs for a migration. That marker has no piece; it means
/// that the lane runs no more commands on the migrating slots.
pub(crate) const FINAL_MARKER: u64 = u64::MAX;

/// Merges the pieces of a slot copy with the log's effects on those slots, in log order.
#[derive(Debug)]
pub(crate) struct Relay {
    copy: u64,
    slots: Arc<SlotSet>,
    databases: Databases,
    /// The receiver's number for each database of this node.
    numbers: Vec<u8>,
    /// For each database of the receiver, the slots in which it may have keys.
    filled: Vec<SlotSet>,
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
    pub(crate) fn new(copy: u64, slots: Arc<SlotSet>, databases: Databases) -> Self {
        let (numbers, filled) =
            ((0..=u8::MAX).take(databases.count()).collect(), vec![SlotSet::default(); databases.count()]);
        Self {
            copy,
            slots,
            databases,
            numbers,
            filled,
            begun: SlotSet::default(),
            waiting: None,
            keys: 0,
            ended: 0,
        }
    }

    /// Relays all further effects on `slots`, of which the receiver already has a copy. No swap may be pending.
    /// `level` is the cluster's feature level, which tells whether that copy may have pinned keys.
    pub(crate) fn follow(&mut self, slots: &SlotSet, level: Level) {
        self.begun.add_all(slots);
        for (db, filled) in (0..=u8::MAX).zip(&mut self.filled) {
            match self.databases.home(db) {
                None => filled.add_all(slots),
                Some(home) if slots.has(home) && level >= Level::PINNED_DATABASES => filled.add(home),
                Some(_) => {}
            }
        }
    }

    /// Relays no further effect on `slot`. No swap may be pending.
    pub(crate) fn forget(&mut self, slot: Slot) {
        self.begun.remove(slot);
        self.filled.iter_mut().for_each(|filled| filled.remove(slot));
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
            Kind::NodeWide => self.node_wide(frame.node_wide_change()?, out),
            Kind::Effects => {
                let mut rest = frame.body();
                while !rest.is_empty() {
                    let (effect, after) = codec::decode(rest)?;
                    let bytes = rest.get(..rest.len() - after.len()).unwrap_or_default();
                    rest = after;
                    if let Change::Key(KeyChange::Marker { copy, piece }) = effect.change {
                        self.marker(copy, piece, out)?;
                    } else if self.begun.has(effect.slot)
                        && !matches!(
                            effect.change,
                            Change::Key(KeyChange::Version(_) | KeyChange::Bookmark(_))
                        )
                    {
                        self.effect(effect, bytes, out);
                    }
                }
            }
        }
        Ok(())
    }

    /// Appends `effect`, whose encoding is `bytes`, with the receiver's number for its database.
    fn effect(&mut self, effect: Effect<'_>, bytes: &[u8], out: &mut Vec<u8>) {
        let db = self.numbers.get(usize::from(effect.db)).copied().unwrap_or(effect.db);
        if let Some(filled) = self.filled.get_mut(usize::from(db)) {
            filled.add(effect.slot);
        }
        if db == effect.db {
            out.extend_from_slice(bytes);
        } else {
            codec::encode(&Effect { db, ..effect }, out);
        }
    }

    fn node_wide(&mut self, change: NodeWide, out: &mut Vec<u8>) {
        let databases = self.numbers.len();
        match change {
            NodeWide::FlushAll => {
                let mut all = SlotSet::default();
                self.filled.iter_mut().for_each(|filled| all.add_all(&std::mem::take(filled)));
                all.slots().for_each(|slot| clear(slot, out));
            }
            NodeWide::FlushDb(db) => {
                let Some(&db) = self.numbers.get(usize::from(db)) else { return };
                for slot in std::mem::take(&mut self.filled[usize::from(db)]).slots() {
                    match self.databases.pinned_to(slot) {
                        Some(pinned) if db == 0 && !self.filled[usize::from(pinned)].has(slot) => {
                            clear(slot, out)
                        }
                        Some(_) | None => self.emit(NodeWide::FlushDb(db), slot, out),
                    }
                }
            }
            NodeWide::SwapDb(first, second) if usize::from(first.max(second)) < databases => {
                self.numbers.swap(first.into(), second.into());
            }
            NodeWide::SwapDb(..) => {}
        }
    }

    /// Appends the effect that `change` has on `slot`.
    fn emit(&self, change: NodeWide, slot: Slot, out: &mut Vec<u8>) {
        if let Some(effect) = change.on_slot(slot, self.databases) {
            codec::encode(&effect, out);
        }
    }

    /// Appends the swaps after which the receiver's databases have the same numbers as this node's.
    pub(crate) fn emit_pending_swaps(&mut self, out: &mut Vec<u8>) {
        let databases = self.numbers.len();
        for (index, db) in (0..=u8::MAX).take(databases).enumerate() {
            let other = self.numbers[index];
            let Some(displaced) =
                self.numbers.iter().position(|number| *number == db).filter(|_| other != db)
            else {
                continue;
            };
            let mut slots = self.filled[index].clone();
            slots.add_all(&self.filled[usize::from(other)]);
            slots.slots().for_each(|slot| self.emit(NodeWide::SwapDb(db, other), slot, out));
            self.filled.swap(index, other.into());
            self.numbers.swap(index, displaced);
        }
    }

    fn marker(&mut self, copy: u64, piece: u64, out: &mut Vec<u8>) -> Result<(), DecodeError> {
        if copy != self.copy {
            return Ok(());
        }
        if piece == FINAL_MARKER {
            self.ended += 1;
            return Ok(());
        }
        let Some(taken) = self.waiting.take() else { return Ok(()) };
        for slot in taken.begins.into_iter().filter(|slot| self.slots.has(*slot)) {
            self.begun.add(slot);
            clear(slot, out);
        }
        self.keys += taken.keys;
        out.reserve(taken.effects.len());
        let mut rest = &taken.effects[..];
        while !rest.is_empty() {
            let (effect, after) = codec::decode(rest)?;
            self.effect(effect, &rest[..rest.len() - after.len()], out);
            rest = after;
        }
        Ok(())
    }
}

/// Appends an effect that clears `slot`.
fn clear(slot: Slot, out: &mut Vec<u8>) {
    codec::encode(&Effect { slot, db: 0, key: b"", change: Change::Key(KeyChange::Clear) }, out);
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOME: Slot = Slot::home_of(1).unwrap();
    const CLEAR: Change<'_> = Change::Key(KeyChange::Clear);
    const CLEAR_DATABASE: Change<'_> = Change::Key(KeyChange::ClearDatabase);

    /// Returns a relay of a sharded cluster that follows slot 0 and the home of database 1.
    fn following(level: Level) -> Relay {
        let (mut relay, mut slots) = (Relay::new(1, Arc::default(), Databases::Pinned), SlotSet::default());
        [Slot::FIRST, HOME].into_iter().for_each(|slot| slots.add(slot));
        relay.follow(&slots, level);
        relay
    }

    #[track_caller]
    fn assert_flush_sends(mut relay: Relay, for_home: Change<'_>) {
        let (mut sent, mut wanted) = (Vec::new(), Vec::new());
        relay.node_wide(NodeWide::FlushDb(0), &mut sent);
        clear(Slot::FIRST, &mut wanted);
        codec::encode(&Effect { slot: HOME, db: 0, key: b"", change: for_home }, &mut wanted);
        assert_eq!(sent, wanted);
    }

    #[test]
    fn flush_clears_a_home_whole_if_it_cannot_have_pinned_keys() {
        assert_flush_sends(following(Level::TENTH), CLEAR);
    }

    #[test]
    fn flush_spares_pinned_keys_that_the_receiver_had_before() {
        assert_flush_sends(following(Level::PINNED_DATABASES), CLEAR_DATABASE);
    }

    #[test]
    fn flush_spares_pinned_keys_that_were_relayed() {
        let mut relay = following(Level::TENTH);
        relay.effect(
            Effect { slot: HOME, db: 1, key: b"a", change: Change::set(b"v", None) },
            b"",
            &mut Vec::new(),
        );
        assert_flush_sends(relay, CLEAR_DATABASE);
    }
}
