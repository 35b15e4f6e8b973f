//! An entry is a key and its value in one allocation behind a thin pointer. This module and its submodules
//! are the only ones in the project with `unsafe` code, and their whole API is safe to call.
//!
//! Layout of an allocation, aligned to 8 bytes:
//!
//! ```text
//! 0   kind | db | klen | vlen | access                        the header, one u64
//! 8   expiry u64, milliseconds since 1970                     if kind has EXPIRES
//! +   klen u32 | vlen u32 | owners u64                        if kind has WIDE (the header's lengths are 0 then)
//! +   the key's bytes, the value's bytes
//! ```
//!
//! A 16-byte key with a 32-byte value takes 56 bytes, or 64 with an expiry: the size class of 64 in both
//! cases. An allocation's size is always [`class`] of its contents. So no capacity is stored, a value is
//! overwritten in place while the class stays the same, and repeated appends reallocate a logarithmic number
//! of times.
//!
//! `access` is the stamp by which eviction ranks the key. Three upper bits of `kind` are the value's type,
//! 0 for a string. A small collection is packed inline as the value; for a large one, the value is a pointer
//! to its [`Object`]. WRITTEN marks a short string that was modified in place, which affects OBJECT ENCODING.
//! In a packed collection, the same bit is LONG_TEXT. Only a [`StoredEntry`] can have COMPRESSED.
//!
//! # Invariants
//!
//! * The pointer comes from `alloc` with the layout `(class(self.size()), 8)` and is owned by this `Entry`
//!   alone, or together with [`SharedText`] handles. While it is shared, the value and the lengths stay
//!   unchanged.
//! * The first `self.size()` bytes are initialised and consistent with the header.
//! * If `kind` has POINTS, the value is exactly the pointer of a `Box<Object>` that this entry owns.
//! * If `kind` has COMPRESSED, the value begins with a reference to a dictionary that this entry owns.
#![allow(unsafe_code)]

use super::object::{Kind, Object};
use super::prefault;
use capstan_base::time::UnixMs;
use capstan_node_resp::key::same;
use std::alloc::{Layout, alloc, handle_alloc_error};
use std::ptr::NonNull;

pub(crate) mod dictionary_header;
mod fetch;
mod header;
#[cfg(not(miri))]
mod heap;
pub(crate) mod pages;
mod relocate;
mod shape;
mod shared;
mod stored;
pub(crate) mod system_heap;
mod zeros;

pub use fetch::{Lines, prefetch};
pub(super) use header::ACCESS_BITS;
use header::Header;
#[cfg(not(miri))]
pub use heap::Heap;
#[cfg(not(miri))]
pub(super) use heap::tune_for_latency;
pub use pages::small_page_bytes;
pub use shape::LENGTH_MAX;
pub(super) use shape::class;
use shape::{ALIGN, COMPRESSED, EXPIRES, HEADER, POINTS, Shape, TYPE, WIDE, WRITTEN, form};
pub use shared::SharedText;
pub use stored::{Expanded, StoredEntry};

const _: () = assert!(size_of::<u64>() == HEADER && align_of::<u64>() <= ALIGN);

/// The longest string for which an entry records that it was modified in place (the `WRITTEN` flag). OBJECT
/// ENCODING in Redis reports `raw` for all longer strings, modified or not.
pub const SHORT_MAX: usize = 44;

/// The size of the inline value of a large collection.
const POINTER: usize = size_of::<*mut Object>();

/// A key with its database, its expiry and its value.
pub struct Entry(NonNull<u8>);

const _: () = {
    const fn moves_and_is_shared_between_threads<T: Send + Sync>() {}
    moves_and_is_shared_between_threads::<(Object, super::compression::Dictionary)>();
};

// SAFETY: an entry's allocation holds plain bytes and at most an object that is `Send`. Other owners only
// read.
unsafe impl Send for Entry {}
// SAFETY: `&Entry` only reads, and the object is `Sync`; every change needs `&mut Entry`.
unsafe impl Sync for Entry {}

