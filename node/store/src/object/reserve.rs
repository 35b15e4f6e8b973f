//! Preallocation of a large value that arrives in parts: the payload of the `Preallocation` effect.
//!
//! A growing string is copied and a growing table is rebuilt, both under the lane lock. If the size is known
//! in advance, a thread that holds no lane allocates the value once, and the parts only fill it.

use super::table::{Table, Text};
use super::{Array, Kind, Object, hash, list, zset};
use crate::hash::Hasher;
use crate::raw::{Entry, LENGTH_MAX};
use capstan_base::time::UnixMs;

/// The most elements for which capacity is reserved before they arrive, so that a wrong size from the sender
/// cannot cause an unbounded allocation (I12). A larger table grows as its elements arrive.
const ELEMENTS_MAX: usize = 1 << 26;
/// The approximate bytes that a table takes per element.
const PLACE_BYTES: usize = 32;

/// Describes a value to preallocate: a string of zeros, or an empty collection with reserved capacity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Preallocation {
    pub kind: Kind,
    /// The length of a string in bytes, or the number of elements that a collection expects.
    pub size: u32,
    pub expires: Option<UnixMs>,
}

impl Preallocation {
    /// From this size in bytes on, allocating the value takes too long for a worker thread.
    pub(crate) const LONG_BYTES: usize = 1 << 20;

    /// Returns the preallocation for a copy of `entry`.
    pub(crate) fn like(entry: &Entry) -> Self {
        let size = entry.object().map_or(entry.value().len(), |object| object.len().min(ELEMENTS_MAX));
        Self { kind: entry.kind(), size: size as u32, expires: entry.expires() }
    }

    /// Returns whether `size` is within the maximum for its type. A correct sender never exceeds it.
    pub(crate) fn is_bounded(self) -> bool {
        self.size as usize <= if self.kind == Kind::Text { LENGTH_MAX } else { ELEMENTS_MAX }
    }

    /// Returns whether the allocation is too slow to run on a worker thread.
    pub const fn takes_long(self) -> bool {
        match self.kind {
            Kind::Text => self.size as usize >= Self::LONG_BYTES,
            Kind::Hash | Kind::Set | Kind::Zset => self.size as usize >= Self::LONG_BYTES / PLACE_BYTES,
            Kind::List | Kind::Stream | Kind::Array => false,
        }
    }

    /// Allocates the entry.
    pub fn entry(self, (db, key): (u8, &[u8]), hasher: &Hasher) -> Entry {
        let size = self.size as usize;
        let object = match self.kind {
            Kind::Text => return Entry::zeros(db, key, size, self.expires),
            Kind::Hash => Object::Hash(hash::Large::expecting(size, hasher)),
            Kind::List => Object::List(list::Chunks::default()),
            Kind::Stream => Object::Stream(Box::default()),
            Kind::Array => Object::Array(Array::default()),
            Kind::Set => Object::Set(Table::expecting(size, hasher, Text::default)),
            Kind::Zset => Object::Zset(zset::Indexed::expecting(size, hasher)),
        };
        Entry::large(db, key, object, self.expires)
    }
}
