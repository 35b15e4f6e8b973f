//! Entries: a key and its value in one allocation behind one thin pointer. With its folder the only module of the
//! project with `unsafe` in it; everything it offers is safe to call.
//!
//! Layout of an allocation, aligned to 8 bytes:
//!
//! ```text
//! 0   kind | db | klen | vlen | access                        the header, one u64
//! 8   expiry u64, milliseconds since 1970                     if kind has EXPIRES
//! +   klen u32 | vlen u32                                     if kind has WIDE (the header's lengths are 0 then)
//! +   the key's bytes, the value's bytes
//! ```
//!
//! A key of 16 and a value of 32 bytes occupy 56 bytes, 64 with an expiry: one size class of 64 in both cases. The
//! size of an allocation is always [`class`] of what it holds, so no capacity is stored, a value is overwritten in
//! place while the class stays the same, and growing by appends reallocates a logarithmic number of times.
//!
//! `access` is the stamp that eviction ranks the key by. The upper four bits of `kind` tell the type of the value: 0 is
//! a string. A small collection is packed into the value's place, a large one keeps a pointer to its [`Object`] there. Of
//! a short string WRITTEN remembers that it was written into, which OBJECT ENCODING tells.
//!
//! # Invariants
//!
//! * The pointer comes from `alloc` with the layout `(class(self.size()), 8)` and is owned by this `Entry` alone.
//! * The first `self.size()` bytes are initialised and consistent with the header.
//! * If `kind` has POINTS, the value is exactly the pointer of a `Box<Object>` that this entry owns.
#![allow(unsafe_code)]

use super::object::{Kind, Object};
use super::prefault;
use crate::key::same;
use capstan_base::time::UnixMs;
use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ptr::NonNull;

mod fetch;
mod header;
#[cfg(not(miri))]
mod heap;
mod shape;
mod zeros;

pub use fetch::{Lines, prefetch};
pub(super) use header::ACCESS_BITS;
use header::Header;
#[cfg(not(miri))]
pub use heap::Heap;
#[cfg(not(miri))]
pub(super) use heap::{give_back_free_memory, spare_the_workers};
pub use shape::LENGTH_MAX;
pub(super) use shape::class;
use shape::{ALIGN, EXPIRES, HEADER, POINTS, Shape, TYPE, WIDE, WRITTEN, form};

const _: () = assert!(size_of::<u64>() == HEADER && align_of::<u64>() <= ALIGN);

/// Of a string up to this length it is remembered whether it was written into: Redis calls all longer ones the same.
pub const SHORT_MAX: usize = 44;

/// What the entry of a large collection takes for its value.
const POINTER: usize = size_of::<*mut Object>();

/// A key with its database, its expiry and its value.
pub struct Entry(NonNull<u8>);

const _: () = {
    const fn moves_and_is_shared_between_threads<T: Send + Sync>() {}
    moves_and_is_shared_between_threads::<Object>();
};

// SAFETY: an entry owns its allocation, which holds plain bytes and at most an object that is `Send`.
unsafe impl Send for Entry {}
// SAFETY: `&Entry` only reads, and the object is `Sync`; every change needs `&mut Entry`.
unsafe impl Sync for Entry {}

fn layout(size: usize) -> Layout {
    Layout::from_size_align(class(size), ALIGN).unwrap_or_else(|_| unreachable!("lengths are below 2^31"))
}

impl Entry {
    /// A new string.
    #[must_use]
    pub fn new(db: u8, key: &[u8], value: &[u8], expires: Option<UnixMs>) -> Self {
        Self::packed(db, key, Kind::Text, value, expires)
    }

    /// A new entry whose value lies in it.
    #[must_use]
    pub fn packed(db: u8, key: &[u8], kind: Kind, value: &[u8], expires: Option<UnixMs>) -> Self {
        let shape = Shape::new(key.len(), value.len(), form(kind), expires.is_some());
        let mut entry = Self::allocate(shape, db, expires);
        entry.fill(key, value);
        entry
    }