fn layout(size: usize) -> Layout {
    Layout::from_size_align(class(size), ALIGN).unwrap_or_else(|_| unreachable!("lengths are below 2^31"))
}

impl Entry {
    /// Creates an entry with a string value.
    #[must_use]
    pub fn new(db: u8, key: &[u8], value: &[u8], expires: Option<UnixMs>) -> Self {
        Self::packed(db, key, Kind::Text, value, expires)
    }

    /// Creates an entry whose value is stored inline.
    #[must_use]
    pub fn packed(db: u8, key: &[u8], kind: Kind, value: &[u8], expires: Option<UnixMs>) -> Self {
        let shape = Shape::new(key.len(), value.len(), form(kind), expires.is_some());
        let mut entry = Self::allocate(shape, db, expires);
        entry.fill(key, value);
        entry
    }

    /// Creates an entry that points to a large collection.
    #[must_use]
    pub fn large(db: u8, key: &[u8], object: Object, expires: Option<UnixMs>) -> Self {
        let form = form(object.kind()) | POINTS;
        let mut entry = Self::allocate(Shape::new(key.len(), POINTER, form, expires.is_some()), db, expires);
        entry.fill(key, &[]);
        let at = entry.shape().value_at();
        // SAFETY: the shape has room for a pointer at the value's offset. That offset may be unaligned, so
        // the write is too.
        unsafe {
            entry.0.as_ptr().add(at).cast::<*mut Object>().write_unaligned(Box::into_raw(Box::new(object)));
        }
        entry
    }

    /// Replaces the value with a large collection.
    pub fn enlarge(&mut self, object: Object) {
        self.replace_with(Self::large(self.db(), self.key(), object, self.expires()));
    }

    /// Replaces this entry with another one for the same key, keeping the access stamp and the protection.
    #[inline]
    pub(crate) fn replace_with(&mut self, mut successor: Self) {
        successor.inherit(self);
        *self = successor;
    }

    /// Copies the inline value into a new entry. For a large collection both entries then hold the pointer,
    /// so the caller must `disown` one.
    fn shallow_copy(&self, db: u8, key: &[u8], expires: Option<UnixMs>) -> Self {
        let shape = self.shape();
        let twin = Shape::new(key.len(), shape.vlen, shape.kind, expires.is_some());
        let mut twin = Self::allocate(twin, db, expires);
        twin.fill(key, self.bytes(shape.value_at(), shape.vlen));
        twin
    }

    /// Moves the value to another key. A large collection is not copied.
    #[must_use]
    pub fn renamed(mut self, db: u8, key: &[u8]) -> Self {
        let mut twin = self.shallow_copy(db, key, self.expires());
        twin.inherit(&self);
        self.disown();
        twin
    }

    /// Returns a deep copy of the value under another key, with the same expiry and protection.
    #[must_use]
    pub fn copied(&self, db: u8, key: &[u8]) -> Self {
        let mut copy = match self.object() {
            Some(object) => Self::large(db, key, object.clone(), self.expires()),
            None => self.shallow_copy(db, key, self.expires()),
        };
        copy.set_protected(self.is_protected());
        copy
    }

    /// Returns the pointer to the large collection, if the entry has one.
    #[inline]
    fn pointer(&self) -> Option<*mut Object> {
        let shape = self.shape();
        // SAFETY: with POINTS set, the value is an initialised pointer (the module's third invariant). It may
        // be unaligned, so it is read as such.
        (shape.kind & POINTS != 0)
            .then(|| unsafe { self.0.as_ptr().add(shape.value_at()).cast::<*mut Object>().read_unaligned() })
    }

    /// Returns the type of the value.
    #[inline]
    #[must_use]
    pub fn kind(&self) -> Kind {
        shape::kind(self.header().kind)
    }

    /// Returns the large collection that the entry points to, if any.
    #[inline]
    #[must_use]
    pub fn object(&self) -> Option<&Object> {
        // SAFETY: the pointer is valid and owned by this entry (third invariant); `&self` keeps it unchanged.
        self.pointer().map(|object| unsafe { &*object })
    }

