//! Finds the indexes that cover a key, with one lookup for each length of a prefix.

use capstan_search_engine::Definition;
use foldhash::fast::RandomState;
use std::collections::HashMap;

/// Maps prefixes to positions in the owner's list of indexes.
#[derive(Default)]
pub(crate) struct Prefixes {
    positions: HashMap<Vec<u8>, Vec<usize>, RandomState>,
    /// The lengths of the prefixes, in ascending order.
    lengths: Vec<usize>,
}

impl Prefixes {
    pub(crate) fn add(&mut self, definition: &Definition, position: usize) {
        let mut prefixes = definition.prefixes.clone();
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        for prefix in prefixes {
            if let Err(rank) = self.lengths.binary_search(&prefix.len()) {
                self.lengths.insert(rank, prefix.len());
            }
            self.positions.entry(prefix).or_default().push(position);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.positions.keys().map(Vec::as_slice)
    }

    /// Returns the positions of the indexes that cover `key`.
    pub(crate) fn covering(&self, key: &[u8]) -> impl Iterator<Item = usize> {
        let prefixes = self.lengths.iter().map_while(|len| key.get(..*len));
        prefixes.filter_map(|prefix| self.positions.get(prefix)).flatten().copied()
    }
}
