//! The groups of synonyms of an index, by word.

use hashbrown::HashMap;
use std::sync::Arc;

type Group = Arc<[Vec<u8>]>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Synonyms(HashMap<Vec<u8>, Vec<Group>>);

impl Synonyms {
    /// Adds a group of `words`, which are in lower case.
    pub fn add_group(&mut self, words: impl IntoIterator<Item = Vec<u8>>) {
        let group = Group::from_iter(words);
        for word in group.iter() {
            self.0.entry(word.clone()).or_default().push(Arc::clone(&group));
        }
    }

    /// Iterates over the other words of each group that has `word`. A word that shares several groups with it comes once for each.
    pub(crate) fn of<'a>(&'a self, word: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let words = self.0.get(word).into_iter().flatten().flat_map(|group| group.iter());
        words.map(Vec::as_slice).filter(move |other| *other != word)
    }
}
