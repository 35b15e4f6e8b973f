//! The memory that indexes need for keys which a migration or a restore brings to a node.

use crate::entry::Contents;
use crate::prefixes::Prefixes;
use crate::{Indexes, Pace, Schema};
use capstan_node_store::effect::KeyChange;
use capstan_node_store::indexing::INDEXED_DB;
use capstan_node_store::shadow::Shadow;
use capstan_node_store::slot_set::SlotSet;
use capstan_node_store::{Change, Effect, Entry};
use capstan_proto::search_index::Catalog;
use capstan_proto::slot::Slot;
use capstan_search_engine::{Definition, Index};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Indexes {
    /// Returns the memory of all indexes.
    pub fn bytes(&self) -> u64 {
        self.registry.load().all.iter().map(|index| index.usage().bytes).sum()
    }

    /// Estimates the bytes that the indexes need for the keys in `slots`. Blocking.
    pub fn bytes_in(&self, slots: &SlotSet) -> u64 {
        self.registry.load_full().all.iter().map(|index| index.bytes_in(slots)).sum()
    }

    /// Returns the size of the updates that wait for searches. Those of new keys will count against `maxmemory`.
    pub fn queued_bytes(&self) -> usize {
        self.registry.load().all.iter().map(|index| index.queued_bytes()).sum()
    }

    /// Applies those updates, after the searches that are in their way. Blocking.
    pub fn apply_queued_updates(&self) {
        self.registry.load_full().all.iter().for_each(|index| _ = index.catch_up(&Pace::Until(&|| false)));
    }

    /// Returns whether an index still holds keys of slots that were cleared.
    pub fn is_removing_slots(&self) -> bool {
        self.registry.load().all.iter().any(|index| index.progress.lock().has_removals())
    }
}

/// Indexes of a shadow, which are built only to learn their size. A sample would not do, because the size of a
/// dictionary is not proportional to the number of keys. No vector is linked: its links are allocated with it.
#[derive(Default)]
pub struct TrialIndexes {
    all: Vec<(Arc<Definition>, Index)>,
    prefixes: Prefixes,
    bytes: usize,
    /// What has changed in the shadow since the last measurement.
    changed_keys: BTreeSet<Vec<u8>>,
    changed_slots: SlotSet,
}

impl TrialIndexes {
    /// Creates an empty index for each valid definition in `catalog`. Blocking.
    pub fn new(catalog: &Catalog) -> Self {
        let mut trial = Self::default();
        for schema in catalog.iter().filter_map(|row| Schema::parse(&row.name, &row.parts).ok()) {
            let index = Index::new(Arc::clone(&schema.definition));
            trial.prefixes.add(&schema.definition, trial.all.len());
            trial.bytes += index.memory_bytes();
            trial.all.push((Arc::clone(&schema.definition), index));
        }
        trial
    }

    /// Returns the result of the last measurement.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Records that `effect` was applied to the shadow.
    pub fn note(&mut self, effect: &Effect<'_>) {
        if let Change::Key(KeyChange::Clear | KeyChange::ClearDatabase | KeyChange::SwapDatabases { .. }) =
            effect.change
        {
            return self.changed_slots.add(effect.slot);
        }
        let new_name =
            if let Change::Key(KeyChange::Rename { to }) = effect.change { Some(to) } else { None };
        let keys = new_name.into_iter().chain([effect.key]);
        self.changed_keys
            .extend(keys.filter(|key| self.prefixes.covering(key).next().is_some()).map(Vec::from));
    }

    /// Indexes the changes in `shadow`. Once the size exceeds `bytes_max`, it gives up for good. Blocking.
    pub fn measure(&mut self, shadow: &mut Shadow, bytes_max: usize) {
        let (slots, mut keys) =
            (std::mem::take(&mut self.changed_slots), std::mem::take(&mut self.changed_keys));
        if self.all.is_empty() {
            return;
        }
        for (_, index) in &mut self.all {
            let mut next = Some(0);
            while let Some(cursor) = next {
                next = index.remove_slots(&slots, cursor);
            }
        }
        self.bytes = self.all.iter().map(|(_, index)| index.memory_bytes()).sum();
        for slot in slots.slots() {
            let entries = shadow.lane(slot).slot(slot).table().iter();
            keys.extend(entries.filter(|entry| entry.db() == INDEXED_DB).map(|entry| entry.key().to_vec()));
        }
        for key in keys {
            if self.bytes > bytes_max {
                return;
            }
            let slot = Slot::of_key(&key);
            self.update(&key, shadow.lane(slot).find_indexed(slot, &key).as_deref());
        }
    }

    fn update(&mut self, key: &[u8], entry: Option<&Entry>) {
        for position in self.prefixes.covering(key) {
            let (definition, index) = &mut self.all[position];
            self.bytes -= index.memory_bytes();
            let inserted = entry.and_then(|entry| {
                let document = Contents::of(entry, definition)?.document(key, definition).ok()??;
                index.insert(key, &document, entry.expires()).ok()
            });
            if inserted.is_none() {
                index.remove(key);
            }
            self.bytes += index.memory_bytes();
        }
    }
}

impl Drop for TrialIndexes {
    /// Frees the indexes on another thread, because that can take seconds.
    fn drop(&mut self) {
        let all = std::mem::take(&mut self.all);
        if !all.is_empty() {
            let _ = std::thread::Builder::new().name("indexer".into()).spawn(move || drop(all));
        }
    }
}
