//! Numbers the words of a record, and decides whether clauses stand close enough among them.
//!
//! As in Redis, stop words take no position, and the positions continue from one TEXT field to the next.

use super::record::Record;
use super::words::{Word, words_in};
use crate::query::Proximity;
use std::ops::Range;

/// The positions between two values of a JSON field.
const SEPARATOR_WIDTH: usize = 100;

/// The words of a record's TEXT fields.
#[derive(Default)]
pub(super) struct Text {
    /// Each word with its position. A stop word has that of the next word.
    words: Vec<(usize, Word)>,
    /// For each field of the definition, its part of `words`.
    parts: Vec<Range<usize>>,
}

impl Text {
    /// Replaces the words with those in the ascending `fields` of `record`.
    pub(super) fn read(&mut self, record: &Record, fields: &[usize]) {
        self.words.clear();
        self.parts.resize(fields.last().map_or(0, |last| last + 1), 0..0);
        let mut position = 0;
        for field in fields {
            let start = self.words.len();
            for word in words_in(record.values(*field)) {
                self.words.push((position, word));
                position += match word {
                    Word::Term(_) => 1,
                    Word::Stop(_) => 0,
                    Word::Separator => SEPARATOR_WIDTH,
                };
            }
            self.parts[*field] = start..self.words.len();
        }
    }

    pub(super) fn words_of(&self, field: usize) -> &[(usize, Word)] {
        self.parts.get(field).map_or(&[], |part| &self.words[part.clone()])
    }
}

/// The places in a text at which one clause matches.
pub(super) struct Occurrences {
    /// The first position of each, in descending order, so that the earliest can be dropped.
    pub(super) starts: Vec<usize>,
    /// The positions that each takes.
    pub(super) width: usize,
}

impl Occurrences {
    /// Drops the occurrences that start before `position`, and returns the start of the next.
    fn first_from(&mut self, position: usize) -> Option<usize> {
        while self.starts.pop_if(|start| *start < position).is_some() {}
        self.starts.last().copied()
    }
}

/// Returns whether one occurrence of each of `clauses` can be chosen as `proximity` demands. Without an order,
/// the chosen ones may overlap.
pub(super) fn are_proximate(clauses: &mut [&mut Occurrences], proximity: Proximity) -> bool {
    let widths: usize = clauses.iter().map(|clause| clause.width).sum();
    let span_max = widths.saturating_add(proximity.slop.unwrap_or(usize::MAX));
    let mut from = 0;
    // Each round takes the earliest choice that starts at `from` or later.
    loop {
        let (mut first, mut end) = (usize::MAX, from);
        for clause in &mut *clauses {
            let Some(start) = clause.first_from(if proximity.is_ordered { end } else { from }) else {
                return false;
            };
            (first, end) = (first.min(start), end.max(start + clause.width));
        }
        if end.saturating_sub(first) <= span_max {
            return true;
        }
        // No later choice ends earlier.
        from = end - span_max;
    }
}
