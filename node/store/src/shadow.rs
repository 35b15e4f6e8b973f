//! A shadow is a copy of all slots that is built while the old data is still served. Its keys arrive in
//! chunks, called pieces, and it replaces the old data when it is complete (rule `marker-begins-copy`).
//!
//! Each piece lists the slots whose copy starts in that piece. Until a slot's copy has started, its effects
//! from the log are ignored, because the copied keys will include them. Later effects are applied. They may
//! build a partial value for a key whose piece has not arrived yet; that piece then replaces the value.
//!
//! # Invariants
//!
//! * Only the code that receives the copy can access a shadow, so its lanes need no locks.
//! * Until the swap, a shadow's memory is in `Account::Transient`, which does not count against `maxmemory`.
//! * Dropping a shadow frees its entries in the background and removes them from that account.

use super::codec::{self, DecodeError};
use super::databases::Misplaced;
use super::effect::{self, Change, Effect, KeyChange, NodeWide, TextChange};
use super::indexing::Contents;
use super::lane::Lane;
use super::lanes::Lanes;
use super::raw::StoredEntry;
use super::replay::LaneShare;
use capstan_base::slot::{SLOTS, Slot};

/// Why a piece cannot be applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PieceError {
    #[error(transparent)]
    Entry(#[from] DecodeError),
    #[error(transparent)]
    Misplaced(#[from] Misplaced),
}

/// A copy of all slots that is still being built.
#[derive(Debug)]
pub struct Shadow {
    lanes: Vec<Lane>,
    begun: Box<[bool]>,
    slots_begun: u16,
    keys: u64,
}

impl Shadow {
    /// Creates an empty shadow that can later be swapped into `lanes`.
    #[must_use]
    pub fn of(lanes: &Lanes) -> Self {
        let begun = vec![false; usize::from(SLOTS)].into();
        Self { lanes: lanes.empty_copies(), begun, slots_begun: 0, keys: 0 }
    }

    /// Returns how keys are mapped to slots.
    #[must_use]
    pub fn layout(&self) -> crate::Databases {
        self.lanes[0].layout
    }

    /// Returns whether the copy of every slot has started.
    #[must_use]
    pub const fn has_every_slot(&self) -> bool {
        self.slots_begun == SLOTS
    }

    /// Returns the number of keys received in pieces. If the copy of a slot restarts, its keys are counted
    /// again.
    #[must_use]
    pub const fn keys(&self) -> u64 {
        self.keys
    }

    /// Returns the bytes of the keys and their tables.
    #[must_use]
    pub fn occupied(&self) -> usize {
        self.lanes.iter().flat_map(Lane::slots).map(|(_, table)| table.occupied()).sum()
    }

    /// Applies an effect from the log, if the copy of its slot has started. Earlier effects are ignored,
    /// because the copied keys will include them.
    #[inline]
    pub fn apply(&mut self, effect: &Effect<'_>) {
        if self.begun[effect.slot.index()] {
            self.lane(effect.slot).apply(effect);
        }
    }

    /// Applies a node-wide record.
    pub fn apply_node_wide(&mut self, record: NodeWide) {
        self.lanes.iter_mut().for_each(|lane| lane.apply_node_wide(record));
    }

    /// Applies a piece: starts the copy of each slot in `begins`, emptying a slot that had started before,
    /// then applies the encoded `effects` that build the piece's keys.
    pub fn apply_piece(&mut self, begins: &[Slot], mut effects: &[u8]) -> Result<(), PieceError> {
        for slot in begins {
            if std::mem::replace(&mut self.begun[slot.index()], true) {
                effect::clear_slot(self.lane(*slot), *slot);
            } else {
                self.slots_begun += 1;
            }
        }
        while !effects.is_empty() {
            let (effect, rest) = codec::decode(effects)?;
            self.layout().check(&effect)?;
            // Count each key by its first change, which sets its value, deletes any old value, or reserves
            // capacity for a large value.
            let begins = matches!(
                effect.change,
                Change::Text(TextChange::Set { .. })
                    | Change::Key(KeyChange::Put { .. } | KeyChange::Delete | KeyChange::Preallocate(_))
            );
            self.keys += u64::from(begins);
            self.lane(effect.slot).apply(&effect);
            effects = rest;
        }
        Ok(())
    }

    /// Splits the lanes among `count` threads, which fill them from disk.
    pub fn shares(&mut self, count: usize) -> Vec<LaneShare<'_>> {
        LaneShare::split(&mut self.lanes, count)
    }

    /// Returns the lane of `slot`, whether or not the copy of that slot has started.
    pub fn lane(&mut self, slot: Slot) -> &mut Lane {
        let lane = slot.index() & (self.lanes.len() - 1);
        &mut self.lanes[lane]
    }

    /// Removes and returns the entry in `bucket` of `slot`. The table does not shrink, so all other entries
    /// keep their buckets.
    pub fn remove(&mut self, slot: Slot, bucket: usize) -> Option<StoredEntry> {
        let lane = self.lane(slot);
        let hash = lane.hasher().hash(lane.slot(slot).table().get_bucket(bucket)?.key());
        let table = lane.slot_mut(slot);
        let entry = table.entries.remove(hash, bucket)?;
        table.bytes -= entry.allocated();
        if let Some(count) = lane.count_mut(slot, entry.db()) {
            count.keys -= 1;
        }
        lane.uncount_removed(slot, &entry);
        lane.account(slot, -(entry.allocated() as i64));
        Some(entry)
    }

    /// Replaces the data in `lanes` with this copy while holding all lane locks, and runs `after_swap` before
    /// releasing them. The old data is freed in the background. This blocks, so do not call it on a worker
    /// thread.
    pub fn swap_into<T>(mut self, lanes: &Lanes, after_swap: impl FnOnce() -> T) -> T {
        let mut all = lanes.lock_all();
        for (held, fresh) in all.iter_mut().zip(&mut self.lanes) {
            held.replace_with(fresh);
        }
        lanes.observers().indexing.report_replaced(Contents::Unknown);
        after_swap()
    }

    /// Like [`Self::swap_into`], for a primary that holds `all` its lanes. The slots keep their versions.
    pub fn replace_keys(&mut self, lanes: &Lanes, all: &mut [crate::LaneGuard<'_>]) {
        for (held, fresh) in all.iter_mut().zip(&mut self.lanes) {
            fresh.slots.iter_mut().zip(&held.slots).for_each(|(new, old)| new.version = old.version);
            held.replace_with(fresh);
        }
        lanes.observers().indexing.report_replaced(Contents::Unknown);
    }
}

impl Drop for Shadow {
    fn drop(&mut self) {
        for lane in &mut self.lanes {
            lane.apply_node_wide(NodeWide::FlushAll);
            lane.report_memory();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::Watched;
    use crate::{Access, Data, Locked};
    use capstan_base::time::UnixMs;
    use capstan_node_resp::key::Key;

    fn set<'a>(key: &'a [u8], value: &'a [u8]) -> Effect<'a> {
        Effect { slot: Slot::of_key(key), db: 0, key, change: Change::set(value, None) }
    }

    fn encoded(effects: &[Effect<'_>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        effects.iter().for_each(|effect| codec::encode(effect, &mut bytes));
        bytes
    }

    fn seen(lanes: &Lanes, slot: Slot) -> Data<'_> {
        Data::new(lanes, Locked::One(lanes.lock(lanes.of(slot))), 0, UnixMs(0))
    }

    fn value(lanes: &Lanes, key: &[u8]) -> Option<Vec<u8>> {
        let place = Key { bytes: key, slot: Slot::of_key(key), hash: lanes.hash(key) };
        seen(lanes, place.slot).peek_value(place).map(|entry| entry.value().to_vec())
    }

    #[test]
    fn effects_apply_only_after_their_slot_begins() {
        let lanes = Lanes::new(4, 1, 1);
        let mut shadow = Shadow::of(&lanes);
        shadow.apply(&set(b"a", b"too early"));
        shadow.apply_piece(&[Slot::of_key(b"a")], &encoded(&[set(b"a", b"copied")])).expect("effects");
        shadow.apply(&set(b"{a}2", b"after"));
        shadow.apply(&set(b"b", b"never begun"));
        shadow.swap_into(&lanes, || ());
        assert_eq!(value(&lanes, b"a").as_deref(), Some(&b"copied"[..]));
        assert_eq!(value(&lanes, b"{a}2").as_deref(), Some(&b"after"[..]));
        assert_eq!(value(&lanes, b"b"), None);
    }

    #[test]
    fn restarted_slot_drops_its_earlier_keys() {
        let lanes = Lanes::new(4, 1, 1);
        let mut shadow = Shadow::of(&lanes);
        let slot = Slot::of_key(b"a");
        shadow.apply_piece(&[slot], &encoded(&[set(b"a", b"1"), set(b"{a}2", b"2")])).expect("effects");
        shadow.apply_piece(&[slot], &encoded(&[set(b"{a}3", b"3")])).expect("effects");
        assert_eq!(shadow.slots_begun, 1);
        shadow.swap_into(&lanes, || ());
        assert_eq!((value(&lanes, b"a"), value(&lanes, b"{a}3")), (None, Some(b"3".to_vec())));
        assert_eq!(lanes.lock(lanes.of(slot)).databases()[0].keys, 1);
    }

    #[test]
    fn swap_keeps_access_notifies_watchers_and_counts_memory_once() {
        let lanes = Lanes::new(4, 1, 1);
        lanes.set_access(|_| Access::Replica);
        let old = vec![1; 100_000];
        lanes.lock(lanes.of(Slot::of_key(b"old"))).apply(&set(b"old", &old));
        let mut watched = Watched::default();
        let key = Key { bytes: b"old", slot: Slot::of_key(b"old"), hash: lanes.hash(b"old") };
        seen(&lanes, key.slot).watch(key, &mut watched);
        let mut shadow = Shadow::of(&lanes);
        let fresh = vec![2; 50_000];
        shadow.apply_piece(&[Slot::of_key(b"new")], &encoded(&[set(b"new", &fresh)])).expect("effects");
        assert!(lanes.memory() > 140_000, "{}", lanes.memory());
        let tag = || lanes.lock(lanes.of(key.slot)).layout_tag(key.slot);
        let before = tag();
        shadow.swap_into(&lanes, || ());
        assert!(watched.is_dirty());
        assert_ne!(tag(), before, "a scan that has begun would go on where it was");
        assert_eq!((value(&lanes, b"old"), value(&lanes, b"new")), (None, Some(fresh)));
        let slot = Slot::of_key(b"new");
        assert_eq!(lanes.lock(lanes.of(slot)).slot(slot).access(), Access::Replica);
        // Up to 16 KiB per lane may be unreported.
        assert!(lanes.memory() > 30_000 && lanes.memory() < 120_000, "{}", lanes.memory());
    }

    #[test]
    fn remove_updates_the_memory_account_and_moves_no_other_entry() {
        let (lanes, slot, value) = (Lanes::new(4, 1, 1), Slot::of_key(b"a"), vec![2; 20_000]);
        let mut shadow = Shadow::of(&lanes);
        (0..200).for_each(|n| shadow.lane(slot).apply(&set(format!("{{a}}{n}").as_bytes(), &value)));
        let mut removed = 0;
        for bucket in 0..shadow.lane(slot).slot(slot).table().num_buckets() {
            let before = lanes.memory();
            if shadow.remove(slot, bucket).is_some() {
                assert!(lanes.memory() < before);
                removed += 1;
            }
        }
        assert_eq!((removed, shadow.lane(slot).databases()[0].keys), (200, 0));
        drop(shadow);
        assert_eq!(lanes.memory(), 0);
    }

    #[test]
    fn dropped_shadow_frees_its_memory() {
        let lanes = Lanes::new(4, 1, 1);
        let mut shadow = Shadow::of(&lanes);
        let large = vec![2; 500_000];
        shadow.apply_piece(&[Slot::of_key(b"new")], &encoded(&[set(b"new", &large)])).expect("effects");
        assert!(lanes.memory() >= 500_000);
        drop(shadow);
        assert!(lanes.memory() < 100, "{}", lanes.memory());
        assert_eq!(value(&lanes, b"new"), None);
    }
}
