//! Counts the matches of a search, and keeps those that can be on the requested page.

use super::record::Record;
use super::table::Named;
use super::{Scope, Search};
use crate::hits::{Hit, Hits, Rank, SortValue};
use crate::request::{Order, SortBy};
use crate::{Error, limits, packed};
use roaring::RoaringBitmap;

impl<'a> Search<'a> {
    pub(super) fn select(&mut self, matches: &RoaringBitmap, scope: Scope<'_>) -> Result<Hits, Error> {
        let (query, (count, order)) = (&self.request.query, self.request.selection());
        let keeps_all = count > 0 && matches!(order.by, SortBy::LoadedText { .. });
        let count = if keeps_all { limits::LOADED_FOR_SORTING.max } else { count };
        let knn_field = query.knn.map(|knn| query.vectors[knn.vector].field);
        let (mut hits, mut best) = (Hits::default(), Best { count, order, kept: Vec::new(), cutoff: None });
        for id in matches {
            let record = &self.index.records[id];
            self.deadline.count_read(&record.bytes)?;
            let is_in_scope = record.expires >= scope.now && (scope.includes_slot)(record.slot);
            if !is_in_scope || knn_field.is_some_and(|field| record.values(field).is_empty()) {
                continue;
            }
            hits.total += 1;
            if keeps_all {
                limits::LOADED_FOR_SORTING.check(hits.total)?;
            }
            if count > 0 {
                best.offer(Rank { value: self.sort_value(record, order.by), key: record.name() }, record);
            }
        }
        best.trim();
        for (_, record) in best.kept {
            self.deadline.count_read(&record.bytes)?;
            hits.best.push(self.hit(record));
        }
        Ok(hits)
    }

    #[inline]
    fn sort_value(&self, record: &'a Record, by: SortBy) -> Option<SortValue<'a>> {
        match by {
            SortBy::Key | SortBy::LoadedText { .. } => None,
            SortBy::Number { field } => packed::numbers(record.values(field)).next().map(SortValue::Number),
            SortBy::StoredText { field } => record.sort_text(field).map(SortValue::Text),
            SortBy::Distance { vector } => record
                .distance(&self.request.query.vectors[vector])
                .map(|distance| SortValue::Number(distance.into())),
        }
    }

    fn hit(&self, record: &'a Record) -> Hit {
        let (sort_number, sort_text) = match self.sort_value(record, self.request.order.by) {
            Some(SortValue::Number(number)) => (Some(number), None),
            Some(SortValue::Text(text)) => (None, Some(text.to_vec())),
            None => (None, None),
        };
        let distances = self.request.query.vectors.iter().map(|vector| record.distance(vector)).collect();
        Hit { key: record.name().to_vec(), sort_number, sort_text, distances }
    }
}

/// Keeps the first `count` records in `order`. Unlike a heap, it takes linear time for any order of arrival.
struct Best<'a> {
    count: usize,
    order: Order,
    kept: Vec<(Rank<'a>, &'a Record)>,
    /// The best rank that was dropped.
    cutoff: Option<Rank<'a>>,
}

impl<'a> Best<'a> {
    #[inline]
    fn offer(&mut self, rank: Rank<'a>, record: &'a Record) {
        if self.cutoff.is_none_or(|cutoff| self.order.compare(&rank, &cutoff).is_lt()) {
            self.kept.push((rank, record));
            if self.kept.len() > 2 * self.count + 16 {
                self.trim();
            }
        }
    }

    fn trim(&mut self) {
        if self.kept.len() > self.count {
            let (_, (cutoff, _), _) = self
                .kept
                .select_nth_unstable_by(self.count, |left, right| self.order.compare(&left.0, &right.0));
            self.cutoff = Some(*cutoff);
            self.kept.truncate(self.count);
        }
    }
}
