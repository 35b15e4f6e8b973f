//! The two forms in which an entry holds a value of a registered type.

use crate::DataType;
use crate::erased::Holder;
use std::any::Any;
use std::marker::PhantomData;
use std::ops::Range;

/// A value as its entry holds it.
#[derive(Debug)]
pub enum Stored<'a, T: ?Sized> {
    /// Bytes inside the entry, which need no allocation of their own. They are copied whenever their size or
    /// the key's expiry changes, so a type packs a few kilobytes at most. A blank value has none.
    Packed(&'a [u8]),
    /// A value that the entry points to.
    Large(&'a T),
}

impl<T: ?Sized> Clone for Stored<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T: ?Sized> Copy for Stored<'_, T> {}

impl<'a, T> Stored<'a, T> {
    /// Returns the value if it is large.
    #[inline]
    #[must_use]
    pub const fn large(self) -> Option<&'a T> {
        match self {
            Self::Packed(_) => None,
            Self::Large(value) => Some(value),
        }
    }
}

/// Mutable access to an entry's value of type `T`.
#[allow(missing_debug_implementations)]
pub struct Place<'a, T> {
    holder: &'a mut dyn Holder,
    of: PhantomData<T>,
}

impl<'a, T: DataType> Place<'a, T> {
    /// Wraps `holder`, whose value must be blank or of type `T`.
    #[inline]
    pub fn new(holder: &'a mut dyn Holder) -> Self {
        Self { holder, of: PhantomData }
    }

    #[inline]
    #[must_use]
    pub fn view(&self) -> T::View<'_> {
        T::view(self.holder.stored().downcast())
    }

    /// Returns the value if it is large.
    #[inline]
    pub fn large_mut(&mut self) -> Option<&mut T> {
        (self.holder.large_mut()? as &mut dyn Any).downcast_mut()
    }

    /// Replaces the value with a large one.
    pub fn set_large(&mut self, value: T) {
        self.holder.set_large(Box::new(value));
    }

    /// Replaces the value with packed bytes.
    #[inline]
    pub fn set_packed(&mut self, bytes: &[u8]) {
        self.holder.set_packed(T::DESCRIPTOR, bytes);
    }

    /// Replaces `range` of the packed bytes with `bytes`. Does nothing if the value is large, or `range` is
    /// out of bounds.
    #[inline]
    pub fn splice_packed(&mut self, range: Range<usize>, bytes: &[u8]) {
        if matches!(self.holder.stored(), Stored::Packed(packed) if packed.get(range.clone()).is_some()) {
            self.holder.splice_packed(range, bytes);
        }
    }
}
