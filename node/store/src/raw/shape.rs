//! The offsets of an entry's parts, and the size of its allocation. [`super`] shows the layout.

use super::header::{NARROW_KEY_MAX, NARROW_VALUE_MAX};
use crate::object::Kind;

pub(super) const EXPIRES: u8 = 1;
pub(super) const WIDE: u8 = 1 << 1;
pub(super) const POINTS: u8 = 1 << 2;
/// Marks a short string that was modified in place.
pub(super) const WRITTEN: u8 = 1 << 3;
/// The bits of the value's type; all 0 for a string.
pub(super) const TYPE: u8 = 0xf0;
const TYPE_SHIFT: u32 = TYPE.trailing_zeros();
pub(super) const HEADER: usize = 8;
pub(super) const ALIGN: usize = 8;
/// The maximum length in bytes of an entry's key, and of its value.
pub const LENGTH_MAX: usize = u32::MAX as usize >> 1;

/// The flags and lengths that determine the offsets of an entry's parts.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub(super) kind: u8,
    pub(super) klen: usize,
    pub(super) vlen: usize,
}

impl Shape {
    /// Creates the shape for a key of `klen` and a value of `vlen` bytes. Only the type bits and the flags
    /// POINTS and WRITTEN are taken from `form`.
    #[inline]
    pub(super) fn new(klen: usize, vlen: usize, form: u8, expires: bool) -> Self {
        assert!(klen <= LENGTH_MAX && vlen <= LENGTH_MAX, "the parser admits no longer argument");
        let wide = klen > NARROW_KEY_MAX || vlen > NARROW_VALUE_MAX;
        let kind = form & (TYPE | POINTS | WRITTEN) | (u8::from(expires) * EXPIRES) | (u8::from(wide) * WIDE);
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

/// Returns the allocation size for `size` bytes: steps of 16 up to 128, then four steps per doubling. These
/// are the size classes of mimalloc and jemalloc, so the rounding wastes no extra memory.
pub(crate) const fn class(size: usize) -> usize {
    if size <= 128 {
        (size + 15) & !15
    } else {
        let step = 1 << ((size - 1).ilog2() - 2);
        (size + step - 1) & !(step - 1)
    }
}

/// Returns the bits that encode the value type `kind` in an entry's header.
pub(super) const fn form(kind: Kind) -> u8 {
    (kind as u8) << TYPE_SHIFT
}

/// Returns the type encoded in the header's `kind` bits.
#[inline]
pub(super) fn kind(bits: u8) -> Kind {
    Kind::ALL[usize::from(bits >> TYPE_SHIFT)]
}

const _: () = {
    let mut kind = 0;
    while kind < Kind::ALL.len() {
        assert!(Kind::ALL[kind] as usize == kind, "a type is found by its number");
        kind += 1;
    }
};
