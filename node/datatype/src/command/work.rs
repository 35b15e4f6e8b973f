//! Estimates of a command's work. The node moves a command off its worker threads if it would take more than
//! about a millisecond.

use super::Args;
use crate::DataType;
use crate::erased::AnyValue;

/// A function that estimates a command's work on one of its keys, as a number of typical-sized elements.
/// Invalid arguments count as little work.
pub type Work = fn(Args<'_>, &Value<'_>) -> usize;

/// Like [`Work`], but called once for the whole command. Its second argument returns the value of the key with an index.
pub type TotalWork = for<'v> fn(Args<'_>, &dyn Fn(usize) -> Value<'v>) -> usize;

/// The number of elements that can be processed in about a millisecond.
pub const LARGE: usize = 8192;

/// The number of bytes that cost as much to copy or scan as finding one element. A longer element counts as
/// several.
pub const BYTES_PER_ELEMENT: usize = 128;

/// The current value of a key, unless it is missing or of a built-in type.
#[derive(Debug, Clone, Copy)]
pub struct Value<'a>(pub Option<AnyValue<'a>>);

impl<'a> Value<'a> {
    /// Returns a view of the value if its type is `T`.
    #[inline]
    #[must_use]
    pub fn view<T: DataType>(&self) -> Option<T::View<'a>> {
        self.0?.view::<T>()
    }

    /// Estimates the work of processing some of the value's elements, weighted by their average size. `part`
    /// gets the number of elements in the value, and returns how many are processed.
    pub fn part(&self, part: impl FnOnce(usize) -> usize) -> usize {
        let Some(value) = self.0 else { return 0 };
        let len = value.len();
        let weight = value.memory() / len.max(1) / BYTES_PER_ELEMENT;
        part(len).saturating_mul(weight.max(1))
    }
}

/// Estimates the work of processing the whole value.
#[must_use]
pub fn all(_: Args<'_>, value: &Value<'_>) -> usize {
    value.part(|len| len)
}
