//! Scores the matches of a search.
//!
//! Each word that is not negated adds to the score of the keys that its clause matches. As in Redis, the word
//! itself, its stem, and the other words with that stem are three terms, so an exact match ranks higher. A
//! clause without words counts like one word of rarity 1 if it is optional, weighted, or the whole query.

use super::id_set::{Union, to_vec};
use super::record::word_bit;
use super::terms::{TermIndex, count_occurrences};
use super::{Id, Search};
use crate::Error;
use crate::deadline::Deadline;
use crate::query::{Filter, TextFields};
use crate::scorer::{Scorer, Statistics};
use roaring::RoaringBitmap;

/// Up to this number of words are counted one by one, mostly without reading a text. For more, each text is read once.
const SEPARATE_WORDS_MAX: usize = if cfg!(test) { 2 } else { 8 };

/// Words that are counted as one: for each field, its position and the ascending ids of the words.
type ScoredTerm = Vec<(usize, Vec<Id>)>;
type FindWords<'f> = &'f dyn Fn(&TermIndex, &mut Deadline<'_>) -> Result<Vec<Id>, Error>;

struct Scores<'a> {
    statistics: &'a Statistics,
    /// The position of the next term in `statistics`.
    next_term: usize,
    /// In ascending order of the ids.
    sums: Vec<(Id, f64)>,
}

