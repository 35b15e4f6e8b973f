//! The first eight bytes of an entry, as one word. From the lowest bit up:
//!
//! ```text
//! kind 8 | db 8 | klen 8 | vlen 12 | access stamp 27 | protected 1
//! ```

use super::Entry;
use super::shape::{LONG_TEXT, TYPE};

/// The longest key whose length fits the header.
pub(super) const NARROW_KEY_MAX: usize = u8::MAX as usize;
/// The longest value whose length fits the header.
pub(super) const NARROW_VALUE_MAX: usize = (1 << (ACCESS_SHIFT - VLEN_SHIFT)) - 1;
/// The width of an entry's access stamp.
pub(crate) const ACCESS_BITS: u32 = u64::BITS - ACCESS_SHIFT - 1;
/// The bit of [`Header::access`] that protects the key from eviction.
const PROTECTED: u32 = 1 << ACCESS_BITS;

const VLEN_SHIFT: u32 = 24;
const ACCESS_SHIFT: u32 = 36;

/// The fields of the header word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) kind: u8,
    pub(super) db: u8,
    pub(super) klen: u8,
    /// The value's length, at most [`NARROW_VALUE_MAX`]. It is 0 if the key or the value is too long for the
    /// header (the flag `WIDE`).
    pub(super) vlen: u16,
    /// All that eviction goes by: the LRU or LFU access stamp, and [`PROTECTED`].
    pub(super) access: u32,
}

impl Header {
    #[inline(always)]
    pub(super) const fn unpack(word: u64) -> Self {
        Self {
            kind: word as u8,
            db: (word >> 8) as u8,
            klen: (word >> 16) as u8,
            vlen: (word >> VLEN_SHIFT) as u16 & NARROW_VALUE_MAX as u16,
            access: (word >> ACCESS_SHIFT) as u32,
        }
    }

    #[inline(always)]
    pub(super) const fn pack(self) -> u64 {
        self.kind as u64
            | (self.db as u64) << 8
            | (self.klen as u64) << 16
            | (self.vlen as u64) << VLEN_SHIFT
            | (self.access as u64) << ACCESS_SHIFT
    }
}

impl Entry {
    #[inline(always)]
    pub(super) fn header(&self) -> Header {
        // SAFETY: every allocation begins with an initialised header, aligned to 8.
        Header::unpack(unsafe { self.0.as_ptr().cast::<u64>().read() })
    }

    /// Writes the header. The caller keeps it consistent with the bytes that follow (second invariant).
    #[inline(always)]
    pub(super) fn set_header(&mut self, header: Header) {
        // SAFETY: every allocation has room for a header, aligned to 8; `&mut self` is the only access.
        unsafe { self.0.as_ptr().cast::<u64>().write(header.pack()) };
    }

    /// Returns whether this is a packed collection that has had a long text.
    #[inline]
    #[must_use]
    pub fn has_had_long_text(&self) -> bool {
        let kind = self.header().kind;
        kind & LONG_TEXT != 0 && kind & TYPE != 0
    }

    /// Records that this packed collection has a long text. No length or offset depends on that.
    #[inline]
    pub(crate) fn note_long_text(&mut self) {
        let header = self.header();
        self.set_header(Header { kind: header.kind | LONG_TEXT, ..header });
    }

    /// Returns the LRU or LFU access stamp, which `usage` interprets. It is normally 0 until the entry is
    /// inserted into a table.
    #[inline(always)]
    #[must_use]
    pub(crate) fn access(&self) -> u32 {
        self.header().access & !PROTECTED
    }

    /// Sets the access stamp. An unchanged stamp is not written, so reading a hot key dirties no cache line.
    #[inline(always)]
    pub(crate) fn set_access(&mut self, stamp: u32) {
        let header = self.header();
        let access = stamp | header.access & PROTECTED;
        if header.access != access {
            self.set_header(Header { access, ..header });
        }
    }

    /// Returns whether eviction spares the key.
    #[inline(always)]
    #[must_use]
    pub fn is_protected(&self) -> bool {
        self.header().access & PROTECTED != 0
    }

    pub fn set_protected(&mut self, is_protected: bool) {
        let access = self.access() | if is_protected { PROTECTED } else { 0 };
        self.set_header(Header { access, ..self.header() });
    }

    /// Takes the access stamp and the protection of `predecessor`.
    #[inline(always)]
    pub(super) fn inherit(&mut self, predecessor: &Self) {
        self.set_header(Header { access: predecessor.header().access, ..self.header() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_base::time::UnixMs;

    #[test]
    fn lengths_at_the_limits_of_the_header_and_the_stamp_survive_every_change() {
        let stamp = (1 << ACCESS_BITS) - 1;
        for klen in [0, NARROW_KEY_MAX, NARROW_KEY_MAX + 1] {
            for vlen in [0, NARROW_VALUE_MAX - 1, NARROW_VALUE_MAX, NARROW_VALUE_MAX + 1] {
                let (key, mut value) = (vec![b'k'; klen], vec![b'v'; vlen]);
                let mut entry = Entry::new(255, &key, b"old", None);
                entry.set_protected(true);
                entry.set_access(stamp);
                entry.replace(&key, &value, None);
                entry.set_expires(Some(UnixMs(7)));
                entry.write(vlen, b"+");
                value.push(b'+');
                let entry = entry.renamed(254, &key);
                assert_eq!((entry.key(), entry.value()), (&key[..], &value[..]));
                assert_eq!((entry.db(), entry.expires(), entry.access()), (254, Some(UnixMs(7)), stamp));
                assert_eq!(entry.copied(0, b"copy").access(), 0, "a copy is a new key");
                assert!(entry.is_protected() && entry.copied(0, b"copy").is_protected());
            }
        }
    }
}