    /// Like `object`, but mutable. The object's type must not change.
    #[inline]
    #[must_use]
    pub fn object_mut(&mut self) -> Option<&mut Object> {
        // SAFETY: as in `object`; `&mut self` is the only access.
        self.pointer().map(|object| unsafe { &mut *object })
    }

    /// Returns the inline value (a string or a small collection), or `None` for a large collection.
    #[inline]
    #[must_use]
    pub fn inline_value(&self) -> Option<&[u8]> {
        let shape = self.shape();
        (shape.kind & POINTS == 0).then(|| self.bytes(shape.value_at(), shape.vlen))
    }

    /// Like `inline_value`, but mutable.
    #[inline]
    pub fn inline_value_mut(&mut self) -> Option<&mut [u8]> {
        self.unshare();
        let (at, len) = (self.shape().value_at(), self.inline_value()?.len());
        // SAFETY: this is the range of `inline_value`, which is initialised and is not a pointer; `&mut self`
        // is the only access.
        Some(unsafe { std::slice::from_raw_parts_mut(self.0.as_ptr().add(at), len) })
    }

    /// Returns the value of a string, or `None` for a collection.
    #[inline]
    #[must_use]
    pub fn text(&self) -> Option<&[u8]> {
        let shape = self.shape();
        (shape.kind & TYPE == 0).then(|| self.bytes(shape.value_at(), shape.vlen))
    }

    /// Allocates an entry and writes everything except key and value. The caller must write both completely
    /// before it exposes the entry (second invariant). They are not zeroed first, which would touch a large
    /// value twice.
    fn allocate(shape: Shape, db: u8, expires: Option<UnixMs>) -> Self {
        let layout = layout(shape.size());
        // SAFETY: the layout's size is not 0: a header alone has 8 bytes.
        let Some(at) = NonNull::new(unsafe { alloc(layout) }) else { handle_alloc_error(layout) };
        prefault::note(at.as_ptr() as usize);
        let mut entry = Self(at);
        entry.write_head(shape, db, 0, expires);
        entry
    }

    /// Writes everything before the key. The allocation must be large enough for `shape`, and not shared.
    fn write_head(&mut self, shape: Shape, db: u8, access: u32, expires: Option<UnixMs>) {
        let wide = shape.kind & WIDE != 0;
        let (klen, vlen) = if wide { (0, 0) } else { (shape.klen as u8, shape.vlen as u16) };
        let header = Header { klen, vlen, kind: shape.kind, db, access };
        // SAFETY: the caller guarantees that the allocation holds at least `shape.size()` bytes, and header,
        // expiry, lengths and owners end at `shape.key_at() <= shape.size()`; the base is aligned to 8, and
        // so are offsets 8, 16 and 24.
        unsafe {
            let base = self.0.as_ptr();
            base.cast::<u64>().write(header.pack());
            let mut at = base.add(HEADER);
            if let Some(expires) = expires {
                at.cast::<u64>().write(expires.0);
                at = at.add(8);
            }
            if wide {
                at.cast::<u32>().write(shape.klen as u32);
                at.add(4).cast::<u32>().write(shape.vlen as u32);
                at.add(8).cast::<u64>().write(1);
            }
        }
    }

    /// Writes the key and the beginning of the value.
    fn fill(&mut self, key: &[u8], value: &[u8]) {
        let shape = self.shape();
        assert!(key.len() == shape.klen);
        // SAFETY: the range lies within `shape.size()` bytes of the allocation; the source is a shared slice,
        // which cannot overlap memory that `&mut self` owns.
        unsafe {
            std::ptr::copy_nonoverlapping(key.as_ptr(), self.0.as_ptr().add(shape.key_at()), key.len());
        }
        self.write_value(0, value);
    }