impl Search<'_> {
    pub(super) fn statistics(&mut self, visible: &RoaringBitmap) -> Result<Statistics, Error> {
        let records = &self.index.records;
        let mut statistics =
            Statistics { keys: visible.len(), length: self.index.text_length, keys_by_term: Vec::new() };
        if visible.len() < records.len() as u64 {
            statistics.length -=
                (records.ids() - visible).iter().map(|id| u64::from(records[id].text_length)).sum::<u64>();
        }
        self.count_keys(&self.request.query.filter, visible, &mut statistics.keys_by_term)?;
        Ok(statistics)
    }

    fn count_keys(
        &mut self,
        filter: &Filter,
        visible: &RoaringBitmap,
        counts: &mut Vec<u64>,
    ) -> Result<(), Error> {
        for term in self.scored_terms(filter)? {
            counts.push(self.records_with(&term, visible)?.len());
        }
        filter.scored_clauses().iter().try_for_each(|clause| self.count_keys(clause, visible, counts))
    }

    /// Returns the ids in `matches` with their scores.
    pub(super) fn scores(
        &mut self,
        matches: &RoaringBitmap,
        statistics: &Statistics,
    ) -> Result<Vec<(Id, f64)>, Error> {
        let mut scores = Scores {
            statistics,
            next_term: 0,
            sums: to_vec(matches).into_iter().map(|id| (id, 0.0)).collect(),
        };
        let filter = if self.request.scorer == Scorer::Constant {
            &Filter::EVERYTHING
        } else {
            &self.request.query.filter
        };
        self.add_at_least_one_term(filter, matches, self.index.definition.default_score, &mut scores)?;
        Ok(scores.sums)
    }

    fn add_at_least_one_term(
        &mut self,
        filter: &Filter,
        matches: &RoaringBitmap,
        weight: f64,
        scores: &mut Scores<'_>,
    ) -> Result<(), Error> {
        if filter.is_scored() {
            self.add_clause(filter, matches, weight, scores)
        } else {
            self.add_term(to_vec(matches).into_iter().map(|id| (id, 1.0)), weight, scores)
        }
    }

    /// Adds the score of `filter` to its `matches`. It visits the terms in the order of `count_keys`.
    fn add_clause(
        &mut self,
        filter: &Filter,
        matches: &RoaringBitmap,
        weight: f64,
        scores: &mut Scores<'_>,
    ) -> Result<(), Error> {
        for term in self.scored_terms(filter)? {
            let rarity = self.request.scorer.rarity(scores.statistics, scores.next_term);
            scores.next_term += 1;
            let frequencies = self.frequencies(&term, matches)?;
            self.add_term(frequencies.into_iter(), weight * rarity, scores)?;
        }
        for clause in filter.scored_clauses() {
            match filter {
                Filter::Weighted(_, factor) => {
                    // The bound keeps every score finite.
                    self.add_at_least_one_term(
                        clause,
                        matches,
                        (weight * factor).min(f32::MAX.into()),
                        scores,
                    )?
                }
                Filter::Optional(_) => {
                    let matches = self.evaluate(clause, matches)?;
                    self.add_at_least_one_term(clause, &matches, weight, scores)?;
                }
                // A word scores only the keys that have it anyway.
                Filter::Or(_) if clause.is_scored() && !matches!(clause, Filter::Word { .. }) => {
                    let matches = self.evaluate(clause, matches)?;
                    self.add_clause(clause, &matches, weight, scores)?;
                }
                _ => self.add_clause(clause, matches, weight, scores)?,
            }
        }
        Ok(())
    }

    /// Returns those of `matches` that have `term`, in ascending order, with its weighted frequency.
    fn frequencies(&mut self, term: &ScoredTerm, matches: &RoaringBitmap) -> Result<Vec<(Id, f64)>, Error> {
        let mut frequencies = Vec::new();
        for (field, words) in term {
            let weight = self.index.definition.fields[*field].weight();
            frequencies.extend(
                self.occurrences(*field, words, matches)?.into_iter().map(|(id, count)| (id, weight * count)),
            );
            sum_by_id(&mut frequencies);
        }
        Ok(frequencies)
    }

    /// Returns those of `matches` that have one of `words` in `field`, in ascending order, with the number of times.
    fn occurrences(
        &mut self,
        field: usize,
        words: &[Id],
        matches: &RoaringBitmap,
    ) -> Result<Vec<(Id, f64)>, Error> {
        let (records, mut counts) = (&self.index.records, Vec::new());
        let Some(terms) = self.index.fields[field].terms() else { return Ok(counts) };
        if words.len() > SEPARATE_WORDS_MAX {
            records.for_each(
                &self.records_with(&vec![(field, words.to_vec())], matches)?,
                &mut |id, record| {
                    counts.push((id, count_occurrences(record.values(field), words) as f64));
                    self.deadline.count_steps(record.values(field).len())
                },
            )?;
            return Ok(counts);
        }
        for word in words {
            let ids = terms.records_of(*word).within(matches);
            self.deadline.count_steps(1 + ids.len())?;
            // Reading all marks first lets the cache misses overlap.
            let marks = Vec::from_iter(ids.iter().map(|id| records[*id].repeated_words));
            for (id, mark) in ids.into_iter().zip(marks) {
                let mut count = 1;
                if mark & word_bit(*word) != 0 {
                    self.deadline.count_steps(records[id].values(field).len() / 4)?;
                    count = count_occurrences(records[id].values(field), &[*word]);
                }
                counts.push((id, count as f64));
            }
        }
        sum_by_id(&mut counts);
        Ok(counts)
    }

    /// Adds the score of a term with these `frequencies`.
    fn add_term(
        &mut self,
        frequencies: impl Iterator<Item = (Id, f64)>,
        weight: f64,
        scores: &mut Scores<'_>,
    ) -> Result<(), Error> {
        self.deadline.count_steps(scores.sums.len() / 8)?;
        let (mut sums, mean_length) = (scores.sums.iter_mut(), scores.statistics.mean_length());
        for (id, frequency) in frequencies {
            if let Some((_, sum)) = sums.find(|(other, _)| *other == id) {
                *sum += weight
                    * self.request.scorer.relevance(
                        frequency,
                        self.index.records[id].text_size(),
                        mean_length,
                    );
            }
        }
        Ok(())
    }

    /// Returns the terms of a word or a phrase. Their number depends only on the query.
    fn scored_terms(&mut self, filter: &Filter) -> Result<Vec<ScoredTerm>, Error> {
        let mut terms = Vec::new();
        if let Filter::Word { fields, pattern, stem } = filter {
            terms.push(self.find_term(*fields, &|index, deadline| index.matching(pattern, deadline))?);
            if let Some(stem) = stem {
                terms.push(self.find_term(*fields, &|index, _| Ok(index.inflections(stem)))?);
                if *stem != pattern.text {
                    terms.push(
                        self.find_term(*fields, &|index, _| Ok(Vec::from_iter(index.find_stem(stem))))?,
                    );
                }
            }
        } else if let Filter::Phrase { fields, words } = filter {
            for word in words {
                terms.push(self.find_term(*fields, &|index, _| Ok(Vec::from_iter(index.find(word))))?);
            }
        }
        Ok(terms)
    }

    fn find_term(&mut self, fields: TextFields, find: FindWords<'_>) -> Result<ScoredTerm, Error> {
        let mut term = Vec::new();
        for field in fields.positions(&self.index.definition) {
            let Some(index) = self.index.fields[field].terms() else { continue };
            let mut words = find(index, &mut self.deadline)?;
            self.deadline.count_steps(1 + words.len())?;
            words.sort_unstable();
            term.extend((!words.is_empty()).then_some((field, words)));
        }
        Ok(term)
    }

    fn records_with(
        &mut self,
        term: &ScoredTerm,
        candidates: &RoaringBitmap,
    ) -> Result<RoaringBitmap, Error> {
        let mut union = Union::within(candidates);
        for (field, words) in term {
            let Some(index) = self.index.fields[*field].terms() else { continue };
            words.iter().try_for_each(|word| self.add_records(index, *word, &mut union))?;
        }
        Ok(union.finish())
    }
}

/// Sorts `values` by id, and adds up those of each id in their order.
fn sum_by_id(values: &mut Vec<(Id, f64)>) {
    values.sort_by_key(|(id, _)| *id);
    values.dedup_by(|later, earlier| (later.0 == earlier.0).then(|| earlier.1 += later.1).is_some());
}