    /// A new entry of a large collection.
    #[must_use]
    pub fn large(db: u8, key: &[u8], object: Object, expires: Option<UnixMs>) -> Self {
        let form = form(object.kind()) | POINTS;
        let mut entry = Self::allocate(Shape::new(key.len(), POINTER, form, expires.is_some()), db, expires);
        entry.fill(key, &[]);
        let at = entry.shape().value_at();
        // SAFETY: the shape has room for a pointer at the value's place, which need not be aligned.
        unsafe {
            entry.0.as_ptr().add(at).cast::<*mut Object>().write_unaligned(Box::into_raw(Box::new(object)));
        }
        entry
    }

    /// The value becomes a large collection.
    pub fn enlarge(&mut self, object: Object) {
        self.succeed_with(Self::large(self.db(), self.key(), object, self.expires()));
    }

    /// Becomes another entry of the same key, and keeps its access stamp.
    #[inline]
    pub(crate) fn succeed_with(&mut self, mut successor: Self) {
        successor.set_access(self.access());
        *self = successor;
    }

    /// The same value under another key; the pointer of a large collection is in both until one gives it up.
    fn twin(&self, db: u8, key: &[u8], expires: Option<UnixMs>) -> Self {
        let shape = self.shape();
        let twin = Shape::new(key.len(), shape.vlen, shape.kind, expires.is_some());
        let mut twin = Self::allocate(twin, db, expires);
        twin.fill(key, self.bytes(shape.value_at(), shape.vlen));
        twin
    }

    /// The value moves to another key, however large it is.
    #[must_use]
    pub fn renamed(mut self, db: u8, key: &[u8]) -> Self {
        let mut twin = self.twin(db, key, self.expires());
        twin.set_access(self.access());
        self.disown();
        twin
    }

    /// A copy of the value for another key.
    #[must_use]
    pub fn copied(&self, db: u8, key: &[u8]) -> Self {
        match self.object() {
            Some(object) => Self::large(db, key, object.clone(), self.expires()),
            None => self.twin(db, key, self.expires()),
        }
    }

    /// The pointer in the value's place of a large collection.
    #[inline]
    fn pointer(&self) -> Option<*mut Object> {
        let shape = self.shape();
        // SAFETY: by the third invariant a pointer lies there, and is initialised; it need not be aligned.
        (shape.kind & POINTS != 0)
            .then(|| unsafe { self.0.as_ptr().add(shape.value_at()).cast::<*mut Object>().read_unaligned() })
    }

    /// The type of the value.
    #[inline]
    #[must_use]
    pub fn kind(&self) -> Kind {
        shape::kind(self.header().kind)
    }

    /// The large collection that the entry points to.
    #[inline]
    #[must_use]
    pub fn object(&self) -> Option<&Object> {
        // SAFETY: the pointer is valid and owned by this entry (third invariant); `&self` keeps it unchanged.
        self.pointer().map(|object| unsafe { &*object })
    }

    /// The same, to be changed. It must stay one of its type.
    #[inline]
    #[must_use]
    pub fn object_mut(&mut self) -> Option<&mut Object> {
        // SAFETY: as in `object`; `&mut self` is the only access.
        self.pointer().map(|object| unsafe { &mut *object })
    }

    /// The bytes of a value that lies in the entry: a string, or a small collection.
    #[inline]
    #[must_use]
    pub fn inside(&self) -> Option<&[u8]> {
        let shape = self.shape();
        (shape.kind & POINTS == 0).then(|| self.bytes(shape.value_at(), shape.vlen))
    }

    /// The same bytes, to be changed where they are.
    #[inline]
    pub fn inside_mut(&mut self) -> Option<&mut [u8]> {
        let (at, len) = (self.shape().value_at(), self.inside()?.len());
        // SAFETY: the range of `inside`, which is initialised and no pointer; `&mut self` is the only access.
        Some(unsafe { std::slice::from_raw_parts_mut(self.0.as_ptr().add(at), len) })
    }

    /// The value of a string, and nothing for a collection.
    #[inline]
    #[must_use]
    pub fn text(&self) -> Option<&[u8]> {
        let shape = self.shape();
        (shape.kind & TYPE == 0).then(|| self.bytes(shape.value_at(), shape.vlen))
    }