    #[inline]
    fn shape(&self) -> Shape {
        let header = self.header();
        let (klen, vlen) = if header.kind & WIDE == 0 {
            (usize::from(header.klen), usize::from(header.vlen))
        } else {
            self.wide_lengths(header)
        };
        Shape { kind: header.kind, klen, vlen }
    }

    #[cold]
    fn wide_lengths(&self, header: Header) -> (usize, usize) {
        let at = HEADER + 8 * usize::from(header.kind & EXPIRES != 0);
        // SAFETY: a WIDE entry has two u32 after header and expiry, at a multiple of 8.
        unsafe {
            let at = self.0.as_ptr().add(at).cast::<u32>();
            (at.read() as usize, at.add(1).read() as usize)
        }
    }

    #[inline]
    fn bytes(&self, at: usize, len: usize) -> &[u8] {
        // SAFETY: callers pass ranges of `shape()`, which lie in the initialised part of the allocation; the
        // lifetime is that of `&self`, during which nothing can change or free it.
        unsafe { std::slice::from_raw_parts(self.0.as_ptr().add(at), len) }
    }

    #[inline]
    #[must_use]
    pub fn key(&self) -> &[u8] {
        let shape = self.shape();
        self.bytes(shape.key_at(), shape.klen)
    }

    /// Returns the value of a string, or an empty slice for a collection.
    #[inline]
    #[must_use]
    pub fn value(&self) -> &[u8] {
        self.text().unwrap_or_default()
    }

    #[inline]
    #[must_use]
    pub fn db(&self) -> u8 {
        self.header().db
    }

    /// Returns the key's expiry time, if it has one.
    #[inline]
    #[must_use]
    pub fn expires(&self) -> Option<UnixMs> {
        if self.header().kind & EXPIRES == 0 {
            return None;
        }
        // SAFETY: an entry with EXPIRES set has an initialised u64 at offset 8.
        Some(UnixMs(unsafe { self.0.as_ptr().add(HEADER).cast::<u64>().read() }))
    }

    /// Returns whether this is the entry of `key` in `db`.
    #[inline]
    #[must_use]
    pub fn is(&self, db: u8, key: &[u8]) -> bool {
        self.header().db == db && same(self.key(), key)
    }

    /// Returns the bytes used by the entry, including the collection that it points to.
    #[inline(always)]
    #[must_use]
    pub fn allocated(&self) -> usize {
        let shape = self.shape();
        let own = class(shape.size());
        if shape.kind & POINTS == 0 { own } else { own + self.object().map_or(0, Object::memory) }
    }

    /// Moves the entry to another database.
    pub fn set_db(&mut self, db: u8) {
        self.set_header(Header { db, ..self.header() });
    }

    /// Replaces the value with a string and sets the expiry, in place if the allocation's size class allows.
    /// `key` must equal the entry's key: if the key has to move within the allocation, it is copied from
    /// `key`.
    pub fn replace(&mut self, key: &[u8], value: &[u8], expires: Option<UnixMs>) {
        let shape = Shape::new(key.len(), value.len(), 0, expires.is_some());
        let (header, old) = (self.header(), self.shape());
        if class(shape.size()) == class(old.size()) && old.kind & POINTS == 0 && !self.is_shared() {
            // The new shape has the same size class, so the following writes stay inside the allocation.
            self.write_head(shape, header.db, header.access, expires);
            if (shape.key_at(), shape.klen) == (old.key_at(), old.klen) {
                self.write_value(0, value);
            } else {
                self.fill(key, value);
            }
        } else {
            self.replace_with(Self::new(header.db, key, value, expires));
        }
    }

    /// Sets or clears the expiry.
    pub fn set_expires(&mut self, expires: Option<UnixMs>) {
        match (self.expires(), expires) {
            (None, None) => {}
            (Some(_), Some(at)) => {
                // SAFETY: an entry with EXPIRES set has a u64 at offset 8.
                unsafe { self.0.as_ptr().add(HEADER).cast::<u64>().write(at.0) }
            }
            (None, Some(_)) | (Some(_), None) => {
                let twin = self.shallow_copy(self.db(), self.key(), expires);
                self.disown();
                self.replace_with(twin);
            }
        }
    }

