//! Describes data in a form that does not depend on how it is stored, so that tests can compare two copies.

use super::lanes::Lanes;
use super::object::Kind;
use super::raw::Entry;
use super::rebuild;
use capstan_base::time::UnixMs;
use std::collections::BTreeMap;

/// For each database and key: the [`changes`] that rebuild its value, and its expiry.
pub type Contents = BTreeMap<(u8, Vec<u8>), (Vec<String>, Option<UnixMs>)>;

/// Returns the changes that rebuild `entry`, in an order that does not depend on how the entry was built.
#[must_use]
pub fn changes(entry: &Entry) -> Vec<String> {
    let mut changes = Vec::new();
    rebuild::all(entry, |change| changes.push(format!("{change:?}")));
    if entry.kind() != Kind::List {
        changes.sort();
    }
    changes
}

/// Returns every key with its value and expiry.
#[must_use]
pub fn contents_of(lanes: &Lanes) -> Contents {
    let mut found = Contents::new();
    for number in 0..lanes.count() {
        let lane = lanes.lock(number);
        for entry in lane.slots().flat_map(|(_, table)| table.entries()) {
            found.insert((entry.db(), entry.key().to_vec()), (changes(&entry.expanded()), entry.expires()));
        }
    }
    found
}