    /// Allocates, and writes everything but key and value: the caller writes all of both before it lets go of the
    /// entry (second invariant). They are not cleared first: that would touch a large value twice.
    fn allocate(shape: Shape, db: u8, expires: Option<UnixMs>) -> Self {
        let layout = layout(shape.size());
        // SAFETY: the layout's size is not 0: a header alone has 8 bytes.
        let Some(at) = NonNull::new(unsafe { alloc(layout) }) else { handle_alloc_error(layout) };
        prefault::note(at.as_ptr() as usize);
        let mut entry = Self(at);
        entry.write_head(shape, db, 0, expires);
        entry
    }

    /// Writes header, expiry and wide lengths. The allocation must be large enough for `shape`.
    fn write_head(&mut self, shape: Shape, db: u8, access: u32, expires: Option<UnixMs>) {
        let wide = shape.kind & WIDE != 0;
        let (klen, vlen) = if wide { (0, 0) } else { (shape.klen as u8, shape.vlen as u16) };
        let header = Header { klen, vlen, kind: shape.kind, db, access };
        // SAFETY: by the caller the allocation holds at least `shape.size()` bytes, and header, expiry and wide
        // lengths lie before `shape.key_at() <= shape.size()`; the base is aligned to 8, and so are offsets 8 and 16.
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
            }
        }
    }

    /// Writes the key and the beginning of the value.
    fn fill(&mut self, key: &[u8], value: &[u8]) {
        let shape = self.shape();
        assert!(key.len() == shape.klen);
        // SAFETY: the range lies within `shape.size()` bytes of the allocation; the source is a shared slice, which
        // cannot overlap memory that `&mut self` owns.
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

    /// The key.
    #[inline]
    #[must_use]
    pub fn key(&self) -> &[u8] {
        let shape = self.shape();
        self.bytes(shape.key_at(), shape.klen)
    }

    /// The value of a string; empty for a collection.
    #[inline]
    #[must_use]
    pub fn value(&self) -> &[u8] {
        self.text().unwrap_or_default()
    }

    /// The database that the key lives in.
    #[inline]
    #[must_use]
    pub fn db(&self) -> u8 {
        self.header().db
    }

    /// When the key expires, if ever.
    #[inline]
    #[must_use]
    pub fn expires(&self) -> Option<UnixMs> {
        if self.header().kind & EXPIRES == 0 {
            return None;
        }
        // SAFETY: an entry that EXPIRES has an initialised u64 at offset 8.
        Some(UnixMs(unsafe { self.0.as_ptr().add(HEADER).cast::<u64>().read() }))
    }

    /// Whether this is the entry of a key.
    #[inline]
    #[must_use]
    pub fn is(&self, db: u8, key: &[u8]) -> bool {
        self.header().db == db && same(self.key(), key)
    }

    /// What the entry occupies in memory, with the collection that it may point to.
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

    /// Replaces value and expiry; in place if the size class allows. `key` is the entry's own key once more, from
    /// elsewhere: where it changes its place, it is written anew instead of moved.
    pub fn replace(&mut self, key: &[u8], value: &[u8], expires: Option<UnixMs>) {
        let shape = Shape::new(key.len(), value.len(), 0, expires.is_some());
        let (header, old) = (self.header(), self.shape());
        if class(shape.size()) == class(old.size()) && old.kind & POINTS == 0 {
            // The allocation is exactly as large as the new shape needs, so both calls stay inside it.
            self.write_head(shape, header.db, header.access, expires);
            if (shape.key_at(), shape.klen) == (old.key_at(), old.klen) {
                self.write_value(0, value);
            } else {
                self.fill(key, value);
            }
        } else {
            self.succeed_with(Self::new(header.db, key, value, expires));
        }
    }

    /// Sets or clears the expiry.
    pub fn set_expires(&mut self, expires: Option<UnixMs>) {
        match (self.expires(), expires) {
            (None, None) => {}
            (Some(_), Some(at)) => {
                // SAFETY: an entry that EXPIRES has a u64 at offset 8.
                unsafe { self.0.as_ptr().add(HEADER).cast::<u64>().write(at.0) }
            }
            (None, Some(_)) | (Some(_), None) => {
                let twin = self.twin(self.db(), self.key(), expires);
                self.disown();
                self.succeed_with(twin);
            }
        }
    }

    /// Leaves the object to somebody else, who owns it from now on.
    fn disown(&mut self) {
        let header = self.header();
        // The pointer's bytes stay as the value.
        self.set_header(Header { kind: header.kind & !POINTS, ..header });
    }

    /// Writes bytes into a string from an offset on; what lies between its end and the offset becomes zero.
    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        if self.shape().kind & TYPE != 0 {
            // The last of what is not a string: it is overwritten whole.
            self.succeed_with(Self::new(self.db(), self.key(), &[], None));
        }
        let (old, end) = (self.shape(), offset + bytes.len());
        if end > old.vlen {
            self.open(old.vlen, 0, end - old.vlen);
            let gap = offset.saturating_sub(old.vlen);
            // SAFETY: from the end of the old value on, and inside the new one, which is longer by the gap and `bytes`.
            unsafe { self.0.as_ptr().add(self.shape().value_at() + old.vlen).write_bytes(0, gap) };
        }
        self.write_value(offset, bytes);
        let header = self.header();
        let written = if self.shape().vlen <= SHORT_MAX { WRITTEN } else { 0 };
        // No length or place depends on the bit.
        self.set_header(Header { kind: header.kind & !WRITTEN | written, ..header });
    }

    /// Whether this is a short string that was written into since it was set whole.
    #[must_use]
    pub fn was_written(&self) -> bool {
        self.header().kind & WRITTEN != 0
    }

    /// Puts these parts, one after the other, where `gone` bytes of a value inside the entry begin at `at`.
    #[inline]
    pub fn splice(&mut self, mut at: usize, gone: usize, parts: &[&[u8]]) {
        self.open(at, gone, parts.iter().map(|part| part.len()).sum());
        for part in parts {
            self.write_value(at, part);
            at += part.len();
        }
    }

    /// Makes room for `room` bytes in the place of `gone` ones at `at`. The caller writes all of them before it lets go
    /// of the entry (second invariant).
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
            // SAFETY: both ranges end where the old and the new value do, inside what is allocated for either.
            unsafe {
                let value = self.0.as_ptr().add(old.value_at() + at);
                std::ptr::copy(value.add(gone), value.add(room), rest);
            }
            self.write_head(shape, header.db, header.access, expires);
        } else {
            let mut moved = Self::allocate(shape, header.db, expires);
            moved.fill(self.key(), self.bytes(old.value_at(), at));
            moved.write_value(at + room, self.bytes(old.value_at() + at + gone, rest));
            self.succeed_with(moved);
        }
    }

    #[inline]
    fn write_value(&mut self, offset: usize, bytes: &[u8]) {
        let shape = self.shape();
        assert!(offset + bytes.len() <= shape.vlen);
        // SAFETY: the range lies within the value (checked above); the source cannot overlap what `&mut self` owns.
        unsafe {
            let at = self.0.as_ptr().add(shape.value_at() + offset);
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), at, bytes.len());
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if let Some(object) = self.pointer() {
            // SAFETY: from `Box::into_raw`, owned by this entry alone (third invariant), and never used again.
            drop(unsafe { Box::from_raw(object) });
        }
        // SAFETY: allocated with exactly this layout (first invariant), and never used again.
        unsafe { dealloc(self.0.as_ptr(), layout(self.shape().size())) }
    }
}

impl std::fmt::Debug for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Entry({}, {} bytes)", self.key().escape_ascii(), self.value().len())
    }
}

/// Gives pages to a range of addresses that has none yet, if this process may write there; nothing else changes.
pub(super) fn populate(address: usize, len: usize) {
    #[cfg(all(target_os = "linux", not(miri)))]
    // SAFETY: populating touches pages as a write would, but writes nothing: no content, mapping or protection
    // changes, whosever the range is. Where nothing is mapped or writable the call fails, and that is all right.
    let _ = unsafe {
        let advice = rustix::mm::Advice::LinuxPopulateWrite;
        rustix::mm::madvise(std::ptr::without_provenance_mut(address), len, advice)
    };
    #[cfg(not(all(target_os = "linux", not(miri))))]
    let _ = (address, len);
}

#[cfg(test)]
mod tests;
