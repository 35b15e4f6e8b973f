//! The index of a TAG or TEXT field.
//!
//! Stems map to words, and words to records. So a word is stemmed only when it enters or leaves the
//! dictionary, and a record is stored once for each word.

use super::Id;
use super::dictionary::Dictionary;
use super::id_set::IdSet;
use super::sorted::SortedList;
use crate::deadline::Deadline;
use crate::query::{Pattern, TermPart};
use crate::text::Language;
use crate::{Error, limits, packed};
use memchr::memmem::Finder;

/// As in Redis, a shorter prefix, suffix or infix matches nothing.
const PARTIAL_BYTES_MIN: usize = 2;
/// As in Redis, a shorter word of a document is not stemmed.
const STEMMED_BYTES_MIN: usize = 4;
/// Separates two values in a record, where a term is written as its id plus one.
const SEPARATOR: usize = 0;

#[derive(Debug)]
pub(super) struct TermIndex {
    records_by_term: Dictionary,
    /// The ids of the terms, ordered by their text.
    sorted_terms: SortedList<Id>,
    /// Has only the words that differ from their stem.
    terms_by_stem: Dictionary,
    /// `None` if the field is not stemmed.
    language: Option<Language>,
}

impl TermIndex {
    pub(super) fn new(language: Option<Language>) -> Self {
        Self {
            records_by_term: Dictionary::default(),
            sorted_terms: SortedList::default(),
            terms_by_stem: Dictionary::default(),
            language,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.records_by_term.terms().len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.records_by_term.memory_bytes()
            + self.sorted_terms.memory_bytes()
            + self.terms_by_stem.memory_bytes()
    }

    /// Replaces `out` with a record's form of the packed `texts`. New terms have no record until `update`.
    pub(super) fn assign_ids(&mut self, texts: &[u8], out: &mut Vec<u8>) {
        out.clear();
        for text in packed::strings(texts) {
            let term = (!text.is_empty())
                .then(|| self.records_by_term.terms().find(text).unwrap_or_else(|| self.add_term(text)));
            packed::push_integer(out, term.map_or(SEPARATOR, |term| term as usize + 1));
        }
    }

    /// Returns whether a record's `values` are the ids of the packed `texts`.
    pub(super) fn stands_for(&self, values: &[u8], texts: &[u8]) -> bool {
        let terms = self.records_by_term.terms();
        terms_in(values)
            .map(|term| term.map_or(&[][..], |term| &terms[term].text[..]))
            .eq(packed::strings(texts))
    }

    /// Moves `record` from the terms in `old` to those in `new`, and drops the terms that no record has left.
    pub(super) fn update(&mut self, record: Id, old: &[u8], new: &[u8]) {
        let (old, new) = (distinct_terms(old), distinct_terms(new));
        for term in new.iter().filter(|term| old.binary_search(term).is_err()) {
            self.records_by_term.change_ids(*term, |records| records.insert(record));
        }
        for term in old.iter().filter(|term| new.binary_search(term).is_err()) {
            if self.records_by_term.change_ids(*term, |records| records.remove(record)) == 0 {
                self.remove_term(*term);
            }
        }
    }

    fn add_term(&mut self, text: &[u8]) -> Id {
        let term = self.records_by_term.add_term(text);
        let terms = self.records_by_term.terms();
        self.sorted_terms.insert(term, |other| terms[*other].text[..].cmp(text));
        if let Some(stem) = self.differing_stem(text) {
            let stem =
                self.terms_by_stem.terms().find(&stem).unwrap_or_else(|| self.terms_by_stem.add_term(&stem));
            self.terms_by_stem.change_ids(stem, |words| words.insert(term));
        }
        term
    }

    fn remove_term(&mut self, term: Id) {
        let terms = self.records_by_term.terms();
        let text = &terms[term].text;
        self.sorted_terms.remove(|other| terms[*other].text.cmp(text));
        if let Some(stem) = self.differing_stem(text).and_then(|stem| self.terms_by_stem.terms().find(&stem))
            && self.terms_by_stem.change_ids(stem, |words| words.remove(term)) == 0
        {
            self.terms_by_stem.remove_term(stem);
        }
        self.records_by_term.remove_term(term);
    }

    fn differing_stem(&self, word: &[u8]) -> Option<Vec<u8>> {
        let language = self.language.filter(|_| word.len() >= STEMMED_BYTES_MIN)?;
        Some(language.stem(word)).filter(|stem| stem != word)
    }

    pub(super) fn records_of(&self, term: Id) -> &IdSet {
        &self.records_by_term.terms()[term].ids
    }

    pub(super) fn find(&self, text: &[u8]) -> Option<Id> {
        self.records_by_term.terms().find(text)
    }

    /// Returns the words other than `stem` that have that stem. A field that is not stemmed has none.
    pub(super) fn inflections(&self, stem: &[u8]) -> Vec<Id> {
        self.terms_by_stem.ids_of(stem).map(IdSet::to_vec).unwrap_or_default()
    }

    /// Finds the word `stem`, if the field is stemmed.
    pub(super) fn find_stem(&self, stem: &[u8]) -> Option<Id> {
        self.language.and_then(|_| self.find(stem))
    }

    /// Returns the terms that match `pattern`.
    pub(super) fn matching(&self, pattern: &Pattern, deadline: &mut Deadline<'_>) -> Result<Vec<Id>, Error> {
        let (terms, text) = (self.records_by_term.terms(), &pattern.text[..]);
        deadline.count_read(text)?;
        match pattern.part {
            TermPart::Whole => Ok(Vec::from_iter(terms.find(text))),
            _ if text.len() < PARTIAL_BYTES_MIN => Ok(Vec::new()),
            TermPart::Prefix => {
                let slices = self
                    .sorted_terms
                    .range(|term| *terms[*term].text < *text, |term| terms[*term].text.starts_with(text));
                limits::EXPANSIONS.check(slices.iter().map(|slice| slice.len()).sum())?;
                Ok(slices.concat())
            }
            TermPart::Suffix => self.scan(|term| term.ends_with(text), deadline),
            TermPart::Infix => {
                let finder = Finder::new(text);
                self.scan(|term| finder.find(term).is_some(), deadline)
            }
        }
    }

    fn scan(&self, is_match: impl Fn(&[u8]) -> bool, deadline: &mut Deadline<'_>) -> Result<Vec<Id>, Error> {
        let (terms, mut found) = (self.records_by_term.terms(), Vec::new());
        for term in terms.ids() {
            deadline.count_read(&terms[term].text)?;
            if is_match(&terms[term].text) {
                found.push(term);
                limits::EXPANSIONS.check(found.len())?;
            }
        }
        Ok(found)
    }
}

/// Returns the terms in a record's `values`, with `None` for each separator.
fn terms_in(mut values: &[u8]) -> impl Iterator<Item = Option<Id>> {
    let integers = std::iter::from_fn(move || packed::take_integer(&mut values));
    integers.map(|integer| (integer != SEPARATOR).then(|| (integer - 1) as Id))
}

/// Returns the terms in a record's `values`, in ascending order.
pub(super) fn sorted_terms(values: &[u8]) -> Vec<Id> {
    let mut terms = Vec::with_capacity(values.len());
    terms.extend(terms_in(values).flatten());
    terms.sort_unstable();
    terms
}

fn distinct_terms(values: &[u8]) -> Vec<Id> {
    let mut terms = sorted_terms(values);
    terms.dedup();
    terms
}

/// Counts the terms in a record's `values` that are among the ascending `wanted`.
pub(super) fn count_occurrences(values: &[u8], wanted: &[Id]) -> usize {
    terms_in(values).flatten().filter(|term| wanted.binary_search(term).is_ok()).count()
}

/// Finds consecutive terms in a record's values in linear time, by the method of Knuth, Morris and Pratt.
pub(super) struct PhraseFinder {
    phrase: Vec<Id>,
    /// For each n, the length of the longest proper prefix of `phrase[..=n]` that is also its suffix.
    overlaps: Vec<usize>,
}

impl PhraseFinder {
    /// `phrase` must not be empty.
    pub(super) fn new(phrase: &[Id]) -> Self {
        let (mut finder, mut matched) = (Self { phrase: phrase.to_vec(), overlaps: vec![0] }, 0);
        for term in phrase.iter().skip(1) {
            matched = finder.advance(matched, *term);
            finder.overlaps.push(matched);
        }
        finder
    }

    pub(super) fn is_in(&self, values: &[u8]) -> bool {
        let mut matched = 0;
        terms_in(values).any(|term| {
            matched = term.map_or(0, |term| self.advance(matched, term));
            matched == self.phrase.len()
        })
    }

    /// Returns how many terms of the phrase are matched if `term` follows a match of the first `matched`.
    fn advance(&self, mut matched: usize, term: Id) -> usize {
        while matched > 0 && self.phrase[matched] != term {
            matched = self.overlaps[matched - 1];
        }
        matched + usize::from(self.phrase[matched] == term)
    }
}
