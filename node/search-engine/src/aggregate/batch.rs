//! Divides an aggregation into batches of keys, for a cursor whose rows are too large to hold at once.
//!
//! The batches follow the order of the keys, so no key is in two of them, wherever it moves meanwhile.

use super::{Aggregation, Sort, Stage, StageEnd};
use crate::{Hits, Page, limits};
use serde::{Deserialize, Serialize};

/// The next matches of an aggregation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The lowest key that can be in the batch.
    pub from: Vec<u8>,
    /// The most keys that each index reports.
    pub keys_max: usize,
}

impl Aggregation {
    /// Returns whether each row depends on one key alone, and the rows are in the order of their keys.
    pub fn is_divisible(&self) -> bool {
        matches!(self.stages[..], [Stage { end: StageEnd::Sort(Sort { page: None, .. }), .. }])
            && self.request.query.knn.is_none()
    }

    /// Restricts a [divisible](Self::is_divisible) aggregation to `batch`.
    #[must_use]
    pub fn within(mut self, batch: &Batch) -> Self {
        let request = &mut self.request;
        request.first_key = Some(batch.from.clone());
        (request.page, request.keeps_all_matches) = (0..batch.keys_max.min(limits::RESULTS.max), false);
        self
    }
}

impl Batch {
    /// Merges the hits that several indexes have for this batch. Also returns where the next batch starts, if any.
    pub fn merge(&self, parts: Vec<Hits>) -> (Page, Option<Vec<u8>>) {
        let first_unreported = |part: &Hits| {
            let last = part.best.iter().map(|hit| &hit.key[..]).max();
            last.map_or_else(|| self.from.clone(), |last| [last, &[0]].concat())
        };
        let next = parts.iter().filter(|part| part.total > part.best.len()).map(first_unreported).min();
        let total = parts.iter().map(|part| part.total).sum();
        let mut hits = Vec::from_iter(parts.into_iter().flat_map(|part| part.best));
        hits.retain(|hit| !hit.is_gone && next.as_ref().is_none_or(|next| hit.key < *next));
        hits.sort_unstable_by(|left, right| left.key.cmp(&right.key));
        (Page { total, hits }, next)
    }
}
