//! Keeps the matches of an intersection whose words stand as SLOP and INORDER demand.
//!
//! A phrase takes the positions of all its words. Any other clause counts as one word, at any position of a word
//! through which it matches. A clause that matches without a word, such as a tag, sets no condition.

use super::positions::{Occurrences, Text, are_proximate};
use super::score::ScoredTerm;
use super::words::PhraseFinder;
use super::{Id, Search};
use crate::Error;
use crate::deadline::Deadline;
use crate::query::{Filter, Proximity, TextFields};
use roaring::RoaringBitmap;
use std::rc::Rc;

/// A word or a phrase of the query, looked up in one field.
enum Needle {
    /// Any of these ascending terms.
    Terms(Vec<Id>),
    /// `width` counts the words that are not stop words.
    Phrase { finder: PhraseFinder, width: usize },
}

struct FieldNeedle {
    field: usize,
    needle: Needle,
    /// The records that match the alternative which the needle is part of, or `None` for all.
    only_in: Option<Rc<RoaringBitmap>>,
}

/// One clause of the intersection.
struct Clause {
    needles: Vec<FieldNeedle>,
    /// The records that match the clause without a word.
    exempt: RoaringBitmap,
    /// The occurrences in the current record.
    occurrences: Occurrences,
}

impl Clause {
    fn locate(
        &mut self,
        id: Id,
        text: &Text,
        deadline: &mut Deadline<'_>,
    ) -> Result<&mut Occurrences, Error> {
        let Occurrences { starts, width: clause_width } = &mut self.occurrences;
        starts.clear();
        for FieldNeedle { field, needle, only_in } in &self.needles {
            let words = text.words_of(*field);
            deadline.count_steps(1 + words.len())?;
            match needle {
                _ if only_in.as_ref().is_some_and(|records| !records.contains(id)) => {}
                Needle::Terms(terms) => starts.extend(words.iter().filter_map(|(position, word)| {
                    terms.binary_search(&word.term()?).is_ok().then_some(*position)
                })),
                Needle::Phrase { finder, width } => {
                    let mut unseen = 0;
                    for end in finder.ends_in(words) {
                        starts.extend(unseen.max(end - width)..=end - *clause_width);
                        unseen = end - *clause_width + 1;
                    }
                }
            }
            // Sorting after each needle bounds the memory by the length of the text.
            deadline.count_steps(starts.len())?;
            starts.sort_by(|left, right| right.cmp(left));
            starts.dedup();
        }
        Ok(&mut self.occurrences)
    }
}

impl Search<'_> {
    /// Returns those of `matches`, which match all of `filters`, whose words satisfy `proximity`.
    pub(super) fn proximate(
        &mut self,
        filters: &[Filter],
        proximity: Proximity,
        matches: &RoaringBitmap,
    ) -> Result<RoaringBitmap, Error> {
        if matches.is_empty() {
            return Ok(RoaringBitmap::new());
        }
        let (index, mut clauses) = (self.index, Vec::new());
        for filter in filters.iter().filter(|filter| filter.positioned_words() > 0) {
            let mut needles = Vec::new();
            let exempt = self.collect_needles(filter, matches, None, &mut needles)?;
            let occurrences = Occurrences { starts: Vec::new(), width: self.width_of(filter) };
            clauses.push(Clause { needles, exempt, occurrences });
        }
        let fields = Vec::from_iter(TextFields::ALL.positions(&index.definition));
        let (mut text, mut found) = (Text::default(), Vec::new());
        index.records.for_each(matches, &mut |id, record| {
            self.deadline.count_steps(fields.iter().map(|field| 1 + record.values(*field).len()).sum())?;
            text.read(record, &fields);
            let mut located = Vec::with_capacity(clauses.len());
            for clause in clauses.iter_mut().filter(|clause| !clause.exempt.contains(id)) {
                located.push(clause.locate(id, &text, &mut self.deadline)?);
            }
            let starts: usize = located.iter().map(|occurrences| occurrences.starts.len()).sum();
            self.deadline.count_steps(starts * located.len() / 4)?;
            found.extend(are_proximate(&mut located, proximity).then_some(id));
            Ok(())
        })?;
        Ok(RoaringBitmap::from_sorted_iter(found).unwrap_or_default())
    }

    /// Returns the positions that an occurrence of `filter` takes.
    fn width_of(&self, filter: &Filter) -> usize {
        match filter {
            Filter::Phrase { words, .. } => {
                words.iter().filter(|word| self.index.definition.stop_words.number_of(word).is_none()).count()
            }
            Filter::Weighted(clause, _) => self.width_of(clause),
            _ => 1,
        }
    }

    /// Adds the words and phrases of `filter` to `needles`. Returns those of its `matches` that need none of them.
    fn collect_needles(
        &mut self,
        filter: &Filter,
        matches: &RoaringBitmap,
        only_in: Option<&Rc<RoaringBitmap>>,
        needles: &mut Vec<FieldNeedle>,
    ) -> Result<RoaringBitmap, Error> {
        let mut add = |field, needle| needles.push(FieldNeedle { field, needle, only_in: only_in.cloned() });
        let (index, mut exempt) = (self.index, RoaringBitmap::new());
        self.deadline.count_steps(1 + (matches.len() / 1024) as usize)?;
        match filter {
            Filter::Word { .. } | Filter::Fuzzy(_) => {
                let merged = merge_fields(self.scored_terms(filter)?);
                merged.into_iter().for_each(|(field, terms)| add(field, Needle::Terms(terms)));
            }
            Filter::Phrase { fields, words } if self.width_of(filter) > 0 => {
                for field in fields.positions(&index.definition) {
                    self.deadline.count_steps(words.len())?;
                    let terms = index.fields[field].terms();
                    for phrase in
                        terms.iter().flat_map(|terms| terms.find_phrases(words, &index.definition.stop_words))
                    {
                        add(
                            field,
                            Needle::Phrase {
                                finder: PhraseFinder::new(&phrase),
                                width: self.width_of(filter),
                            },
                        );
                    }
                }
            }
            Filter::Or(alternatives) => {
                for alternative in alternatives {
                    // A word has positions only in the records that match it.
                    exempt |= if matches!(alternative, Filter::Word { .. } | Filter::Fuzzy(_)) {
                        self.collect_needles(alternative, matches, only_in, needles)?
                    } else {
                        let matches = Rc::new(self.evaluate(alternative, matches)?);
                        self.collect_needles(alternative, &matches, Some(&matches), needles)?
                    };
                }
            }
            Filter::And(_) | Filter::Proximate(..) | Filter::Weighted(..) => {
                exempt = matches.clone();
                for clause in filter.scored_clauses() {
                    exempt &= self.collect_needles(clause, matches, only_in, needles)?;
                }
            }
            _ => exempt = matches.clone(),
        }
        Ok(exempt)
    }
}

/// Joins a word, its stem and its inflections, so that each field is read once.
fn merge_fields(terms: Vec<ScoredTerm>) -> ScoredTerm {
    let mut merged = terms.concat();
    merged.sort_by_key(|(field, _)| *field);
    merged.dedup_by(|(field, words), (kept_field, kept)| {
        let is_same = field == kept_field;
        if is_same {
            kept.append(words);
            kept.sort_unstable();
        }
        is_same
    });
    merged
}
