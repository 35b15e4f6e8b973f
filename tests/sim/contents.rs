//! Reads a node's keys and values, for comparison.

use capstan_node::core::NodeCore;
use capstan_node::store::{Entry, SlotTable, test_harness};
use capstan_proto::slot::{Slot, SlotRange};
use std::collections::BTreeMap;

/// A key and its database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) db: u8,
    pub(crate) name: String,
}

impl Key {
    fn of(entry: &Entry) -> Self {
        Self { db: entry.db(), name: String::from_utf8_lossy(entry.key()).into_owned() }
    }

    pub(crate) fn slot(&self) -> Slot {
        Slot::of_key(self.name.as_bytes())
    }

    /// Returns the text under which the ledger and the comparisons know the key.
    pub(crate) fn label(&self) -> String {
        if self.db == 0 { self.name.clone() } else { format!("{} in database {}", self.name, self.db) }
    }
}

/// Every key, with what it is rebuilt from.
fn all(core: &NodeCore) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for number in 0..core.engine.lanes.count() {
        core.engine.lanes.lock(number).slots().for_each(|(_, table)| add(table, &mut found));
    }
    found
}

/// The same of some slots.
pub(crate) fn of(core: &NodeCore, slots: SlotRange) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    slots
        .slots()
        .for_each(|slot| add(core.engine.lanes.lock(core.engine.lanes.of(slot)).slot(slot), &mut found));
    found
}

fn add(table: &SlotTable, found: &mut BTreeMap<String, String>) {
    for entry in table.entries() {
        let changes = test_harness::changes(&entry.expanded());
        found.insert(Key::of(&entry.expanded()).label(), format!("{changes:?} until {:?}", entry.expires()));
    }
}

/// The numbers under the keys that count.
pub(crate) fn serials(core: &NodeCore) -> BTreeMap<String, u64> {
    let mut found = BTreeMap::new();
    for number in 0..core.engine.lanes.count() {
        let lane = core.engine.lanes.lock(number);
        for entry in lane.slots().flat_map(|(_, table)| table.entries()) {
            let Some(value) =
                entry.plain().and_then(|entry| entry.text()).filter(|_| entry.key().starts_with(b"v:"))
            else {
                continue;
            };
            found.insert(
                Key::of(&entry.expanded()).label(),
                String::from_utf8_lossy(value).parse().unwrap_or(0),
            );
        }
    }
    found
}

/// The first key in which two nodes differ.
pub(crate) fn difference(primary: &NodeCore, replica: &NodeCore) -> Option<String> {
    let (ours, theirs) = (all(primary), all(replica));
    let keys = ours.keys().chain(theirs.keys());
    let mut differing = keys.filter(|key| ours.get(*key) != theirs.get(*key));
    let key = differing.next()?;
    let others = differing.count();
    Some(format!("{key} is {:?} and {:?} ({others} others)", ours.get(key), theirs.get(key)))
}
