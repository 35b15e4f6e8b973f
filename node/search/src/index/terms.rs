//! The index of a TAG or TEXT field.
//!
//! Stems map to words, and words to records. So a word is stemmed only when it enters or leaves the
//! dictionary, and a record is stored once for each word.

use super::Id;
use super::dictionary::Dictionary;
use super::id_set::IdSet;
use super::sorted::SortedList;
use super::words::{Word, distinct_terms, words_in};
use crate::deadline::Deadline;
use crate::document::STOP_WORD_MARK;
use crate::query::{Pattern, TermPart};
use crate::text::Language;
use crate::{Error, limits, packed};
use memchr::memmem::Finder;

/// As in Redis, a shorter prefix, suffix or infix matches nothing.
const PARTIAL_BYTES_MIN: usize = 2;
/// As in Redis, a shorter word of a document is not stemmed.
const STEMMED_BYTES_MIN: usize = 4;

#[derive(Debug)]
pub(super) struct TermIndex {
    records_by_term: Dictionary,
    /// The ids of the terms, ordered by their text.
    sorted_terms: SortedList<Id>,
    /// Has only the words that differ from their stem.
    terms_by_stem: Dictionary,
    /// `None` if the field is not stemmed.
    language: Option<Language>,
    /// Whether the field is a text. A tag may start with [`STOP_WORD_MARK`].
    has_stop_words: bool,
}

impl TermIndex {
    pub(super) fn of_tags() -> Self {
        Self { has_stop_words: false, ..Self::of_text(None) }
    }

    pub(super) fn of_text(language: Option<Language>) -> Self {
        Self {
            records_by_term: Dictionary::default(),
            sorted_terms: SortedList::default(),
            terms_by_stem: Dictionary::default(),
            language,
            has_stop_words: true,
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
            self.word_of(text).unwrap_or_else(|| Word::Term(self.add_term(text))).push_to(out);
        }
    }

    /// Looks up one of a document's texts. Returns `None` for a term that is not in the dictionary.
    #[inline]
    fn word_of(&self, text: &[u8]) -> Option<Word> {
        match text {
            [] => Some(Word::Separator),
            [STOP_WORD_MARK, number @ ..] if self.has_stop_words => {
                packed::take_integer(&mut &*number).map(Word::Stop)
            }
            _ => self.find(text).map(Word::Term),
        }
    }

    /// Returns whether a record's `values` are the ids of the packed `texts`.
    pub(super) fn stands_for(&self, values: &[u8], texts: &[u8]) -> bool {
        words_in(values).map(Some).eq(packed::strings(texts).map(|text| self.word_of(text)))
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
