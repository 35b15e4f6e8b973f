//! Finds the terms of a fuzzy word.
//!
//! A Levenshtein automaton reads the sorted terms of a field. Once it rejects the start of a term, all terms with
//! that start are skipped. So the index needs no structure for fuzzy words.

use super::dictionary::Term;
use super::score::ScoredTerm;
use super::sorted::Cursor;
use super::table::Table;
use super::{Id, Search};
use crate::deadline::Deadline;
use crate::query::FuzzyWord;
use crate::text::Language;
use crate::{Error, limits};
use levenshtein_automata::{DFA, Distance, LevenshteinAutomatonBuilder, SINK_STATE};
use std::cell::RefCell;
use std::sync::OnceLock;

/// The work of reading a term and of skipping to the next candidate.
const STEPS_PER_TERM: usize = 48;

/// Builds the automata for one number of edits.
struct Builder {
    /// Computed when the process first needs them.
    tables: OnceLock<LevenshteinAutomatonBuilder>,
    steps_for_tables: usize,
    /// The work of building an automaton, for each byte of its word.
    steps_per_byte: usize,
}

static BUILDERS: [Builder; FuzzyWord::EDITS_MAX as usize] = [
    Builder { tables: OnceLock::new(), steps_for_tables: 5_000, steps_per_byte: 500 },
    Builder { tables: OnceLock::new(), steps_for_tables: 300_000, steps_per_byte: 2_000 },
    Builder { tables: OnceLock::new(), steps_for_tables: 5_000_000, steps_per_byte: 8_000 },
];

/// The terms of the fuzzy words that a view has looked up. Statistics, matching and scoring all need them.
#[derive(Default)]
pub(super) struct Expansions(RefCell<Vec<(FuzzyWord, ScoredTerm)>>);

impl Search<'_> {
    /// Returns the terms that match `word`.
    pub(super) fn expand(&mut self, word: &FuzzyWord) -> Result<ScoredTerm, Error> {
        let mut known = self.expansions.0.borrow_mut();
        if let Some((_, term)) = known.iter().find(|(other, _)| other == word) {
            self.deadline.count_steps(term.iter().map(|(_, words)| words.len()).sum())?;
            return Ok(term.clone());
        }
        let automaton = build_automaton(word, &mut self.deadline)?;
        let term = self.find_term(word.fields, &|index, deadline| index.accepted_by(&automaton, deadline))?;
        known.push((word.clone(), term.clone()));
        Ok(term)
    }
}

/// Counts the work beforehand, because it cannot be interrupted.
fn build_automaton(word: &FuzzyWord, deadline: &mut Deadline<'_>) -> Result<DFA, Error> {
    let builder = &BUILDERS[usize::from(word.edits) - 1];
    if builder.tables.get().is_none() {
        deadline.count_steps(builder.steps_for_tables)?;
    }
    deadline.count_steps(builder.steps_per_byte * (1 + word.text.len()))?;
    // As in Redis, swapping two characters takes two edits.
    let tables = builder.tables.get_or_init(|| LevenshteinAutomatonBuilder::new(word.edits, false));
    Ok(tables.build_dfa(&word.text))
}

/// Returns those of the `sorted` ids of `terms` that `automaton` accepts. With `has_marks`, some of the terms end in the
/// mark of a language.
pub(super) fn walk(
    automaton: &DFA,
    mut sorted: Cursor<'_, Id>,
    terms: &Table<Term>,
    has_marks: bool,
    deadline: &mut Deadline<'_>,
) -> Result<Vec<Id>, Error> {
    let mut found = Vec::new();
    while let Some(term) = sorted.next() {
        deadline.count_steps(STEPS_PER_TERM)?;
        let (text, _) = Language::split_mark(&terms[term].text);
        let (state, len) = read_viable_start(automaton, text);
        let (start, rest) = text.split_at(len);
        if let Some(rejected) = rest.first() {
            // The mark of a language may follow a word that is accepted, so a capital letter is never skipped.
            let viable = (*rejected..=u8::MAX).find(|byte| {
                automaton.transition(state, *byte) != SINK_STATE || has_marks && byte.is_ascii_uppercase()
            });
            sorted.skip_while(|other| {
                let other = &terms[*other].text;
                other.get(len).is_some_and(|byte| viable.is_none_or(|viable| *byte < viable))
                    && other.iter().zip(start).all(|(left, right)| left == right)
            });
        } else if matches!(automaton.distance(state), Distance::Exact(_)) && str::from_utf8(text).is_ok() {
            found.push(term);
            limits::EXPANSIONS.check(found.len())?;
        }
    }
    Ok(found)
}

/// Reads `text` for as long as it can become a match. Returns the last state, and the number of bytes read.
fn read_viable_start(automaton: &DFA, text: &[u8]) -> (u32, usize) {
    let mut state = automaton.initial_state();
    for (len, byte) in text.iter().enumerate() {
        match automaton.transition(state, *byte) {
            SINK_STATE => return (state, len),
            next => state = next,
        }
    }
    (state, text.len())
}