    /// Gives up the large collection or the dictionary without freeing it, after its pointer was copied to another
    /// entry.
    fn disown(&mut self) {
        let header = self.header();
        // The pointer's bytes remain as an ordinary inline value.
        self.set_header(Header { kind: header.kind & !(POINTS | COMPRESSED), ..header });
    }

    /// Writes `bytes` into a string at `offset`. Any gap between the old end and `offset` is filled with
    /// zeros.
    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        if self.shape().kind & TYPE != 0 {
            // A value of another type is replaced by an empty string first.
            self.replace_with(Self::new(self.db(), self.key(), &[], None));
        }
        self.unshare();
        let (old, end) = (self.shape(), offset + bytes.len());
        if end > old.vlen {
            self.open(old.vlen, 0, end - old.vlen);
            let gap = offset.saturating_sub(old.vlen);
            // SAFETY: the range starts at the end of the old value and is inside the new one, which is longer
            // by at least the gap.
            unsafe { self.0.as_ptr().add(self.shape().value_at() + old.vlen).write_bytes(0, gap) };
        }
        self.write_value(offset, bytes);
        let header = self.header();
        let written = if self.shape().vlen <= SHORT_MAX { WRITTEN } else { 0 };
        // Changing the WRITTEN bit keeps the header consistent, because no length or offset depends on it.
        self.set_header(Header { kind: header.kind & !WRITTEN | written, ..header });
    }

    /// Returns whether this is a short string that was modified in place since it was last set.
    #[must_use]
    pub fn was_written(&self) -> bool {
        self.header().kind & (WRITTEN | TYPE) == WRITTEN
    }

    /// Replaces `gone` bytes at offset `at` of the inline value with the concatenation of `parts`.
    #[inline]
    pub fn splice(&mut self, mut at: usize, gone: usize, parts: &[&[u8]]) {
        self.unshare();
        self.open(at, gone, parts.iter().map(|part| part.len()).sum());
        for part in parts {
            self.write_value(at, part);
            at += part.len();
        }
    }

    /// Replaces `gone` bytes at offset `at` with a gap of `room` bytes. The caller must fill the gap before
    /// it exposes the entry (second invariant).
    #[inline]
    fn open(&mut self, at: usize, gone: usize, room: usize) {
        let old = self.shape();
        assert!(old.kind & POINTS == 0 && at + gone <= old.vlen);
        if gone == room {
            return;
        }
        let (expires, header) = (self.expires(), self.header());
        let shape = Shape::new(old.klen, old.vlen - gone + room, old.kind, expires.is_some());
        let rest = old.vlen - at - gone;
        if class(shape.size()) == class(old.size()) && shape.key_at() == old.key_at() {
            // SAFETY: the ranges end at the ends of the old and the new value, and both are inside the
            // allocation, whose size class is unchanged.
            unsafe {
                let value = self.0.as_ptr().add(old.value_at() + at);
                std::ptr::copy(value.add(gone), value.add(room), rest);
            }
            self.write_head(shape, header.db, header.access, expires);
        } else {
            let mut moved = Self::allocate(shape, header.db, expires);
            moved.fill(self.key(), self.bytes(old.value_at(), at));
            moved.write_value(at + room, self.bytes(old.value_at() + at + gone, rest));
            self.replace_with(moved);
        }
    }

    #[inline]
    fn write_value(&mut self, offset: usize, bytes: &[u8]) {
        let shape = self.shape();
        assert!(offset + bytes.len() <= shape.vlen);
        // SAFETY: the range lies within the value (checked above); the source cannot overlap what `&mut self`
        // owns.
        unsafe {
            let at = self.0.as_ptr().add(shape.value_at() + offset);
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), at, bytes.len());
        }
    }
}

impl std::fmt::Debug for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Entry({}, {} bytes)", self.key().escape_ascii(), self.value().len())
    }
}

#[cfg(test)]
mod tests;
