//! The matches that an index reports, their order, and how the matches of several indexes become one page.

use crate::request::{Order, Request, SortBy};
use std::cmp::Ordering;

/// The number of matches, and those that can be on the requested page, in no particular order.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Hits {
    pub(crate) total: usize,
    pub(crate) best: Vec<Hit>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Hit {
    pub key: Vec<u8>,
    /// The value of the SORTBY field, if it is numeric.
    pub(crate) sort_number: Option<f64>,
    /// The value of the SORTBY field, if it is a tag or a text.
    pub(crate) sort_text: Option<Vec<u8>>,
    /// The distance to each vector of the query, or `None` if the key has no vector within the radius.
    pub(crate) distances: Vec<Option<f32>>,
}

/// The result of a search.
#[derive(Debug, Clone, PartialEq)]
pub struct Page {
    /// The number of matches on all pages.
    pub total: usize,
    pub hits: Vec<Hit>,
}

/// What decides the position of a match.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rank<'a> {
    pub(crate) value: Option<SortValue<'a>>,
    pub(crate) key: &'a [u8],
}

#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
pub(crate) enum SortValue<'a> {
    /// Never NaN.
    Number(f64),
    Text(&'a [u8]),
}

impl Order {
    /// Compares by value and then by key. A match without a value is last in both directions.
    #[inline]
    pub(crate) fn compare(self, left: &Rank<'_>, right: &Rank<'_>) -> Ordering {
        left.value.is_none().cmp(&right.value.is_none()).then_with(|| {
            let by_value = left.value.partial_cmp(&right.value).unwrap_or(Ordering::Equal);
            let ascending = by_value.then_with(|| left.key.cmp(right.key));
            if self.is_descending { ascending.reverse() } else { ascending }
        })
    }
}

impl Hit {
    /// Returns the distances that the query has named, with their names.
    pub fn named_distances<'a>(&'a self, request: &'a Request) -> impl Iterator<Item = (&'a [u8], f32)> {
        let distances = request.query.vectors.iter().zip(&self.distances);
        distances.filter_map(|(vector, distance)| vector.distance_name.as_deref().zip(*distance))
    }

    fn rank(&self, by: SortBy) -> Rank<'_> {
        let value = match by {
            SortBy::Key => None,
            SortBy::Number { .. } => self.sort_number.map(SortValue::Number),
            SortBy::StoredText { .. } | SortBy::LoadedText { .. } => {
                self.sort_text.as_deref().map(SortValue::Text)
            }
            SortBy::Distance { vector } => {
                self.distances[vector].map(|distance| SortValue::Number(distance.into()))
            }
        };
        Rank { value, key: &self.key }
    }
}

impl Hits {
    /// Sets each hit's value of [`Request::sort_field_to_load`]. Call this before merging, and without holding
    /// the index, because `value_of` reads the key.
    pub fn load_sort_values(&mut self, mut value_of: impl FnMut(&[u8]) -> Option<Vec<u8>>) {
        self.best.iter_mut().for_each(|hit| hit.sort_text = value_of(&hit.key));
    }

    /// Adds the hits that `request` has found among other keys.
    pub fn merge(&mut self, other: Self, request: &Request) {
        self.total += other.total;
        self.best.extend(other.best);
        let (count, order) = request.selection();
        self.sort(order);
        self.best.truncate(count);
    }

    pub fn into_page(mut self, request: &Request) -> Page {
        self.sort(request.order);
        let hits = self.best.into_iter().take(request.page.end).skip(request.page.start).collect();
        Page { total: request.query.knn.map_or(self.total, |knn| knn.k.min(self.total)), hits }
    }

    fn sort(&mut self, order: Order) {
        self.best.sort_by(|left, right| order.compare(&left.rank(order.by), &right.rank(order.by)));
    }
}
