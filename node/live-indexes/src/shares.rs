//! What the indexes cost, for dividing that among the slots.

use crate::Indexes;
use capstan_proto::slot::Slot;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The size of an index, and where its keys are.
#[derive(Debug)]
pub struct IndexSpread {
    pub name: String,
    pub bytes: u64,
    pub keys_by_slot: Vec<(Slot, u64)>,
}

impl Indexes {
    /// Blocking.
    pub fn spreads(&self) -> Vec<IndexSpread> {
        self.registry.load_full().all.iter().map(|index| index.spread()).collect()
    }

    /// Adds `calls` searches, which have taken `time` on this node, to the totals of the index `name`.
    pub fn record_searches(&self, name: &str, calls: u64, time: Duration) {
        if let Some(index) = self.registry.load().get(name) {
            index.search_totals[0].fetch_add(calls, Relaxed);
            index.search_totals[1].fetch_add(time.as_nanos() as u64, Relaxed);
        }
    }

    /// Returns the name of each index, with the number of its searches and their nanoseconds.
    pub fn search_totals(&self) -> Vec<(String, (u64, u64))> {
        let registry = self.registry.load();
        let totals = registry
            .all
            .iter()
            .map(|index| (index, index.search_totals.each_ref().map(|it| it.load(Relaxed))));
        totals.map(|(index, totals)| (index.name().to_owned(), totals.into())).collect()
    }
}
