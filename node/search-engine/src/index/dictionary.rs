//! Maps terms to sets of ids, and counts their memory.

use super::Id;
use super::id_set::IdSet;
use super::table::{Named, Table};
use capstan_node_datatype::memory::allocation_size;
use std::cmp::Ordering;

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

/// A term in a list that is sorted by text. Most comparisons need only its head, and so save two cache misses.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SortedTerm {
    /// The first bytes of the text, filled up with zeros.
    pub(super) head: [u8; 4],
    pub(super) id: Id,
}

impl SortedTerm {
    /// Returns the first bytes of `text`, filled up with `padding`.
    #[inline]
    pub(super) fn head_of(text: &[u8], padding: u8) -> [u8; 4] {
        std::array::from_fn(|position| text.get(position).copied().unwrap_or(padding))
    }

    /// Returns a function that compares a term of `terms` with `text`.
    pub(super) fn compare_with(text: &[u8], terms: &Table<Term>) -> impl Fn(&Self) -> Ordering {
        let head = u32::from_be_bytes(Self::head_of(text, 0));
        move |term| u32::from_be_bytes(term.head).cmp(&head).then_with(|| terms[term.id].text[..].cmp(text))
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
