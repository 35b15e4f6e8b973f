//! For which slots and fields an index can answer.

use crate::Schema;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::slot::Slot;

/// The slots for which an index may be wrong. A slot passes through the sets in their order.
pub(crate) struct Progress {
    /// The index may have keys that these slots have lost.
    pub(crate) cleared: SlotSet,
    /// The index is removing all keys of these slots, even new ones.
    pub(crate) removing: SlotSet,
    /// The index may lack keys of these slots.
    pub(crate) unscanned: SlotSet,
    /// Whether the first scan had ended before a slot was cleared or a field was added. Some searches then work.
    pub(crate) was_complete: bool,
    old_fields: Option<Box<OldFields>>,
}

/// What an index had before FT.ALTER.
pub(crate) struct OldFields {
    pub(crate) count: usize,
    /// The slots for which those fields are right.
    slots: SlotSet,
}

impl Progress {
    pub(crate) fn new(unscanned: SlotSet) -> Self {
        let (cleared, removing) = Default::default();
        Self { cleared, removing, unscanned, was_complete: false, old_fields: None }
    }

    pub(crate) fn is_complete(&self) -> bool {
        !self.has_removals() && self.unscanned.is_empty()
    }

    pub(crate) fn add_cleared(&mut self, slot: Slot) {
        self.was_complete |= self.unscanned.is_empty();
        self.cleared.add(slot);
        if let Some(old) = &mut self.old_fields {
            old.slots.remove(slot);
        }
    }

    /// Asks for another scan, because fields are added to `schema`.
    pub(crate) fn restart_for_new_fields(&mut self, schema: &Schema) {
        let slots = schema.slots.slots().filter(|slot| self.has_keys_of(*slot)).collect();
        let count = self.old_fields.as_ref().map_or(schema.definition.fields().len(), |old| old.count);
        self.was_complete |= self.unscanned.is_empty();
        self.old_fields = Some(Box::new(OldFields { count, slots }));
        self.unscanned = schema.slots.clone();
    }

    /// Returns whether this completes the fields that FT.ALTER has added.
    pub(crate) fn add_scanned(&mut self, slots: &SlotSet) -> bool {
        self.unscanned.remove_all(slots);
        self.unscanned.is_empty() && self.old_fields.take().is_some()
    }

    /// Returns the fields before FT.ALTER, if they are right for all of `slots`.
    pub(crate) fn old_fields_for(&self, slots: &SlotSet) -> Option<&OldFields> {
        let has_all = |old: &&OldFields| {
            slots.is_subset(&old.slots) || slots.slots().all(|slot| self.has_keys_of(slot))
        };
        self.old_fields.as_deref().filter(has_all)
    }

    /// Returns the number of leading fields that a scan of `slot` need not read.
    pub(crate) fn kept_fields(&self, slot: Slot) -> usize {
        self.old_fields.as_ref().filter(|old| old.slots.has(slot)).map_or(0, |old| old.count)
    }

    /// Returns whether the index has the right keys of `slot`, perhaps without their new fields.
    pub(crate) fn has_keys_of(&self, slot: Slot) -> bool {
        !(self.cleared.has(slot) || self.removing.has(slot) || self.unscanned.has(slot))
            || self.old_fields.as_ref().is_some_and(|old| old.slots.has(slot))
    }

    pub(crate) fn has_removals(&self) -> bool {
        !self.cleared.is_empty() || !self.removing.is_empty()
    }
}
