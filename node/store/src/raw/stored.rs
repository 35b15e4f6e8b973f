//! An entry as a table holds it, which may be compressed.
//!
//! Only an [`Entry`] gives access to a value, and an `Entry` outside this file is never compressed. So no reader can
//! take compressed bytes for a value.
//!
//! If `kind` has COMPRESSED, the inline value is:
//!
//! ```text
//! dictionary 8 | length of the expanded value u16 | frame
//! ```
//!
//! `dictionary` comes from `Arc::into_raw`, and the entry owns that reference.

use super::header::Header;
use super::shape::{COMPRESSED, Shape};
use super::{Entry, Lines, class};
use crate::compression::Dictionary;
use crate::object::{Kind, Object};
use capstan_base::time::UnixMs;
use std::ops::Deref;
use std::sync::Arc;

const POINTER_BYTES: usize = size_of::<*const Dictionary>();

/// A key with its database, its expiry and a value that may be compressed.
#[derive(Debug)]
#[repr(transparent)]
pub struct StoredEntry(Entry);

/// An entry whose value can be read: the stored one, or its expanded copy.
#[derive(Debug)]
pub enum Expanded<'a> {
    Stored(&'a Entry),
    Copy(Entry),
}

impl Deref for Expanded<'_> {
    type Target = Entry;

    #[inline]
    fn deref(&self) -> &Entry {
        match self {
            Self::Stored(entry) => entry,
            Self::Copy(entry) => entry,
        }
    }
}

impl From<Entry> for StoredEntry {
    #[inline]
    fn from(entry: Entry) -> Self {
        Self(entry)
    }
}

impl Deref for Entry {
    type Target = StoredEntry;

    #[inline]
    fn deref(&self) -> &StoredEntry {
        // SAFETY: `StoredEntry` is a transparent wrapper of `Entry`, and a shared reference cannot compress it.
        unsafe { &*std::ptr::from_ref(self).cast() }
    }
}

impl StoredEntry {
    /// The bytes that a compressed value has before its frame.
    pub(crate) const PREFIX_BYTES: usize = POINTER_BYTES + size_of::<u16>();

    /// Returns a copy of `entry` whose inline value is replaced by `frame`, which `dictionary` expands to that value.
    /// Returns `None` unless that makes the value shorter.
    pub(crate) fn compressed(entry: &Entry, dictionary: &Arc<Dictionary>, frame: &[u8]) -> Option<Self> {
        let expanded_len = u16::try_from(entry.inline_value()?.len()).ok()?;
        let len = Some(Self::PREFIX_BYTES + frame.len()).filter(|len| *len < usize::from(expanded_len))?;
        let (key, expires) = (entry.key(), entry.expires());
        let shape = Shape::new(key.len(), len, entry.header().kind | COMPRESSED, expires.is_some());
        let mut compressed = Entry::allocate(shape, entry.db(), expires);
        compressed.fill(key, &[]);
        // SAFETY: the value has room for the pointer at its offset, which may be unaligned.
        unsafe {
            let at = compressed.0.as_ptr().add(shape.value_at()).cast::<*const Dictionary>();
            at.write_unaligned(Arc::into_raw(Arc::clone(dictionary)));
        }
        compressed.write_value(POINTER_BYTES, &expanded_len.to_ne_bytes());
        compressed.write_value(Self::PREFIX_BYTES, frame);
        compressed.inherit(entry);
        let compressed = Self(compressed);
        dictionary.add_saving(compressed.saved_bytes());
        Some(compressed)
    }

    #[inline(always)]
    #[must_use]
    pub fn is_compressed(&self) -> bool {
        self.0.header().kind & COMPRESSED != 0
    }

    #[inline(always)]
    fn dictionary_pointer(&self) -> Option<*const Dictionary> {
        // SAFETY: with COMPRESSED set, the value begins with an initialised pointer, which may be unaligned.
        self.is_compressed().then(|| unsafe {
            self.0.0.as_ptr().add(self.0.shape().value_at()).cast::<*const Dictionary>().read_unaligned()
        })
    }

    /// Returns the dictionary of a compressed value.
    #[inline(always)]
    pub(crate) fn dictionary(&self) -> Option<&Dictionary> {
        // SAFETY: the entry owns a reference to the dictionary for as long as `self` is borrowed.
        self.dictionary_pointer().map(|dictionary| unsafe { &*dictionary })
    }

    /// Returns the length of the string or packed collection when it is expanded, or 0 for a large collection.
    #[must_use]
    pub fn inline_len(&self) -> usize {
        let shape = self.0.shape();
        if !self.is_compressed() {
            return self.0.inline_value().map_or(0, <[u8]>::len);
        }
        let length = self.0.bytes(shape.value_at() + POINTER_BYTES, size_of::<u16>());
        usize::from(u16::from_ne_bytes([length[0], length[1]]))
    }

    /// Returns the bytes by which the entry's allocation is smaller than without compression.
    #[inline]
    fn saved_bytes(&self) -> usize {
        if self.is_compressed() { class(self.expanded_shape().size()) - self.block_bytes() } else { 0 }
    }

    fn expanded_shape(&self) -> Shape {
        let stored = self.0.shape();
        Shape::new(stored.klen, self.inline_len(), stored.kind & !COMPRESSED, self.expires().is_some())
    }

    /// Corrects the dictionary's saving after a change of the key or the expiry, before which it was `saved_before`.
    fn recount_saving(&self, saved_before: usize) {
        if let Some(dictionary) = self.dictionary() {
            dictionary.add_saving(self.saved_bytes());
            dictionary.remove_saving(saved_before);
        }
    }

