//! Widens a word to its synonyms, and to the words that sound like it.

use super::parser::Parser;
use super::{Filter, Pattern, TermPart, TextFields};
use crate::text::sound_of;
use crate::{Definition, Error};

/// What each alternative counts towards the size of a query, beside its text.
const ALTERNATIVE_BYTES: usize = 8;
/// How much a synonym counts in a score, against the word itself.
const SYNONYM_WEIGHT: f64 = 0.5;

impl Parser<'_> {
    /// Returns the clause for a whole `word` in lower case that may be expanded.
    pub(super) fn expanded_word(&mut self, word: Vec<u8>) -> Result<Filter, Error> {
        let (definition, fields) = (self.definition, self.text_fields);
        let alternative =
            |fields, text, part| Filter::Word { fields, pattern: Pattern { text, part }, stem: None };
        let mut synonyms = Vec::new();
        for synonym in definition.synonyms.of(&word) {
            self.count_query_bytes(synonym.len() + ALTERNATIVE_BYTES)?;
            synonyms.push(synonym);
        }
        synonyms.sort_unstable();
        synonyms.dedup();
        let mut alternatives = Vec::from_iter(
            synonyms.into_iter().map(|synonym| alternative(fields, synonym.to_vec(), TermPart::Whole)),
        );
        if !alternatives.is_empty() {
            alternatives = vec![Filter::Weighted(Box::new(Filter::Or(alternatives)), SYNONYM_WEIGHT)];
        }
        let phonetic_fields = fields.phonetic(definition);
        if phonetic_fields != TextFields::NONE {
            alternatives
                .extend(sound_of(&word).map(|sound| alternative(phonetic_fields, sound, TermPart::Sound)));
        }
        let stem = Some(self.options.language.stem(&word));
        let own = Filter::Word { fields, pattern: Pattern { text: word, part: TermPart::Whole }, stem };
        if alternatives.is_empty() {
            return Ok(own);
        }
        alternatives.insert(0, own);
        Ok(Filter::Or(alternatives))
    }
}

impl TextFields {
    /// Returns those of these fields that are PHONETIC.
    fn phonetic(self, definition: &Definition) -> Self {
        let phonetic =
            definition.text_fields().enumerate().filter(|(_, (_, field))| field.phonetic_matcher.is_some());
        Self(self.0 & phonetic.fold(0, |bits, (bit, _)| bits | 1 << bit))
    }
}

impl Filter {
    /// Applies the attribute `$phonetic`. Words match by sound anyway, so true only checks that they can.
    pub(super) fn set_phonetic(&mut self, is_phonetic: bool, definition: &Definition) -> Result<(), Error> {
        match self {
            Self::Word { fields, .. } if is_phonetic && fields.phonetic(definition) == TextFields::NONE => {
                Err(Error::Invalid("field does not support phonetics: create it with PHONETIC".into()))
            }
            Self::And(clauses) | Self::Proximate(clauses, _) | Self::Or(clauses) => {
                clauses.retain(|clause| {
                    is_phonetic
                        || !matches!(clause, Self::Word { pattern, .. } if pattern.part == TermPart::Sound)
                });
                clauses.iter_mut().try_for_each(|clause| clause.set_phonetic(is_phonetic, definition))
            }
            Self::Not(clause) | Self::Optional(clause) | Self::Weighted(clause, _) => {
                clause.set_phonetic(is_phonetic, definition)
            }
            _ => Ok(()),
        }
    }
}
