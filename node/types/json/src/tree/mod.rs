//! The form of a large document, in which a small change costs little whatever the document's size.
//!
//! A container of more than [`PACKED_BYTES_MAX`] is expanded: its items are kept in short packed runs, which
//! are found by binary search, and an object also has a hash index. Everything smaller stays packed inside a
//! run, so a tree takes little more memory than its packed form. A long string has a run of its own, where it
//! grows in place.

mod container;
mod sequence;

pub(crate) use container::Container;
pub(crate) use sequence::Items;

use crate::change::Action;
use crate::location::Location;
use crate::packed;
use crate::value::Json;
use capstan_node_datatype::memory::{Relocator, allocation_size};
use std::ops::ControlFlow;

/// The maximum size of a packed container.
pub(crate) const PACKED_BYTES_MAX: usize = if cfg!(test) { 96 } else { 4096 };
/// An expanded container is packed again at this size. The gap keeps it from changing its form back and
/// forth.
pub(crate) const REPACK_BYTES: usize = PACKED_BYTES_MAX / 2;

/// A document that is not inside its entry.
#[derive(Debug, Clone)]
pub(crate) struct Document(Part);

impl Document {
    pub(crate) fn new(root: Json<'_>) -> Self {
        Self(Part::new(root))
    }

    #[inline]
    pub(crate) fn root(&self) -> Json<'_> {
        self.0.as_json()
    }

    pub(crate) fn memory(&self) -> usize {
        self.0.memory()
    }

    /// Applies `action` at `location`. Returns `None`, and changes nothing, if it does not fit the document.
    pub(crate) fn edit(&mut self, location: Location<'_>, action: Action<'_>) -> Option<()> {
        self.0.edit(0, location, action)?;
        if matches!(&self.0, Part::Packed(value) if needs_expansion(value)) {
            *self = Self::new(self.root());
        }
        Some(())
    }

    /// See [`capstan_node_datatype::DataType::relocate`]. A position is an offset in the packed form.
    pub(crate) fn relocate(&mut self, from: u64, relocator: &mut dyn Relocator) -> Option<u64> {
        self.0.relocate(0, from as usize, relocator).break_value().map(|offset| offset as u64)
    }
}

fn needs_expansion(value: &[u8]) -> bool {
    value.len() > PACKED_BYTES_MAX && packed::is_container(value)
}

/// Gives `items` the capacity of their size class, so that their memory follows from their length.
fn fit_capacity<T>(items: &mut Vec<T>) {
    items.shrink_to(allocation_size(size_of_val(items.as_slice())) / size_of::<T>());
}

/// The content of a run, or the root of a document.
#[derive(Debug, Clone)]
enum Part {
    /// One or more values.
    Packed(Vec<u8>),
    Expanded(Box<Container>),
}

impl Part {
    fn new(value: Json<'_>) -> Self {
        match value {
            Json::Packed(value) if needs_expansion(value) => {
                Self::Expanded(Box::new(Container::expand(value)))
            }
            Json::Packed(value) => Self::copy_of(value),
            Json::Expanded(container) => Self::Expanded(Box::new(container.clone())),
        }
    }

    fn copy_of(values: &[u8]) -> Self {
        let mut bytes = Vec::with_capacity(allocation_size(values.len()));
        bytes.extend_from_slice(values);
        Self::Packed(bytes)
    }

    /// Returns the value of a part that has only one.
    #[inline]
    fn as_json(&self) -> Json<'_> {
        match self {
            Self::Packed(value) => Json::Packed(value),
            Self::Expanded(container) => Json::Expanded(container),
        }
    }

    /// Returns the size in packed form.
    fn size(&self) -> usize {
        match self {
            Self::Packed(values) => values.len(),
            Self::Expanded(container) => container.size(),
        }
    }

    fn memory(&self) -> usize {
        match self {
            Self::Packed(values) => allocation_size(values.len()),
            Self::Expanded(container) => allocation_size(size_of::<Container>()) + container.memory(),
        }
    }

    /// Edits the value with the index `item`. A packed part may be too large afterwards.
    fn edit(&mut self, item: usize, location: Location<'_>, action: Action<'_>) -> Option<()> {
        match (&mut *self, action) {
            (Self::Packed(values), _) => {
                let at = packed::size_of_first(values, item);
                packed::edit(values, at, location, action)?;
                fit_capacity(values);
            }
            (Self::Expanded(_), Action::Replace(value) | Action::Put(value)) if location.is_root() => {
                *self = Self::new(Json::Packed(value));
            }
            (Self::Expanded(container), _) => {
                container.edit(location, action)?;
                if container.size() <= REPACK_BYTES {
                    *self = Self::Packed(self.as_json().to_packed());
                }
            }
        }
        Some(())
    }

    /// Relocates what lies at or after the offset `from`, given that this part starts at `offset`. Breaks
    /// with the offset at which to continue.
    fn relocate(&mut self, offset: usize, from: usize, relocator: &mut dyn Relocator) -> ControlFlow<usize> {
        if offset > from && !relocator.has_budget() {
            return ControlFlow::Break(offset);
        }
        match self {
            Self::Packed(values) => relocator.visit_vec(values),
            Self::Expanded(container) => container.relocate(offset, from, relocator)?,
        }
        ControlFlow::Continue(())
    }
}
