//! Maps terms to sets of ids, and counts their memory.

use super::Id;
use super::id_set::IdSet;
use super::table::{Named, Table};
use capstan_node_datatype::memory::allocation_size;

#[derive(Debug, Default)]
pub(super) struct Term {
    pub(super) text: Box<[u8]>,
    pub(super) ids: IdSet,
}

impl Named for Term {
    fn name(&self) -> &[u8] {
        &self.text
    }
}

#[derive(Debug, Default)]
pub(super) struct Dictionary {
    terms: Table<Term>,
    /// The sum of the terms' allocations.
    term_bytes: usize,
}

impl Dictionary {
    pub(super) const fn terms(&self) -> &Table<Term> {
        &self.terms
    }

    pub(super) fn ids_of(&self, text: &[u8]) -> Option<&IdSet> {
        self.terms.find(text).map(|term| &self.terms[term].ids)
    }

    /// Adds a new term with an empty set.
    pub(super) fn add_term(&mut self, text: &[u8]) -> Id {
        self.term_bytes += allocation_size(text.len());
        self.terms.insert(Term { text: text.into(), ids: IdSet::default() })
    }

    pub(super) fn remove_term(&mut self, term: Id) {
        let Term { text, ids } = self.terms.remove(term);
        self.term_bytes -= allocation_size(text.len()) + ids.memory_bytes();
    }

    /// Adds `id` to the set of `text`, which becomes a term if it is none.
    pub(super) fn add_id(&mut self, text: &[u8], id: Id) {
        let term = self.terms.find(text).unwrap_or_else(|| self.add_term(text));
        self.change_ids(term, |ids| ids.insert(id));
    }

    /// Removes `id` from the set of `text`, and the term if that leaves its set empty.
    pub(super) fn remove_id(&mut self, text: &[u8], id: Id) {
        if let Some(term) = self.terms.find(text)
            && self.change_ids(term, |ids| ids.remove(id)) == 0
        {
            self.remove_term(term);
        }
    }

    /// Changes the set of `term`, and returns its new length.
    pub(super) fn change_ids(&mut self, term: Id, change: impl FnOnce(&mut IdSet)) -> usize {
        let ids = &mut self.terms[term].ids;
        self.term_bytes -= ids.memory_bytes();
        change(ids);
        self.term_bytes += ids.memory_bytes();
        ids.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.terms.memory_bytes() + self.term_bytes
    }
}
