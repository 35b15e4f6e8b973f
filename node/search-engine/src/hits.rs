//! The matches that an index reports, their order, and how the matches of several indexes become one page.

use crate::request::{Order, Request, SortBy};
use crate::{Definition, Document, Error, Index, Scope, ShouldStop, Source, Statistics, Value};
use capstan_base::slot_set::SlotSet;
use capstan_base::time::UnixMs;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::sync::Arc;

/// The number of matches, and those that can be on the requested page, in no particular order.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Hits {
    pub total: usize,
    pub best: Vec<Hit>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Hit {
    pub key: Vec<u8>,
    /// One for each column of the request.
    pub values: Vec<Value>,
    /// Whether the key has stopped matching since it was found. It leaves a gap in its page, because its index has
    /// not reported the match that would move up.
    pub is_gone: bool,
    pub(crate) score: f64,
    /// The value of the SORTBY field, if it is numeric.
    pub(crate) sort_number: Option<f64>,
    /// The value of the SORTBY field, if it is a tag or a text.
    pub(crate) sort_text: Option<Vec<u8>>,
    /// The distance to each vector of the query, or `None` if the key has no vector within the radius.
    pub(crate) distances: Vec<Option<f64>>,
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
    /// Sets the value of [`Request::sort_source`].
    pub fn set_sort_value(&mut self, value: &Value) {
        self.sort_text = value.to_text().map(Vec::from);
    }

    /// Checks whether the key still matches `request`, now that it holds `document`, and renews the values that
    /// come from the index. The hit keeps its score and its position.
    pub fn check_again(
        &mut self,
        request: &Request,
        definition: &Arc<Definition>,
        document: &Document,
        should_stop: ShouldStop<'_>,
    ) -> Result<(), Error> {
        let mut index = Index::new(Arc::clone(definition));
        index.insert(&self.key, document, None)?;
        let scope = Scope {
            slots: &SlotSet::all(),
            excluded_keys: &[],
            now: UnixMs(0),
            should_stop,
            may_hold: &|_| true,
        };
        let current = index.view(scope)?.search(request, Some(&Statistics::default()))?.best.pop();
        self.is_gone |= current.is_none();
        let renewed = current.into_iter().flat_map(|hit| hit.values).zip(&request.columns);
        for (value, (current, column)) in self.values.iter_mut().zip(renewed) {
            if column.source != Source::Score {
                *value = current;
            }
        }
        Ok(())
    }

    /// Returns an estimate of the hit's memory, which also bounds its size in a reply.
    pub fn memory_bytes(&self, request: &Request) -> usize {
        let names: usize = request.columns.iter().map(|column| column.name.len()).sum();
        self.key.len()
            + self.sort_text.as_ref().map_or(0, Vec::len)
            + names
            + Value::bytes_of(&self.values)
            + size_of::<Self>()
    }

    fn rank(&self, by: SortBy) -> Rank<'_> {
        let value = match by {
            SortBy::Key => None,
            SortBy::Score => Some(SortValue::Number(-self.score)),
            SortBy::Number { .. } => self.sort_number.map(SortValue::Number),
            SortBy::StoredText { .. } | SortBy::LoadedText { .. } => {
                self.sort_text.as_deref().map(SortValue::Text)
            }
            SortBy::Distance { vector } => {
                self.distances.get(vector).copied().flatten().map(SortValue::Number)
            }
        };
        Rank { value, key: &self.key }
    }
}

impl Hits {
    /// Adds the hits that `request` has found among other keys.
    pub fn merge(&mut self, other: Self, request: &Request) {
        self.total += other.total;
        self.best.extend(other.best);
        self.trim(request);
    }

    /// Drops the hits that cannot be on the page. Their sort values must have been set.
    pub fn trim(&mut self, request: &Request) {
        let (count, order) = request.selection();
        if self.best.len() > count {
            self.sort(order);
            self.best.truncate(count);
        }
    }

    /// Returns the hits on the page, if no others are merged with these.
    pub fn on_page(&mut self, request: &Request) -> &mut [Hit] {
        self.sort(request.order);
        let len = self.best.len();
        &mut self.best[request.page.start.min(len)..request.page.end.min(len)]
    }

    pub fn into_page(mut self, request: &Request) -> Page {
        let mut hits = Vec::from_iter(self.on_page(request).iter_mut().map(std::mem::take));
        let gone = hits.extract_if(.., |hit| hit.is_gone).count();
        Page {
            total: request.query.knn.map_or(self.total, |knn| knn.k.min(self.total)).saturating_sub(gone),
            hits,
        }
    }

    fn sort(&mut self, order: Order) {
        self.best.sort_unstable_by(|left, right| order.compare(&left.rank(order.by), &right.rank(order.by)));
    }
}
