//! Preallocation of a large value that arrives in parts: the payload of the `Preallocation` effect.
//!
//! A growing string is copied under the lane lock. If its size is known in advance, a thread that holds no
//! lane allocates it once, and the parts only fill it. A collection grows in small steps, so it starts empty.

use super::{Kind, Object, ValueType, hash, list, zset};
use crate::hash::Hasher;
use crate::raw::{Entry, LENGTH_MAX};
use crate::registered;
use capstan_base::time::UnixMs;

/// The most elements that a preallocation may announce. Releases up to 0.3.0 reserve capacity for them, and
/// refuse a larger number.
const ANNOUNCED_ELEMENTS_MAX: usize = 1 << 26;

/// Describes a value to preallocate: a string of zeros, or an empty collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Preallocation {
    pub value_type: ValueType,
    /// The length of a string in bytes, or the number of elements that a collection expects.
    pub size: u32,
    pub expires: Option<UnixMs>,
}

impl Preallocation {
    /// From this size in bytes on, allocating the value takes too long for a worker thread.
    pub(crate) const LONG_BYTES: usize = 1 << 20;

    /// Returns the preallocation for a copy of `entry`.
    pub(crate) fn like(entry: &Entry) -> Self {
        let size =
            entry.object().map_or(entry.value().len(), |object| object.len().min(ANNOUNCED_ELEMENTS_MAX));
        Self { value_type: ValueType::of(entry), size: size as u32, expires: entry.expires() }
    }

    /// Returns whether `size` is within the maximum for its type. A correct sender never exceeds it.
    pub(crate) fn is_bounded(self) -> bool {
        self.size as usize
            <= if self.value_type == ValueType::TEXT { LENGTH_MAX } else { ANNOUNCED_ELEMENTS_MAX }
    }

    /// Returns whether the allocation is too slow to run on a worker thread.
    pub const fn takes_long(self) -> bool {
        matches!(self.value_type, ValueType::TEXT) && self.size as usize >= Self::LONG_BYTES
    }

    /// Allocates the entry.
    pub fn entry(self, db: u8, key: &[u8], hasher: &Hasher) -> Entry {
        if let Some(data_type) = self.value_type.descriptor() {
            return registered::blank(data_type, db, key, self.expires);
        }
        let object = match self.value_type.kind() {
            Kind::Text | Kind::Registered => return Entry::zeros(db, key, self.size as usize, self.expires),
            Kind::Hash => Object::Hash(hash::Large::new(hasher)),
            Kind::List => Object::List(list::Chunks::default()),
            Kind::Stream => Object::Stream(Box::default()),
            Kind::Set => Object::Set(hash::Large::new(hasher)),
            Kind::Zset => Object::Zset(zset::Indexed::new(hasher)),
        };
        Entry::large(db, key, object, self.expires)
    }
}
