//! What the store does with links between keys: it finds those that span slots, which a sharded cluster cannot follow,
//! and tells tracking clients when a link ends.

use super::Registered;
use crate::lane::Lane;
use crate::object::{Collection, Kind, Value};
use crate::{Lanes, SlotTable, StoredEntry};
use capstan_base::slot::Slot;
use capstan_node_resp::key::Key;
use std::fmt;

/// An error message shows at most this many bytes of a key.
const SHOWN_KEY_BYTES_MAX: usize = 128;

/// A link in database 0 between keys of different slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SplitLink {
    from: Box<[u8]>,
    to: Box<[u8]>,
}

impl fmt::Display for SplitLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [from, to] =
            [&self.from, &self.to].map(|key| key[..key.len().min(SHOWN_KEY_BYTES_MAX)].escape_ascii());
        write!(f, "the compaction rule between '{from}' and '{to}' spans two slots")
    }
}

fn links_of(stored: &StoredEntry, each: &mut dyn FnMut(&[u8])) {
    if stored.kind() == Kind::Registered {
        let entry = stored.expanded();
        Registered::of(Value::of(&entry)).into_iter().for_each(|value| value.links(&mut |name| each(name)));
    }
}

impl Lane {
    /// Invalidates the keys to which `removed` had links, because replies about them may include some of its data. A
    /// client that has read such a key is also tracked in this lane.
    #[inline]
    pub(crate) fn invalidate_linked(&mut self, removed: &StoredEntry) {
        if removed.kind() == Kind::Registered && !self.watchers.observers().is_idle() {
            links_of(removed, &mut |name| self.watchers.tracked.touch(name));
        }
    }
}

impl SlotTable {
    /// Returns the links from this table, which belongs to `slot`, to keys of other slots. Visits every entry.
    #[must_use]
    pub fn split_links(&self, slot: Slot) -> Vec<SplitLink> {
        let mut found = Vec::new();
        for entry in self.entries().filter(|entry| entry.db() == 0) {
            links_of(entry, &mut |name| {
                found.extend(
                    (Slot::of_key(name) != slot)
                        .then(|| SplitLink { from: entry.key().into(), to: name.into() }),
                );
            });
        }
        found
    }
}

impl Lanes {
    /// Returns a link between two slots that both of its keys have. Visits every entry. Blocking.
    #[must_use]
    pub fn find_split_link(&self) -> Option<SplitLink> {
        let is_mutual = |link: &SplitLink| {
            let to = Key { bytes: &link.to, slot: Slot::of_key(&link.to), hash: self.hash(&link.to) };
            let mut links_back = false;
            if let Some(entry) = self.lock(self.of(to.slot)).find(0, to) {
                links_of(entry, &mut |name| links_back |= *name == *link.from);
            }
            links_back
        };
        Slot::all().find_map(|slot| {
            let links = self.lock(self.of(slot)).slot(slot).split_links(slot);
            links.into_iter().find(is_mutual)
        })
    }
}
