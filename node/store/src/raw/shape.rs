//! The offsets of an entry's parts, and the size of its allocation. [`super`] shows the layout.

use super::header::{NARROW_KEY_MAX, NARROW_VALUE_MAX};
use crate::object::Kind;
pub(crate) use capstan_node_datatype::memory::allocation_size as class;

pub(super) const EXPIRES: u8 = 1;
pub(super) const WIDE: u8 = 1 << 1;
pub(super) const POINTS: u8 = 1 << 2;
/// Marks a short string that was modified in place.
pub(super) const WRITTEN: u8 = 1 << 3;
/// Marks a packed collection that has had a long text.
pub(super) const LONG_TEXT: u8 = WRITTEN;
/// The bits of the value's type; all 0 for a string.
pub(super) const TYPE: u8 = 0x70;
/// Marks a compressed value (`stored.rs`).
pub(super) const COMPRESSED: u8 = 1 << 7;
const TYPE_SHIFT: u32 = TYPE.trailing_zeros();
pub(super) const HEADER: usize = 8;
pub(super) const ALIGN: usize = 8;
/// The maximum length in bytes of an entry's key, and of its value.
pub const LENGTH_MAX: usize = capstan_node_datatype::rdb::LENGTH_MAX;

/// The flags and lengths that determine the offsets of an entry's parts.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub(super) kind: u8,
    pub(super) klen: usize,
    pub(super) vlen: usize,
}

impl Shape {
    /// Creates the shape for a key of `klen` and a value of `vlen` bytes. Only the type bits and the flags
    /// POINTS, WRITTEN and COMPRESSED are taken from `form`.
    #[inline]
    pub(super) fn new(klen: usize, vlen: usize, form: u8, expires: bool) -> Self {
        assert!(klen <= LENGTH_MAX && vlen <= LENGTH_MAX, "the parser admits no longer argument");
        let wide = klen > NARROW_KEY_MAX || vlen > NARROW_VALUE_MAX;
        let kind = form & (TYPE | POINTS | WRITTEN | COMPRESSED)
            | (u8::from(expires) * EXPIRES)
            | (u8::from(wide) * WIDE);
        Self { kind, klen, vlen }
    }

    pub(super) const fn key_at(self) -> usize {
        HEADER + 8 * (self.kind & EXPIRES != 0) as usize + 16 * (self.kind & WIDE != 0) as usize
    }

    pub(super) const fn value_at(self) -> usize {
        self.key_at() + self.klen
    }

    pub(super) const fn size(self) -> usize {
        self.value_at() + self.vlen
    }
}

/// Returns the bits that encode the value type `kind` in an entry's header.
pub(super) const fn form(kind: Kind) -> u8 {
    (kind as u8) << TYPE_SHIFT
}

/// Returns the type encoded in the header's `kind` bits.
#[inline]
pub(super) fn kind(bits: u8) -> Kind {
    Kind::ALL[usize::from((bits & TYPE) >> TYPE_SHIFT)]
}

const _: () = {
    assert!(Kind::ALL.len() <= 1 << TYPE.count_ones(), "the header has no room for another tag");
    let mut kind = 0;
    while kind < Kind::ALL.len() {
        assert!(Kind::ALL[kind] as usize == kind, "a type is found by its number");
        kind += 1;
    }
};
