//! Tells whether a search can run while an index is still reading the fields that FT.ALTER has added.

use crate::query::{Filter, TextFields};
use crate::request::SortBy;
use crate::{Definition, Request, Source};

/// How a search depends on some fields of its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldUse {
    None,
    /// It looks for words in all TEXT fields, and one of these fields is among them.
    Implied,
    Named,
}

impl Request {
    /// Returns how this search depends on the fields from position `first` on.
    pub fn use_of_fields(&self, definition: &Definition, first: usize) -> FieldUse {
        let searches_text = |clause: &Filter| match clause {
            Filter::Word { fields, .. } | Filter::Phrase { fields, .. } => {
                fields.positions(definition).any(|field| field >= first)
            }
            _ => false,
        };
        let is_filtered = self.query.filter.any(&|clause| match clause {
            Filter::Absent { field, .. }
            | Filter::Near { field, .. }
            | Filter::Tags { field, .. }
            | Filter::Range { field, .. } => *field >= first,
            Filter::Word { fields, .. } | Filter::Phrase { fields, .. } => {
                *fields != TextFields::ALL && searches_text(clause)
            }
            Filter::And(_)
            | Filter::Or(_)
            | Filter::Not(_)
            | Filter::Optional(_)
            | Filter::Weighted(..)
            | Filter::Keys(_)
            | Filter::VectorRange { .. } => false,
        });
        let is_measured = self.query.vectors.iter().any(|vector| vector.field >= first);
        let is_sorted = matches!(self.order.by, SortBy::Number { field } | SortBy::StoredText { field } if field >= first);
        let is_returned = self.columns.iter().any(|column| {
            matches!(column.source, Source::Number { field } | Source::SortText { field } if field >= first)
        });
        if is_filtered || is_measured || is_sorted || is_returned {
            FieldUse::Named
        } else if self.query.filter.any(&searches_text) {
            FieldUse::Implied
        } else {
            FieldUse::None
        }
    }
}
