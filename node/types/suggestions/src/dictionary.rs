//! A suggestion dictionary: its entries, and the trie that finds them.

use crate::entries::{Entries, Entry};
use crate::text::Text;
use crate::trie::{Rating, Slot, Trie};
use capstan_node_datatype::Done;
use capstan_node_datatype::memory::Relocator;

/// The maximum number of entries, each of which has a 32-bit number.
pub(crate) const LEN_MAX: usize = u32::MAX as usize;

#[derive(Debug, Clone, Default)]
pub(crate) struct Dictionary {
    entries: Entries,
    trie: Trie,
    /// The size of the largest payload that an entry has ever had.
    payload_bytes_max: usize,
}

impl Dictionary {
    pub(crate) const fn entries(&self) -> &Entries {
        &self.entries
    }

    pub(crate) const fn trie(&self) -> &Trie {
        &self.trie
    }

    pub(crate) const fn payload_bytes_max(&self) -> usize {
        self.payload_bytes_max
    }

    pub(crate) fn get(&self, text: Text<'_>) -> Option<&Entry> {
        self.trie.find(&text.key(), &self.entries).map(|id| &self.entries[id])
    }

    /// Adds or updates an entry. An empty `payload` keeps the previous one.
    pub(crate) fn put(&mut self, text: Text<'_>, weight: f32, payload: &[u8]) -> Done {
        let key = text.key();
        let (id, done) = match self.trie.find(&key, &self.entries) {
            None if self.entries.len() == LEN_MAX => return Done::Nothing,
            None => (self.entries.push(Entry::new(text, weight, payload)), Done::Added),
            Some(id) if payload.is_empty() => {
                self.entries.set_weight(id, weight);
                (id, Done::Changed)
            }
            Some(id) => {
                self.entries.replace(id, Entry::new(text, weight, payload));
                (id, Done::Changed)
            }
        };
        self.payload_bytes_max = self.payload_bytes_max.max(payload.len());
        self.trie.set(&key, Some(Slot { id, rating: Rating { weight, chars: text.chars() } }), &self.entries);
        done
    }

    pub(crate) fn remove(&mut self, text: Text<'_>) -> Done {
        let key = text.key();
        let Some(id) = self.trie.find(&key, &self.entries) else { return Done::Nothing };
        self.trie.set(&key, None, &self.entries);
        let last_id = self.entries.len() as u32 - 1;
        if id != last_id {
            let last = &self.entries[last_id];
            let rating = Rating { weight: last.weight, chars: last.text().chars() };
            self.trie.set(&last.text().key(), Some(Slot { id, rating }), &self.entries);
        }
        self.entries.swap_remove(id);
        Done::Removed
    }

    /// Visits the allocations of the entries from the number `from` on. Returns the number at which to continue.
    pub(crate) fn relocate_entries(&mut self, from: u64, relocator: &mut dyn Relocator) -> Option<u64> {
        let mut key = Vec::new();
        for position in from..self.entries.len() as u64 {
            if position > from && !relocator.has_budget() {
                return Some(position);
            }
            let id = position as u32;
            self.entries.relocate(id, relocator);
            self.entries[id].text().write_key(&mut key);
            self.trie.relocate(id, &key, relocator);
        }
        None
    }
}
