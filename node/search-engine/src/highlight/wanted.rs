//! Tells which words of a text a query searches for, by the rules of the index.

use super::Target;
use crate::deadline::{Deadline, steps_to_read};
use crate::query::{Filter, FuzzyWord, Pattern, TermPart, TextFields};
use crate::text::{Language, PARTIAL_BYTES_MIN, STEMMED_BYTES_MIN, for_each_word, sound_of, word_ranges};
use crate::{Definition, Error};
use hashbrown::HashMap;

/// The work of splitting off, stemming and looking up a word.
const STEPS_PER_WORD: usize = 64;

type FieldsByWord = HashMap<Vec<u8>, TextFields>;

/// The words of a query that are not negated, each with the fields in which it is searched.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct WantedWords {
    whole: FieldsByWord,
    stems: FieldsByWord,
    sounds: FieldsByWord,
    /// The language of the query, if a LANGUAGE_FIELD may give it to a key. The index's language counts too.
    other_language: Option<Language>,
    partial: Vec<(Pattern, TextFields)>,
    fuzzy: Vec<FuzzyWord>,
    /// A bit for each ASCII letter or digit with which no wanted word begins. Words with such an initial are skipped.
    unwanted_initials: u128,
}

impl WantedWords {
    pub(super) fn of(filter: &Filter, definition: &Definition, language: Language) -> Self {
        let may_be_of_key =
            definition.key_options.language_field.is_some() && language != definition.language;
        let mut words = Self { other_language: may_be_of_key.then_some(language), ..Self::default() };
        words.add(filter, definition);
        words.unwanted_initials = words.find_unwanted_initials(definition.language);
        words
    }

    fn find_unwanted_initials(&self, language: Language) -> u128 {
        // The stemmers of other languages may change the first letter.
        let stems_keep_initials = language == Language::ENGLISH && self.other_language.is_none();
        let matches_any_initial =
            !self.sounds.is_empty() || !self.partial.is_empty() || !self.fuzzy.is_empty();
        if matches_any_initial || !(self.stems.is_empty() || stems_keep_initials) {
            return 0;
        }
        let bit = |byte: u8| 1_u128.unbounded_shl(byte.into());
        let all: u128 = (b'0'..=b'9').chain(b'a'..=b'z').map(bit).sum();
        let initials = self.whole.keys().chain(self.stems.keys()).filter_map(|word| word.first().copied());
        initials.fold(all, |unwanted, initial| unwanted & !bit(initial))
    }

    fn add(&mut self, filter: &Filter, definition: &Definition) {
        let insert = |map: &mut FieldsByWord, word: &[u8], fields: &TextFields| {
            map.entry(word.to_vec()).or_insert(TextFields::NONE).0 |= fields.0;
        };
        match filter {
            Filter::Word { fields, pattern, stem } if pattern.part == TermPart::Whole => {
                insert(&mut self.whole, &pattern.text, fields);
                stem.iter().for_each(|stem| insert(&mut self.stems, stem, fields));
            }
            Filter::Word { fields, pattern, .. } if pattern.part == TermPart::Sound => {
                insert(&mut self.sounds, &pattern.text, fields);
            }
            Filter::Word { fields, pattern, .. } if pattern.text.len() >= PARTIAL_BYTES_MIN => {
                self.partial.push((pattern.clone(), *fields));
            }
            Filter::Fuzzy(word) => self.fuzzy.push(word.clone()),
            Filter::Phrase { fields, words } => {
                // A stop word would be marked all over the text, so it counts only if it is the whole clause.
                let counts =
                    |word: &&Vec<u8>| words.len() == 1 || definition.stop_words.number_of(word).is_none();
                words.iter().filter(counts).for_each(|word| insert(&mut self.whole, word, fields));
            }
            _ => filter.scored_clauses().iter().for_each(|clause| self.add(clause, definition)),
        }
    }

    /// Returns for each word of `text` whether the query searches for it in `target`.
    pub(super) fn mark(
        &self,
        text: &[u8],
        target: &Target,
        definition: &Definition,
        deadline: &mut Deadline<'_>,
    ) -> Result<Vec<bool>, Error> {
        let comparisons =
            self.partial.len() + self.fuzzy.iter().map(|word| 8 * word.text.len()).sum::<usize>();
        let mut marks = Vec::with_capacity(32);
        for range in word_ranges(text) {
            deadline.count_steps((STEPS_PER_WORD + comparisons) * steps_to_read(range.len()))?;
            let initial = text[range.start].to_ascii_lowercase();
            if self.unwanted_initials.unbounded_shr(initial.into()) & 1 == 1 {
                marks.push(false);
            } else {
                for_each_word(&text[range], |word| marks.push(self.has(word, target, definition)));
            }
        }
        Ok(marks)
    }

    /// `word` is in lower case.
    fn has(&self, word: &[u8], target: &Target, definition: &Definition) -> bool {
        let is_in =
            |map: &FieldsByWord, word: &[u8], fields| map.get(word).is_some_and(|own| own.overlaps(fields));
        let has_stem = || {
            is_in(&self.stems, word, target.stemmed)
                || (word.len() >= STEMMED_BYTES_MIN
                    && !self.stems.is_empty()
                    && [definition.language]
                        .into_iter()
                        .chain(self.other_language)
                        .any(|language| is_in(&self.stems, &language.stem(word), target.stemmed)))
        };
        let has_sound = || {
            !self.sounds.is_empty()
                && sound_of(word).is_some_and(|sound| is_in(&self.sounds, &sound, target.searched))
        };
        let has_part = |(pattern, fields): &(Pattern, TextFields)| {
            fields.overlaps(target.searched) && has_part(word, pattern)
        };
        let is_similar =
            |fuzzy: &FuzzyWord| fuzzy.fields.overlaps(target.searched) && is_similar(word, fuzzy);
        is_in(&self.whole, word, target.searched)
            || (definition.stop_words.number_of(word).is_none()
                && (has_stem()
                    || has_sound()
                    || self.partial.iter().any(has_part)
                    || self.fuzzy.iter().any(is_similar)))
    }
}

fn has_part(word: &[u8], Pattern { text, part }: &Pattern) -> bool {
    match part {
        TermPart::Whole => word == text,
        TermPart::Sound => sound_of(word).as_ref() == Some(text),
        TermPart::Prefix => word.starts_with(text),
        TermPart::Suffix => word.ends_with(text),
        TermPart::Infix => word.len() >= text.len() && memchr::memmem::find(word, text).is_some(),
    }
}

fn is_similar(word: &[u8], FuzzyWord { text, edits, .. }: &FuzzyWord) -> bool {
    let edits = usize::from(*edits);
    str::from_utf8(word).is_ok_and(|word| {
        word.chars().count().abs_diff(text.chars().count()) <= edits
            && strsim::levenshtein(word, text) <= edits
    })
}
