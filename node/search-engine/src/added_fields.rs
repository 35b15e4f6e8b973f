//! Tells whether a search can run while an index is still reading the fields that FT.ALTER has added.

use crate::query::{Filter, FuzzyWord};
use crate::request::SortBy;
use crate::{Definition, Request};

impl Request {
    /// Returns whether this search reads a field from position `first` on. A word without a field reads all TEXT fields.
    pub fn needs_fields_from(&self, definition: &Definition, first: usize) -> bool {
        let is_filtered = self.query.filter.any(&|clause| match clause {
            Filter::Absent { field, .. }
            | Filter::Near { field, .. }
            | Filter::Tags { field, .. }
            | Filter::Range { field, .. } => *field >= first,
            Filter::Word { fields, .. }
            | Filter::Fuzzy(FuzzyWord { fields, .. })
            | Filter::Phrase { fields, .. } => fields.positions(definition).any(|field| field >= first),
            Filter::And(_)
            | Filter::Proximate(..)
            | Filter::Or(_)
            | Filter::Not(_)
            | Filter::Optional(_)
            | Filter::Weighted(..)
            | Filter::Keys(_)
            | Filter::VectorRange { .. } => false,
        });
        let is_measured = self.query.vectors.iter().any(|vector| vector.field >= first);
        let is_sorted = matches!(self.order.by, SortBy::Number { field } | SortBy::StoredText { field } if field >= first);
        let is_returned = self
            .columns
            .iter()
            .any(|column| column.source.indexed_field().is_some_and(|field| field >= first));
        is_filtered || is_measured || is_sorted || is_returned
    }
}