    /// Returns the bytes that the entry would use without compression.
    #[inline]
    #[must_use]
    pub fn expanded_bytes(&self) -> usize {
        self.allocated() + self.saved_bytes()
    }

    /// Returns the entry, unless it is compressed.
    #[inline(always)]
    #[must_use]
    pub fn plain(&self) -> Option<&Entry> {
        (!self.is_compressed()).then_some(&self.0)
    }

    /// Like `plain`, but mutable.
    #[inline(always)]
    pub(crate) fn plain_mut(&mut self) -> Option<&mut Entry> {
        if self.is_compressed() { None } else { Some(&mut self.0) }
    }

    /// Returns the entry with a value that can be read.
    #[inline]
    #[must_use]
    pub fn expanded(&self) -> Expanded<'_> {
        self.dictionary()
            .map_or(Expanded::Stored(&self.0), |dictionary| Expanded::Copy(self.expand(dictionary)))
    }

    /// Like `expanded`, but keeps a copy in `scratch`.
    #[inline(always)]
    pub(crate) fn expanded_in<'a>(&'a self, scratch: &'a mut Option<Entry>) -> &'a Entry {
        self.dictionary().map_or(&self.0, |dictionary| scratch.insert(self.expand(dictionary)))
    }

    /// Like `expanded`, but consumes the entry.
    #[inline]
    #[must_use]
    pub fn into_expanded(self) -> Entry {
        match self.dictionary() {
            Some(dictionary) => self.expand(dictionary),
            None => self.0,
        }
    }

    #[inline(never)]
    fn expand(&self, dictionary: &Dictionary) -> Entry {
        let (stored, len, expires) = (self.0.shape(), self.inline_len(), self.expires());
        let frame = self.0.bytes(stored.value_at() + Self::PREFIX_BYTES, stored.vlen - Self::PREFIX_BYTES);
        dictionary.expand(frame, len, |value| {
            // `value` has exactly `len` bytes.
            let mut entry = Entry::allocate(self.expanded_shape(), self.db(), expires);
            entry.fill(self.key(), value);
            entry.inherit(&self.0);
            entry
        })
    }

    /// Returns a deep copy, which is compressed if this entry is.
    #[must_use]
    pub(crate) fn duplicate(&self) -> Self {
        let copy = Self(self.0.copied(self.db(), self.key()));
        if let (Some(pointer), Some(dictionary)) = (self.dictionary_pointer(), self.dictionary()) {
            // SAFETY: the pointer comes from `Arc::into_raw`, and `self` keeps it alive. The copy owns the new reference.
            unsafe { Arc::increment_strong_count(pointer) };
            dictionary.add_saving(self.saved_bytes());
        }
        copy
    }

    /// Gives up the reference to the dictionary.
    ///
    /// # Safety
    ///
    /// The entry must be freed next, without another use of its dictionary.
    #[inline(never)]
    pub(super) unsafe fn release_dictionary(&self) {
        if let Some(pointer) = self.dictionary_pointer() {
            // SAFETY: the pointer comes from `Arc::into_raw`, and the entry never uses its reference again.
            unsafe { Arc::from_raw(pointer) }.remove_saving(self.saved_bytes());
        }
    }

    /// See [`Entry::replace`].
    #[inline(always)]
    pub(crate) fn replace(&mut self, key: &[u8], value: &[u8], expires: Option<UnixMs>) {
        match self.plain_mut() {
            Some(entry) => entry.replace(key, value, expires),
            None => self.0.replace_with(Entry::new(self.db(), key, value, expires)),
        }
    }

    #[must_use]
    pub(crate) fn with_key(self, db: u8, key: &[u8]) -> Self {
        let saved_before = self.saved_bytes();
        let renamed = Self(self.0.renamed(db, key));
        renamed.recount_saving(saved_before);
        renamed
    }
}

/// Defines methods that need no access to an inline value, and so are the same as those of [`Entry`].
macro_rules! same_as_entry {
    ($($visibility:vis fn $name:ident(&self $(, $argument:ident: $type:ty)*) -> $result:ty;)*) => {$(
        #[doc = concat!("See [`Entry::", stringify!($name), "`].")]
        #[inline(always)]
        #[must_use]
        $visibility fn $name(&self $(, $argument: $type)*) -> $result {
            self.0.$name($($argument),*)
        }
    )*};
}

impl StoredEntry {
    same_as_entry! {
        pub fn key(&self) -> &[u8];
        pub fn db(&self) -> u8;
        pub fn is(&self, db: u8, key: &[u8]) -> bool;
        pub fn expires(&self) -> Option<UnixMs>;
        pub fn kind(&self) -> Kind;
        pub fn object(&self) -> Option<&Object>;
        pub fn allocated(&self) -> usize;
        pub fn is_shared(&self) -> bool;
        pub fn is_protected(&self) -> bool;
        pub fn first_line(&self) -> Lines;
        pub fn further_lines(&self) -> Lines;
        pub(crate) fn access(&self) -> u32;
        pub(crate) fn address(&self) -> usize;
        pub(crate) fn block_bytes(&self) -> usize;
    }

    #[inline(always)]
    pub(crate) fn set_access(&mut self, access: u32) {
        self.0.set_access(access);
    }

    pub(crate) fn set_protected(&mut self, is_protected: bool) {
        self.0.set_protected(is_protected);
    }

    pub(crate) fn set_db(&mut self, db: u8) {
        self.0.set_header(Header { db, ..self.0.header() });
    }

    pub(crate) fn set_expires(&mut self, expires: Option<UnixMs>) {
        let saved_before = self.saved_bytes();
        self.0.set_expires(expires);
        self.recount_saving(saved_before);
    }

    pub(crate) fn relocate(&mut self) {
        self.0.relocate();
    }
}
