//! Room for a large value that comes in parts: what the effect `Room` carries. Pure.
//!
//! A string that grows is copied, and a table that grows is laid out anew, both while their lane is held. With its size known
//! beforehand the value is made once, by a thread that holds no lane, and the parts only fill it.

use super::table::{Table, Text};
use super::{Array, Kind, Object, hash, list, zset};
use crate::hash::Hasher;
use crate::raw::{Entry, LENGTH_MAX};
use capstan_base::time::UnixMs;

/// No room is made for more elements on somebody's word alone (I12): a larger table grows when they come.
const ELEMENTS_MAX: usize = 1 << 26;
/// About what a table takes for an element.
const PLACE_BYTES: usize = 32;

/// A string of zeros, or a collection without elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Room {
    /// Of which type.
    pub kind: Kind,
    /// The length of a string; how many elements a collection expects.
    pub size: u32,
    /// When it expires, if ever.
    pub expires: Option<UnixMs>,
}

impl Room {
    /// From so many bytes on it takes a worker too long to make.
    pub(crate) const LONG_BYTES: usize = 1 << 20;

    /// For a value like this large one.
    pub(crate) fn like(entry: &Entry) -> Self {
        let size = entry.object().map_or(entry.value().len(), |object| object.len().min(ELEMENTS_MAX));
        Self { kind: entry.kind(), size: size as u32, expires: entry.expires() }
    }

    /// Whether anybody has reason to ask for it.
    pub(crate) fn is_bounded(self) -> bool {
        self.size as usize <= if self.kind == Kind::Text { LENGTH_MAX } else { ELEMENTS_MAX }
    }

    /// Whether it is better made off the workers.
    pub const fn takes_long(self) -> bool {
        match self.kind {
            Kind::Text => self.size as usize >= Self::LONG_BYTES,
            Kind::Hash | Kind::Set | Kind::Zset => self.size as usize >= Self::LONG_BYTES / PLACE_BYTES,
            Kind::List | Kind::Stream | Kind::Array => false,
        }
    }

    /// Makes it.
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
